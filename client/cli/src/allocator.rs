//! Configures the system's memory allocator.

/// Limits glibc to one arena for each core, but at least two, unless `MALLOC_ARENA_MAX` is set. It must run before any
/// thread starts.
///
/// The default is eight for each core. An arena keeps much of what it has freed, so a process that reads its database
/// from a pool of threads grows until every arena has served a burst.
pub(crate) fn limit_arenas() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        use std::ffi::c_int;

        const M_ARENA_MAX: c_int = -8;
        #[expect(unsafe_code, reason = "the function is glibc's, and takes only numbers")]
        unsafe extern "C" {
            safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        mallopt(M_ARENA_MAX, c_int::try_from(cores.max(2)).unwrap_or(c_int::MAX));
    }
}
