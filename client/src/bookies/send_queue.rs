//! The entries of one writer that wait to be sent to its bookies.
//!
//! All replicas share the writer's [runs](Run), and each bookie takes them at its own pace. The entries that a
//! recovery or a repair copies are packed here, until their bookie wants them.

use std::sync::Arc;

use inkfast_protocol::messages::{encode_number, kind};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::ByPlace;
use inkfast_protocol::{Entry, EntryId, Places, Run, RunBuilder, SmallQueue};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{FRAME_HEADER_BYTES, FrameBatch};

use super::backlog::Backlog;
use super::ready_list::ReadyFlag;

/// A replica gets no more runs in one batch once it has this many bytes of entries.
const BATCH_BYTES: usize = 256 << 10;
/// A [`FrameBatch`] copies no run with more bytes.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The writer's end of the queue. Dropping it closes the queue.
pub struct SendQueue(Arc<Mutex<Shared>>);

/// The end of one replica's add session. Once it is dropped nothing is kept for the replica.
pub(super) struct ReplicaQueue {
    shared: Arc<Mutex<Shared>>,
    place: usize,
    number: u32,
}

/// The next entries that a replica's add session sends.
#[derive(Default)]
pub(super) struct SendBatch {
    runs: SmallQueue<Run>,
    /// The last add confirmed, which is sent behind the entries.
    confirmed: Option<EntryId>,
}

struct Shared {
    /// The newest copies, which are not in the queue of place 0 yet.
    copies: RunBuilder,
    /// By place. A place without an add session has none.
    replicas: ByPlace<Option<Replica>>,
    /// How many replicas there were so far.
    replica_count: u32,
}

/// The entries that wait for one replica.
struct Replica {
    /// Tells it from earlier replicas of its place.
    number: u32,
    runs: SmallQueue<Run>,
    /// How many of the first runs are confirmed, and so counted in the backlog.
    confirmed_runs: usize,
    backlog: Arc<Backlog>,
    /// The last add confirmed, if it must be sent to the bookie without an entry.
    confirmed: Option<EntryId>,
    is_closed: bool,
    ready: ReadyFlag,
}

impl SendQueue {
    /// Makes the queue of an ensemble with this many places.
    pub(crate) fn new(places: usize) -> Self {
        let replicas = (0..places).map(|_| None).collect();
        Self(Arc::new(Mutex::new(Shared {
            copies: RunBuilder::default(),
            replicas,
            replica_count: 0,
        })))
    }

    /// Adds entries for some places. A place without an add session does not get them.
    pub(crate) fn push(&self, run: &Run, places: Places) {
        for replica in self.0.lock().replicas_at(places) {
            replica.runs.push_back(run.clone());
            replica.ready.set();
        }
    }

    /// Adds an entry that was read from a bookie to a queue with a single place.
    pub fn push_copy(&self, entry: Entry) {
        let Shared { copies, replicas, .. } = &mut *self.0.lock();
        if let Some(replica) = &mut replicas[0] {
            copies.push_entry(entry, |run| replica.runs.push_back(run));
            replica.ready.set();
        }
    }

    /// Notes that all entries up to one are confirmed. Where they still wait, they are now the
    /// backlog of a bookie that is slower than the others.
    pub(crate) fn confirm(&self, up_to: EntryId) {
        let mut shared = self.0.lock();
        for replica in shared.replicas.iter_mut().flatten() {
            replica.confirm(up_to);
        }
    }

    /// Sends the last add confirmed to some places, behind their entries. It replaces one that still
    /// waits.
    pub(crate) fn push_confirmed(&self, places: Places, confirmed: EntryId) {
        for replica in self.0.lock().replicas_at(places) {
            replica.confirmed = Some(confirmed);
            replica.ready.set();
        }
    }

    pub(crate) fn prefetch(&self) {
        Footprint::of(&*self.0).prefetch();
    }

    /// Ends the add sessions once everything that waits is sent.
    pub(crate) fn close(&self) {
        let mut shared = self.0.lock();
        shared.finish_copies();
        for replica in shared.replicas.iter_mut().flatten() {
            replica.is_closed = true;
            replica.ready.set();
        }
    }

    /// Begins to keep entries for a new add session at a place, and returns that session's end of the queue. `ready` is
    /// set whenever the session has something to send. An earlier session of the place gets nothing more.
    pub(super) fn replica(
        &self,
        place: usize,
        ready: ReadyFlag,
        backlog: Arc<Backlog>,
    ) -> ReplicaQueue {
        let mut shared = self.0.lock();
        // The number tells this session from earlier and later ones at the same place.
        let number = shared.replica_count;
        shared.replica_count = number.wrapping_add(1);
        let replica = Replica {
            number,
            runs: SmallQueue::new(),
            confirmed_runs: 0,
            backlog,
            confirmed: None,
            is_closed: false,
            ready,
        };

        // The copies that are not queued yet belong to the earlier session.
        shared.finish_copies();
        let replaced = shared.replicas[place].replace(replica);
        drop(shared);
        if let Some(mut replaced) = replaced {
            // Wakes the replaced session, so that it ends.
            replaced.ready.set();
        }
        ReplicaQueue { shared: Arc::clone(&self.0), place, number }
    }
}

impl Drop for SendQueue {
    fn drop(&mut self) {
        self.close();
    }
}

impl ReplicaQueue {
    /// Takes the next entries, if there are any, and sets the ready flag if more wait. Returns none
    /// once the queue is closed and empty.
    pub(super) fn take(&self) -> Option<SendBatch> {
        let mut shared = self.shared.lock();
        // The entries that a recovery or a repair has copied are packed until now, when the bookie wants them.
        shared.finish_copies();

        // If a later session has taken the place, the queue counts as closed for this one.
        self.replica(&mut shared)?.take()
    }

    pub(super) fn prefetch(&self) {
        Footprint::of(&*self.shared).prefetch();
    }

    /// Returns the replica unless a later session has the place.
    fn replica<'a>(&self, shared: &'a mut Shared) -> Option<&'a mut Replica> {
        let replica = shared.replicas[self.place].as_mut();
        replica.filter(|replica| replica.number == self.number)
    }
}

impl Drop for ReplicaQueue {
    fn drop(&mut self) {
        let mut shared = self.shared.lock();
        // Clear the place, unless a later session has taken it.
        if self.replica(&mut shared).is_some() {
            // Entries that are still being packed join this session's queue, so that they are dropped with it.
            shared.finish_copies();
            let unsent = shared.replicas[self.place].take();
            // The writer need not wait until a long queue is freed.
            drop(shared);
            drop(unsent);
        }
    }
}

impl SendBatch {
    /// Returns the runs in the order in which they are sent.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        self.runs.iter()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.confirmed.is_none()
    }

    /// Returns how many bytes the runs have.
    pub(super) fn bytes(&self) -> usize {
        self.runs().map(run_bytes).sum()
    }

    /// Returns about how many bytes [`write_to`](Self::write_to) copies.
    pub(super) fn copied_bytes(&self) -> usize {
        let small = self.runs().map(run_bytes).filter(|bytes| *bytes <= COPIED_BYTES_MAX);
        small.map(|bytes| FRAME_HEADER_BYTES + bytes).sum()
    }

    /// Adds the batch to frames that are about to be sent.
    pub(super) fn write_to(&self, frames: &mut FrameBatch) {
        for run in self.runs() {
            frames.push(kind::ENTRY, run.bytes());
        }
        if let Some(confirmed) = self.confirmed {
            frames.push_copy(kind::CONFIRMED, &encode_number(confirmed.get()));
        }
    }

    pub(super) fn prefetch(&self) {
        if let Some(run) = self.runs.front().filter(|run| run.count() == 1) {
            Footprint::of(&run.bytes()[..]).prefetch();
        }
    }
}

impl Shared {
    /// Packs the copies collected so far into a run, and queues that for place 0.
    fn finish_copies(&mut self) {
        if let Some(replica) = &mut self.replicas[0]
            && let Some(run) = self.copies.finish()
        {
            replica.runs.push_back(run);
        }
    }

    fn replicas_at(&mut self, places: Places) -> impl Iterator<Item = &mut Replica> {
        let replicas = self.replicas.iter_mut().enumerate();
        replicas
            .filter(move |(place, _)| places.contains(*place))
            .filter_map(|(_, replica)| replica.as_mut())
    }
}

fn run_bytes(run: &Run) -> usize {
    run.bytes().len()
}

impl Replica {
    /// Takes the next entries. Returns none once the queue is closed and empty.
    ///
    /// An open queue with nothing to send returns an empty batch.
    fn take(&mut self) -> Option<SendBatch> {
        // The session has left the stream's list of ready sessions for this turn. Clearing the flag lets it rejoin.
        self.ready.clear();

        let mut batch = SendBatch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(run) = self.pop()
        {
            bytes += run_bytes(&run);
            batch.runs.push_back(run);
        }

        // The last add confirmed is sent only behind all queued entries.
        if self.runs.is_empty() {
            batch.confirmed = self.confirmed.take();
        }
        if self.is_closed && batch.is_empty() {
            return None;
        }

        // The session needs another turn for the rest, and to learn that the queue has ended.
        if !self.runs.is_empty() || self.is_closed {
            self.ready.set();
        }
        Some(batch)
    }

    /// Adds the queued runs that are now wholly confirmed to the backlog.
    fn confirm(&mut self, up_to: EntryId) {
        while let Some(run) = self.runs.get(self.confirmed_runs)
            && run.last() <= up_to
        {
            self.backlog.add(run_bytes(run));
            self.confirmed_runs += 1;
        }
    }

    fn pop(&mut self) -> Option<Run> {
        let run = self.runs.pop_front()?;
        if self.confirmed_runs > 0 {
            self.backlog.remove(run_bytes(&run));
            self.confirmed_runs -= 1;
        }
        Some(run)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let confirmed = self.runs.iter().take(self.confirmed_runs);
        self.backlog.remove(confirmed.map(run_bytes).sum());
    }
}

#[cfg(test)]
mod tests;
