//! Ledgers, and the keys that are created and deleted with them.
//!
//! A replica is *marked* if the catalog records it as incomplete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Once};

use futures::future::{join_all, ready};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_metastore::limits::PAGE_ENTRIES_MAX;
use inkfast_metastore::{Condition, KeyValue, Scan, Transaction};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, MetadataVersion, VersionedLedger};
use uuid::Uuid;

use crate::incomplete::mark_incomplete;
use crate::store::{
    at, cas_outcome, ledger_in, metadata_version, store_version, unless_conflict,
    unless_premise_failed,
};
use crate::unwritable::{self, UnwritableBookie};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind, ScanStream};

/// The sequence of the ledgers' ids.
pub const LEDGER_IDS: &str = "ledgers";
/// How often a deletion begins again because the metadata changed under it.
const DELETE_TRIES_MAX: usize = 16;
/// How many ledgers the list of a namespace reads at once. Concurrent reads share their requests.
const LIST_READS_MAX: usize = 256;

impl Catalog {
    /// Returns an id that was never given to a ledger.
    pub async fn next_ledger_id(&self) -> Result<LedgerId, CatalogError> {
        let store = Arc::clone(&self.store);
        // Concurrent calls share one request, which allocates an id for each of them.
        let allocate = |caller_count: usize| async move {
            let block = store.next_sequence(LEDGER_IDS, caller_count as u64).await?;
            let ids: Option<_> = block.map(LedgerId::new).collect();
            ids.ok_or_else(|| {
                CatalogError::Invalid("the cluster has run out of ledger ids".to_owned())
            })
        };
        self.ledger_ids.call(allocate).await
    }

    /// Fails unless the metastore commits a transaction now. A read would also succeed while the members' disks hang.
    pub async fn check_commits(&self) -> Result<(), CatalogError> {
        self.check_commits.commit(Transaction::new()).await?;
        Ok(())
    }

    /// Creates a ledger. Returns none, and creates nothing, if its request id has created one before.
    pub async fn create(
        &self,
        metadata: &LedgerMetadata,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        self.create_without(&[], metadata).await
    }

    /// Creates a ledger as [`create`](Self::create) does, although some of its bookies are down or read-only.
    ///
    /// Fails with [`CatalogError::BookieLeaving`] if one of these is being drained or was removed.
    pub async fn create_without(
        &self,
        unwritable: &[UnwritableBookie],
        metadata: &LedgerMetadata,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        let creation = with_new_ledger(Transaction::new(), metadata)?;
        // These bookies must still exist and not be drained. `explain` turns a conflict on that into `BookieLeaving`.
        let transaction = unwritable::require(creation, unwritable);

        match self.commit(transaction).await.map_err(unwritable::explain) {
            Ok(version) => Ok(Some(metadata_version(version))),
            // The conflict is on the request id or on the deletion record. Either shows an earlier creation.
            Err(error) if error.conflict().is_some_and(|key| key.kind() != Kind::Ledger) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the ledger that a request id has created.
    pub async fn created_by(&self, request: Uuid) -> Result<Option<LedgerId>, CatalogError> {
        self.get(Key::Request(request)).await
    }

    /// Returns a ledger's metadata.
    pub async fn ledger(&self, id: LedgerId) -> Result<VersionedLedger, CatalogError> {
        match self.existing_ledger(id).await? {
            Some(found) => Ok(found),
            None => Err(self.missing(id).await?),
        }
    }

    /// Returns a ledger's metadata; none if the ledger was deleted or never existed.
    pub async fn existing_ledger(
        &self,
        id: LedgerId,
    ) -> Result<Option<VersionedLedger>, CatalogError> {
        let found = self.store.get(&Key::Ledger(id).to_string()).await?;
        found.as_ref().map(Value::versioned).transpose()
    }

    /// Returns the ledgers from `first` to `last` inclusive that fit into one page, and skips undecodable ones.
    ///
    /// The scan is limited by a count, so later ledgers take the place of absent ones: for 5 to 7 without a ledger 6,
    /// the result may be 5, 7 and 8.
    pub async fn ledgers_between(
        &self,
        first: LedgerId,
        last: LedgerId,
    ) -> Result<BTreeMap<LedgerId, LedgerMetadata>, CatalogError> {
        // A scan starts after a key, so it needs the id that precedes `first`.
        let predecessor = first.get().checked_sub(1).and_then(LedgerId::new);
        let after = predecessor.map(|id| Key::Ledger(id).into());
        let count = usize::try_from(last.get() - first.get() + 1).unwrap_or(usize::MAX);
        let limit = count.min(PAGE_ENTRIES_MAX);

        let page =
            self.store.scan(Scan { after, limit, ..Scan::new(Kind::Ledger.prefix()) }).await?;
        let readable = page.entries.iter().filter_map(|entry| LedgerMetadata::of(entry).ok());
        Ok(readable.map(|metadata| (metadata.ledger, metadata)).collect())
    }

    /// Returns the error for a ledger without metadata: it was deleted, or never existed.
    pub(crate) async fn missing(&self, id: LedgerId) -> Result<CatalogError, CatalogError> {
        Ok(match self.store.get(&Key::Deleted(id).to_string()).await? {
            Some(_) => CatalogError::LedgerDeleted(id),
            None => CatalogError::LedgerNotFound(id),
        })
    }

    /// Replaces a ledger's metadata if it still has `version`, the version that the caller's
    /// decision is based on. `known` is the newest metadata that the caller has read; a success
    /// updates it.
    ///
    /// Replacements at the same moment share transactions, so thousands of ledgers may change at
    /// once. An error means that this replacement can never succeed.
    ///
    /// The replicas on the `incomplete` bookies are marked in the same transaction.
    pub async fn replace_and_mark(
        &self,
        known: &mut VersionedLedger,
        version: MetadataVersion,
        metadata: LedgerMetadata,
        incomplete: &BTreeSet<BookieId>,
    ) -> Result<CasOutcome, CatalogError> {
        self.replace_provided(None, known, (version, metadata), incomplete).await
    }

    /// Like [`replace_and_mark`](Self::replace_and_mark), but fails with [`CatalogError::Conflict`] unless a premise
    /// holds too.
    ///
    /// The premise is a condition on another key. `known` is the newest metadata that the caller has read, and a
    /// success updates it. `version` is the version from which the new `metadata` was derived.
    pub async fn replace_provided(
        &self,
        premise: Option<&Condition>,
        known: &mut VersionedLedger,
        (version, metadata): (MetadataVersion, LedgerMetadata),
        incomplete: &BTreeSet<BookieId>,
    ) -> Result<CasOutcome, CatalogError> {
        // The ledger has already changed since `version`, so the compare-and-swap cannot win.
        if known.version != version {
            return Ok(CasOutcome::Lost);
        }

        let id = metadata.ledger;
        let mut transaction = replacement(known, &metadata, incomplete)?;
        transaction.conditions.extend(premise.cloned());
        let committed = self.group_commit.commit(transaction).await.map_err(Into::into);

        // A conflict on the premise is an error, whereas one on the ledger is the outcome `Lost`.
        let committed = unless_premise_failed(committed, premise)?;
        let outcome = cas_outcome(committed, &Key::Ledger(id))?;
        if let CasOutcome::Won(version) = outcome {
            *known = VersionedLedger { version, value: metadata };
        }
        Ok(outcome)
    }

    /// Deletes a ledger, and records that it was deleted.
    ///
    /// Refuses a segment of a log. Retries if the metadata changes between the read and the commit.
    pub async fn delete(&self, id: LedgerId) -> Result<(), CatalogError> {
        for _ in 0..DELETE_TRIES_MAX {
            let VersionedLedger { version, value: metadata } = self.ledger(id).await?;
            check_deletable(&metadata)?;
            let transaction = without_ledger(Transaction::new(), version, &metadata)?;
            if unless_conflict(self.commit(transaction).await)?.is_some() {
                return Ok(());
            }
        }
        Err(CatalogError::Invalid(format!(
            "ledger {id} was not deleted: its metadata keeps changing; try again"
        )))
    }

    /// Lists the ledgers of one namespace, or all, in the order of their ids. The list of a namespace omits those
    /// that the caller may not read, with a warning.
    ///
    /// A ledger that cannot be decoded is an item with [`CatalogError::Corrupt`], after which the list continues.
    pub fn ledgers(&self, namespace: Option<&str>) -> ScanStream<LedgerMetadata> {
        let Some(namespace) = namespace else {
            return self.entries(Kind::Ledger.prefix()).map(|entry| decode(&entry?)).boxed();
        };

        // The keys of a namespace hold only ids, so each ledger takes a read of its own. A batch of reads is complete
        // before its first ledger is returned, so no request times out while the caller pauses.
        let listed = self.entries(Kind::Namespace.within(&namespace.to_owned()));
        let catalog = self.clone();
        let warning = Arc::new(Once::new());
        let read_batch = move |batch: Vec<Result<KeyValue, CatalogError>>| {
            let reads = batch.into_iter().map(|entry| {
                let catalog = catalog.clone();
                let warning = Arc::clone(&warning);
                async move { catalog.listed_ledger(&entry?.key, &warning).await }
            });
            join_all(reads)
        };
        let outcomes = listed.chunks(LIST_READS_MAX).then(read_batch).flat_map(stream::iter);
        outcomes.try_filter_map(|ledger| ready(Ok(ledger))).boxed()
    }

    /// Returns whether a namespace has any ledger, even one that the caller may not read.
    pub async fn has_ledgers(&self, namespace: &str) -> Result<bool, CatalogError> {
        let prefix = Kind::Namespace.within(&namespace.to_owned());
        let page = self.store.scan(Scan { limit: 1, ..Scan::new(prefix) }).await?;
        Ok(!page.entries.is_empty())
    }

    /// Reads the ledger that a key of a namespace lists. Returns none if the caller may not read it, or it is deleted.
    async fn listed_ledger(
        &self,
        namespace_key: &str,
        warning: &Once,
    ) -> Result<Option<LedgerMetadata>, CatalogError> {
        let key = Key::Ledger(ledger_in(namespace_key)?).to_string();
        match self.store.get(&key).await {
            Err(error) if error.denial().is_some() => {
                // Skip a ledger that the caller may not read. But a blocked caller should get an error instead
                // of an empty list, so read the namespace key, which every other client may read.
                self.store.get(namespace_key).await?;
                warning.call_once(
                    || tracing::warn!(%error, "the list omits ledgers that this client may not read"),
                );
                Ok(None)
            }
            Err(error) => Err(error.into()),
            Ok(Some(ledger)) => decode(&ledger).map(Some),
            // The ledger was deleted after it was listed.
            Ok(None) => Ok(None),
        }
    }
}

/// Fails for a segment of a log, which only a trim or the deletion of that log may delete.
pub fn check_deletable(metadata: &LedgerMetadata) -> Result<(), CatalogError> {
    let Some(log) = &metadata.log else { return Ok(()) };
    Err(CatalogError::Invalid(format!(
        "ledger {} belongs to log {log}: trim or delete the log instead",
        metadata.ledger
    )))
}

fn decode(stored: &KeyValue) -> Result<LedgerMetadata, CatalogError> {
    LedgerMetadata::decode(&stored.value).map_err(|why| CatalogError::corrupt(&stored.key, why))
}

/// Returns the transaction that replaces a ledger's metadata, and marks the replicas on the `incomplete` bookies.
///
/// `known` is the stored metadata, whose version must still be current, and `metadata` is the new one.
pub(crate) fn replacement(
    known: &VersionedLedger,
    metadata: &LedgerMetadata,
    incomplete: &BTreeSet<BookieId>,
) -> Result<Transaction, CatalogError> {
    let id = metadata.ledger;
    let version = store_version(known.version);
    let before = known.value.bookies();
    let after = metadata.bookies();

    let mut transaction = Transaction::new().replace(Key::Ledger(id), version, metadata.encode()?);
    transaction = mark_incomplete(transaction, metadata, incomplete);

    // Each bookie of the ledger has a replica key. An incomplete bookie has just got its key, with the mark.
    for bookie in after.difference(&before).filter(|added| !incomplete.contains(added)) {
        transaction = transaction.put(Key::Replica(*bookie, id), Vec::new());
    }
    for bookie in before.difference(&after) {
        transaction = transaction.delete(Key::Replica(*bookie, id));
    }
    Ok(transaction)
}

/// Adds the creation of a ledger to a transaction.
///
/// The keys with empty values list the ledger by namespace and by bookie. The key of the request id makes a second
/// creation with that id conflict.
pub(crate) fn with_new_ledger(
    transaction: Transaction,
    metadata: &LedgerMetadata,
) -> Result<Transaction, CatalogError> {
    let id = metadata.ledger;
    let mut transaction = transaction
        .create(Key::Ledger(id), metadata.encode()?)
        .put(Key::namespace_of(metadata), Vec::new());
    // A transaction that arrives late must not create a ledger again that was deleted meanwhile.
    transaction.conditions.push(at(Key::Deleted(id), None));
    for bookie in metadata.bookies() {
        transaction = transaction.put(Key::Replica(bookie, id), Vec::new());
    }
    if let Some(request) = metadata.request {
        transaction = transaction.create(Key::Request(request), encode_number(id.get()));
    }
    Ok(transaction)
}

/// Adds the deletion of a ledger to a transaction.
///
/// The ledger must still have `version`. Its metadata moves to a deletion record, which tells the bookies to delete the
/// entries.
pub(crate) fn without_ledger(
    transaction: Transaction,
    version: MetadataVersion,
    metadata: &LedgerMetadata,
) -> Result<Transaction, CatalogError> {
    let id = metadata.ledger;
    // Every mirror gets the record, and nothing reads its custom metadata.
    let record = LedgerMetadata { custom: BTreeMap::new(), ..metadata.clone() };
    let mut transaction = transaction
        .remove(Key::Ledger(id), store_version(version))
        .delete(Key::namespace_of(metadata))
        .put(Key::Deleted(id), record.encode()?);
    for bookie in metadata.bookies() {
        transaction = transaction.delete(Key::Replica(bookie, id));
    }
    if let Some(request) = metadata.request {
        transaction = transaction.delete(Key::Request(request));
    }
    Ok(transaction)
}

#[cfg(test)]
mod tests;
