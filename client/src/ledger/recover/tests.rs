use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use inkfast_protocol::messages::{Fence, FenceStatus, Read, kind};
use inkfast_protocol::{LedgerState, Refusal};
use inkfast_wire::{Frame, Peer, Service, Stream};
use tokio::time::{Duration, timeout};

use super::*;
use crate::bookies::test_bookie;
use crate::test_ledger;
use crate::{Budgets, Deadlines};

/// The longest time that a test waits for a recovery.
const PATIENCE: Duration = Duration::from_secs(30);

/// How a bookie reacts to the first request for an entry, or to fence. It answers any further one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FirstReaction {
    Response,
    /// Refuse without deciding anything.
    RefuseTemporarily,
    Ignore,
}

/// A bookie that has fenced every ledger and stores no entry.
#[derive(Clone)]
struct EmptyBookie {
    first_reaction: FirstReaction,
    /// The entries that were requested before; none stands for a request to fence.
    requested: Arc<Mutex<BTreeSet<Option<u64>>>>,
    /// Whether each read was to fence the ledger.
    fencing: Arc<Mutex<Vec<bool>>>,
}

impl EmptyBookie {
    /// Returns the answer to the request for an entry or, if there is none, to fence.
    fn respond(&self, entry: Option<u64>) -> Option<Frame> {
        let is_first = self.requested.lock().unwrap().insert(entry);
        let refuse = |refusal: Refusal| Frame::message(kind::REFUSED, &refusal.to_message());
        match (self.first_reaction, entry) {
            (FirstReaction::RefuseTemporarily, _) if is_first => {
                Some(refuse(Refusal::Unknown("why".to_owned())))
            }
            (FirstReaction::Ignore, _) if is_first => None,
            (_, Some(_)) => Some(refuse(Refusal::Absent)),
            (_, None) => {
                let status = FenceStatus { fenced: true, ..FenceStatus::default() };
                Some(Frame::message(kind::FENCE_STATUS, &status))
            }
        }
    }
}

impl Service for EmptyBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            let requests = match frame.kind {
                kind::FENCE => {
                    assert!(frame.decode::<Fence>().unwrap().fence);
                    vec![None]
                }
                kind::READ => {
                    let read: Read = frame.decode().unwrap();
                    self.fencing.lock().unwrap().push(read.fence);
                    read.entries.into_iter().map(Some).collect()
                }
                other => panic!("an unexpected frame of kind {other}"),
            };
            for request in requests {
                let Some(response) = self.respond(request) else {
                    return std::future::pending().await;
                };
                stream.sender.send(&response).await.unwrap();
            }
        }
        stream.sender.finish();
    }
}

/// Recovers an empty ledger on one bookie. Returns the outcome, and whether each read was to fence.
async fn recover_from(
    first_reaction: FirstReaction,
) -> (Result<VersionedLedger, Error>, Vec<bool>) {
    let short = Duration::from_millis(100);
    let recovery = PATIENCE / 2;
    let deadlines = Deadlines { add: short, read: short, recovery, ..Deadlines::default() };
    let bookie = EmptyBookie { first_reaction, requested: Arc::default(), fencing: Arc::default() };
    let (bookies, catalog) =
        test_bookie::start(bookie.clone(), deadlines, Budgets::default()).await;
    let ledger = test_ledger::create_ledger(&catalog).await.value.ledger;
    let recovered = timeout(PATIENCE, recover(&bookies, ledger, Terms::default())).await.unwrap();
    let fencing = bookie.fencing.lock().unwrap().clone();
    (recovered, fencing)
}

#[tokio::test]
async fn entries_are_requested_together_and_fenced() {
    let (recovered, fencing) = recover_from(FirstReaction::Response).await;
    assert_eq!(recovered.unwrap().value.state, LedgerState::Closed { last: None, length: 0 });
    assert_eq!(fencing, [true], "one request for each entry is slow");
}

#[tokio::test]
async fn a_bookie_without_a_definite_answer_is_asked_again() {
    for first in [FirstReaction::RefuseTemporarily, FirstReaction::Ignore] {
        let (recovered, reads) = recover_from(first).await;
        assert_eq!(recovered.unwrap().value.state, LedgerState::Closed { last: None, length: 0 });
        assert!(reads.len() > 1, "silence was taken for an answer");
    }
}
