//! Combines reads of keys. Those that have to wait share a request, so a busy metastore does less for each.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use inkfast_wire::Window;
use inkfast_wire::sync::Mutex;
use tokio::sync::oneshot;

use super::leader::Leader;
use crate::error::Error;
use crate::keys::KeyValue;
use crate::messages::{GETS_MAX, Request, encode_gets, encode_request};

type Outcome = Result<Option<KeyValue>, Error>;
/// The callers of each key.
type Batch = BTreeMap<String, Vec<oneshot::Sender<Outcome>>>;

/// Sends each read after its call has begun, so the reads remain linearizable.
pub(super) struct Gets {
    leader: Arc<Leader>,
    timeout: Duration,
    window: Window,
    /// Each batch has a task that waits for the window.
    waiting: Mutex<VecDeque<Batch>>,
}

impl Gets {
    /// `requests` is the number of batches in flight.
    pub(super) fn new(leader: &Arc<Leader>, requests: usize, timeout: Duration) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            timeout,
            window: Window::new(requests),
            waiting: Mutex::default(),
        })
    }

    /// Adds a key to the newest waiting batch, or to a new one if that is full, and waits for the key's outcome.
    pub(super) async fn get(self: &Arc<Self>, key: &str) -> Outcome {
        let (caller, response) = oneshot::channel();
        let starts_batch = {
            let mut waiting = self.waiting.lock();
            let starts_batch = waiting.back().is_none_or(|batch| batch.len() == GETS_MAX);
            if starts_batch {
                waiting.push_back(Batch::new());
            }
            let batch = waiting.back_mut().expect("a batch was just added");
            batch.entry(key.to_owned()).or_default().push(caller);
            starts_batch
        };
        if starts_batch {
            tokio::spawn(Arc::clone(self).serve());
        }

        // The timeout runs only while no read succeeds, and yields `None`. `Err` means that the batch was dropped
        // without a response.
        match self.window.unless_stalled(self.timeout, response).await {
            Some((Ok(outcome), _time_used)) => outcome,
            Some((Err(_), _)) | None => Err(Error::unavailable(self.leader.describe())),
        }
    }

    /// Waits for a slot, reads the oldest waiting batch, and responds to its callers. Stops early if all of them have
    /// stopped waiting.
    async fn serve(self: Arc<Self>) {
        let _slot = self.window.enter().await;
        let mut batch = self.waiting.lock().pop_front().expect("each task has a batch");
        let keys = Vec::from_iter(batch.keys().cloned());

        let all_callers_gone = async {
            for caller in batch.values_mut().flatten() {
                caller.closed().await;
            }
        };
        let outcomes = tokio::select! {
            biased;
            () = all_callers_gone => return,
            outcomes = self.read(&keys) => outcomes,
        };

        for (callers, outcome) in batch.into_values().zip(outcomes) {
            for caller in callers {
                // The caller may have stopped waiting.
                let _ = caller.send(outcome.clone());
            }
        }
    }

    /// Returns the outcome for each of the sorted `keys`, in their order. Tries to read several keys with one request.
    async fn read(&self, keys: &[String]) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(keys.len());
        if keys.len() > 1 {
            let read =
                self.leader.read(&self.window, encode_gets(keys.to_vec()), self.timeout).await;
            match read.and_then(|answer| answer.page()) {
                Ok(page) => {
                    // A success restarts the timeouts of the waiting callers.
                    self.window.note_progress();
                    // A page that was cut short says nothing about the keys after its last entry.
                    let covered_count = if page.more {
                        match page.entries.last() {
                            Some(last) => keys.partition_point(|key| *key <= last.key),
                            None => 0,
                        }
                    } else {
                        keys.len()
                    };
                    // The page has only the keys that exist, in the same order.
                    let mut existing = page.entries.into_iter().peekable();
                    for key in &keys[..covered_count] {
                        let entry = existing.next_if(|entry| entry.key == *key);
                        outcomes.push(Ok(entry));
                    }
                }
                Err(error) => return vec![Err(error); keys.len()],
            }
        }

        // Each key that has no outcome yet gets a request of its own.
        let remaining = &keys[outcomes.len()..];
        let read_key = async |key: &String| {
            let request = encode_request(Request::Get { key: key.clone(), stale: false });
            let found = self.leader.read(&self.window, request, self.timeout).await?.value()?;
            self.window.note_progress();
            Ok(found)
        };
        outcomes.extend(join_all(remaining.iter().map(read_key)).await);
        outcomes
    }
}
