//! Queues of finished calls.
//!
//! A queue has a file descriptor, `signal`, for the caller's event loop. It has one byte to read while there are calls.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::failure::Failure;
use crate::lock;
use crate::object::Object;

pub(crate) struct Queue {
    /// None once the queue is freed. Each call is added once, so the number of calls bounds it.
    calls: Mutex<Option<VecDeque<u64>>>,
    changed: Condvar,
    /// The number of threads in `next`. It changes under the lock of `calls`.
    takers: AtomicUsize,
    /// It has one byte to read while there are calls.
    signal: UnixStream,
    sender: UnixStream,
    /// Whether the caller has asked for the descriptor. Until then, the byte would only cost two system calls. It
    /// changes under the lock of `calls`.
    is_polled: AtomicBool,
}

impl Object for Queue {
    fn on_free(&self) {
        *lock(&self.calls) = None;
        self.changed.notify_all();
    }
}

impl Queue {
    pub(crate) fn new() -> io::Result<Self> {
        let (signal, sender) = UnixStream::pair()?;
        // `next` must not block if the caller has read the byte itself.
        signal.set_nonblocking(true)?;
        Ok(Self {
            calls: Mutex::new(Some(VecDeque::new())),
            changed: Condvar::new(),
            takers: AtomicUsize::new(0),
            signal,
            sender,
            is_polled: AtomicBool::new(false),
        })
    }

    pub(crate) fn descriptor(&self) -> RawFd {
        let calls = lock(&self.calls);
        let has_calls = calls.as_ref().is_some_and(|calls| !calls.is_empty());
        if !self.is_polled.swap(true, Ordering::Relaxed) && has_calls {
            self.make_readable();
        }
        self.signal.as_raw_fd()
    }

    fn make_readable(&self) {
        // The socket never holds more than this byte, so the write finds room.
        let _ = (&self.sender).write_all(&[0]);
    }

    /// Adds a finished call, and makes the descriptor readable. A freed queue ignores the call.
    pub(crate) fn push(&self, call: u64) {
        let mut guard = lock(&self.calls);
        let Some(calls) = &mut *guard else { return };
        if calls.is_empty() && self.is_polled.load(Ordering::Relaxed) {
            self.make_readable();
        }
        calls.push_back(call);
        // Each earlier call has woken a taker. A notification beyond their number would only cost a system call.
        let has_idle_taker = calls.len() <= self.takers.load(Ordering::Relaxed);
        drop(guard);
        if has_idle_taker {
            self.changed.notify_one();
        }
    }

    /// Returns the handle of the next finished call, or 0 after the timeout. Fails if the queue is freed, which sets
    /// `calls` to `None`.
    pub(crate) fn next(&self, timeout_ms: i64) -> Result<u64, Failure> {
        let is_empty =
            |calls: &mut Option<VecDeque<u64>>| calls.as_ref().is_some_and(VecDeque::is_empty);
        let calls = lock(&self.calls);
        self.takers.fetch_add(1, Ordering::Relaxed);
        let mut calls = wait_while(&self.changed, calls, timeout_ms, is_empty);
        self.takers.fetch_sub(1, Ordering::Relaxed);
        let calls = calls.as_mut().ok_or(Failure::BadHandle)?;

        let Some(call) = calls.pop_front() else { return Ok(0) };
        if calls.is_empty() && self.is_polled.load(Ordering::Relaxed) {
            // Make the descriptor unreadable again. This fails only if the caller has read the byte itself.
            let _ = (&self.signal).read_exact(&mut [0]);
        }
        Ok(call)
    }
}

/// Waits while a condition holds, for at most `timeout_ms`, or forever if that is negative. Ignores a poisoned mutex.
pub(crate) fn wait_while<'a, T>(
    changed: &Condvar,
    state: MutexGuard<'a, T>,
    timeout_ms: i64,
    condition: impl FnMut(&mut T) -> bool,
) -> MutexGuard<'a, T> {
    match u64::try_from(timeout_ms).map(Duration::from_millis) {
        Ok(Duration::ZERO) => state,
        Ok(timeout) => {
            let waited = changed.wait_timeout_while(state, timeout, condition);
            waited.unwrap_or_else(PoisonError::into_inner).0
        }
        Err(_negative) => {
            changed.wait_while(state, condition).unwrap_or_else(PoisonError::into_inner)
        }
    }
}
