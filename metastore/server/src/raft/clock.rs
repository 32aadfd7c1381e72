//! The clock that openraft runs on. It can be slowed down, which extends all of Raft's timeouts by one factor.
//!
//! openraft's timeouts are fixed at its start, and depend on each other: a vote must arrive within the shortest
//! election timeout, and a write needs an acknowledgement within the longest. Only the clock can change them all
//! at runtime. Safety needs no more than that the clock never goes back: reads use ReadIndex, not leader leases.
//!
//! A process may run several members, so the clock is task-local, and inherited by the tasks that openraft spawns.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::time::Duration;

use futures::future::{BoxFuture, Either, FutureExt, Map, Select, select};
use openraft::AsyncRuntime;
use openraft_rt_tokio::TokioRuntime;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{Instant, sleep_until};

tokio::task_local! {
    static CLOCK: Clock;
}

/// The Raft clock of one member. Clones share it.
#[derive(Clone)]
pub(crate) struct Clock(watch::Sender<Rate>);

/// How the clock has run since it was last advanced, or its slowdown changed.
struct Rate {
    changed_at: Instant,
    /// What the clock showed at that moment.
    shown: RaftInstant,
    slowdown: u32,
}

/// A reading of a [`Clock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftInstant(Instant);

impl Clock {
    /// Creates a clock that shows the real time, until it is slowed down.
    pub(crate) fn new() -> Self {
        let now = Instant::now();
        Self(watch::Sender::new(Rate { changed_at: now, shown: RaftInstant(now), slowdown: 1 }))
    }

    pub(crate) fn now(&self) -> RaftInstant {
        // The real time is read under the lock, so that no change of the rate makes the clock go back.
        self.0.borrow().at(Instant::now())
    }

    /// Returns how many seconds one second of this clock takes.
    pub(crate) fn slowdown(&self) -> u32 {
        self.0.borrow().slowdown
    }

    /// Sets the slowdown, also for the timeouts that are running. Returns the one before.
    ///
    /// A slowdown of 4 makes every timeout 4 times as long. 0 counts as 1, which is real time.
    pub(crate) fn set_slowdown(&self, slowdown: u32) -> u32 {
        let slowdown = slowdown.max(1);
        let mut before = slowdown;
        self.0.send_if_modified(|rate| {
            before = rate.slowdown;
            if before != slowdown {
                // The new rate starts from what the clock shows now, so that the clock does not jump.
                let now = Instant::now();
                *rate = Rate { changed_at: now, shown: rate.at(now), slowdown };
            }
            // Returning true wakes the sleeping tasks, which then recompute their deadlines.
            before != slowdown
        });
        before
    }

    /// Moves the clock forward to `time`, unless it is already past it. Timeouts that are due by then expire.
    pub(crate) fn advance_to(&self, time: RaftInstant) {
        self.0.send_modify(|rate| {
            let now = Instant::now();
            rate.shown = rate.at(now).max(time);
            rate.changed_at = now;
        });
    }

    /// Waits until the clock is slowed down.
    pub(crate) async fn slowed(&self) {
        // The wait cannot fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|rate| rate.slowdown > 1).await;
    }

    /// Makes this the clock of openraft within a future, and in all tasks that openraft spawns there.
    pub(crate) fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        CLOCK.scope(self.clone(), future)
    }

    /// Returns the clock of this task. Callers of openraft's API have none, and wait in real time.
    fn current() -> Self {
        CLOCK.try_with(Self::clone).unwrap_or_else(|_| Self::new())
    }

    /// Sleeps until this clock shows `deadline`. Each change of the slowdown moves the real time at which it does.
    pub(crate) async fn sleep_until(self, deadline: RaftInstant) {
        let mut rate = self.0.subscribe();
        loop {
            let real_deadline = rate.borrow_and_update().real_time(deadline);
            tokio::select! {
                biased;
                _ = rate.changed() => {}
                () = sleep_until(real_deadline) => return,
            }
        }
    }
}

impl Rate {
    fn at(&self, now: Instant) -> RaftInstant {
        self.shown + (now - self.changed_at) / self.slowdown
    }

    fn real_time(&self, shown: RaftInstant) -> Instant {
        self.changed_at + (shown - self.shown) * self.slowdown
    }
}

impl openraft::Instant for RaftInstant {
    fn now() -> Self {
        CLOCK.try_with(Clock::now).unwrap_or_else(|_| Self(Instant::now()))
    }

    fn checked_add(&self, time: Duration) -> Option<Self> {
        self.0.checked_add(time).map(Self)
    }

    fn checked_sub(&self, time: Duration) -> Option<Self> {
        self.0.checked_sub(time).map(Self)
    }
}

impl Add<Duration> for RaftInstant {
    type Output = Self;

    fn add(self, time: Duration) -> Self {
        Self(self.0 + time)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, time: Duration) {
        self.0 += time;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = Self;

    fn sub(self, time: Duration) -> Self {
        Self(self.0 - time)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, time: Duration) {
        self.0 -= time;
    }
}

impl Sub for RaftInstant {
    type Output = Duration;

    /// Returns zero if the other instant is later.
    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_duration_since(earlier.0)
    }
}

/// openraft's runtime for tokio, with the [`Clock`] of the task.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub(crate) struct TimedOut;

type Sleep = BoxFuture<'static, ()>;
/// The result of the race between a future and its timeout.
type Raced<R, F> = Either<(R, Sleep), ((), Pin<Box<F>>)>;

impl AsyncRuntime for Runtime {
    type JoinError = JoinError;
    type JoinHandle<T: openraft::OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = RaftInstant;
    type TimeoutError = TimedOut;
    type Timeout<R, F: Future<Output = R> + openraft::OptionalSend> =
        Map<Select<Pin<Box<F>>, Sleep>, fn(Raced<R, F>) -> Result<R, TimedOut>>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: openraft::OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<F>(future: F) -> JoinHandle<F::Output>
    where
        F: Future + openraft::OptionalSend + 'static,
        F::Output: openraft::OptionalSend + 'static,
    {
        tokio::spawn(Clock::current().scope(future))
    }

    fn sleep(time: Duration) -> Sleep {
        let clock = Clock::current();
        let deadline = clock.now() + time;
        clock.sleep_until(deadline).boxed()
    }

    fn sleep_until(deadline: RaftInstant) -> Sleep {
        Clock::current().sleep_until(deadline).boxed()
    }

    fn timeout<R, F>(time: Duration, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + openraft::OptionalSend,
    {
        Self::timeout_at(<RaftInstant as openraft::Instant>::now() + time, future)
    }

    /// Runs `future`, and fails if the task's clock reaches `deadline` first.
    fn timeout_at<R, F>(deadline: RaftInstant, future: F) -> Self::Timeout<R, F>
    where
        F: Future<Output = R> + openraft::OptionalSend,
    {
        // This is a function pointer, because `Self::Timeout` must name its type. `Left` means that `future` has won.
        let to_result: fn(Raced<R, F>) -> _ = |raced| match raced {
            Either::Left((output, _)) => Ok(output),
            Either::Right(_) => Err(TimedOut),
        };
        select(Box::pin(future), Self::sleep_until(deadline)).map(to_result)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn running_timeouts_of_spawned_tasks_follow_the_slowdown() {
        let seconds = Duration::from_secs;
        let (clock, started_at) = (Clock::new(), Instant::now());
        let shown = clock.now();
        let waiting =
            async move { Runtime::timeout(seconds(3), std::future::pending::<()>()).await };
        let waiting = clock.scope(async { Runtime::spawn(waiting).await });
        let slowing = async {
            sleep(seconds(1)).await;
            clock.set_slowdown(10);
            sleep(seconds(10)).await;
            assert_eq!(clock.now() - shown, seconds(2));
            clock.set_slowdown(1);
        };
        let (waited, ()) = tokio::join!(waiting, slowing);
        assert!(waited.unwrap().is_err());
        assert_eq!(started_at.elapsed(), seconds(12));
    }

    #[tokio::test(start_paused = true)]
    async fn advancing_never_moves_the_clock_back() {
        let clock = Clock::new();
        let earlier = clock.now();
        let later = earlier + Duration::from_secs(1);
        clock.advance_to(later);
        clock.advance_to(earlier);
        assert_eq!(clock.now(), later);
    }
}
