//! Makes `fork` wait for the library's lookups of host names. glibc's resolver takes process-wide locks, which a child
//! would inherit in the locked state. None of its lookups would then return.
//!
//! `build.rs` lets the linker redirect the calls of `getaddrinfo` to this module, including those of the dependencies.
#![expect(unsafe_code, reason = "the boundary to glibc")]

use std::ffi::{c_int, c_void};
use std::{io, thread};

use crate::process::look_up_without_fork;

/// The status that refers to `errno`.
const EAI_SYSTEM: c_int = -11;

/// An argument of `getaddrinfo`, which this module only passes on.
#[repr(transparent)]
struct Pointer(*mut c_void);

// SAFETY: The caller's thread waits until the other thread has ended.
unsafe impl Send for Pointer {}

unsafe extern "C" {
    fn __real_getaddrinfo(name: Pointer, service: Pointer, hints: Pointer, list: Pointer) -> c_int;
    safe fn __errno_location() -> *mut c_int;
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getaddrinfo(
    name: Pointer,
    service: Pointer,
    hints: Pointer,
    list: Pointer,
) -> c_int {
    let lookup = move || {
        // SAFETY: The caller has passed valid arguments for this function.
        let status = unsafe { __real_getaddrinfo(name, service, hints, list) };
        (status, io::Error::last_os_error())
    };
    // A thread that has used the resolver locks it once more when it ends, so `fork` must wait for that too.
    let (status, error) = look_up_without_fork(|| match thread::Builder::new().spawn(lookup) {
        Ok(thread) => thread.join().expect("the lookup cannot panic"),
        Err(error) => (EAI_SYSTEM, error),
    });

    if let Some(code) = error.raw_os_error() {
        // SAFETY: This is the address of the current thread's `errno`.
        unsafe { __errno_location().write(code) };
    }
    status
}
