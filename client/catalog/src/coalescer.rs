//! Request coalescing: calls that arrive while a request is in flight share the next one.
//!
//! The *turn* is the lock that a call holds while its request is in flight.

use std::mem;
use std::sync::Arc;

use inkfast_metastore::Error as StoreError;
use inkfast_wire::sync::Mutex;
use tokio::sync::oneshot;

use crate::CatalogError;

/// Serves concurrent calls with one request. The request is sent after each of its calls has begun, so the calls
/// remain linearizable.
pub(crate) struct Coalescer<T> {
    waiting: Mutex<Vec<oneshot::Sender<Result<T, CatalogError>>>>,
    /// Held while a request is in flight.
    turn: tokio::sync::Mutex<()>,
}

impl<T> Default for Coalescer<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }
}

impl<T: Send + 'static> Coalescer<T> {
    /// Returns this call's result. `request` gets a number of calls, and returns a result for each.
    ///
    /// Only one `request` runs for the calls that are served together, so all callers must pass equivalent ones.
    pub(crate) async fn call<F>(
        self: &Arc<Self>,
        request: impl FnOnce(usize) -> F + Send + 'static,
    ) -> Result<T, CatalogError>
    where
        F: Future<Output = Result<Vec<T>, CatalogError>> + Send + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        self.waiting.lock().push(sender);
        // The request has its own task, so that the other calls continue if this future is dropped or not polled.
        tokio::spawn(Arc::clone(self).serve(request));
        receiver
            .await
            .unwrap_or_else(|_| Err(StoreError::unavailable("the client is shutting down").into()))
    }

    /// Waits for the request in flight, and then serves all waiting calls with one request. Does nothing if an earlier
    /// request has served them all.
    async fn serve<F>(self: Arc<Self>, request: impl FnOnce(usize) -> F)
    where
        F: Future<Output = Result<Vec<T>, CatalogError>>,
    {
        let _turn = self.turn.lock().await;
        let mut calls = mem::take(&mut *self.waiting.lock());
        if calls.is_empty() {
            return;
        }

        // A send fails only if its caller has stopped waiting, so such errors are ignored.
        match request(calls.len()).await {
            Ok(results) => {
                for (call, result) in calls.into_iter().zip(results) {
                    let _ = call.send(Ok(result));
                }
            }
            Err(error) => {
                // The calls that have arrived meanwhile fail too, or they would wait for a second timeout.
                if error.is_metastore_unavailable() {
                    calls.append(&mut self.waiting.lock());
                }
                for call in calls {
                    let _ = call.send(Err(error.clone()));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::poll;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn calls_share_the_next_request_even_if_an_earlier_call_is_not_polled() {
        let coalescer = Arc::new(Coalescer::default());
        let (respond, response) = oneshot::channel();
        let mut first = Box::pin(coalescer.call(|_| async { Ok(response.await.unwrap()) }));
        assert!(poll!(&mut first).is_pending());
        yield_now().await;
        let request =
            |count: usize| async move { Ok((0..count).map(|index| (index, count)).collect()) };
        let mut later = Box::pin(join_all((0..3).map(|_| coalescer.call(request))));
        assert!(poll!(&mut later).is_pending());
        respond.send(vec![(0, 1)]).unwrap();
        assert_eq!(later.await, [Ok((0, 3)), Ok((1, 3)), Ok((2, 3))]);
        assert_eq!(first.await, Ok((0, 1)));
    }
}
