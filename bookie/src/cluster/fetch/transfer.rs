//! The fetched entries that a bookie adds to itself, until they are on disk.

use std::collections::BTreeMap;
use std::future::pending;

use inkfast::Error;
use inkfast::internal::{AddEvent, Bookies, SendQueue};
use inkfast_protocol::messages::OpenSession;
use inkfast_protocol::{BookieId, Entry, EntryId};
use tokio::sync::mpsc;

/// The most bytes that were sent and are not written yet, apart from one entry. A fetch thus takes no larger share
/// of a disk whose other work has raised its latency, and with that the shares.
const UNWRITTEN_BYTES_MAX: usize = 2 << 20;

pub(super) struct Transfer {
    queue: SendQueue,
    /// The length of this channel is bounded by the entries that are not written.
    events: mpsc::UnboundedReceiver<AddEvent>,
    /// The size of each entry that was sent and is not written yet.
    unwritten: BTreeMap<EntryId, usize>,
    unwritten_bytes: usize,
}

impl Transfer {
    pub(super) fn new(connections: &Bookies, bookie: BookieId, session: OpenSession) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let queue = connections.write_back(bookie, session, move |event| drop(sender.send(event)));
        Self { queue, events, unwritten: BTreeMap::new(), unwritten_bytes: 0 }
    }

    /// Sends an entry, and returns its size.
    pub(super) fn send(&mut self, entry: Entry) -> usize {
        let bytes = entry.encoded_bytes();
        self.unwritten.insert(entry.id(), bytes);
        self.unwritten_bytes += bytes;
        self.queue.push_copy(entry);
        bytes
    }

    /// Waits for the next acknowledgement of entries. Fails if the bookie accepts no more.
    pub(super) async fn written(&mut self) -> Result<(), Error> {
        match self.events.recv().await {
            Some(AddEvent::Added { first, last, .. }) => {
                for (_, bytes) in self.unwritten.extract_if(first..=last, |_, _| true) {
                    self.unwritten_bytes -= bytes;
                }
                Ok(())
            }
            Some(AddEvent::Ended(refusal)) => {
                Err(Error::Invalid(format!("cannot store the fetched entries: {refusal}")))
            }
            // The end of the session is reported by `AddEvent::Ended`, so a closed channel needs no error.
            None => pending().await,
        }
    }

    pub(super) const fn has_room(&self) -> bool {
        self.unwritten_bytes < UNWRITTEN_BYTES_MAX
    }

    pub(super) fn are_written(&self) -> bool {
        self.unwritten.is_empty()
    }
}
