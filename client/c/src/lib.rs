//! The C interface of Inkfast's client library. `include/inkfast.h` is its reference.
//!
//! **The Rust API of this crate is internal:** it can change in any release.
//!
//! This crate decides nothing: retries, deadlines, order and outcomes are those of the crate `inkfast`.
//!
//! | module | contents |
//! |---|---|
//! | `exports` | the exported functions, which convert pointers and catch panics |
//! | `object`, `handles` | the table of all objects |
//! | `process` | the state of the whole process, and its replacement after `fork` |
//! | `host_lookups` | lookups of host names that `fork` waits for; with `exports`, the only unsafe code |
//! | `call`, `queue`, `fields`, `failure` | operations in progress, and their options and results |
//! | `session` | a client with its runtime |
//! | `target` | what a writer appends to: a log or a ledger |
//! | `writer`, `reader`, `ledger`, `log`, `events`, `metrics`, `recorder` | the operations |
//!
//! `tests/bindings/statics.txt` lists every process-wide value of the library, with the reason why `fork` leaves it usable.

use std::sync::{Mutex, MutexGuard, PoisonError};

mod call;
mod events;
mod exports;
mod failure;
mod fields;
mod handles;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod host_lookups;
mod ledger;
mod log;
mod metrics;
mod object;
mod process;
mod queue;
mod reader;
mod recorder;
mod session;
mod target;
mod writer;

/// Locks a mutex, even after a panic: that has already failed its own call.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
