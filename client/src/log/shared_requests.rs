//! Lets concurrent calls share a request, and still see everything that happened before they began.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared, WeakShared};
use inkfast_wire::sync::Mutex;
use tokio::time::timeout;

/// How long a request collects calls while the previous one has no response. It adds to their deadline.
const COLLECTING_MAX: Duration = Duration::from_millis(100);

/// A sequence of equal requests. Each one waits for the previous one, and serves the calls that arrive meanwhile.
pub(super) struct SharedRequests<T>(Mutex<Option<Request<T>>>);

struct Request<T> {
    /// Any of its calls drives it, and it is cancelled with the last one.
    response: WeakShared<BoxFuture<'static, T>>,
    is_sent: Arc<AtomicBool>,
}

impl<T> Default for SharedRequests<T> {
    fn default() -> Self {
        Self(Mutex::new(None))
    }
}

impl<T: Clone + Send + Sync + 'static> SharedRequests<T> {
    /// Returns the response to a request that is sent after this call. The future of `prepare` sends it.
    pub(super) fn join<F>(&self, prepare: impl FnOnce() -> F) -> Shared<BoxFuture<'static, T>>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut latest = self.0.lock();
        let previous = latest.as_ref().and_then(|request| request.response.upgrade());
        let may_join = latest.as_ref().is_some_and(|it| !it.is_sent.load(Ordering::SeqCst));
        if may_join && let Some(unsent) = previous {
            return unsent;
        }
        let (request, is_sent) = (prepare(), Arc::<AtomicBool>::default());
        let sent = Arc::clone(&is_sent);
        let response = async move {
            if let Some(previous) = previous {
                drop(timeout(COLLECTING_MAX, previous).await);
            }
            sent.store(true, Ordering::SeqCst);
            request.await
        };
        let response = response.boxed().shared();
        *latest = response.downgrade().map(|response| Request { response, is_sent });
        response
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Makes 10,000 calls while a request is in flight. Returns the numbers of their requests, and the time taken.
    async fn call_during_a_request(latency: Duration) -> (Vec<u64>, Duration) {
        let (requests, count) = (SharedRequests::default(), Arc::new(AtomicU64::new(0)));
        let call = || {
            let count = Arc::clone(&count);
            requests.join(|| async move {
                let number = count.fetch_add(1, Ordering::SeqCst);
                sleep(latency).await;
                number
            })
        };
        let (mut first, begun_at) = (call(), Instant::now());
        assert_eq!((&mut first).now_or_never(), None);
        let mut numbers = join_all((0..10_000).map(|_| call())).await;
        numbers.dedup();
        (numbers, begun_at.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn calls_share_only_a_request_that_is_sent_after_they_began() {
        let latency = Duration::from_millis(10);
        assert_eq!(call_during_a_request(latency).await, (vec![1], 2 * latency));
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_request_hardly_delays_the_next() {
        let latency = Duration::from_secs(10);
        assert_eq!(call_during_a_request(latency).await, (vec![1], COLLECTING_MAX + latency));
    }
}
