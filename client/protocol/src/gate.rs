//! The bookie's gate: decides which adds to a ledger are admitted on one bookie.

use std::mem;

use bytes::Bytes;

use crate::{EntryBatch, EntryId, Refusal, SmallQueue, WriterId};

/// Correlates a request to the gate with its response. The bookie chooses the ids.
pub type RequestId = u64;

/// Guards one ledger on one bookie.
///
/// Pass events to the `on_*` methods, and drain [`next_action`](Self::next_action) after each call.
///
/// The bookie must append records to its journal in action order, and report them as durable in the same
/// order. This guarantees that all adds admitted before a fence are durable and readable when the fence is
/// acknowledged.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Gate {
    fence: DurableFlag,
    /// Whether the ledger was deleted.
    tombstone: DurableFlag,
    /// The first writer whose add was admitted.
    writer: Option<WriterId>,
    /// Whether the writer's journal record lacks a fragment descriptor. If so, a later add with a descriptor writes the
    /// record again.
    lacks_fragment: bool,
    last_add_confirmed: Option<EntryId>,
    /// The admitted adds that are not on disk yet, in the order of the journal.
    in_flight: SmallQueue<InFlight>,
    /// An upper bound of the entry ids in flight. Most adds are above it, and need no search.
    in_flight_max: Option<EntryId>,
    actions: SmallQueue<GateAction>,
}

/// A flag that is set once, permanently.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum DurableFlag {
    Unset,
    /// The record is being written. The requests complete when it is durable.
    Writing {
        waiting: Vec<RequestId>,
    },
    Durable,
}

/// An admitted add that is not on disk yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct InFlight {
    batch: EntryBatch,
    request: RequestId,
    /// Other requests whose last entry in flight is in this batch. They complete with it.
    waiting: Vec<RequestId>,
}

/// The origin of an add.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AddSource {
    /// The ledger's writer.
    Writer {
        /// The writer's id.
        id: WriterId,
        /// The encoded [`FragmentDescriptor`](crate::messages::FragmentDescriptor) of its session,
        /// which is stored with the writer's id.
        fragment: Bytes,
    },
    /// A recovery, or a bookie that fetches its replica. Its adds are admitted after a fence, and it leaves the record
    /// that the writer would have left.
    Replica {
        /// The id of the ledger's writer.
        id: WriterId,
        /// An encoded [`FragmentDescriptor`](crate::messages::FragmentDescriptor), or nothing.
        fragment: Bytes,
    },
}

impl AddSource {
    /// Returns the id of the ledger's writer, and the encoded fragment descriptor.
    const fn writer_record(&self) -> (WriterId, &Bytes) {
        let (Self::Writer { id, fragment } | Self::Replica { id, fragment }) = self;
        (*id, fragment)
    }

    /// Returns whether the add comes from the ledger's writer.
    pub const fn is_writer(&self) -> bool {
        matches!(self, Self::Writer { .. })
    }
}

/// What the bookie already stores under an entry id.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Stored {
    /// There is certainly no entry.
    Nothing,
    /// The stored entry was read and verified, and has the same bytes.
    Same,
    /// The stored entry was read and verified, and has different bytes.
    Other,
    /// There may be an entry, but it cannot be read.
    Unreadable(Refusal),
}

/// A record for the bookie's journal.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Record {
    /// The ledger's first writer. It precedes the writer's first entry.
    Writer {
        /// The writer's id.
        id: WriterId,
        /// The encoded fragment descriptor of its session.
        fragment: Bytes,
    },
    /// Entries.
    Entries(EntryBatch),
    /// The ledger is fenced.
    Fence,
    /// The ledger was deleted, and all earlier records of it are obsolete.
    Tombstone,
}

/// An action that the bookie must execute for the gate.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum GateAction {
    /// Append a record to the journal.
    Write(Record),
    /// Respond to a request.
    Response(RequestId, Response),
}

/// The response to a request.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Response {
    /// The entries are durable.
    Added,
    /// The fence is durable, as are all adds that were admitted before it.
    Fenced {
        /// The highest last add confirmed that the bookie knows.
        last_add_confirmed: Option<EntryId>,
    },
    /// The tombstone is durable.
    Deleted,
    /// The request was refused.
    Refused(Refusal),
}

impl Response {
    /// Converts a refusal to an error, and any other response to `Ok`.
    pub fn into_result(self) -> Result<(), Refusal> {
        match self {
            Self::Added | Self::Fenced { .. } | Self::Deleted => Ok(()),
            Self::Refused(refusal) => Err(refusal),
        }
    }
}

impl Gate {
    /// Creates the gate of a ledger from its records on disk. A ledger without records is not
    /// fenced and has no writer.
    pub const fn new(
        fenced: bool,
        writer: Option<WriterId>,
        last_add_confirmed: Option<EntryId>,
    ) -> Self {
        Self {
            fence: if fenced { DurableFlag::Durable } else { DurableFlag::Unset },
            tombstone: DurableFlag::Unset,
            writer,
            lacks_fragment: false,
            last_add_confirmed,
            in_flight: SmallQueue::new(),
            in_flight_max: None,
            actions: SmallQueue::new(),
        }
    }

    /// Sets whether the writer's record on disk has no fragment.
    #[must_use]
    pub fn lacking_fragment(self, lacks_fragment: bool) -> Self {
        Self { lacks_fragment, ..self }
    }

    /// Creates the gate of a deleted ledger whose tombstone is durable.
    pub fn deleted() -> Self {
        Self { tombstone: DurableFlag::Durable, ..Self::new(false, None, None) }
    }

    /// Handles an add of one or more entries.
    ///
    /// `stored` describes what is already on disk under these ids. Unless it is [`Stored::Nothing`], the batch
    /// must contain a single entry. The add is either acknowledged once all its entries are durable, or refused
    /// as a whole.
    pub fn on_add(
        &mut self,
        request: RequestId,
        source: &AddSource,
        batch: EntryBatch,
        stored: Stored,
    ) {
        if self.tombstone != DurableFlag::Unset {
            return self.refuse(request, Refusal::Deleted);
        }
        // A fence stops only the writer. Recoveries and fetching bookies still add entries under the writer's id.
        if self.fence != DurableFlag::Unset && source.is_writer() {
            return self.refuse(request, Refusal::Fenced);
        }
        let (writer, _) = source.writer_record();
        if self.writer.is_some_and(|first| first != writer) {
            return self.refuse(request, Refusal::OtherWriter);
        }

        // A client that lost its connection may repeat adds that are still in flight.
        // If none is in flight, `in_flight_max` is `None`, which is below every `Some`.
        let may_repeat = Some(batch.first()) <= self.in_flight_max;
        let batch = if may_repeat {
            match self.without_in_flight(request, batch) {
                Some(batch) => batch,
                // The add was refused, or now waits for an add in flight.
                None => return,
            }
        } else {
            batch
        };

        match stored {
            Stored::Nothing => self.admit(request, source, batch),
            Stored::Same => self.respond(request, Response::Added),
            // A recovery may overwrite a corrupt entry: its bytes were verified, so they are the original bytes.
            Stored::Unreadable(Refusal::Corrupt(_)) if !source.is_writer() => {
                self.admit(request, source, batch);
            }
            Stored::Other => self.refuse(request, Refusal::Conflict),
            Stored::Unreadable(refusal) => self.refuse(request, refusal),
        }
    }

    /// Handles a fence request. The writer's adds are refused from now on, and the fence is acknowledged once
    /// it is durable.
    pub fn on_fence(&mut self, request: RequestId) {
        if self.tombstone != DurableFlag::Unset {
            return self.refuse(request, Refusal::Deleted);
        }
        match &mut self.fence {
            DurableFlag::Unset => {
                self.fence = DurableFlag::Writing { waiting: vec![request] };
                self.actions.push_back(GateAction::Write(Record::Fence));
            }
            DurableFlag::Writing { waiting } => waiting.push(request),
            DurableFlag::Durable => self.respond_to_fence(request),
        }
    }

    /// Handles the ledger's deletion, which the caller must have verified. It is acknowledged once the
    /// tombstone is durable.
    ///
    /// Adds and fences are refused from now on. Earlier ones complete first.
    pub fn on_delete(&mut self, request: RequestId) {
        match &mut self.tombstone {
            DurableFlag::Unset => {
                self.tombstone = DurableFlag::Writing { waiting: vec![request] };
                self.actions.push_back(GateAction::Write(Record::Tombstone));
            }
            DurableFlag::Writing { waiting } => waiting.push(request),
            DurableFlag::Durable => self.respond(request, Response::Deleted),
        }
    }

    /// Handles the writer's report that all entries up to `confirmed` are confirmed.
    ///
    /// The report does not survive a restart, because the last add confirmed is persisted only within entries.
    /// Reports are ignored if they come from another source, before the writer's first add, or after a fence.
    pub fn on_confirmed(&mut self, source: &AddSource, confirmed: EntryId) {
        if let AddSource::Writer { id, .. } = source
            && self.writer == Some(*id)
            && self.fence == DurableFlag::Unset
            && confirmed <= EntryId::MAX
        {
            self.last_add_confirmed = self.last_add_confirmed.max(Some(confirmed));
        }
    }

    /// Signals that the bookie has fetched its entries up to `confirmed`, which is known to be confirmed.
    ///
    /// Otherwise readers would not see an idle writer's last entries once all disks were replaced: the entries
    /// carry an older last add confirmed.
    pub fn on_refilled(&mut self, confirmed: EntryId) {
        self.last_add_confirmed = self.last_add_confirmed.max(Some(confirmed));
    }

    /// Signals that a record is durable and readable.
    pub fn on_durable(&mut self, record: &Record) {
        match record {
            // No request waits for this record: the add completes with its entries, which follow it.
            Record::Writer { .. } => {}
            Record::Entries(batch) => {
                // Records become durable in the order in which they were queued, so this is the oldest add in flight.
                if let Some(in_flight) = self.in_flight.pop_front() {
                    assert_eq!(in_flight.batch.first(), batch.first(), "out of order");
                    self.respond(in_flight.request, Response::Added);
                    // These requests have repeated entries of the add.
                    for request in in_flight.waiting {
                        self.respond(request, Response::Added);
                    }
                }
                if self.in_flight.is_empty() {
                    self.in_flight_max = None;
                }
            }
            Record::Fence => {
                let previous = mem::replace(&mut self.fence, DurableFlag::Durable);
                if let DurableFlag::Writing { waiting } = previous {
                    for request in waiting {
                        self.respond_to_fence(request);
                    }
                }
            }
            Record::Tombstone => {
                let previous = mem::replace(&mut self.tombstone, DurableFlag::Durable);
                if let DurableFlag::Writing { waiting } = previous {
                    for request in waiting {
                        self.respond(request, Response::Deleted);
                    }
                }
            }
        }
    }

    /// Replays a record that was on disk before the gate was created, but was missing from the index. The
    /// bookie calls this while rebuilding its index.
    pub fn on_found(&mut self, record: &Record) {
        let flag = match record {
            Record::Writer { id, .. } => {
                // Only the first writer counts.
                self.writer.get_or_insert(*id);
                return;
            }
            Record::Entries(batch) => {
                self.last_add_confirmed = self.last_add_confirmed.max(batch.last_add_confirmed());
                return;
            }
            Record::Fence => &mut self.fence,
            Record::Tombstone => &mut self.tombstone,
        };

        // If a new record is being written, its requests complete when that record is durable.
        if *flag == DurableFlag::Unset {
            *flag = DurableFlag::Durable;
        }
    }

    /// Signals that the journal has failed permanently, so no further records become durable. All pending
    /// requests are refused.
    pub fn on_journal_failed(&mut self, why: &str) {
        let mut waiting = Vec::new();
        for add in mem::take(&mut self.in_flight) {
            waiting.push(add.request);
            waiting.extend(add.waiting);
        }
        self.in_flight_max = None;

        for flag in [&mut self.fence, &mut self.tombstone] {
            if let DurableFlag::Writing { waiting: requests } = flag {
                waiting.append(requests);
                // Reset the flag, so that the next request tries to write a new record and is refused. It would
                // otherwise wait forever for the failed write.
                *flag = DurableFlag::Unset;
            }
        }

        for request in waiting {
            self.refuse(request, Refusal::ReadOnly(why.to_owned()));
        }
    }

    /// Returns the next action, if there is one.
    #[inline]
    pub fn next_action(&mut self) -> Option<GateAction> {
        self.actions.pop_front()
    }

    /// Returns the first writer whose add was admitted.
    pub const fn writer(&self) -> Option<WriterId> {
        self.writer
    }

    /// Returns the highest last add confirmed that the writer has reported, explicitly or in an admitted add.
    pub const fn last_add_confirmed(&self) -> Option<EntryId> {
        self.last_add_confirmed
    }

    /// Returns whether no request is in progress. An idle gate can be dropped and created again
    /// from the records on disk.
    pub fn is_idle(&self) -> bool {
        let is_writing = |flag: &DurableFlag| matches!(flag, DurableFlag::Writing { .. });
        let is_writing_flag = is_writing(&self.fence) || is_writing(&self.tombstone);
        self.in_flight.is_empty() && self.actions.is_empty() && !is_writing_flag
    }

    /// Returns whether the fence is durable.
    pub fn is_fenced(&self) -> bool {
        self.fence == DurableFlag::Durable
    }

    /// Returns the entries of an add that are not in flight yet.
    ///
    /// Returns `None` if there is nothing left to write: the add is refused, or waits for the last
    /// batch in flight that has one of its entries.
    fn without_in_flight(&mut self, request: RequestId, batch: EntryBatch) -> Option<EntryBatch> {
        let mut new_entries = Vec::new();
        let mut last_overlap = None;
        for entry in batch.entries() {
            let overlap = self.in_flight.iter().enumerate().find_map(|(index, add)| {
                let in_flight_entry = add.batch.get(entry.id())?;
                Some((index, in_flight_entry))
            });
            match overlap {
                Some((_, in_flight_entry)) if in_flight_entry != entry => {
                    self.refuse(request, Refusal::Conflict);
                    return None;
                }
                Some((index, _)) => last_overlap = last_overlap.max(Some(index)),
                None => new_entries.push(entry),
            }
        }

        let Some(last_overlap) = last_overlap else { return Some(batch) };
        let remainder = EntryBatch::new(new_entries);
        // If all entries are in flight, the request completes with the last of their batches. A remainder needs no such
        // wait, because it becomes durable after them.
        if remainder.is_none()
            && let Some(add) = self.in_flight.get_mut(last_overlap)
        {
            add.waiting.push(request);
        }
        remainder
    }

    /// Queues an add for the journal.
    ///
    /// The journal also stores who writes the ledger, with a description of its fragment for a recovery of the
    /// metastore. That is queued with the first add, and again if only a later add brings the description.
    fn admit(&mut self, request: RequestId, source: &AddSource, batch: EntryBatch) {
        let (id, fragment) = source.writer_record();
        if self.writer.is_none() || (self.lacks_fragment && !fragment.is_empty()) {
            // The writer's record comes first, so that the journal has no entry of an unknown writer.
            self.writer = Some(id);
            self.lacks_fragment = fragment.is_empty();
            let record = Record::Writer { id, fragment: fragment.clone() };
            self.actions.push_back(GateAction::Write(record));
        }

        // The last add confirmed is valid even if this add never reaches the disk: it is about
        // entries that an ack quorum already has.
        self.last_add_confirmed = self.last_add_confirmed.max(batch.last_add_confirmed());

        self.in_flight_max = self.in_flight_max.max(Some(batch.last()));
        self.in_flight.push_back(InFlight { batch: batch.clone(), request, waiting: Vec::new() });
        self.actions.push_back(GateAction::Write(Record::Entries(batch)));
    }

    fn respond_to_fence(&mut self, request: RequestId) {
        self.respond(request, Response::Fenced { last_add_confirmed: self.last_add_confirmed });
    }

    fn refuse(&mut self, request: RequestId, refusal: Refusal) {
        self.respond(request, Response::Refused(refusal));
    }

    fn respond(&mut self, request: RequestId, response: Response) {
        self.actions.push_back(GateAction::Response(request, response));
    }
}
