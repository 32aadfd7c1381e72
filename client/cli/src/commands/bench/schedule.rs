//! Schedules the operations of a benchmark.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, mpsc};

use super::cleanup::check_interrupt;
use crate::output::Progress;

/// The most operations that are due and not started. Beyond it the clock waits, and later
/// operations keep the times at which they were due.
const OVERDUE_MAX: usize = 1 << 16;
/// The most wake-ups of the clock per second. At a higher rate, each wake-up releases several
/// operations, when the last of them is due. One wake-up for each would take more of the machine
/// than the operations themselves.
const TICKS_PER_SECOND_MAX: u32 = 1000;

/// Releases operations, to any number of tasks, until the measurement is over.
pub(super) struct Schedule {
    end: Instant,
    /// Set until the first operation, which starts even if the machine has stalled until the end.
    owes_operation: AtomicBool,
    /// The times at which operations are due. Without a rate, each is due at once.
    due: Option<Mutex<mpsc::Receiver<Instant>>>,
    _progress: Progress,
}

impl Schedule {
    /// Starts the clock. `rate` is in operations per second. With `None`, each operation is due at once.
    pub(super) fn start(duration: Duration, rate: Option<u32>) -> Self {
        let progress = Progress::timed("measuring", duration);
        let end = Instant::now() + duration;
        let due = rate.map(|rate| {
            let (sender, due) = mpsc::channel(OVERDUE_MAX);
            // The clock gets its own thread, because the runtime's timers have a resolution of a millisecond.
            tokio::task::spawn_blocking(move || run_clock(rate, end, &sender));
            Mutex::new(due)
        });

        // A measurement of any length gets at least one operation, even if the machine stalls until its end.
        let owes_operation = AtomicBool::new(!duration.is_zero());
        Self { end, owes_operation, due, _progress: progress }
    }

    /// Waits until the next operation is due. Returns the time from which its latency counts, or
    /// `None` when the measurement is over.
    pub(super) async fn next(&self) -> Option<Instant> {
        let due = self.next_in_time().await;
        // Only the first caller finds the flag set, and clears it. The load spares later callers a contended write.
        let owes = &self.owes_operation;
        let is_first = owes.load(Ordering::Relaxed) && owes.swap(false, Ordering::Relaxed);
        // The first operation starts even after the end, so that the measurement has a result.
        if due.is_none() && is_first {
            return Some(Instant::now());
        }
        due
    }

    /// Waits until the next operation is due, and returns that time. Returns `None` after the end or Ctrl-C.
    async fn next_in_time(&self) -> Option<Instant> {
        let due = match &self.due {
            Some(due_times) => Some(due_times.lock().await.recv().await?),
            // Without a rate there is no clock, and the operation is due now.
            None => None,
        };
        let now = Instant::now();
        if now >= self.end || check_interrupt().is_err() {
            return None;
        }
        Some(due.unwrap_or(now))
    }
}

/// Sends the due time of each operation until `end`. At 3,000 operations per second, a tick has 3 operations: the
/// thread sleeps until the third is due, and then sends the times of all three.
fn run_clock(rate: u32, end: Instant, sender: &mpsc::Sender<Instant>) {
    let start = Instant::now();
    let due_at =
        |operation: u64| start + Duration::from_secs_f64(operation as f64 / f64::from(rate));
    let per_tick = u64::from(rate.div_ceil(TICKS_PER_SECOND_MAX));
    for operation in 0.. {
        let now = Instant::now();
        let last_of_tick = operation - operation % per_tick + per_tick - 1;
        let tick_at = due_at(last_of_tick);
        // The clock stops if the next tick is too late, or if it has fallen behind and the time is up.
        if tick_at.max(now) >= end {
            return;
        }
        std::thread::sleep(tick_at.saturating_duration_since(now));
        // An error means that the schedule was dropped.
        if sender.blocking_send(due_at(operation)).is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn operations_taken_late_keep_their_due_time() {
        let schedule = Schedule::start(Duration::from_secs(60), Some(1000));
        let first = schedule.next().await.unwrap();
        std::thread::sleep(Duration::from_millis(50));
        for count in 1..40 {
            let due = schedule.next().await.unwrap();
            let expected = Duration::from_millis(count);
            assert!((due - first).abs_diff(expected) < Duration::from_micros(10));
        }
    }

    #[tokio::test]
    async fn no_operation_starts_before_it_is_due() {
        let schedule = Schedule::start(Duration::from_secs(60), Some(70_500));
        let first = schedule.next().await.unwrap();
        for count in 1..1000 {
            let due = schedule.next().await.unwrap();
            assert!(due <= Instant::now());
            let expected = Duration::from_secs(1) * count / 70_500;
            assert!((due - first).abs_diff(expected) < Duration::from_micros(10));
        }
    }

    #[tokio::test]
    async fn a_measurement_that_has_missed_its_time_has_one_operation() {
        for rate in [None, Some(1000)] {
            let schedule = Schedule::start(Duration::from_nanos(1), rate);
            assert!(schedule.next().await.is_some());
            assert_eq!(schedule.next().await, None);
        }
    }

    #[tokio::test]
    async fn no_operation_starts_after_the_end() {
        assert_eq!(Schedule::start(Duration::ZERO, None).next().await, None);
        assert_eq!(Schedule::start(Duration::ZERO, Some(1000)).next().await, None);
    }
}
