//! The entries of one writer that wait to be sent to its bookies.
//!
//! Entries that wait together are encoded as frames once, in chunks. All replicas share the chunks,
//! and each bookie takes them at its own pace.

use std::mem;
use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_protocol::messages::{encode_number, kind};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::ByPlace;
use inkfast_protocol::{Entry, EntryId, Places, SmallQueue};
use inkfast_wire::{FRAME_HEADER_BYTES, FrameBatch};
use parking_lot::Mutex;

use super::backlog::Backlog;
use super::ready_list::ReadyFlag;

/// The most bytes of entries in a chunk, unless it has only one entry.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// A replica gets no more chunks in one batch once it has this many bytes of entries.
const BATCH_BYTES: usize = 256 << 10;
/// A [`FrameBatch`] copies no chunk with more bytes.
const COPIED_BYTES_MAX: usize = 16 << 10;

/// The writer's end of the queue. Dropping it [closes](Self::close) the queue.
pub(crate) struct SendQueue(Arc<Mutex<Shared>>);

/// The end of one replica's add session. Once it is dropped nothing is kept for the replica.
pub(super) struct ReplicaQueue {
    shared: Arc<Mutex<Shared>>,
    place: usize,
    number: u32,
}

/// The next entries that a replica's add session sends.
#[derive(Default)]
pub(super) struct SendBatch {
    chunks: SmallQueue<Chunk>,
    /// The last add confirmed, which is sent behind the entries.
    confirmed: Option<EntryId>,
}

struct Shared {
    /// The newest entries. They are in no replica's queue yet.
    newest: OpenChunk,
    /// By place. A place without an add session has none.
    replicas: ByPlace<Option<Replica>>,
    /// How many replicas there were so far.
    replica_count: u32,
}

/// A chunk to which entries are added while no replica wants it.
#[derive(Default)]
struct OpenChunk {
    /// The places that the entries go to; none while there is no entry.
    places: Places,
    /// The entry, as long as there is only one.
    single: Option<(EntryId, Bytes)>,
    encoded: EncodedChunk,
    frames: FrameBatch,
    /// The size of the frames of the last chunk, which the next probably gets too.
    expected_bytes: usize,
}

/// Consecutive entries that go to the same places.
#[derive(Clone)]
enum Chunk {
    /// A single entry becomes a frame where it is sent. That costs less than to share the frame.
    Single(EntryId, Bytes),
    Encoded(Arc<EncodedChunk>),
}

#[derive(Default)]
struct EncodedChunk {
    entries: Vec<EntryId>,
    entry_bytes: usize,
    /// The entries as frames, once the chunk is complete.
    frames: Vec<Bytes>,
}

/// The entries that wait for one replica.
struct Replica {
    /// Tells it from earlier replicas of its place.
    number: u32,
    chunks: SmallQueue<Chunk>,
    /// How many of the first chunks are confirmed, and so counted in the backlog.
    confirmed_chunks: usize,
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
            newest: OpenChunk::default(),
            replicas,
            replica_count: 0,
        })))
    }

    /// Adds an entry for some places. A place without an add session does not get it.
    pub(crate) fn push(&self, entry: &Entry, places: Places) {
        let mut shared = self.0.lock();
        if !shared.newest.accepts(entry, places) {
            shared.finish_newest();
            shared.newest.places = places;
            // Once for the whole chunk: a replica that takes it finishes it.
            shared.replicas_at(places).for_each(|replica| replica.ready.set());
        }
        shared.newest.push(entry);
    }

    /// Notes that all entries up to one are confirmed. Where they still wait, they are now the
    /// backlog of a bookie that is slower than the others.
    pub(crate) fn confirm(&self, up_to: EntryId) {
        self.0.lock().replicas.iter_mut().flatten().for_each(|replica| replica.confirm(up_to));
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
        shared.finish_newest();
        for replica in shared.replicas.iter_mut().flatten() {
            replica.is_closed = true;
            replica.ready.set();
        }
    }

    /// Begins to keep entries for a place, whose add session has this flag. An earlier session of
    /// the place gets nothing more.
    pub(super) fn replica(
        &self,
        place: usize,
        ready: ReadyFlag,
        backlog: Arc<Backlog>,
    ) -> ReplicaQueue {
        let mut shared = self.0.lock();
        let number = shared.replica_count;
        shared.replica_count = number.wrapping_add(1);
        let replica = Replica {
            number,
            chunks: SmallQueue::new(),
            confirmed_chunks: 0,
            backlog,
            confirmed: None,
            is_closed: false,
            ready,
        };
        // It belongs to the earlier session.
        shared.finish_newest();
        let earlier = shared.replicas[place].replace(replica);
        drop(shared);
        if let Some(mut earlier) = earlier {
            // Wakes the replaced session, so that it ends.
            earlier.ready.set();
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
        if shared.newest.places.contains(self.place) {
            shared.finish_newest();
        }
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
        if self.replica(&mut shared).is_some() {
            shared.finish_newest();
            let unsent = shared.replicas[self.place].take();
            // The writer need not wait until a long queue is freed.
            drop(shared);
            drop(unsent);
        }
    }
}

impl SendBatch {
    /// Returns the entries in the order in which they are sent.
    pub(super) fn entries(&self) -> impl Iterator<Item = EntryId> {
        self.chunks.iter().flat_map(Chunk::entries).copied()
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.chunks.is_empty() && self.confirmed.is_none()
    }

    /// Returns how many bytes the entries have.
    pub(super) fn entry_bytes(&self) -> usize {
        self.chunks.iter().map(Chunk::entry_bytes).sum()
    }

    /// Returns how many bytes of entries and their headers [`write_to`](Self::write_to) may copy.
    pub(super) fn copied_bytes(&self) -> usize {
        let small = self.chunks.iter().filter(|chunk| chunk.entry_bytes() <= COPIED_BYTES_MAX);
        small.map(|chunk| chunk.entry_bytes() + chunk.entries().len() * FRAME_HEADER_BYTES).sum()
    }

    /// Adds the batch to frames that are about to be sent.
    pub(super) fn write_to(&self, frames: &mut FrameBatch) {
        for chunk in self.chunks.iter() {
            match chunk {
                Chunk::Single(_, entry) => frames.push(kind::ENTRY, entry),
                Chunk::Encoded(chunk) => {
                    chunk.frames.iter().for_each(|encoded| frames.push_encoded(encoded));
                }
            }
        }
        if let Some(confirmed) = self.confirmed {
            frames.push_copy(kind::CONFIRMED, &encode_number(confirmed.get()));
        }
    }

    pub(super) fn prefetch(&self) {
        if let Some(Chunk::Single(_, entry)) = self.chunks.front() {
            Footprint::of(&entry[..]).prefetch();
        }
    }
}

impl Shared {
    /// Moves the newest chunk into the queues of its replicas.
    fn finish_newest(&mut self) {
        if let Some((places, chunk)) = self.newest.finish() {
            self.replicas_at(places).for_each(|replica| replica.chunks.push_back(chunk.clone()));
        }
    }

    fn replicas_at(&mut self, places: Places) -> impl Iterator<Item = &mut Replica> {
        let replicas = self.replicas.iter_mut().enumerate();
        replicas.filter(move |(place, _)| places.contains(*place)).filter_map(|(_, r)| r.as_mut())
    }
}

impl OpenChunk {
    /// Returns whether an entry may be added that goes to these places.
    fn accepts(&self, entry: &Entry, places: Places) -> bool {
        let bytes = self.encoded.entry_bytes + entry.bytes().len();
        self.places == places && bytes <= CHUNK_BYTES_MAX
    }

    fn push(&mut self, entry: &Entry) {
        if self.encoded.entry_bytes == 0 {
            self.single = Some((entry.id(), entry.bytes().clone()));
        } else {
            if let Some((id, first)) = self.single.take() {
                self.frames = FrameBatch::with_capacity(self.expected_bytes);
                self.encode(id, &first);
            }
            self.encode(entry.id(), entry.bytes());
        }
        self.encoded.entry_bytes += entry.bytes().len();
    }

    fn encode(&mut self, id: EntryId, entry: &Bytes) {
        self.frames.push(kind::ENTRY, entry);
        self.encoded.entries.push(id);
    }

    /// Takes the chunk and its places, and begins an empty one; none if there is no entry.
    fn finish(&mut self) -> Option<(Places, Chunk)> {
        let encoded = mem::take(&mut self.encoded);
        if encoded.entry_bytes == 0 {
            return None;
        }
        let chunk = self.single.take().map_or_else(
            || {
                let frames = self.frames.take();
                self.expected_bytes = frames[0].len();
                Chunk::Encoded(Arc::new(EncodedChunk { frames, ..encoded }))
            },
            |(id, entry)| Chunk::Single(id, entry),
        );
        Some((mem::take(&mut self.places), chunk))
    }
}

impl Chunk {
    fn entries(&self) -> &[EntryId] {
        match self {
            Self::Single(id, _) => slice::from_ref(id),
            Self::Encoded(chunk) => &chunk.entries,
        }
    }

    fn entry_bytes(&self) -> usize {
        match self {
            Self::Single(_, entry) => entry.len(),
            Self::Encoded(chunk) => chunk.entry_bytes,
        }
    }
}

impl Replica {
    /// Takes the next entries. Returns none once the queue is closed and empty.
    fn take(&mut self) -> Option<SendBatch> {
        self.ready.clear();
        let mut batch = SendBatch::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some(chunk) = self.pop()
        {
            bytes += chunk.entry_bytes();
            batch.chunks.push_back(chunk);
        }
        if self.chunks.is_empty() {
            batch.confirmed = self.confirmed.take();
        }
        let has_ended = self.is_closed && batch.is_empty();
        // The session needs another turn for the rest, and to learn that the queue has ended.
        if !self.chunks.is_empty() || (self.is_closed && !has_ended) {
            self.ready.set();
        }
        (!has_ended).then_some(batch)
    }

    fn confirm(&mut self, up_to: EntryId) {
        while let Some(chunk) = self.chunks.get(self.confirmed_chunks)
            && chunk.entries().last() <= Some(&up_to)
        {
            self.backlog.add(chunk.entry_bytes());
            self.confirmed_chunks += 1;
        }
    }

    fn pop(&mut self) -> Option<Chunk> {
        let chunk = self.chunks.pop_front()?;
        if self.confirmed_chunks > 0 {
            self.backlog.remove(chunk.entry_bytes());
            self.confirmed_chunks -= 1;
        }
        Some(chunk)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let confirmed = self.chunks.iter().take(self.confirmed_chunks);
        self.backlog.remove(confirmed.map(Chunk::entry_bytes).sum());
    }
}

#[cfg(test)]
mod tests;
