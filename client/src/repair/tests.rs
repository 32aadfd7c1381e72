use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use inkfast_protocol::messages::{FenceStatus, kind};
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerMetadata, Refusal, Replication};
use inkfast_wire::{Frame, Peer, Service, Stream};
use tokio::time::timeout;

use super::Repairer;
use super::transfer::Transfer;
use crate::bookies::test_bookie;
use crate::test_ledger;
use crate::{Deadlines, Error};

const PATIENCE: Duration = Duration::from_secs(30);

/// Refuses all reads for now, and leaves copies unanswered.
#[derive(Clone)]
struct BusyBookie;

impl Service for BusyBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        while let Ok(Some(frame)) = stream.receiver.next().await {
            if frame.kind == kind::READ {
                let refusal = Refusal::Unknown("busy".into()).to_message();
                stream.sender.send(&Frame::message(kind::REFUSED, &refusal)).await.unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_repair_does_not_wait_for_an_entry_without_a_copy() {
    let deadlines = Deadlines { quorum: 2 * PATIENCE, add: 2 * PATIENCE, ..Deadlines::default() };
    let (bookies, catalog) =
        test_bookie::start(BusyBookie, deadlines, crate::Budgets::default()).await;
    let ledger = test_ledger::create_ledger(&catalog).await;
    let bookie = ledger.value.last_fragment().ensemble[0];
    let repairer = Repairer::new(bookies, catalog);
    let repair = repairer.fetch(&ledger, 0, bookie, EntryId::FIRST..=EntryId::FIRST);
    let repaired = timeout(PATIENCE, repair).await.expect("others can be repaired");
    assert!(matches!(repaired, Err(Error::Unreadable { .. })), "{repaired:?}");
}

/// Answers every request with the same frame.
#[derive(Clone)]
struct FixedBookie(Frame);

impl Service for FixedBookie {
    async fn serve(&self, _: Arc<Peer>, mut stream: Stream) {
        stream.receiver.next().await.unwrap();
        stream.sender.send(&self.0).await.unwrap();
        stream.sender.finish();
    }
}

/// A ledger without a writer may be recovered, which fences its writer if there is one after all.
#[tokio::test]
async fn a_bookie_that_does_not_say_whether_there_is_a_writer_may_have_one() {
    let default = FenceStatus::default();
    for (status, expected) in [
        (FenceStatus { has_no_writer: true, ..default }, false),
        (FenceStatus { has_writer: true, ..default }, true),
        (default, true),
    ] {
        let bookie = FixedBookie(Frame::message(kind::FENCE_STATUS, &status));
        let (deadlines, budgets) = Default::default();
        let (bookies, catalog) = test_bookie::start(bookie, deadlines, budgets).await;
        let ledger = test_ledger::create_ledger(&catalog).await.value.ledger;
        // The registration has to arrive first.
        let connections = bookies.connections().clone();
        let mut changes = connections.registry().changes();
        while connections.registry().registration(test_bookie::BOOKIE).is_none() {
            timeout(PATIENCE, changes.changed()).await.unwrap().unwrap();
        }
        let may_have_writer = Repairer::new(bookies, catalog).may_have_writer(ledger).await;
        assert_eq!(may_have_writer.unwrap(), expected, "{status:?}");
    }
}

#[tokio::test]
async fn a_bookie_gets_the_entries_of_its_place_only() {
    let (bookies, catalog) =
        test_bookie::start(BusyBookie, Deadlines::default(), crate::Budgets::default()).await;
    let metadata = test_ledger::create_ledger(&catalog).await.value;
    // Each entry has one copy, on one of two bookies in turn.
    let replication = Replication::new(2, 1, 1).unwrap();
    let metadata = LedgerMetadata { replication, ..metadata };
    let second_place = BTreeMap::from([(1, test_bookie::BOOKIE)]);
    let mut transfer = Transfer::new(&bookies, &metadata, &second_place);
    let is_due = [0, 1, 2, 3].map(|id| {
        let header = EntryHeader {
            ledger: metadata.ledger,
            entry: EntryId::new(id),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        transfer.send(&Entry::encode(header, b""))
    });
    assert_eq!(is_due, [false, true, false, true]);
}
