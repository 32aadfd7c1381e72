//! The copies that a repair sends to bookies, until they are on disk.

use std::collections::BTreeMap;
use std::future::pending;

use inkfast::Error;
use inkfast::internal::{AddEvent, Bookies, SendQueue};
use inkfast_protocol::{BookieId, Entry, EntryId, LedgerId, LedgerMetadata, Places, Replication};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

/// The most bytes that were sent and that a bookie has not written yet, apart from one entry.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;

pub(super) struct Transfer<'a> {
    ledger: LedgerId,
    replication: Replication,
    /// The bookies that get copies, each with its place in the ensemble.
    bookies: &'a BTreeMap<usize, BookieId>,
    /// The copies for each place.
    queues: BTreeMap<usize, SendQueue>,
    /// Its length is bounded by the entries that are not written.
    events: mpsc::UnboundedReceiver<(usize, AddEvent, Instant)>,
    /// The size of each entry that a bookie has not written, and when it was sent.
    unwritten: BTreeMap<(usize, EntryId), (usize, Instant)>,
    unwritten_bytes: usize,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(
        connections: &Bookies,
        metadata: &LedgerMetadata,
        bookies: &'a BTreeMap<usize, BookieId>,
    ) -> Self {
        let ledger = metadata.ledger;
        let (sender, events) = mpsc::unbounded_channel();
        let queues = bookies.iter().map(|(&place, bookie)| {
            let sender = sender.clone();
            let on_event = move |event| drop(sender.send((place, event, Instant::now())));
            (place, connections.write_back(*bookie, ledger, on_event))
        });
        let (queues, replication) = (queues.collect(), metadata.replication);
        let unwritten = BTreeMap::new();
        Self { ledger, replication, bookies, queues, events, unwritten, unwritten_bytes: 0 }
    }

    /// Sends an entry to those bookies that it is due at. Returns false if there are none.
    pub(super) fn send(&mut self, entry: &Entry) -> bool {
        let write_set: Places = self.replication.write_set(entry.id().get()).collect();
        let mut is_due = false;
        for (place, queue) in self.queues.iter().filter(|(place, _)| write_set.contains(**place)) {
            let bytes = entry.bytes().len();
            self.unwritten.insert((*place, entry.id()), (bytes, Instant::now()));
            self.unwritten_bytes += bytes;
            queue.push_copy(entry.clone());
            is_due = true;
        }
        is_due
    }

    /// Waits until a bookie has written entries, and returns how long that has taken, however late this is
    /// called. Fails if a bookie takes no more.
    pub(super) async fn written(&mut self) -> Result<Duration, Error> {
        loop {
            match self.events.recv().await {
                Some((place, AddEvent::Added { first, last, .. }, written_at)) => {
                    let range = (place, first)..=(place, last);
                    let mut took = None;
                    for (_, (bytes, sent_at)) in self.unwritten.extract_if(range, |_, _| true) {
                        took.get_or_insert_with(|| written_at.saturating_duration_since(sent_at));
                        self.unwritten_bytes -= bytes;
                    }
                    if let Some(took) = took {
                        return Ok(took);
                    }
                }
                Some((place, AddEvent::Ended(refusal), _)) => {
                    return Err(Error::NotEnoughBookies(format!(
                        "bookie {} refused the replica of ledger {}: {refusal}",
                        self.bookies[&place], self.ledger
                    )));
                }
                // There is an event for the end of each session.
                None => pending().await,
            }
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.unwritten_bytes < UNWRITTEN_BYTES_MAX
    }

    pub(super) fn are_written(&self) -> bool {
        self.unwritten.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a repair that keeps to its budget would take the bookie for a slow one.
    #[tokio::test]
    async fn a_write_ends_with_its_acknowledgement_however_late_that_is_taken() {
        let (sender, events) = mpsc::unbounded_channel();
        let (entry, sent_at) = (EntryId::FIRST, Instant::now());
        let mut transfer = Transfer {
            ledger: LedgerId::new(1).unwrap(),
            replication: Replication::DEFAULT,
            bookies: &BTreeMap::new(),
            queues: BTreeMap::new(),
            events,
            unwritten: BTreeMap::from([((0, entry), (10, sent_at))]),
            unwritten_bytes: 10,
        };
        let took = Duration::from_secs(5);
        let added = AddEvent::Added { first: entry, last: entry, is_followed: false };
        sender.send((0, added, sent_at + took)).unwrap();
        assert_eq!(transfer.written().await.unwrap(), took);
        assert!(transfer.are_written());
    }
}
