//! The processor of a machine that runs at a fiftieth of its speed, as if 49 busy processes shared its core.
//!
//! The process gets time slices of 8 ms, and waits 49 times as long on average between them. Each wake-up, datagram,
//! request and disk operation uses processor time. A process that finds more work than fits into a slice does it all, and
//! then waits 49 times as long as that took, while more work queues up. So needless retries slow everything down.

use std::cell::Cell;
use std::time::Duration;

/// How many times slower such a machine is, also its disks.
pub(super) const SLOWNESS: u32 = 50;
const SLICE: Duration = Duration::from_millis(8);

/// The processor time of each kind of work, at full speed. These are estimates.
pub(super) const WAKE_UP: Duration = Duration::from_micros(20);
pub(super) const DISK_OPERATION: Duration = Duration::from_micros(50);
pub(super) const DATAGRAM: Duration = Duration::from_micros(20);
/// A request to the metastore, and each key that it writes.
pub(crate) const REQUEST: Duration = Duration::from_micros(50);
/// One step of a TLS handshake: key exchange, signatures and certificates. A server makes two, and a client one.
pub(super) const HANDSHAKE_STEP: Duration = Duration::from_micros(500);

thread_local! {
    /// The work of the current process since it was woken.
    static WORK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Counts work of the current process.
pub(crate) fn charge(work: Duration) {
    WORK.set(WORK.get() + work);
}

/// Returns the work that was counted since the last call.
pub(super) fn take_work() -> Duration {
    WORK.take()
}

/// The present or next time slice of a process.
#[derive(Default)]
pub(super) struct Slice {
    begins_at: Duration,
    used: Duration,
}

impl Slice {
    /// Returns whether the process may run now.
    pub(super) fn is_running(&mut self, now: Duration) -> bool {
        if now >= self.begins_at + SLICE || self.used >= SLICE {
            let wait = self.used.max(SLICE) * (SLOWNESS - 1);
            *self =
                Self { begins_at: now + wait.mul_f64(0.5 + fastrand::f64()), used: Duration::ZERO };
        }
        now >= self.begins_at
    }

    pub(super) fn spend(&mut self, work: Duration) {
        self.used += work;
    }
}
