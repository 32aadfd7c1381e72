//! Completes the replicas that the bookie itself should have.
//!
//! An entry is confirmed once an ack quorum has it, so this bookie may have missed it, or lost it with a disk.
//! The bookie compares a [replica](inkfast_protocol::replica) with its index, fetches what is missing from other
//! bookies, and records the result in the metastore. [`replica_checks`](super::replica_checks) decides when.
//! Corrupt entries that the scrub has found are replaced in the same way.
//!
//! The catalog has a *record* of each replica. A *mark* in it, the field `missing`, says that the replica is
//! incomplete.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join_all, try_join_all};
use inkfast::{Client, Error};
use inkfast_catalog::history::HistoryPoint;
use inkfast_catalog::incomplete::{MissingEntries, RecordedReplica, ReplicaRecord};
use inkfast_protocol::messages::READ_ENTRIES_MAX;
use inkfast_protocol::replica::{Span, is_verified};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, Places, Refusal, VersionedLedger,
};
use inkfast_text::shell::CommandLine;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::fetch::{Fetcher, RANGE_BYTES, next_missing, not_examined, range_bytes};
use super::history::HistoryCheck;
use super::inventory::Inventory;
use crate::directories::{LedgerDirectories, LedgerStore};
use crate::service::writers::Writers;
use crate::store::{LocatedRun, ReadOptions, Store, into_runs, next_read};

/// About how many bytes are read at once to see whether they are corrupt.
const CHECKED_BYTES_MAX: usize = 1 << 20;
/// A replica that is missing more entries is marked while they are fetched.
const UNMARKED_ENTRIES_MAX: u64 = 1024;
/// How long a replica is compared at a time.
const COMPARISON_TIME: Duration = Duration::from_secs(60);
/// How often corrupt entries are replaced.
const CORRUPTION_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct OwnReplicas {
    pub(crate) client: Client,
    pub(crate) fetcher: Fetcher,
    pub(crate) bookie: BookieId,
    /// The id of this process. Only the registered process of a bookie may record replicas as complete.
    pub(crate) process: Uuid,
    pub(crate) directories: LedgerDirectories,
    pub(crate) writers: Writers,
    pub(crate) history: HistoryCheck,
    pub(crate) inventory: Inventory,
}

/// What the completion of a replica has achieved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Completion {
    /// The replica has all entries, and gets no more unless the ledger's metadata changes.
    Final,
    /// The replica has its entries below this one, and the ledger's writer may add more.
    Below(EntryId),
    /// The bookie has lost data, and cannot tell which entries it needs without the writer or a close.
    AwaitsEnd,
    /// The fetch has stopped at an entry that no ack quorum has, so the check has overestimated the ledger's end.
    Overshot,
    /// The metadata has changed meanwhile, or the bookie is not registered yet.
    NotRecorded,
}

/// The corrupt entries of a ledger that could not be replaced.
struct Unrepaired {
    ledger: LedgerId,
    entries: Vec<EntryId>,
    /// Whether one of them is known to have no intact replica.
    is_lost: bool,
}

/// Returns whether a fetch has failed because each bookie has responded that it has no intact replica of an entry.
fn shows_loss(error: &Error) -> bool {
    let Error::Unreadable { lost, .. } = error else { return false };
    // After a move, the entry is on a bookie that the fetch has not asked.
    lost.refusals.iter().all(|(_, refusal)| refusal.is_missing() && *refusal != Refusal::moved())
}

/// Returns whether a fetch has failed at an entry that the writer has not written to an ack quorum. A writer that
/// crashes leaves such gaps in a striped ledger, because it has sent more entries to some bookies than to others.
fn shows_unwritten(ledger: &LedgerMetadata, error: &Error) -> bool {
    let Error::Unreadable { lost, .. } = error else { return false };
    let fragment = ledger.last_fragment();
    // All entries of a closed ledger are confirmed, and so are those of earlier fragments.
    if ledger.entry_count().is_some() || lost.entry < fragment.first {
        return false;
    }

    let mut absent_at = Places::default();
    for (place, bookie) in fragment.ensemble.iter().enumerate() {
        if lost.refusals.contains(&(*bookie, Refusal::Absent)) {
            absent_at.insert(place);
        }
    }
    ledger.replication.is_unwritten(lost.entry.get(), absent_at)
}

impl OwnReplicas {
    /// Fetches the missing entries of a replica, and records that it is complete. `end` is an entry above all
    /// that are known to be confirmed, if the ledger is not closed.
    ///
    /// `known` is the ledger's metadata, as the caller has read it.
    pub(super) async fn complete(
        &self,
        known: &VersionedLedger,
        end: EntryId,
    ) -> Result<Completion, Error> {
        let catalog = self.client.catalog();
        let ledger = known.value.ledger;
        // Without a record, the ledger no longer names this bookie, so there is nothing to fetch.
        let Some(mut record) = catalog.replica_record(self.bookie, ledger).await? else {
            return Ok(Completion::Final);
        };
        let store = match self.directories.find((&known.value).into()).await {
            // This bookie has another ledger with the same id. We mark the replica as incomplete, so that a repair can
            // move it to another bookie.
            Err(refusal @ Refusal::OtherWriter) => {
                catalog.mark_replica(self.bookie, ledger).await?;
                return Err(not_examined(ledger, &refusal));
            }
            found => found.map_err(|refusal| not_examined(ledger, &refusal))?,
        };

        // The bookie must fetch the entries below `refill_end`; a writer sends any later ones. With `None`, neither the
        // metadata nor a connected writer tells that end, and we fetch at least all fragments but the last.
        let refill_end = known.value.refill_end(self.bookie, self.writers.resumes_at(ledger));
        let end = end.max(refill_end.unwrap_or_else(|| known.value.last_fragment().first));
        let awaits_end = refill_end.is_none() && store.limbo().contains(ledger);
        let is_replaced = !known.value.last_fragment().ensemble.contains(&self.bookie);
        // A drained bookie is not refilled, because its replicas move anyway.
        let catch_up = (is_replaced && !store.limbo().contains(ledger))
            .then(|| self.directories.catch_ups().begin(ledger));
        let fetched = self.fetch_missing(&store, known, end, &mut record).await;
        drop(catch_up);
        if awaits_end {
            // We return this even if the fetch has failed, because only a recovery may be able to tell which entries
            // exist.
            return Ok(Completion::AwaitsEnd);
        }
        if let Err(error) = fetched {
            catalog.mark_replica(self.bookie, ledger).await?;
            // Without `refill_end`, the end is only an upper bound. The mark is needed even if it was too high, because
            // the entries before the unwritten one may not be stored yet.
            if refill_end.is_none() && shows_unwritten(&known.value, &error) {
                tracing::debug!(%ledger, %error, "entry was not written, checking the replica again");
                return Ok(Completion::Overshot);
            }
            return Err(error);
        }

        let is_closed = known.value.entry_count().is_some();
        if !is_closed && let Some(confirmed) = refill_end.and_then(EntryId::previous) {
            // The store's readers can now get the fetched entries.
            store.note_refilled(ledger, confirmed).await;
        }
        let is_marked = record.missing.is_some();
        let awaits_verification = is_closed && !is_verified(known, record.version);
        let must_record = is_marked || awaits_verification;
        if must_record
            && !catalog.record_complete(self.bookie, self.process, known, record.version).await?
        {
            return Ok(Completion::NotRecorded);
        }

        // The replica is complete, so the stores may report other entries of the ledger as absent again.
        for store in self.directories.stores() {
            store.limbo().release(ledger);
        }
        if !is_closed && known.value.last_fragment().ensemble.contains(&self.bookie) {
            return Ok(Completion::Below(end));
        }
        store.forget_progress(ledger);
        Ok(Completion::Final)
    }

    /// [Verifies](Self::verify_closed) the closed and unmarked replicas among up to a page of ledgers. Returns those that
    /// it has recorded as complete.
    pub(super) async fn verify_unmarked(
        &self,
        ledgers: &[LedgerId],
    ) -> Result<BTreeSet<LedgerId>, Error> {
        let catalog = self.client.catalog();
        let reads = ledgers.iter().map(|ledger| catalog.replica_record(self.bookie, *ledger));
        let mut unmarked = Vec::new();
        for (ledger, record) in ledgers.iter().zip(try_join_all(reads).await?) {
            if let Some(record) = record
                && record.missing.is_none()
            {
                unmarked.push((*ledger, record));
            }
        }

        let mut closed = catalog.unverified_among(self.bookie, &unmarked).await?;
        closed.retain(|replica| replica.ledger.value.entry_count().is_some());
        let mut verified = BTreeSet::from_iter(closed.iter().map(|it| it.ledger.value.ledger));
        for ledger in self.verify_closed(&closed).await {
            verified.remove(&ledger);
        }
        Ok(verified)
    }

    /// Records those replicas of closed ledgers as complete that have all their entries. They share the queries of the
    /// index, and the transactions. Returns the other ledgers, which the caller must [complete](Self::complete).
    pub(super) async fn verify_closed(&self, replicas: &[RecordedReplica]) -> Vec<LedgerId> {
        let mut to_compare = Vec::new();
        for RecordedReplica { ledger, .. } in replicas {
            assert!(ledger.value.entry_count().is_some(), "the ledger is not closed");
            to_compare.push(((&ledger.value).into(), ledger.value.replica(self.bookie)));
        }
        let deadline = Instant::now() + COMPARISON_TIME;
        let compared = self.directories.compare(&to_compare, deadline).await;

        let catalog = self.client.catalog();
        let mut remaining = Vec::new();
        let mut complete = Vec::new();
        let mut commits = Vec::new();
        for (RecordedReplica { ledger, record }, progress) in replicas.iter().zip(compared) {
            if progress.is_some_and(|progress| progress.complete_below == EntryId::MAX) {
                complete.push(ledger.value.ledger);
                let version = record.version;
                commits.push(catalog.record_complete(self.bookie, self.process, ledger, version));
            } else {
                remaining.push(ledger.value.ledger);
            }
        }

        for (ledger, is_recorded) in complete.into_iter().zip(join_all(commits).await) {
            if is_recorded == Ok(true) {
                for store in self.directories.stores() {
                    store.limbo().release(ledger);
                    store.forget_progress(ledger);
                }
            } else {
                remaining.push(ledger);
            }
        }
        remaining
    }

    /// Ends the limbo of the directories. The caller has completed all replicas that it concerns, according to a
    /// listing that began at the state `listed_at`.
    pub(super) async fn leave_limbo(&self, listed_at: HistoryPoint) -> Result<(), crate::Error> {
        // A rolled-back metastore may have forgotten ledgers, whose replicas we would not have refilled. A restore
        // brings them back, but only a listing that begins after it is sure to find them.
        self.history.verify_not_restored(listed_at).await?;
        let is_refilled = |journal| !self.directories.may_be_unavailable(journal);
        self.client.catalog().complete_directories(self.bookie, self.process, is_refilled).await?;

        for directory in self.directories.open_directories() {
            let outcome = directory.leave_limbo().await;
            outcome
                .map_err(|error| crate::Error::directory(directory.path(), error.to_string()))?;
        }
        tracing::info!("data directories refilled");
        Ok(())
    }

    /// Fetches the entries below `end` that the bookie should have and does not.
    ///
    /// Keeps `record` up to date with the marks that it writes.
    async fn fetch_missing(
        &self,
        store: &Store,
        metadata: &VersionedLedger,
        end: EntryId,
        record: &mut ReplicaRecord,
    ) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let ledger = metadata.value.ledger;
        let mut replica = metadata.value.replica(self.bookie);
        for span in &mut replica.spans {
            span.end = span.end.min(end);
        }

        // The store compares the replica with its index, so that we can skip the prefix that is complete.
        let progress = store.progress(&replica, Instant::now() + COMPARISON_TIME).await;
        let complete_below =
            progress.map_err(|refusal| not_examined(ledger, &refusal))?.complete_below;

        for span in replica.spans {
            let mut span = Span { first: span.first.max(complete_below), ..span };
            while let Some(range) = next_missing(store, &metadata.value, &mut span).await? {
                let entries_left = end.get() - range.start().get();
                // A long fetch is marked, so that the cluster sees the replica as incomplete meanwhile.
                if record.missing.is_none() && entries_left > UNMARKED_ENTRIES_MAX {
                    catalog.mark_replica(self.bookie, ledger).await?;
                    // We read the record again to get the version of our mark. If a writer has marked the replica too,
                    // it has also changed the ledger's metadata, so we cannot clear its mark by mistake.
                    *record = catalog.replica_record(self.bookie, ledger).await?.unwrap_or(*record);
                }

                let bytes = range_bytes(&metadata.value, &range);
                self.fetch(metadata, span.place, range).await?;
                self.publish_progress(ledger, record, bytes).await?;
            }
        }
        Ok(())
    }

    /// Lowers the missing bytes in the mark after a long range, so that operators see the progress.
    async fn publish_progress(
        &self,
        ledger: LedgerId,
        record: &mut ReplicaRecord,
        fetched_bytes: u64,
    ) -> Result<(), Error> {
        // An unmarked replica has no count to lower, and a short range is not worth a write to the metastore.
        let Some(missing) = record.missing else { return Ok(()) };
        if fetched_bytes < RANGE_BYTES / 2 {
            return Ok(());
        }

        let missing = MissingEntries { bytes_max: missing.bytes_max.saturating_sub(fetched_bytes) };
        let catalog = self.client.catalog();
        // If someone else has marked the replica meanwhile, their mark stays, and the replica is compared once more.
        if let Some(version) =
            catalog.replace_mark(self.bookie, ledger, record.version, missing).await?
        {
            *record = ReplicaRecord { version, missing: Some(missing) };
        }
        Ok(())
    }

    /// Replaces corrupt entries for as long as the bookie runs.
    pub(crate) async fn replace_corrupt(self) {
        loop {
            sleep(CORRUPTION_INTERVAL).await;
            let covered_files =
                Vec::from_iter(self.directories.stores().map(|it| it.suspect_files.scrubbed()));
            let mut corrupt = BTreeMap::<LedgerId, Vec<EntryId>>::new();
            for (ledger, entry) in
                self.directories.stores().flat_map(|store| store.corrupt_entries().entries)
            {
                corrupt.entry(ledger).or_default().push(entry);
            }

            let mut unrepaired = Vec::new();
            for (ledger, entries) in corrupt {
                if let Err(error) = self.replace(ledger, &entries).await {
                    tracing::warn!(%ledger, %error, "corrupt replicas not replaced, retrying later");
                    unrepaired.push(Unrepaired { ledger, entries, is_lost: shows_loss(&error) });
                }
            }
            // Operators see what remains as a fault of the bookie. If nothing remains, this clears the fault.
            self.directories.set_corruption(self.describe(&unrepaired).await);
            for (store, files) in self.directories.stores().zip(&covered_files) {
                store.suspect_files.remove(files);
            }
        }
    }

    /// Describes the corrupt entries of some ledgers, with the positions of those in the first.
    ///
    /// Returns `None` if there are none.
    async fn describe(&self, unrepaired: &[Unrepaired]) -> Option<String> {
        let (Unrepaired { ledger, entries, is_lost }, other_ledgers) = unrepaired.split_first()?;
        let first = entries.iter().min()?.get();
        let last = entries.iter().max()?.get();

        // In a segment that starts at position 100, the entries 3 to 5 are the positions 103 to 105. If the ledger has
        // no log, or a lookup fails, we name the entries instead.
        let log_positions = async {
            let catalog = self.client.catalog();
            let Ok(Some(metadata)) = catalog.existing_ledger(*ledger).await else { return None };
            let name = metadata.value.log?;
            let Ok(Some(log)) = catalog.log(&name).await else { return None };
            let segment_start = log.value.link_of(*ledger)?.segment.first;
            Some(format!(
                "positions {} to {} of log {name}",
                segment_start + first,
                segment_start + last
            ))
        };
        let place = log_positions.await.unwrap_or_else(|| format!("entries {first} to {last}"));

        let and_others = if other_ledgers.is_empty() { "" } else { " and of others" };
        let advice = if *is_lost {
            let command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss");
            format!(
                "no replica is intact; `{command}` fences any writer, and offers to give the entries up"
            )
        } else {
            "start the bookies that are down; if this persists, see \"Corrupt entries\" in the manual"
                .to_owned()
        };
        Some(format!(
            "corrupt entries of ledger {ledger} (among {place}){and_others} could not be repaired from other replicas \
             yet: {advice}"
        ))
    }

    /// Fetches those of `entries` whose local replica is still corrupt.
    async fn replace(&self, ledger: LedgerId, entries: &[EntryId]) -> Result<(), Error> {
        // The entries of a deleted ledger need no repair.
        let Some(metadata) = self.client.catalog().existing_ledger(ledger).await? else {
            return Ok(());
        };
        let status = self.store(&metadata).await?.status(ledger).await;
        let confirmed = status.ok().and_then(|status| status.last_add_confirmed);
        let accepted_as_lost = metadata.value.lost_entries();

        for span in metadata.value.replica(self.bookie).spans {
            // In a fragment that may still grow, we replace only confirmed entries: the others may have no second
            // replica.
            let end = if span.end == EntryId::MAX { EntryId::after(confirmed) } else { span.end };
            let mut in_span = entries.to_vec();
            in_span.retain(|entry| {
                (span.first..end).contains(entry) && !accepted_as_lost.contains(*entry)
            });
            for batch in in_span.chunks(READ_ENTRIES_MAX) {
                // We fetch consecutive entries as one range, because a single corrupt run can have hundreds of them.
                let corrupt = self.corrupt(ledger, batch).await;
                for range in corrupt.chunk_by(|entry, next| entry.next() == *next) {
                    self.fetch(&metadata, span.place, range[0]..=range[range.len() - 1]).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns those of `entries` that are corrupt on this bookie.
    ///
    /// It reads them to find out. Entries that cannot be located do not count as corrupt.
    async fn corrupt(&self, ledger: LedgerId, entries: &[EntryId]) -> Vec<EntryId> {
        let Ok(store) = self.directories.find_by_id(ledger).await else { return Vec::new() };
        let located = store.locate(ledger, entries.to_vec()).await.unwrap_or_default();
        let runs = into_runs(located);

        let mut corrupt = Vec::new();
        let mut unread = &runs[..];
        while !unread.is_empty() {
            let (run_count, _bytes) = next_read(unread, CHECKED_BYTES_MAX);
            let (batch, rest) = unread.split_at(run_count);
            let parts = store.read_runs(ledger, batch, ReadOptions::default()).concat().await;
            let ids = batch.iter().flat_map(LocatedRun::ids);
            for (part, entry) in parts.into_iter().zip(ids) {
                if matches!(part.bytes, Err(Refusal::Corrupt(_))) {
                    corrupt.push(entry);
                }
            }
            unread = rest;
        }
        corrupt
    }

    pub(super) async fn store(&self, known: &VersionedLedger) -> Result<LedgerStore, Error> {
        let found = self.directories.find((&known.value).into()).await;
        found.map_err(|refusal| not_examined(known.value.ledger, &refusal))
    }

    /// Copies entries of one fragment from the other bookies.
    ///
    /// `place` is this bookie's place in the fragment's ensemble.
    async fn fetch(
        &self,
        metadata: &VersionedLedger,
        place: usize,
        range: RangeInclusive<EntryId>,
    ) -> Result<(), Error> {
        let first = *range.start();
        let last = *range.end();
        self.fetcher.fetch(metadata, place, range).await?;
        tracing::info!(ledger = %metadata.value.ledger, %first, %last, "missing entries re-replicated");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::reader::UnreadableEntry;
    use inkfast_protocol::{LedgerState, Replication, WriterId};

    use super::*;

    #[test]
    fn a_replaced_disk_shows_a_loss_and_a_move_or_a_timeout_does_not() {
        let unreadable = |refusal| {
            let corrupt = (BookieId(Uuid::from_u128(1)), Refusal::Corrupt("checksum".to_owned()));
            let refusals = vec![corrupt, (BookieId(Uuid::from_u128(2)), refusal)];
            let lost = UnreadableEntry { entry: EntryId::FIRST, refusals };
            Error::Unreadable { ledger: LedgerId::new(1).unwrap(), lost }
        };
        assert!(shows_loss(&unreadable(Refusal::in_limbo())));
        assert!(!shows_loss(&unreadable(Refusal::moved())));
        assert!(!shows_loss(&unreadable(Refusal::Unknown("timed out".to_owned()))));
    }

    #[test]
    fn an_absent_entry_is_no_failure_only_if_it_may_be_unconfirmed() {
        let bookies = [0, 1, 2, 3, 4].map(|number| BookieId(Uuid::from_u128(number)));
        let id = LedgerId::new(1).unwrap();
        let writer = WriterId(Uuid::from_u128(9));
        let replication = Replication::new(5, 3, 2).unwrap();
        let mut ledger = LedgerMetadata::new(id, writer, replication, bookies.to_vec());
        // The entries 5 and 10 belong to the first three bookies.
        let unreadable = |entry, refusals: [Refusal; 3]| {
            let refusals = bookies.into_iter().zip(refusals).collect();
            let lost = UnreadableEntry { entry: EntryId::new(entry), refusals };
            Error::Unreadable { ledger: id, lost }
        };
        let absent = |entry| unreadable(entry, [const { Refusal::Absent }; 3]);
        let timeout = || Refusal::Unknown("timed out".to_owned());

        assert!(shows_unwritten(&ledger, &absent(5)));
        let two_absent = unreadable(5, [Refusal::Absent, timeout(), Refusal::Absent]);
        assert!(shows_unwritten(&ledger, &two_absent));
        let one_absent = unreadable(5, [Refusal::Absent, timeout(), Refusal::in_limbo()]);
        assert!(!shows_unwritten(&ledger, &one_absent));

        let mut ensemble = bookies.to_vec();
        ensemble[4] = BookieId(Uuid::from_u128(5));
        ledger.change_ensemble(EntryId::new(10), 0, ensemble);
        assert!(!shows_unwritten(&ledger, &absent(5)));
        assert!(shows_unwritten(&ledger, &absent(10)));

        ledger.state = LedgerState::Closed { last: Some(EntryId::new(10)), length: 0 };
        assert!(!shows_unwritten(&ledger, &absent(10)));
    }
}
