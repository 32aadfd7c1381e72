//! Completes the replicas that the bookie itself should have.
//!
//! An entry is confirmed once an ack quorum has it, so this bookie may have missed it, or lost it with a disk.
//! The bookie compares a [replica](inkfast_protocol::replica) with its index, fetches what is missing from other
//! bookies, and records the result in the metastore. [`replica_checks`](super::replica_checks) decides when.
//! Corrupt entries that the scrub has found are replaced in the same way.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use futures::StreamExt;
use inkfast::{Client, Error};
use inkfast_catalog::incomplete::{MissingEntries, ReplicaRecord};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::messages::READ_ENTRIES_MAX;
use inkfast_protocol::replica::{Span, is_verified};
use inkfast_protocol::{BookieId, EntryId, LedgerId, Refusal};
use inkfast_wire::shell::CommandLine;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::fetch::{Fetcher, RANGE_BYTES, next_missing, not_examined, range_bytes};
use super::history::HistoryCheck;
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
    /// The metadata has changed meanwhile, or the bookie is not registered yet.
    NotRecorded,
}

impl OwnReplicas {
    /// Fetches the missing entries of a replica, and records that it is complete. `end` is an entry above all
    /// that are known to be confirmed, if the ledger is not closed.
    pub(super) async fn complete(
        &self,
        known: &VersionedLedger,
        end: EntryId,
    ) -> Result<Completion, Error> {
        let catalog = self.client.catalog();
        let ledger = known.value.ledger;
        let Some(mut record) = catalog.replica_record(self.bookie, ledger).await? else {
            return Ok(Completion::Final);
        };
        let store = match self.directories.find(&known.value).await {
            // This bookie has another ledger with the same id. We mark the replica as incomplete, so that a repair can
            // move it to another bookie.
            Err(refusal @ Refusal::OtherWriter) => {
                catalog.mark_replica(self.bookie, ledger).await?;
                return Err(not_examined(ledger, &refusal));
            }
            found => found.map_err(|refusal| not_examined(ledger, &refusal))?,
        };

        let refill_end = known.value.refill_end(self.bookie, self.writers.resumes_at(ledger));
        let end = end.max(refill_end.unwrap_or_else(|| known.value.last_fragment().first));
        let awaits_end = refill_end.is_none() && store.limbo().contains(ledger);
        let fetched = self.fetch_missing(&store, known, end, &mut record).await;
        if awaits_end {
            // We return this even if the fetch has failed, because only a recovery may be able to tell which entries
            // exist.
            return Ok(Completion::AwaitsEnd);
        }
        if let Err(error) = fetched {
            catalog.mark_replica(self.bookie, ledger).await?;
            return Err(error);
        }

        let is_closed = known.value.entry_count().is_some();
        if !is_closed && let Some(confirmed) = refill_end.and_then(EntryId::previous) {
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

        for store in self.directories.stores() {
            store.limbo().release(ledger);
        }
        if !is_closed && known.value.last_fragment().ensemble.contains(&self.bookie) {
            return Ok(Completion::Below(end));
        }
        store.forget_progress(ledger);
        Ok(Completion::Final)
    }

    /// Ends the limbo of the directories. The caller has completed all replicas that it concerns.
    pub(super) async fn leave_limbo(&self) -> Result<(), crate::Error> {
        self.history.verify().await?;
        self.client.catalog().complete_directories(self.bookie, self.process).await?;
        for directory in self.directories.open_directories() {
            let left = directory.leave_limbo().await;
            left.map_err(|error| crate::Error::directory(directory.path(), error.to_string()))?;
        }
        tracing::info!("data directories refilled");
        Ok(())
    }

    /// Fetches the entries below `end` that the bookie should have and does not.
    async fn fetch_missing(
        &self,
        store: &Store,
        known: &VersionedLedger,
        end: EntryId,
        record: &mut ReplicaRecord,
    ) -> Result<(), Error> {
        let catalog = self.client.catalog();
        let ledger = known.value.ledger;
        let mut replica = known.value.replica(self.bookie);
        for span in &mut replica.spans {
            span.end = span.end.min(end);
        }
        let progress = store.progress(&replica, Instant::now() + COMPARISON_TIME).await;
        let from = progress.map_err(|refusal| not_examined(ledger, &refusal))?.complete_below;

        for span in replica.spans {
            let mut span = Span { first: span.first.max(from), ..span };
            while let Some(range) = next_missing(store, &known.value, &mut span).await? {
                let entries_left = end.get() - range.start().get();
                if record.missing.is_none() && entries_left > UNMARKED_ENTRIES_MAX {
                    catalog.mark_replica(self.bookie, ledger).await?;
                    // We read the record again to get the version of our mark. If a writer has marked the replica too,
                    // it has also changed the ledger's metadata, so we cannot clear its mark by mistake.
                    *record = catalog.replica_record(self.bookie, ledger).await?.unwrap_or(*record);
                }
                let bytes = range_bytes(&known.value, &range);
                self.fetch(known, span.place, range).await?;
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
        bytes: u64,
    ) -> Result<(), Error> {
        let Some(missing) = record.missing else { return Ok(()) };
        if bytes < RANGE_BYTES / 2 {
            return Ok(());
        }

        let missing = MissingEntries { bytes_max: missing.bytes_max.saturating_sub(bytes) };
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
                    unrepaired.push((ledger, entries));
                }
            }
            self.directories.set_corruption(self.describe(&unrepaired).await);
        }
    }

    /// Describes the corrupt entries of some ledgers, with the positions of those in the first.
    async fn describe(&self, unrepaired: &[(LedgerId, Vec<EntryId>)]) -> Option<String> {
        let ((ledger, entries), others) = unrepaired.split_first()?;
        let first = entries.iter().min()?.get();
        let last = entries.iter().max()?.get();
        let in_log = async {
            let catalog = self.client.catalog();
            let Ok(Some(known)) = catalog.existing_ledger(*ledger).await else { return None };
            let name = known.value.log?;
            let Ok(Some(log)) = catalog.log(&name).await else { return None };
            let offset = log.value.link_of(*ledger)?.segment.first;
            Some(format!("positions {} to {} of log {name}", offset + first, offset + last))
        };
        let place = in_log.await.unwrap_or_else(|| format!("entries {first} to {last}"));
        let and_others = if others.is_empty() { "" } else { " and of others" };
        Some(format!(
            "corrupt entries of ledger {ledger} (among {place}){and_others} could not be repaired from other replicas \
             yet: start the bookies that are down; if no replica is intact, `{command}` \
             fences any writer, and offers to give the entries up",
            command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss")
        ))
    }

    /// Fetches those of `entries` whose local replica is still corrupt.
    async fn replace(&self, ledger: LedgerId, entries: &[EntryId]) -> Result<(), Error> {
        let Some(known) = self.client.catalog().existing_ledger(ledger).await? else {
            return Ok(());
        };
        let status = self.store(&known).await?.status(ledger).await;
        let confirmed = status.ok().and_then(|status| status.last_add_confirmed);
        let lost = known.value.lost_entries();
        for span in known.value.replica(self.bookie).spans {
            // In a fragment that may still grow, we replace only confirmed entries: the others may have no second
            // replica.
            let end = if span.end == EntryId::MAX { EntryId::after(confirmed) } else { span.end };
            let mut in_span = entries.to_vec();
            in_span.retain(|entry| (span.first..end).contains(entry) && !lost.contains(*entry));
            for batch in in_span.chunks(READ_ENTRIES_MAX) {
                // We fetch consecutive entries as one range, because a single corrupt run can have hundreds of them.
                let corrupt = self.corrupt(ledger, batch).await;
                for range in corrupt.chunk_by(|one, next| one.next() == *next) {
                    self.fetch(&known, span.place, range[0]..=range[range.len() - 1]).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns those of `entries` that are corrupt on this bookie.
    async fn corrupt(&self, ledger: LedgerId, entries: &[EntryId]) -> Vec<EntryId> {
        let Ok(store) = self.directories.find(ledger).await else { return Vec::new() };
        let located = store.locate(ledger, entries.to_vec()).await.unwrap_or_default();
        let runs = into_runs(located);

        let mut corrupt = Vec::new();
        let mut unread = &runs[..];
        while !unread.is_empty() {
            let (count, _bytes) = next_read(unread, CHECKED_BYTES_MAX);
            let (next, rest) = unread.split_at(count);
            let parts = store.read_runs(ledger, next, ReadOptions::default()).concat().await;
            let ids = next.iter().flat_map(LocatedRun::ids);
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
        let found = self.directories.find(&known.value).await;
        found.map_err(|refusal| not_examined(known.value.ledger, &refusal))
    }

    /// Copies entries of one fragment from the other bookies.
    async fn fetch(
        &self,
        known: &VersionedLedger,
        place: usize,
        range: RangeInclusive<EntryId>,
    ) -> Result<(), Error> {
        let first = *range.start();
        let last = *range.end();
        self.fetcher.fetch(known, place, range).await?;
        tracing::info!(ledger = %known.value.ledger, %first, %last, "missing entries re-replicated");
        Ok(())
    }
}
