//! Request coalescing: calls that arrive while a request is in flight share the next one.

use std::mem;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::CatalogError;

/// Serves concurrent calls with one request. The request is sent after each of its calls has begun, so the calls
/// remain linearizable.
pub(crate) struct Coalescer<T> {
    waiting: Mutex<Vec<oneshot::Sender<Result<T, CatalogError>>>>,
    /// Held by the call that has a request in flight.
    turn: tokio::sync::Mutex<()>,
}

impl<T> Default for Coalescer<T> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), turn: tokio::sync::Mutex::default() }
    }
}

impl<T> Coalescer<T> {
    /// Returns this call's result. `request` gets a number of calls, and returns a result for each.
    pub(crate) async fn call<F>(&self, request: impl Fn(usize) -> F) -> Result<T, CatalogError>
    where
        F: Future<Output = Result<Vec<T>, CatalogError>>,
    {
        loop {
            let (sender, mut receiver) = oneshot::channel();
            self.waiting.lock().push(sender);
            let received = tokio::select! {
                biased;
                received = &mut receiver => received,
                _turn = self.turn.lock() => {
                    self.serve(&request).await;
                    receiver.await
                }
            };
            // Otherwise the call that had sent the request was dropped.
            if let Ok(result) = received {
                return result;
            }
        }
    }

    async fn serve<F>(&self, request: impl Fn(usize) -> F)
    where
        F: Future<Output = Result<Vec<T>, CatalogError>>,
    {
        let mut calls = mem::take(&mut *self.waiting.lock());
        if calls.is_empty() {
            return;
        }
        match request(calls.len()).await {
            Ok(results) => {
                calls.into_iter().zip(results).for_each(|(call, it)| drop(call.send(Ok(it))))
            }
            Err(error) => {
                // The later calls would otherwise wait for a second timeout.
                if error.is_metastore_unavailable() {
                    calls.append(&mut self.waiting.lock());
                }
                calls.into_iter().for_each(|call| drop(call.send(Err(error.clone()))));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::future::join_all;
    use futures::poll;
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn calls_share_the_next_request_even_if_the_previous_one_is_dropped() {
        let coalescer = Coalescer::default();
        let mut first = Box::pin(coalescer.call(|_| pending()));
        assert!(poll!(&mut first).is_pending());
        let request = |count: usize| async move {
            yield_now().await;
            Ok((0..count).map(|index| (index, count)).collect())
        };
        let mut later = Box::pin(join_all((0..3).map(|_| coalescer.call(request))));
        assert!(poll!(&mut later).is_pending());
        drop(first);
        assert_eq!(later.await, [Ok((0, 3)), Ok((1, 3)), Ok((2, 3))]);
    }
}
