//! Passes entries from the reading task to the caller's stream.

use futures::stream;
use inkfast_protocol::{EntryId, EntrySlice};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::items::RESUME_DELAY;
use crate::runtime::ClientRuntime;
use crate::{Error, Items};

type Batch = Result<Vec<EntrySlice>, Error>;

/// Takes one batch at a time. The next one waits until the user has taken this one.
pub(super) type Delivery = mpsc::Sender<Batch>;

/// Runs `read` from an entry on, in a task of its own, until it ends or the stream is dropped. Its error becomes an
/// item of the stream. After a retryable one, the next poll runs it again, from the first entry that is missing.
pub(super) fn spawn<F: Future<Output = Result<(), Error>> + Send>(
    runtime: &ClientRuntime,
    first: EntryId,
    read: impl FnOnce(EntryId, Delivery) -> F + Clone + Send + 'static,
) -> Items<Vec<EntrySlice>> {
    let running = start(runtime, first, false, read.clone());
    let state = (runtime.clone(), read, first, Some(running));
    let batches = stream::unfold(Some(state), async |state| {
        let (runtime, read, next, running) = state?;
        let (mut delivered, task) =
            running.unwrap_or_else(|| start(&runtime, next, true, read.clone()));
        let Some(batch) = delivered.recv().await else {
            // A task that ended with its runtime has not read everything.
            return task.await.is_err().then(|| (Err(Error::RuntimeEnded { begun: false }), None));
        };
        let state = match &batch {
            Err(error) => error.is_retryable().then_some((runtime, read, next, None)),
            Ok(entries) => {
                let next = entries.last().map_or(next, |last| last.id().next());
                Some((runtime, read, next, Some((delivered, task))))
            }
        };
        Some((batch, state))
    });
    Items::new(batches)
}

fn start<F: Future<Output = Result<(), Error>> + Send>(
    runtime: &ClientRuntime,
    first: EntryId,
    is_retry: bool,
    read: impl FnOnce(EntryId, Delivery) -> F + Send + 'static,
) -> (mpsc::Receiver<Batch>, JoinHandle<()>) {
    let (delivery, delivered) = mpsc::channel(1);
    let task = runtime.spawn(async move {
        if is_retry {
            sleep(RESUME_DELAY).await;
        }
        let ended = tokio::select! {
            ended = read(first, delivery.clone()) => ended,
            () = delivery.closed() => return,
        };
        if let Err(error) = ended {
            // The stream may be dropped by now.
            let _ = delivery.send(Err(error)).await;
        }
    });
    (delivered, task)
}

#[cfg(test)]
mod tests {
    use tokio::task::yield_now;

    use super::*;

    #[tokio::test]
    async fn an_error_waits_until_the_batch_before_it_is_taken() {
        let mut entries =
            spawn(&ClientRuntime::current(), EntryId::FIRST, |_, delivery: Delivery| async move {
                delivery.send(Ok(Vec::new())).await.unwrap();
                Err(Error::Closed("the reader".to_owned()))
            });
        yield_now().await;
        assert!(matches!(entries.next().await, Some(Ok(_))));
        assert!(matches!(entries.next().await, Some(Err(Error::Closed(_)))));
    }
}
