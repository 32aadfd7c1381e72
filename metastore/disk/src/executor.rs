//! Executors for blocking work.

use std::any::Any;
use std::future::pending;
use std::panic::resume_unwind;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// How often [`Executor::Yielding`] lets other tasks run first.
const YIELDS: usize = 20;

/// Type-erased work, so that tokio's task code is compiled only once.
type AnyWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Runs the blocking work of a storage engine, which starts no threads of its own.
#[derive(Clone, Copy, Debug)]
pub enum Executor {
    /// On tokio's blocking thread pool.
    Threads,
    /// On the calling task, so that a simulation is deterministic.
    Inline,
    /// Like `Inline`, but other tasks run first, as if the work took some time.
    Yielding,
    /// Like `Inline`, but sleeps on tokio's clock before and after the work, to simulate disk
    /// latency. The function returns the next delay.
    Delayed(fn() -> Duration),
}

impl Executor {
    /// Runs `work` to completion and returns its result.
    ///
    /// Dropping the future does not stop work that has started. A panic in `work` propagates to the
    /// caller.
    pub async fn run<T, F>(self, work: F) -> T
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let result = self.run_any(Box::new(move || Box::new(work()))).await;
        *result.downcast().expect("this is the result of the work")
    }

    /// Like [`run`](Self::run), and also returns how long the work took, without the wait for a thread.
    pub async fn run_timed<T, F>(self, work: F) -> (T, Duration)
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let called_at = Instant::now();
        let timed_work = || {
            let began_at = Instant::now();
            (work(), began_at.elapsed())
        };
        let (result, took) = self.run(timed_work).await;

        // A simulated delay stands for the latency of the disk, so it counts as part of the work.
        let took = if matches!(self, Self::Delayed(_)) { called_at.elapsed() } else { took };
        (result, took)
    }

    /// Runs work whose type is erased, so that tokio's task code is compiled only once.
    async fn run_any(self, work: AnyWork) -> Box<dyn Any + Send> {
        match self {
            Self::Inline => work(),
            Self::Yielding => {
                for _ in 0..YIELDS {
                    yield_now().await;
                }
                work()
            }
            Self::Delayed(next_delay) => {
                sleep(next_delay()).await;
                let result = work();
                sleep(next_delay()).await;
                result
            }
            Self::Threads => match tokio::task::spawn_blocking(work).await {
                Ok(result) => result,
                Err(error) => match error.try_into_panic() {
                    Ok(panic) => resume_unwind(panic),
                    // The runtime shuts down and has not begun the work. It drops the caller too.
                    Err(_) => pending().await,
                },
            },
        }
    }
}
