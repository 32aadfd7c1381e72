//! The reader of a ledger: its metadata and its last add confirmed.

use std::fmt;
use std::sync::Arc;

use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_catalog::access::{Right, Subject};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerIdentity, LedgerMetadata, LedgerState, MetadataVersion,
    Places, Refusal, RunSlice, VersionedLedger,
};
use inkfast_wire::sync::Mutex;
use tokio::time::Duration;

use crate::Error;
use crate::bookies::{Connections, HEDGING_DELAY, ReplicaEnd, denial};
use crate::error::UNKNOWN_END;
use crate::warnings::{Cause, warn_once};

/// The assumed size of an open ledger's entries, until a range read has returned some.
const ENTRY_BYTES_GUESS: u64 = 1 << 10;

/// Reads a ledger: a range of entries with [`read`](Self::read), or entries as they are written with
/// [`tail`](Self::tail).
///
/// A reader never fences the ledger, and any number of clients can read concurrently. Clones share their cached
/// state.
#[derive(Clone)]
pub struct LedgerReader {
    pub(super) connections: Connections,
    /// How long a read tries again while it gets no new entry.
    pub(super) patience: Duration,
    /// How long a bookie may be silent before another replica is read too.
    pub(super) hedging_delay: Duration,
    /// Restricts range reads to the replica at a place, which this bookie is missing.
    pub(super) replica: Option<(usize, BookieId)>,
    /// How far range reads read ahead, unless they use the default.
    pub(super) window_bytes: Option<u64>,
    known: Arc<Mutex<Known>>,
}

/// What all clones of a reader know.
pub(super) struct Known {
    /// The newest metadata that was read.
    pub(super) metadata: VersionedLedger,
    /// The expected size of an entry.
    pub(super) entry_bytes: u64,
    /// Selects the replica for short reads.
    pub(super) turn: u64,
    /// The highest entry that is known to be confirmed while the ledger is not closed.
    confirmed: Option<EntryId>,
    /// The highest entry that a bookie is known to have.
    written: Option<EntryId>,
}

/// How far a ledger can be read.
#[derive(Clone, Copy)]
pub(super) struct End {
    /// The highest entry that may be read.
    pub(super) last: Option<EntryId>,
    /// Whether the ledger is closed, so that no entry follows.
    pub(super) is_closed: bool,
}

impl Known {
    /// Returns how far the ledger can be read.
    pub(super) const fn end(&self) -> End {
        match self.metadata.value.state {
            LedgerState::Closed { last, .. } => End { last, is_closed: true },
            LedgerState::Open | LedgerState::InRecovery => {
                End { last: self.confirmed, is_closed: false }
            }
        }
    }
}

impl LedgerReader {
    pub(crate) fn new(connections: Connections, metadata: VersionedLedger) -> Self {
        let entry_bytes = match metadata.value.state {
            LedgerState::Closed { last: Some(last), length } => length / last.next().get(),
            _ => ENTRY_BYTES_GUESS,
        };
        let turn = metadata.value.ledger.get();
        let known = Known { metadata, entry_bytes, turn, confirmed: None, written: None };
        let known = Arc::new(Mutex::new(known));
        let patience = connections.deadlines().quorum;
        Self {
            connections,
            patience,
            hedging_delay: HEDGING_DELAY,
            replica: None,
            window_bytes: None,
            known,
        }
    }

    /// Makes range reads return only what a bookie needs for a place: its share of the entries that are not lost.
    #[doc(hidden)]
    pub fn for_replica(self, place: usize, bookie: BookieId) -> Self {
        Self { replica: Some((place, bookie)), ..self }
    }

    /// Lets reads fail as soon as an entry cannot be read. Their caller repeats them.
    #[doc(hidden)]
    pub fn without_patience(self) -> Self {
        Self { patience: Duration::ZERO, ..self }
    }

    /// Lets range reads wait at least this long for a bookie before they ask another one.
    pub(crate) fn hedging_after(self, delay: Duration) -> Self {
        Self { hedging_delay: self.hedging_delay.max(delay), ..self }
    }

    /// Returns the ledger's id.
    pub fn id(&self) -> LedgerId {
        self.known(|known| known.metadata.value.ledger)
    }

    /// Returns the most recently read metadata of the ledger.
    pub fn metadata(&self) -> LedgerMetadata {
        self.versioned_metadata().value
    }

    /// Returns the bookies in the client's rack, without those that lack the latest entries known to be confirmed.
    pub(super) async fn caught_up_near(&self) -> Vec<BookieId> {
        let metadata = self.metadata();
        let end = self.known_end();
        let mut caught_up = Vec::new();
        // With striping, a bookie does not store every entry. With an ensemble of 5 and a write quorum of 3, it skips 2
        // entries in a row, so it may end 2 entries early without lagging.
        let skipped_max =
            (metadata.replication.ensemble() - metadata.replication.write_quorum()) as u64;
        for bookie in self.connections.registry().near(&Vec::from_iter(metadata.bookies())) {
            // A bookie that gets no new entries cannot fall behind the writer.
            let gets_new_entries =
                !end.is_closed && metadata.last_fragment().ensemble.contains(&bookie);
            if !gets_new_entries {
                caught_up.push(bookie);
                continue;
            }

            // A bookie that does not report its last entry is left out.
            let Ok(replica_end) = self.connections.end_on(bookie, (&metadata).into()).await else {
                continue;
            };
            let written_end = EntryId::after(replica_end.written).get();
            let confirmed_end = EntryId::after(end.last).get();
            if written_end + skipped_max >= confirmed_end {
                caught_up.push(bookie);
            }
        }
        caught_up
    }

    pub(super) fn versioned_metadata(&self) -> VersionedLedger {
        self.known(|known| known.metadata.clone())
    }

    /// Returns the name of the log, if the ledger is a segment.
    pub(super) fn log_name(&self) -> Option<String> {
        self.known(|known| known.metadata.value.log.clone())
    }

    pub(crate) fn identity(&self) -> LedgerIdentity {
        self.known(|known| (&known.metadata.value).into())
    }

    /// Returns whether the known metadata satisfies a condition.
    pub(crate) fn has_metadata(&self, is_match: impl FnOnce(&LedgerMetadata) -> bool) -> bool {
        self.known(|known| is_match(&known.metadata.value))
    }

    /// Notes metadata that was read, unless newer metadata is known. Fails if the metastore has given the id to another
    /// ledger since, which it does after a rollback.
    pub(crate) fn note_metadata(&self, metadata: VersionedLedger) -> Result<(), Error> {
        let mut known = self.known.lock();
        if metadata.version < known.metadata.version {
            return Ok(());
        }
        // A ledger's writer never changes, so another writer means another ledger.
        if metadata.value.writer != known.metadata.value.writer {
            return Err(Error::LedgerNotFound(metadata.value.ledger));
        }
        known.metadata = metadata;
        Ok(())
    }

    /// Notes that an entry and every lower one are confirmed.
    #[doc(hidden)]
    pub fn note_confirmed(&self, confirmed: Option<EntryId>) {
        self.known(|known| known.confirmed = known.confirmed.max(confirmed));
    }

    /// Returns how far the ledger can be read, without a request to any server.
    pub(super) fn known_end(&self) -> End {
        self.known(|known| known.end())
    }

    /// Notes the size of entries that have arrived. There is at least one.
    pub(super) fn note_entry_bytes(&self, entries: &[RunSlice]) {
        let bytes: usize = entries.iter().map(RunSlice::encoded_bytes).sum();
        let count: usize = entries.iter().map(RunSlice::count).sum();
        self.known(|known| known.entry_bytes = (bytes / count) as u64);
    }

    /// Returns the version of the known metadata.
    pub(crate) fn version(&self) -> MetadataVersion {
        self.known(|known| known.metadata.version)
    }

    /// Fails if a read that has begun at `first`, and has reached the end of the ledger, may have missed entries that were
    /// lost there.
    #[doc(hidden)]
    pub fn check_forced_end(&self, first: EntryId) -> Result<(), Error> {
        let is_forced = self.has_metadata(|ledger| ledger.forced_end.is_some());
        if !is_forced || first >= UNKNOWN_END {
            return Ok(());
        }
        let from = EntryId::after(self.known_end().last);
        Err(Error::EntriesLost { ledger: self.id(), from, to: UNKNOWN_END })
    }

    /// Returns how many entries are known to be confirmed, and whether the ledger is known to be closed.
    pub(crate) fn known_count(&self) -> (u64, bool) {
        let End { last, is_closed } = self.known_end();
        (EntryId::after(last).get(), is_closed)
    }

    /// Reads the metadata again, unless the ledger is closed. Returns false if the metastore is unavailable.
    pub(super) async fn refresh_metadata(&self) -> Result<bool, Error> {
        if self.known_end().is_closed {
            return Ok(true);
        }

        let ledger = self.id();
        let read = self.connections.metastore_outage().read(
            self.connections.catalog(),
            ledger,
            HEDGING_DELAY,
        );
        let Some(outcome) = read.await else { return Ok(false) };
        match outcome {
            Ok(metadata) => self.note_metadata(metadata)?,
            // Continue without the metastore: the cached metadata is enough to ask the bookies.
            Err(error) if error.is_metastore_unavailable() => {
                let error = Error::from(error);
                let cause = Cause::Error(error.code());
                warn_once!(self.connections, cause, log = self.log_name(), %ledger, %error, "failed to read metadata, using the cached version");
                return Ok(false);
            }
            Err(error) => return Err(error.into()),
        }
        Ok(true)
    }

    /// Asks the bookies for their last add confirmed, unless the ledger is closed.
    /// The first response suffices if it shows that the entry `wanted` is confirmed.
    pub(super) async fn refresh_last_confirmed(
        &self,
        wanted: Option<EntryId>,
    ) -> Result<(), Error> {
        if self.known_end().is_closed {
            return Ok(());
        }
        self.read_last_confirmed(&self.metadata(), wanted).await
    }

    /// Returns the highest entry that a bookie is known to have.
    pub(super) fn known_written(&self) -> Option<EntryId> {
        self.known(|known| known.written)
    }

    /// Asks all bookies of the last ensemble how far they have the ledger. Yields each place, bookie and response.
    pub(super) fn ends_on_ensemble(
        &self,
        metadata: &LedgerMetadata,
    ) -> FuturesUnordered<impl Future<Output = (usize, BookieId, Result<ReplicaEnd, Refusal>)>>
    {
        let ensemble = metadata.last_fragment().ensemble.iter().enumerate();
        let requests = ensemble.map(|(place, &bookie)| async move {
            (place, bookie, self.connections.end_on(bookie, metadata.into()).await)
        });
        requests.collect()
    }

    /// Asks the bookies of the last ensemble for their last add confirmed, until every ack quorum
    /// has a bookie that has answered and is not in limbo, or the entry `wanted` is confirmed. Notes each answer, also if
    /// there are too few.
    pub(super) async fn read_last_confirmed(
        &self,
        metadata: &LedgerMetadata,
        wanted: Option<EntryId>,
    ) -> Result<(), Error> {
        let fragment = metadata.last_fragment();
        let mut requests = self.ends_on_ensemble(metadata);
        // The responses suffice once the other bookies cannot form an ack quorum. That is also the condition for
        // fencing, so `is_fenced_by` tests it, although nothing is fenced here.
        let mut responded = Places::default();
        let mut refusals: Vec<(BookieId, Refusal)> = Vec::new();

        // A fragment begins only after every entry before it is confirmed.
        self.note_confirmed(fragment.first.previous());
        while let Some((place, bookie, response)) = requests.next().await {
            match response {
                Ok(end) => {
                    self.note_confirmed(end.confirmed);
                    self.known(|known| known.written = known.written.max(end.written));
                    if wanted.is_some() && end.confirmed >= wanted {
                        return Ok(());
                    }
                    if end.is_in_limbo {
                        let why = "it may have lost entries, see `inkfast status`".to_owned();
                        refusals.push((bookie, Refusal::Unknown(why)));
                        continue;
                    }
                    responded.insert(place);
                    if metadata.replication.is_fenced_by(responded) {
                        return Ok(());
                    }
                }
                Err(refusal) => refusals.push((bookie, refusal)),
            }
        }

        // Too few bookies have responded. If the cause is a missing permission, report that instead.
        if refusals.iter().any(|(_, refusal)| denial(refusal).is_some()) {
            self.confirm_denial().await?;
        }
        let refusals =
            refusals.iter().map(|(bookie, refusal)| format!("bookie {bookie}: {refusal}"));
        let refusals = refusals.collect::<Vec<_>>().join("; ");
        Err(Error::NotEnoughBookies(format!("not enough bookies: {refusals}")))
    }

    /// Fails if the metastore confirms a bookie's denial of a read.
    pub(super) async fn confirm_denial(&self) -> Result<(), Error> {
        let subject = self.known(|known| Subject::of(&known.metadata.value));
        self.connections.confirm_denial(&[Right::Read], &subject).await
    }

    pub(super) fn known<T>(&self, work: impl FnOnce(&mut Known) -> T) -> T {
        work(&mut self.known.lock())
    }
}

impl fmt::Debug for LedgerReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerReader").field("ledger", &self.id()).finish_non_exhaustive()
    }
}
