//! What the metastore knows about the completeness of [replicas](inkfast_protocol::replica).
//!
//! The key `holdings/<bookie>/<ledger>` comes and goes with the bookie's place in the ledger. Its value is a
//! *mark*, [`MissingEntries`], while entries are known to be missing. Writers and recoveries set marks with the
//! ledger's metadata, and a bookie marks its own replicas. Otherwise the value is empty, which proves nothing by
//! itself: the bookie rewrites the key when it has compared a closed ledger, and the key's version is the evidence.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_metastore::limits::PAGE_ENTRIES_MAX;
use inkfast_metastore::{Change, Condition, KeyValue, Transaction, Watch};
use inkfast_protocol::replica::is_verified;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, MetadataVersion, VersionedLedger};
use prost::Message;
use uuid::Uuid;

use crate::directories::DirectoryState;
pub use crate::proto::MissingEntries;
use crate::store::{at, ledger_in, metadata_version, store_version, unless_conflict};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind, ScanStream};

/// How many replicas are marked at once when a bookie has lost its disk.
const MARKS_IN_FLIGHT_MAX: usize = 256;

/// A bookie's replicas that are missing entries.
pub type IncompleteReplicas = BTreeMap<LedgerId, MissingEntries>;

/// The record of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaRecord {
    /// The version of the record.
    pub version: MetadataVersion,
    /// The mark, if entries are known to be missing.
    pub missing: Option<MissingEntries>,
}

/// Some consecutive records of a bookie's replicas.
#[derive(Debug)]
pub struct ReplicaPage {
    /// The records, in the order of their ledgers.
    pub records: Vec<(LedgerId, ReplicaRecord)>,
    /// The last ledger of this page, if another page follows.
    pub continues_after: Option<LedgerId>,
}

/// A replica, as the catalog knows it.
#[derive(Debug)]
pub struct RecordedReplica {
    /// The ledger's metadata.
    pub ledger: VersionedLedger,
    /// The replica's record.
    pub record: ReplicaRecord,
}

/// The changes of all ledgers. Other processes set marks only together with a ledger's metadata, so these changes tell a
/// bookie all that it has to check.
pub struct LedgerWatch(Watch);

impl Catalog {
    /// Replaces a ledger's metadata if it still has `version`, and marks no replica as incomplete. See
    /// [`replace_and_mark`](Self::replace_and_mark).
    pub async fn replace(
        &self,
        known: &mut VersionedLedger,
        version: MetadataVersion,
        metadata: LedgerMetadata,
    ) -> Result<CasOutcome, CatalogError> {
        self.replace_and_mark(known, version, metadata, &BTreeSet::new()).await
    }

    /// Scans the records of a bookie's replicas, in the order of their ledgers.
    pub fn scan_replicas(&self, bookie: BookieId) -> ScanStream<(LedgerId, ReplicaRecord)> {
        let parse = |found: KeyValue| Ok((ledger_in(&found.key)?, ReplicaRecord::parse(&found)?));
        self.entries(Kind::Replica.within(&bookie)).map(move |found| parse(found?)).boxed()
    }

    /// Returns the records of all replicas of a bookie.
    pub async fn replica_records(
        &self,
        bookie: BookieId,
    ) -> Result<BTreeMap<LedgerId, ReplicaRecord>, CatalogError> {
        self.scan_replicas(bookie).try_collect().await
    }

    /// Returns the record of a replica; none if the ledger does not name the bookie.
    pub async fn replica_record(
        &self,
        bookie: BookieId,
        ledger: LedgerId,
    ) -> Result<Option<ReplicaRecord>, CatalogError> {
        let found = self.store.get(&Key::Replica(bookie, ledger).to_string()).await?;
        found.as_ref().map(ReplicaRecord::parse).transpose()
    }

    /// Watches all ledgers from the current revision on.
    pub async fn watch_ledgers(&self) -> Result<LedgerWatch, CatalogError> {
        // Only the current revision is needed, so any key would do.
        let (_, revision) = self.get_at(Key::FirstLedger).await?;
        Ok(LedgerWatch(self.store.watch(Kind::Ledger.prefix(), revision).await?))
    }

    /// Returns the page of a bookie's records that follows a ledger, or the first page.
    pub async fn replica_page(
        &self,
        bookie: BookieId,
        after: Option<LedgerId>,
    ) -> Result<ReplicaPage, CatalogError> {
        let after = after.map(|ledger| Key::Replica(bookie, ledger));
        let page = self.page(Kind::Replica.within(&bookie), after).await?;
        let mut records = Vec::new();
        for found in &page.entries {
            records.push((ledger_in(&found.key)?, ReplicaRecord::parse(found)?));
        }
        let last = records.last().map(|(ledger, _)| *ledger);
        let continues_after = if page.more { last } else { None };
        Ok(ReplicaPage { records, continues_after })
    }

    /// Like [`replicas_among`](Self::replicas_among), but only those that their record does not prove complete.
    pub async fn unverified_among(
        &self,
        bookie: BookieId,
        records: &[(LedgerId, ReplicaRecord)],
    ) -> Result<Vec<RecordedReplica>, CatalogError> {
        let mut replicas = self.replicas_among(bookie, records).await?;
        replicas.retain(|replica| !replica.record.proves(&replica.ledger));
        Ok(replicas)
    }

    /// Reads the ledgers of up to a page of a bookie's records. Skips a ledger that has left the bookie meanwhile, or
    /// that this release cannot decode.
    pub async fn replicas_among(
        &self,
        bookie: BookieId,
        records: &[(LedgerId, ReplicaRecord)],
    ) -> Result<Vec<RecordedReplica>, CatalogError> {
        assert!(records.len() <= PAGE_ENTRIES_MAX, "too many reads at once");
        // Concurrent reads share their requests.
        let keys = Vec::from_iter(records.iter().map(|(id, _)| Key::Ledger(*id).to_string()));
        let found = try_join_all(keys.iter().map(|key| self.store.get(key))).await?;

        let mut replicas = Vec::new();
        for ((_, record), stored) in records.iter().zip(found) {
            let Some(stored) = stored else { continue };
            match LedgerMetadata::versioned(&stored) {
                Ok(ledger) => {
                    if ledger.value.bookies().contains(&bookie) {
                        replicas.push(RecordedReplica { ledger, record: *record });
                    }
                }
                Err(error) => {
                    tracing::warn!(key = stored.key, %error, "skipping ledger with unreadable metadata");
                }
            }
        }
        Ok(replicas)
    }

    /// Replaces the mark with this version. Returns the new version, or none if the mark has changed, and
    /// thus perhaps what is missing.
    pub async fn replace_mark(
        &self,
        bookie: BookieId,
        ledger: LedgerId,
        version: MetadataVersion,
        missing: MissingEntries,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        let key = Key::Replica(bookie, ledger);
        let transaction =
            Transaction::new().replace(key, store_version(version), missing.encode_to_vec());
        self.try_commit(transaction).await
    }

    /// Records that a replica is complete for the metadata that it was `compared` with, and clears its mark.
    ///
    /// Returns false if the metadata has changed, if the record no longer has `record_version`, or if `process` is not
    /// the registered one of the bookie. Another process may have other data directories.
    pub async fn record_complete(
        &self,
        bookie: BookieId,
        process: Uuid,
        compared: &VersionedLedger,
        record_version: MetadataVersion,
    ) -> Result<bool, CatalogError> {
        let Some(still_registered) = self.registered(bookie, process).await? else {
            return Ok(false);
        };

        let ledger = compared.value.ledger;
        let key = Key::Replica(bookie, ledger);
        let mut transaction =
            Transaction::new().replace(key, store_version(record_version), Vec::new());
        let ledger_unchanged = at(Key::Ledger(ledger), Some(store_version(compared.version)));
        // All transactions of a group commit share the condition on the registration. It comes first, so that one
        // conflict fails them all at once, without retries in smaller groups.
        transaction.conditions.insert(0, still_registered);
        transaction.conditions.push(ledger_unchanged);
        Ok(unless_conflict(self.replica_commits.commit(transaction).await)?.is_some())
    }

    /// Records that the data directories of a bookie with some journals are refilled. The caller has completed their
    /// replicas. Fails if `process` is not the registered one of the bookie.
    pub async fn complete_directories(
        &self,
        bookie: BookieId,
        process: Uuid,
        is_refilled: impl Fn(Uuid) -> bool,
    ) -> Result<(), CatalogError> {
        let directories = self.directories_of(bookie).await?.into_iter();
        let mut transaction = Transaction::new();
        for (journal, version, state) in directories
            .filter(|(it, _, state)| state.incomplete_below.is_some() && is_refilled(*it))
        {
            let complete = DirectoryState { incomplete_below: None, ..state };
            let key = Key::Directory(bookie, journal);
            transaction = transaction.replace(key, version, complete.encode_to_vec());
        }
        if transaction.writes.is_empty() {
            return Ok(());
        }

        // A newer process of the bookie may have other disks, for which the caller cannot vouch.
        let still_registered = self.registered(bookie, process).await?.ok_or_else(|| {
            CatalogError::Invalid(format!("bookie {bookie} is not registered by process {process}"))
        })?;
        transaction.conditions.push(still_registered);
        self.store.commit(transaction).await?;
        Ok(())
    }

    /// Returns the condition that a process is the registered one of its bookie; none if it is not.
    pub async fn registered(
        &self,
        bookie: BookieId,
        process: Uuid,
    ) -> Result<Option<Condition>, CatalogError> {
        let catalog = self.clone();
        // Concurrent calls for one bookie share a read of its registration.
        let coalescer = Arc::clone(self.own_registrations.lock().entry(bookie).or_default());
        let read = move |caller_count| async move {
            Ok(vec![catalog.versioned_registration(bookie).await?; caller_count])
        };

        let Some((version, registration)) = coalescer.call(read).await? else { return Ok(None) };
        if registration.process != process.to_string() {
            return Ok(None);
        }
        Ok(Some(at(Key::Registration(bookie), Some(version))))
    }

    /// Marks a bookie's replica of a ledger as incomplete, unless it is marked or the ledger does not name the
    /// bookie.
    pub async fn mark_replica(
        &self,
        bookie: BookieId,
        ledger: LedgerId,
    ) -> Result<(), CatalogError> {
        let Some(metadata) = self.existing_ledger(ledger).await? else { return Ok(()) };
        if let Some(ReplicaRecord { version, missing: None }) =
            self.replica_record(bookie, ledger).await?
        {
            // It is unknown which entries are missing, so the size of the whole replica is the upper bound.
            let missing = MissingEntries { bytes_max: replica_bytes(&metadata.value, bookie) };
            // After a conflict the ledger has left the bookie, or another mark is there.
            self.replace_mark(bookie, ledger, version, missing).await?;
        }
        Ok(())
    }

    /// Marks all of a bookie's replicas of ledgers below the id `end` as incomplete: its disk was replaced or rolled
    /// back.
    pub async fn mark_replicas_below(
        &self,
        bookie: BookieId,
        end: LedgerId,
    ) -> Result<(), CatalogError> {
        let ledgers =
            self.replica_records(bookie).await?.into_keys().take_while(|ledger| *ledger < end);
        let markings = stream::iter(ledgers).map(|ledger| self.mark_replica(bookie, ledger));
        markings.buffer_unordered(MARKS_IN_FLIGHT_MAX).try_collect().await
    }
}

impl LedgerWatch {
    /// Waits for the next changes. A ledger without metadata was deleted, or cannot be read by this release. This method
    /// is cancel safe.
    pub async fn next(&mut self) -> Result<Vec<(LedgerId, Option<LedgerMetadata>)>, CatalogError> {
        let parse = |Change { key, now, .. }: Change| {
            let ledger = ledger_in(&key).ok()?;
            let metadata = now.and_then(|entry| LedgerMetadata::of(&entry).ok());
            Some((ledger, metadata))
        };
        Ok(self.0.next().await?.into_iter().filter_map(parse).collect())
    }

    /// Returns the revision up to which every change was returned.
    pub fn seen(&self) -> u64 {
        self.0.seen().get()
    }
}

impl ReplicaRecord {
    /// Returns whether the record is evidence that the replica has all entries of this ledger.
    pub fn proves(&self, ledger: &VersionedLedger) -> bool {
        self.missing.is_none() && is_verified(ledger, self.version)
    }

    fn parse(found: &KeyValue) -> Result<Self, CatalogError> {
        let missing = if found.value.is_empty() { None } else { Some(MissingEntries::of(found)?) };
        Ok(Self { version: metadata_version(found.version), missing })
    }
}

/// Adds to a transaction that these bookies are missing entries of a ledger. `metadata` is what the transaction
/// writes: bookies that it does not name are left out, since they need no replica.
pub fn mark_incomplete(
    mut transaction: Transaction,
    metadata: &LedgerMetadata,
    bookies: &BTreeSet<BookieId>,
) -> Transaction {
    for bookie in metadata.bookies().intersection(bookies) {
        // At worst, the whole replica is missing.
        let missing = MissingEntries { bytes_max: replica_bytes(metadata, *bookie) };
        let key = Key::Replica(*bookie, metadata.ledger);
        transaction = transaction.put(key, missing.encode_to_vec());
    }
    transaction
}

/// Returns about how many payload bytes a complete replica has: the bookie's share of each fragment that names
/// it and has an end.
pub fn replica_bytes(metadata: &LedgerMetadata, bookie: BookieId) -> u64 {
    let named = metadata.fragments.iter().filter(|it| it.ensemble.contains(&bookie));
    let bytes: u64 = named.map(|fragment| metadata.payload_bytes(fragment)).sum();
    let ensemble_size = metadata.replication.ensemble() as u64;
    let write_quorum = metadata.replication.write_quorum() as u64;
    bytes / ensemble_size * write_quorum
}

#[cfg(test)]
mod tests;
