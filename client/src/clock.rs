//! Time: deadlines that do not run while the process is suspended, and the wall clock.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{SystemTime, UNIX_EPOCH};

use inkfast_wire::sync::Mutex;
use inkfast_wire::{StallTimer, until_stalled};
use tokio::time::{Duration, Instant, sleep};

/// How often a running process looks at the clock.
const TICK: Duration = Duration::from_millis(250);
/// If the process has not looked at the clock for this long, it was suspended: by a signal, with its
/// machine, or for lack of a processor.
const SUSPENDED: Duration = Duration::from_secs(1);
/// The extra time that a deadline gets after a suspension, beside the length of the suspension. The
/// answers that have arrived must be read first, and where connections were lost, the bookies must
/// be asked again.
const GRACE: Duration = Duration::from_secs(1);
/// How many suspensions are remembered. A process with more of them within one deadline is just
/// slow.
const SUSPENSIONS_MAX: usize = 64;

/// A clock that notices when the process was suspended, and extends the deadlines that were
/// running. Clones are the same clock.
///
/// A *deadline* is a [`StallTimer`] that never makes progress.
#[derive(Clone)]
pub(crate) struct Clock(Arc<Mutex<State>>);

struct State {
    looked_at: Instant,
    /// The newest first.
    suspensions: VecDeque<Suspension>,
}

struct Suspension {
    noticed_at: Instant,
    length: Duration,
}

impl Clock {
    /// Starts a clock. It ticks until the last clone is dropped.
    pub(crate) fn start() -> Self {
        let state = State { looked_at: Instant::now(), suspensions: VecDeque::new() };
        let clock = Self(Arc::new(Mutex::new(state)));
        tokio::spawn(tick(Arc::downgrade(&clock.0)));
        clock
    }

    /// Returns by how much a deadline that began at `since` is extended.
    fn suspended_since(&self, since: Instant) -> Duration {
        let mut state = self.0.lock();
        state.look(Instant::now());
        let later = state.suspensions.iter().filter(|suspension| suspension.noticed_at > since);
        // A deadline that began between the end of a suspension and its notice has lost only the
        // time between them.
        later.map(|suspension| (suspension.noticed_at - since).min(suspension.length) + GRACE).sum()
    }

    /// Returns when a timer [expires](StallTimer::expires_at), unless the process is suspended again.
    pub(crate) fn expires_at(
        &self,
        timer: StallTimer,
        link_progressed_at: Option<Instant>,
    ) -> Instant {
        let suspended_for = self.suspended_since(timer.running_since(link_progressed_at));
        timer.expires_at(link_progressed_at) + suspended_for
    }

    /// Returns whether a deadline that began at `since` has passed.
    pub(crate) fn has_passed(&self, since: Instant, deadline: Duration) -> bool {
        self.expires_at(StallTimer::start(deadline, since), None) <= Instant::now()
    }

    /// Waits for `work`, but no longer than a deadline that begins now. Returns none if that has
    /// passed.
    pub(crate) async fn timeout<T>(
        &self,
        deadline: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let timer = StallTimer::start(deadline, Instant::now());
        tokio::select! {
            biased;
            output = work => Some(output),
            () = until_stalled(|| self.expires_at(timer, None)) => None,
        }
    }
}

impl State {
    /// Notes that the process is running now. A long time since the previous call is recorded as a suspension.
    fn look(&mut self, now: Instant) {
        let length = now - self.looked_at;
        self.looked_at = now;
        if length > SUSPENDED {
            tracing::warn!(
                ?length,
                "process resumed, extending deadlines by the time it was suspended"
            );
            // A full list drops its oldest suspension to make room for this one.
            self.suspensions.truncate(SUSPENSIONS_MAX - 1);
            self.suspensions.push_front(Suspension { noticed_at: now, length });
        }
    }
}

async fn tick(state: Weak<Mutex<State>>) {
    while let Some(state) = state.upgrade() {
        state.lock().look(Instant::now());
        drop(state);
        sleep(TICK).await;
    }
}

/// Returns the wall clock in milliseconds of Unix time. It informs people and decides nothing.
pub fn unix_time_ms() -> u64 {
    to_unix_ms(SystemTime::now())
}

/// Converts a time to milliseconds of Unix time.
pub(crate) fn to_unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Converts milliseconds of Unix time to a `SystemTime`.
pub(crate) fn system_time(unix_time_ms: u64) -> SystemTime {
    let since_epoch = Duration::from_millis(unix_time_ms);
    UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH)
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::advance;

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(3);

    /// Waits until a deadline has passed, and returns how long that took.
    async fn wait(clock: Clock) -> Duration {
        let since = Instant::now();
        assert!(clock.timeout(DEADLINE, pending::<()>()).await.is_none());
        since.elapsed()
    }

    /// A paused clock jumps to the next timer whenever all tasks wait.
    #[tokio::test(start_paused = true)]
    async fn a_deadline_passes_in_its_time_while_the_process_runs() {
        let waited = wait(Clock::start()).await;
        assert!(waited >= DEADLINE && waited < DEADLINE + TICK, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_extends_a_running_deadline() {
        let waiting = tokio::spawn(wait(Clock::start()));
        sleep(DEADLINE / 2).await;
        // All timers are late now, as after a stop.
        let suspended = 10 * DEADLINE;
        advance(suspended).await;
        let waited = waiting.await.unwrap();
        let expected = suspended + DEADLINE + GRACE;
        assert!(waited >= expected && waited < expected + 2 * TICK, "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_deadline_passes_though_the_process_is_suspended_again_and_again() {
        let clock = Clock::start();
        let waiting = tokio::spawn(async move { wait(clock).await });
        while !waiting.is_finished() {
            sleep(DEADLINE / 2).await;
            advance(SUSPENDED + TICK).await;
        }
        assert!(waiting.await.unwrap() < 10 * DEADLINE);
    }

    #[tokio::test(start_paused = true)]
    async fn a_suspension_does_not_extend_a_later_deadline() {
        let clock = Clock::start();
        sleep(TICK).await;
        advance(10 * DEADLINE).await;
        // The clock has not noticed the suspension yet.
        let waited = wait(clock).await;
        assert!(waited <= DEADLINE + GRACE + TICK, "{waited:?}");
    }
}
