//! One add session of a stream: verifies its entries, and makes requests of them.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_protocol::gate::AddSource;
use inkfast_protocol::messages::{FragmentDescriptor, OpenSession};
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::{ENSEMBLE_MAX, EntryBatch, EntryId, LedgerId, Refusal, Run};
use prost::Message;

use crate::directories::LedgerStore;
use crate::service::bad_request;
use crate::service::writers::{Admitted, Session, Writers};
use crate::store::AddRequest;

/// More bytes than the names in a label can have.
const LABEL_BYTES_MAX: usize = 2048;

/// The store that a session adds to.
pub(super) struct Destination {
    store: LedgerStore,
    unconfirmed: Range<EntryId>,
    /// None for a recovery.
    writer: Option<Admitted>,
}

impl Destination {
    pub(super) const fn new(store: LedgerStore, writer: Option<Admitted>) -> Self {
        Self { store, unconfirmed: EntryId::FIRST..EntryId::FIRST, writer }
    }

    /// Returns the destination of a recovery. On a nearly full disk it notes the ledger's unconfirmed entries, whose
    /// write-back does not count against the free space.
    pub(super) async fn of_recovery(store: LedgerStore, ledger: LedgerId) -> Self {
        if !store.is_low_on_space() {
            return Self::new(store, None);
        }
        match store.status(ledger).await {
            Ok(status) => {
                let first = EntryId::after(status.last_add_confirmed);
                let end = EntryId::after(status.last);
                Self { store, unconfirmed: first..end, writer: None }
            }
            // Without the status, the recovery still runs, but all of its entries count against the free space.
            Err(_) => Self::new(store, None),
        }
    }
}

/// Adds to one ledger, by its writer or a recovery.
pub(super) struct AddSession {
    pub(super) ledger: LedgerId,
    source: Arc<AddSource>,
    /// The writer's first unconfirmed entry. None for a recovery.
    resumes_at: Option<EntryId>,
    /// None for a recovery, and until the writer is admitted.
    _writer: Option<Session>,
    /// None until the store of the ledger is found.
    pub(super) store: Option<LedgerStore>,
    /// For a recovery on a nearly full disk, the entries from the last add confirmed to the last stored one.
    unconfirmed: Range<EntryId>,
    /// The requests that wait for the store.
    pub(super) waiting: Vec<AddRequest>,
    /// Whether the client has closed the session before the store was found.
    pub(super) closed: bool,
    /// The last entry that has arrived.
    last: Option<EntryId>,
    /// The last add confirmed that has arrived and is in no request yet.
    pub(super) confirmed: Option<EntryId>,
    /// How many entries are in requests.
    sequence: u64,
}

impl AddSession {
    /// Validates the request for a session. It is from the writer if `open.writer` is set, and otherwise from a recovery
    /// or a bookie that copies a replica.
    pub(super) fn new(open: &OpenSession) -> Result<Self, Refusal> {
        let ledger = open.parse()?;

        // The bookie stores the fragment, so that a lost metastore can be rebuilt. We therefore bound its size.
        let fragment = open.fragment.clone().unwrap_or_default();
        let is_uuid = |id: &Vec<u8>| id.len() == 16;
        if fragment.ensemble.len() > ENSEMBLE_MAX || !fragment.ensemble.iter().all(is_uuid) {
            return Err(bad_request("the fragment's ensemble is not a list of bookies"));
        }
        let label_bytes = fragment.label.as_ref().map_or(0, Message::encoded_len);
        if label_bytes > LABEL_BYTES_MAX {
            return Err(bad_request("the ledger's label is too large"));
        }
        if open.writer.is_some() != open.resumes_at.is_some() {
            return Err(bad_request("a writer must say where it resumes, and only a writer may"));
        }

        let fragment = FragmentDescriptor::encode_to_vec(&fragment).into();
        let source = match open.writer {
            Some(_) => AddSource::Writer { id: ledger.creation, fragment },
            None => AddSource::Replica { id: ledger.creation, fragment },
        };
        Ok(Self {
            ledger: ledger.id,
            source: Arc::new(source),
            resumes_at: open.resumes_at.map(|entry| EntryId::new(entry).min(EntryId::MAX)),
            _writer: None,
            store: None,
            unconfirmed: EntryId::FIRST..EntryId::FIRST,
            waiting: Vec::new(),
            closed: false,
            last: None,
            confirmed: None,
            sequence: 0,
        })
    }

    pub(super) fn is_writer(&self) -> bool {
        self.source.is_writer()
    }

    /// Lets the session add to a store. Returns the store's number.
    pub(super) fn accept(
        &mut self,
        Destination { store, unconfirmed, writer }: Destination,
        writers: &Writers,
    ) -> usize {
        self.unconfirmed = unconfirmed;
        if let Some((admitted, resumes_at)) = writer.zip(self.resumes_at) {
            self._writer = Some(writers.connect(admitted, resumes_at));
        }
        self.store.insert(store).number()
    }

    /// Returns the disk space that a request needs. A recovery writes back a whole window of unconfirmed entries,
    /// which the store has already. If these counted, the ledger that has filled a disk could not be recovered.
    pub(super) fn new_bytes(&self, request: &AddRequest) -> usize {
        let is_new = |run: &&Run| {
            !self.unconfirmed.contains(&run.first()) || !self.unconfirmed.contains(&run.last())
        };
        request.runs().iter().filter(is_new).map(Run::unpacked_bytes).sum()
    }

    /// Decodes and verifies an entry, or a run of them.
    pub(super) fn take_run(&mut self, bytes: Bytes) -> Result<Run, Refusal> {
        // The request that is built from this run clones `source`, so we prefetch it.
        Footprint::of_arc(&self.source).prefetch();
        let run = Run::decode(bytes)
            .map_err(|error| Refusal::Corrupt(format!("invalid entry received: {error}")))?;
        if run.ledger() != self.ledger {
            return Err(bad_request("the entry belongs to another ledger than its add session"));
        }

        // One acknowledgement covers all of the session's entries between two ids, which works only if they arrive in
        // order.
        if self.last.is_some_and(|last| run.first() <= last) {
            return Err(bad_request("entries must be sent in ascending order"));
        }
        self.last = Some(run.last());
        Ok(run)
    }

    /// Moves `entries` and the pending last add confirmed into a request. Returns `None` if there are neither.
    pub(super) fn request(
        &mut self,
        session_number: u32,
        entries: &mut Vec<Run>,
    ) -> Option<AddRequest> {
        let confirmed = self.confirmed.take();
        if entries.is_empty() && confirmed.is_none() {
            return None;
        }

        let entries_before = self.sequence;
        self.sequence += entries.iter().map(|run| u64::from(run.count())).sum::<u64>();
        Some(AddRequest {
            session: session_number,
            ledger: self.ledger,
            source: Arc::clone(&self.source),
            entries: EntryBatch::new(entries.drain(..)),
            sequence: entries_before,
            confirmed,
        })
    }
}
