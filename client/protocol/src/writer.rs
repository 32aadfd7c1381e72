//! The writer: appends entries to a ledger, confirms them in order, replaces failed bookies, and
//! closes the ledger. It can also continue in a successor, a new ledger that its owner supplies.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use crate::{
    BookieId, EntryHeader, EntryId, LedgerMetadata, LedgerState, MetadataVersion,
    PAYLOAD_BYTES_MAX, Places, Refusal, Run, RunBuilder, SmallQueue, Stripes, Tenure,
};

use acknowledged::Acknowledged;
use ensemble_change::Change;
use metastore::MetastoreRequest;

pub(crate) use actions::list;
pub use actions::{CasOutcome, WriteError, WriterAction};

mod acknowledged;
mod actions;
mod ensemble_change;
mod incomplete;
mod metastore;
mod next_ledger;
mod pending;

/// One value per place of an ensemble. Up to three are stored without a heap allocation.
pub type ByPlace<T> = SmallVec<T, 3>;

/// Appends to one open ledger.
///
/// Call [`append`](Self::append) and [`close`](Self::close), and pass events to the `on_*` methods. After
/// each call, drain [`next_action`](Self::next_action). At most one metastore request is in flight at a
/// time.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Writer {
    /// The newest known version of the metadata in which this writer still owned the ledger.
    version: MetadataVersion,
    metadata: LedgerMetadata,
    /// The bookies of the last ensemble, by place.
    places: ByPlace<PlaceState>,
    /// The runs with entries above the last add confirmed that were sent or are held back, all consecutive.
    pending: SmallQueue<Run>,
    /// The entries after `pending`, which wait for a flush. The buffer is released when the writer is idle.
    staged: RunBuilder,
    /// The id of the next entry, and the ledger's length before it.
    end: (EntryId, u64),
    last_add_confirmed: Option<EntryId>,
    /// The ledger's length in payload bytes up to the last add confirmed.
    confirmed_length: u64,
    /// The last add confirmed that was last sent to the bookies.
    sent_confirmed: Option<EntryId>,
    /// The time of the last entry; before the first one, the time of the ledger.
    written_at_ms: u64,
    /// The ledger's length after which entries are [held back](Self::hold_after).
    hold_after: u64,
    /// The first pending entry that was not sent, because the ledger has reached the length `hold_after`.
    held_from: Option<EntryId>,
    phase: Phase,
    /// The owner supplies a successor when the ledger cannot be written.
    has_successors: bool,
    /// The ensemble change whose outcome is unknown.
    change: Option<Change>,
    /// An ensemble change waits for a check of the metastore.
    is_preparing_change: bool,
    /// Bookies were requested for the vacant places.
    choosing: bool,
    /// Why the ensemble can no longer be changed: the metadata would become invalid or too large.
    metadata_error: Option<String>,
    /// The bookies that have refused this ledger permanently.
    excluded: BTreeSet<BookieId>,
    /// The bookies that came back after missing confirmed entries.
    incomplete: BTreeSet<BookieId>,
    /// The metastore request in flight.
    in_flight: Option<MetastoreRequest>,
    /// Another client may have taken the ledger over, so the metadata must be read.
    maybe_fenced: bool,
    /// The last compare-and-set failed or got no response, so the metadata must be reread before the next one.
    must_reread: bool,
    /// The pending appends have timed out once. The next timeout fails them.
    overdue: bool,
    actions: SmallQueue<WriterAction>,
}

/// The state of the bookie at a place.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PlaceState {
    tenure: Tenure,
    /// Why the bookie gets no more entries, if it has failed.
    failure: Option<Refusal>,
    /// The last entry that the bookie has acknowledged, or that was confirmed before its tenure.
    acknowledged: Option<EntryId>,
    /// The unconfirmed entries that it has acknowledged. They are kept even beyond the ack quorum, because an ensemble
    /// change discards the acknowledgements of replaced bookies.
    unconfirmed: Acknowledged,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Phase {
    Writing,
    /// The ledger gets no more entries. Appends wait for a successor.
    Detached,
    /// An append has failed. The writer can only be closed.
    Failed(WriteError),
    /// The ledger is being closed in the metastore.
    Closing,
    Closed,
}

impl PlaceState {
    /// Returns the initial state of each place of a new ledger. `failed` maps the places whose bookies are not writable
    /// to the reasons.
    fn of_ensemble(
        metadata: &LedgerMetadata,
        tenure: Tenure,
        failed: &BTreeMap<usize, Refusal>,
    ) -> ByPlace<Self> {
        let places = 0..metadata.replication.ensemble();
        let initial_state = |place| Self {
            tenure,
            failure: failed.get(&place).cloned(),
            acknowledged: None,
            unconfirmed: Acknowledged::new(Stripes::of_place(metadata.replication, place)),
        };
        places.map(initial_state).collect()
    }
}

impl Writer {
    /// Creates the writer of a newly created ledger. `failed` maps the places whose bookies are not
    /// writable to the reasons.
    ///
    /// Replacements are requested immediately. Until they are chosen, these bookies are treated like any that
    /// fail later.
    pub fn new(
        failed: &BTreeMap<usize, Refusal>,
        version: MetadataVersion,
        metadata: LedgerMetadata,
    ) -> Self {
        let places = PlaceState::of_ensemble(&metadata, Tenure::default(), failed);
        let mut writer = Self::with_places(places, version, metadata);
        writer.choose();
        writer
    }

    /// Creates the writer of an empty ledger. Unlike `new`, it requests no replacements for failed bookies.
    fn with_places(
        places: ByPlace<PlaceState>,
        version: MetadataVersion,
        metadata: LedgerMetadata,
    ) -> Self {
        Self {
            places,
            version,
            written_at_ms: metadata.created_at_ms,
            metadata,
            pending: SmallQueue::new(),
            // No ledger reaches this length, so no entries are held back until the caller sets a limit.
            hold_after: u64::MAX,
            held_from: None,
            staged: RunBuilder::default(),
            // These are the id of the next entry, and the ledger's length before it.
            end: (EntryId::FIRST, 0),
            last_add_confirmed: None,
            confirmed_length: 0,
            sent_confirmed: None,
            phase: Phase::Writing,
            has_successors: false,
            change: None,
            is_preparing_change: false,
            choosing: false,
            metadata_error: None,
            excluded: BTreeSet::new(),
            incomplete: BTreeSet::new(),
            in_flight: None,
            maybe_fenced: false,
            must_reread: false,
            overdue: false,
            actions: SmallQueue::new(),
        }
    }

    /// Appends an entry, and sends it to its write set. Returns the entry's id.
    ///
    /// The entry is confirmed when [`WriterAction::Confirm`] reports this id or a higher one. `now_ms` is Unix
    /// time in milliseconds. It becomes the entry's timestamp, unless the ledger or the previous entry has a
    /// later one: searching by time requires timestamps that never decrease.
    pub fn append(&mut self, payload: &[u8], now_ms: u64) -> Result<EntryId, WriteError> {
        let entry = self.stage(payload, now_ms)?;
        self.flush();
        Ok(entry)
    }

    /// Appends an entry like [`append`](Self::append), but may hold it back until the next [`flush`](Self::flush), so
    /// that it shares a [run](crate::Run) with the entries that follow.
    pub fn stage(&mut self, payload: &[u8], now_ms: u64) -> Result<EntryId, WriteError> {
        match &self.phase {
            // A detached writer is between two ledgers, and keeps the entry for the next one.
            Phase::Writing | Phase::Detached => {}
            Phase::Failed(error) => return Err(error.clone()),
            Phase::Closing | Phase::Closed => return Err(WriteError::Closed),
        }
        if payload.len() > PAYLOAD_BYTES_MAX {
            return Err(WriteError::TooLarge(payload.len()));
        }

        // Timestamps must never decrease, even if the clock is set back.
        self.written_at_ms = self.written_at_ms.max(now_ms);
        let (entry, length_before) = self.end;
        let length = length_before + payload.len() as u64;
        self.end = (entry.next(), length);
        let header = EntryHeader {
            ledger: self.metadata.ledger,
            entry,
            last_add_confirmed: self.last_add_confirmed,
            length,
            written_at_ms: self.written_at_ms,
        };

        // The runs that this entry completes are collected first, because sending them borrows the whole writer.
        let mut finished_runs = SmallVec::<_, 2>::new();
        self.staged.push(header, payload, |run| finished_runs.push(run));
        if !finished_runs.is_empty() {
            for run in finished_runs {
                self.send_first_time(run);
            }
        }
        Ok(entry)
    }

    /// Returns whether entries wait for a [`flush`](Self::flush).
    pub const fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Sends the staged entries.
    pub fn flush(&mut self) {
        if let Some(run) = self.staged.finish() {
            self.send_first_time(run);
        }
    }

    /// Handles a bookie's acknowledgement of all entries from `first` to `last`, inclusive, that were sent to
    /// its place in this tenure.
    pub fn on_added(&mut self, place: usize, tenure: Tenure, first: EntryId, last: EntryId) {
        let counts = self.places[place].tenure == tenure && !self.is_being_replaced(place);
        if self.phase != Phase::Writing || !counts {
            return;
        }
        self.places[place].acknowledged = self.places[place].acknowledged.max(Some(last));
        self.acknowledge(place, first, last);
        self.confirm();
    }

    /// Handles a refusal from the bookie at a place, or a failure to reach it. The place receives no more
    /// entries until a bookie is chosen for it again.
    pub fn on_refused(&mut self, place: usize, tenure: Tenure, refusal: Refusal) {
        // A tenure lasts until the place is assigned again. Only the first refusal of the current one counts.
        let PlaceState { tenure: current_tenure, failure, .. } = &self.places[place];
        if self.phase != Phase::Writing || *current_tenure != tenure || failure.is_some() {
            return;
        }

        let suggests_takeover = matches!(refusal, Refusal::Fenced | Refusal::Deleted);
        if !refusal.is_temporary() {
            self.excluded.insert(self.metadata.last_fragment().ensemble[place]);
        }
        self.places[place].failure = Some(refusal);

        // Only the metadata shows whether the ledger was taken over: a bookie that has lost data may report a
        // fence without a recovery, and an unreachable bookie may have been fenced.
        self.maybe_fenced |= suggests_takeover || !self.is_writable();
        self.advance();
    }

    /// Signals that the writer is idle. Sends the last add confirmed explicitly, because there is no entry to
    /// piggyback it on.
    pub fn on_idle(&mut self) {
        self.flush();
        // Replacing the builder frees its buffer, which an idle writer does not need.
        self.staged = RunBuilder::default();

        let Some(confirmed) = self.last_add_confirmed else { return };
        if !self.has_unsent_confirmed() {
            return;
        }

        // A place whose bookie has failed has no tenure, and is skipped.
        let places = (0..self.places.len()).filter(|&place| self.tenure(place).is_some()).collect();
        self.actions.push_back(WriterAction::SendConfirmed { confirmed, places });
        self.sent_confirmed = Some(confirmed);
    }

    /// Signals that no entry was confirmed within the append timeout.
    ///
    /// On the first timeout, the writer reads the metadata to check for a takeover. On a second timeout without
    /// progress, it [gives up](Self::give_up).
    pub fn on_overdue(&mut self) {
        if self.phase != Phase::Writing || self.pending.is_empty() {
            return;
        }
        if self.overdue {
            return self.give_up();
        }

        self.overdue = true;

        // This flag makes `advance` read the metadata.
        self.maybe_fenced = true;
        self.advance();
    }

    /// Reads the metadata to check whether another client has taken over the ledger.
    pub fn check_owner(&mut self) {
        self.maybe_fenced = true;
        self.advance();
    }

    /// Closes the ledger at the last add confirmed. Unconfirmed appends fail.
    pub fn close(&mut self) {
        match self.phase {
            Phase::Closing | Phase::Closed => return,
            Phase::Writing | Phase::Detached => self.fail(WriteError::Closed),
            Phase::Failed(_) => {}
        }
        self.phase = Phase::Closing;
        self.advance();
    }

    /// Continues a close that has failed with [`WriteError::CloseUnknown`].
    pub fn resume_close(&mut self) {
        if self.phase == Phase::Closed {
            self.phase = Phase::Closing;
            self.must_reread = true;
            self.advance();
        }
    }

    /// Returns whether there is a next action.
    pub const fn has_action(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Returns the next action, if there is one.
    #[inline]
    pub fn next_action(&mut self) -> Option<WriterAction> {
        self.actions.pop_front()
    }

    /// Returns the highest confirmed entry. All earlier entries are confirmed too.
    pub const fn last_add_confirmed(&self) -> Option<EntryId> {
        self.last_add_confirmed
    }

    /// Returns whether the last add confirmed has increased since it was last sent to the bookies.
    pub fn has_unsent_confirmed(&self) -> bool {
        self.phase == Phase::Writing && self.last_add_confirmed > self.sent_confirmed
    }

    /// Returns the tenure of a place, or `None` while no entries are sent to it.
    pub fn tenure(&self, place: usize) -> Option<Tenure> {
        let PlaceState { tenure, failure, .. } = &self.places[place];
        let gets_entries = failure.is_none() && self.phase == Phase::Writing;
        gets_entries.then_some(*tenure)
    }

    /// Returns the timestamp of the last entry, as Unix time in milliseconds. Later entries never have an
    /// earlier one.
    pub const fn written_at_ms(&self) -> u64 {
        self.written_at_ms
    }

    /// Returns the total payload size of all appended entries, confirmed or not, in bytes.
    pub const fn appended_length(&self) -> u64 {
        let (_, length) = self.end;
        length
    }

    /// Returns the total payload size of all confirmed entries, in bytes.
    pub const fn confirmed_length(&self) -> u64 {
        self.confirmed_length
    }

    /// Returns the writer's view of the ledger's metadata. Places in actions refer to its last ensemble.
    pub const fn metadata(&self) -> &LedgerMetadata {
        &self.metadata
    }

    /// Returns the version of that metadata.
    pub const fn version(&self) -> MetadataVersion {
        self.version
    }

    /// Gives up on the ledger because too few bookies were writable for too long. Pending appends fail, or wait
    /// for a successor if the writer [has any](Self::with_successors).
    pub fn give_up(&mut self) {
        if self.phase != Phase::Writing {
            return;
        }

        let ensemble = self.metadata.last_fragment().ensemble.iter();
        let awaited = EntryId::after(self.last_add_confirmed);
        let write_set: Places = self.metadata.replication.write_set(awaited.get()).collect();
        let failed_bookies =
            ensemble.zip(&self.places).enumerate().filter_map(|(at, (bookie, place))| {
                let is_late = write_set.contains(at) && place.acknowledged < Some(awaited);
                let late =
                    || Refusal::Unknown(format!("entry {awaited} was not acknowledged in time"));
                Some((*bookie, place.failure.clone().or_else(|| is_late.then(late))?))
            });
        let refusals = failed_bookies.collect();

        let error = if self.change.is_some() || self.is_preparing_change {
            // Replacements were found, but the metastore has not confirmed the ensemble change.
            WriteError::MetastoreUnavailable(refusals)
        } else if let Some(why) = &self.metadata_error {
            // The failed bookies could not be replaced, because the metadata allows no further ensemble change.
            WriteError::InvalidMetadata(why.clone())
        } else {
            WriteError::NotEnoughBookies(refusals)
        };
        self.fail(error);
    }

    /// Stops writing to the ledger. A writer with successors asks for one, unless it is fenced or closed. In all
    /// other cases, the unconfirmed appends fail.
    fn fail(&mut self, error: WriteError) {
        if self.has_successors && !matches!(error, WriteError::Fenced | WriteError::Closed) {
            self.phase = Phase::Detached;
            self.actions.push_back(WriterAction::NeedLedger(error));
            return;
        }
        self.end_appends(error);
    }

    fn end_appends(&mut self, error: WriteError) {
        self.pending = SmallQueue::new();
        self.staged = RunBuilder::default();
        self.phase = Phase::Failed(error.clone());
        self.actions.push_back(WriterAction::Fail(error));
    }

    const fn end_state(&self) -> LedgerState {
        LedgerState::Closed { last: self.last_add_confirmed, length: self.confirmed_length }
    }

    fn fail_close(&mut self, error: WriteError) {
        self.phase = Phase::Closed;
        self.actions.push_back(WriterAction::NotClosed(error));
    }

    fn finish_close(&mut self) {
        self.phase = Phase::Closed;
        self.metadata.state = self.end_state();
        self.actions.push_back(WriterAction::Closed { last: self.last_add_confirmed });
    }
}
