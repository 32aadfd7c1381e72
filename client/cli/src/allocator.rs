//! Keeps the memory of a process near what it uses, if the allocator is glibc's.
//!
//! The functions that set a parameter must run before any thread starts.

use std::ffi::c_int;
use std::time::Duration;

/// How often a daemon returns its freed memory. That locks one arena at a time, so it should be rare.
const RELEASE_INTERVAL: Duration = Duration::from_secs(60);

const M_TRIM_THRESHOLD: c_int = -1;
const M_MMAP_THRESHOLD: c_int = -3;
const M_ARENA_MAX: c_int = -8;

/// Limits glibc to one arena for each core, but to between two and four.
///
/// The default is eight for each core. An arena keeps much of what it has freed, so a server that reads its disk
/// from a pool of threads grows until every arena has served a burst.
pub(crate) fn limit_arenas() {
    let cores = c_int::try_from(crate::threads::cores()).unwrap_or(c_int::MAX);
    set("MALLOC_ARENA_MAX", M_ARENA_MAX, cores.clamp(2, 4));
}

/// Sets how much freed memory is kept, and from which size an allocation gets a mapping of its own. By default, glibc
/// derives both from the largest allocation that was freed.
pub(crate) fn set_thresholds() {
    // This is as much as a read has in flight. With less, a command returns its buffers to the system all the time, and
    // takes a page fault for each page of the next ones.
    set("MALLOC_TRIM_THRESHOLD_", M_TRIM_THRESHOLD, 16 << 20);
    // Larger buffers are rare, and return to the system as soon as they are freed.
    set("MALLOC_MMAP_THRESHOLD_", M_MMAP_THRESHOLD, 4 << 20);
}

/// Returns freed memory to the system periodically, until it is dropped.
///
/// glibc automatically trims only the top of an arena, so a daemon's resident memory would stay at its peak.
pub(crate) async fn release_periodically() {
    loop {
        tokio::time::sleep(RELEASE_INTERVAL).await;
        // The task fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(release).await;
    }
}

/// Returns the free pages of all arenas to the system. Does nothing on other systems.
fn release() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        #[expect(unsafe_code, reason = "the function is glibc's, and takes only a number")]
        unsafe extern "C" {
            safe fn malloc_trim(kept_bytes: usize) -> c_int;
        }
        // The result only says whether there was something to return.
        malloc_trim(0);
    }
}

/// Sets a parameter of glibc's allocator, unless the user has chosen a value with the environment variable `variable`.
/// Does nothing on other systems.
fn set(variable: &str, parameter: c_int, value: c_int) {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::var_os(variable).is_none() {
        #[expect(unsafe_code, reason = "the function is glibc's, and takes only numbers")]
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        // The result is ignored, because the program also works with the default.
        mallopt(parameter, value);
    }
    #[cfg(not(all(target_os = "linux", target_env = "gnu")))]
    let _ = (variable, parameter, value);
}
