//! The fetched entries that a bookie adds to itself, until they are on disk.

use std::collections::BTreeMap;
use std::future::pending;

use inkfast::Error;
use inkfast::internal::{AddEvent, Bookies, SendQueue};
use inkfast_protocol::messages::OpenSession;
use inkfast_protocol::{BookieId, Entry, EntryId};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

/// The most bytes that were sent and are not written yet, apart from one entry.
const UNWRITTEN_BYTES_MAX: usize = 4 << 20;

pub(super) struct Transfer {
    queue: SendQueue,
    progress: Unwritten,
}

struct Unwritten {
    /// Its length is bounded by the entries that are not written.
    events: mpsc::UnboundedReceiver<(AddEvent, Instant)>,
    /// The size of each entry, and when it was sent.
    entries: BTreeMap<EntryId, (usize, Instant)>,
    bytes: usize,
}

impl Transfer {
    pub(super) fn new(connections: &Bookies, bookie: BookieId, session: OpenSession) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let on_event = move |event| drop(sender.send((event, Instant::now())));
        let queue = connections.write_back(bookie, session, on_event);
        Self { queue, progress: Unwritten { events, entries: BTreeMap::new(), bytes: 0 } }
    }

    /// Sends an entry, and returns its size.
    pub(super) fn send(&mut self, entry: Entry) -> usize {
        let bytes = entry.encoded().len();
        self.progress.entries.insert(entry.id(), (bytes, Instant::now()));
        self.progress.bytes += bytes;
        self.queue.push_copy(entry);
        bytes
    }

    /// Waits until entries are written, and returns how long that has taken, however late this is called. Fails if
    /// the bookie takes no more.
    pub(super) async fn written(&mut self) -> Result<Duration, Error> {
        self.progress.next().await
    }

    pub(super) const fn has_room(&self) -> bool {
        self.progress.bytes < UNWRITTEN_BYTES_MAX
    }

    pub(super) fn are_written(&self) -> bool {
        self.progress.entries.is_empty()
    }
}

impl Unwritten {
    /// Waits until some of the entries are written, forgets them, and returns how long the first of them has taken.
    async fn next(&mut self) -> Result<Duration, Error> {
        loop {
            match self.events.recv().await {
                Some((AddEvent::Added { first, last, .. }, written_at)) => {
                    let mut first_write_time = None;
                    for (_, (bytes, sent_at)) in self.entries.extract_if(first..=last, |_, _| true)
                    {
                        first_write_time
                            .get_or_insert_with(|| written_at.saturating_duration_since(sent_at));
                        self.bytes -= bytes;
                    }
                    // If the event covers no entry that we still wait for, we wait for the next event.
                    if let Some(first_write_time) = first_write_time {
                        return Ok(first_write_time);
                    }
                }
                Some((AddEvent::Ended(refusal), _)) => {
                    return Err(Error::Invalid(format!(
                        "cannot store the fetched entries: {refusal}"
                    )));
                }
                // The end of the session is reported by `AddEvent::Ended`, so a closed channel needs no error.
                None => pending().await,
            }
        }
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
        let mut unwritten =
            Unwritten { events, entries: [(entry, (10, sent_at))].into(), bytes: 10 };
        let took = Duration::from_secs(5);
        let added = AddEvent::Added { first: entry, last: entry, is_followed: false };
        sender.send((added, sent_at + took)).unwrap();
        assert_eq!(unwritten.next().await.unwrap(), took);
        assert!(unwritten.entries.is_empty());
    }
}
