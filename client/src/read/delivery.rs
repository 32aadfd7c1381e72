//! Passes entries from the reading task to the caller's stream.

use futures::stream::{self, StreamExt};
use inkfast_protocol::Entry;
use tokio::sync::mpsc;

use crate::runtime::ClientRuntime;
use crate::{Error, Items};

/// Takes one batch at a time. The next one waits until the user has taken this one.
pub(super) type Delivery = mpsc::Sender<Vec<Result<Entry, Error>>>;

/// Runs `read` in a task of its own, until it ends or the stream is dropped. Its error becomes the
/// last item of the stream.
pub(super) fn spawn<F: Future<Output = Result<(), Error>> + Send>(
    runtime: &ClientRuntime,
    read: impl FnOnce(Delivery) -> F + Send + 'static,
) -> Items<Entry> {
    let (delivery, delivered) = mpsc::channel(1);
    let task = runtime.spawn(async move {
        let ended = tokio::select! {
            ended = read(delivery.clone()) => ended,
            () = delivery.closed() => return,
        };
        if let Err(error) = ended {
            // The stream may be dropped by now.
            let _ = delivery.send(vec![Err(error)]).await;
        }
    });
    let batches = stream::unfold(Some((delivered, task)), async |state| {
        let (mut delivered, task) = state?;
        match delivered.recv().await {
            Some(batch) => Some((batch, Some((delivered, task)))),
            // A task that ended with its runtime has not read everything.
            None => {
                task.await.is_err().then(|| (vec![Err(Error::RuntimeEnded { begun: false })], None))
            }
        }
    });
    Items::new(batches.flat_map(stream::iter))
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn an_error_waits_until_the_batch_before_it_is_taken() {
        let mut entries = spawn(&ClientRuntime::current(), |delivery: Delivery| async move {
            delivery.send(Vec::new()).await.unwrap();
            Err(Error::Closed("the reader".to_owned()))
        });
        yield_now().await;
        assert!(matches!(entries.next().await, Some(Err(Error::Closed(_)))));
    }
}
