//! The C interface of Inkfast's client library. `include/inkfast.h` is its reference.
//!
//! This crate decides nothing: retries, deadlines, order and outcomes are those of the crate `inkfast`.
//!
//! | module | contents |
//! |---|---|
//! | `exports` | the exported functions, which convert pointers and catch panics; the only unsafe code |
//! | `handles` | the table of all objects, and its replacement after `fork` |
//! | `call`, `queue`, `fields`, `failure` | operations in progress, and their options and results |
//! | `session` | a client with its runtime |
//! | `writer`, `reader`, `log`, `events` | the operations |
//!
//! It uses the locks of the standard library, which have no global state that `fork` could leave inconsistent.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod call;
mod events;
mod exports;
mod failure;
mod fields;
mod handles;
mod log;
mod queue;
mod reader;
mod session;
mod writer;

/// Locks a mutex, even after a panic: that has already failed its own call.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
