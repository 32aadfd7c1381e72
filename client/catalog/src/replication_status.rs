//! Which ledgers are under-replicated, and how much remains to be copied. Operators and repairs share this view.

use std::collections::{BTreeMap, BTreeSet};

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata, Refusal};

use crate::CatalogError;
use crate::incomplete::{IncompleteReplicas, MissingEntries, ReplicaRecord, replica_bytes};
use crate::{Catalog, Registration};

/// How many bookies' replicas are read concurrently.
const BOOKIES_IN_FLIGHT_MAX: usize = 16;

/// The replicas on all bookies.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ReplicationStatus {
    /// Every bookie that was ever formatted, except those that were removed.
    pub bookies: BTreeMap<BookieId, BookieReplicas>,
    /// For each open ledger whose bookies were asked, an entry above all that were confirmed before.
    pub ends: BTreeMap<LedgerId, EntryId>,
}

/// The replicas on a bookie.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct BookieReplicas {
    /// None while the bookie is down.
    pub registration: Option<Registration>,
    /// The ledgers that name the bookie, in ascending order.
    pub ledgers: Vec<LedgerId>,
    /// Those of them that are missing entries.
    pub incomplete: IncompleteReplicas,
    /// Why a registered bookie did not respond, if it was asked.
    pub unresponsive: Option<Refusal>,
    /// The faults of its data directories that the bookie has reported, if it was asked.
    pub faults: Vec<String>,
    /// Whether the bookie has responded that it keeps a [mirror](crate::mirror) of the catalog.
    pub has_mirror: bool,
    /// Whether the bookie has responded that it still refills a data directory.
    pub is_refilling: bool,
    records: BTreeMap<LedgerId, ReplicaRecord>,
}

impl Catalog {
    /// Returns the replicas of all bookies, and which of them are marked. Only
    /// `Client::replication_status` also finds incomplete ones without a mark.
    pub async fn replication_status(&self) -> Result<ReplicationStatus, CatalogError> {
        let running: BTreeMap<_, _> = self.registrations().await?.into_iter().collect();
        let read = |bookie: BookieId| {
            let registration = running.get(&bookie).cloned();
            async move {
                let records = self.replica_records(bookie).await?;
                let ledgers = records.keys().copied().collect();
                let marks = records.iter().filter_map(|(id, it)| Some((*id, it.missing?)));
                let replicas = BookieReplicas { incomplete: marks.collect(), ..Default::default() };
                Ok::<_, CatalogError>((
                    bookie,
                    BookieReplicas { registration, ledgers, records, ..replicas },
                ))
            }
        };
        let bookies = stream::iter(self.bookies().await?).map(read);
        let bookies = bookies.buffer_unordered(BOOKIES_IN_FLIGHT_MAX).try_collect().await?;
        Ok(ReplicationStatus { bookies, ends: BTreeMap::new() })
    }

    /// Returns the ledgers with replicas that neither a mark nor a record decides, each with the bookies to ask.
    /// For an open ledger these are all of its bookies: they tell how far it has got. `observe` sees every ledger.
    pub async fn unverified_ledgers(
        &self,
        status: &ReplicationStatus,
        observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> Result<Vec<(LedgerMetadata, BTreeSet<BookieId>)>, CatalogError> {
        let mut unverified = Vec::new();
        let mut visit = |known: VersionedLedger| {
            observe(&known.value);
            let mut bookies = known.value.bookies();
            let record =
                |bookie: &BookieId| status.bookies.get(bookie)?.records.get(&known.value.ledger);
            let is_decided = |it: &ReplicaRecord| it.missing.is_some() || it.proves(&known);
            if known.value.entry_count().is_some() {
                bookies.retain(|bookie| !record(bookie).is_some_and(is_decided));
            }
            if !bookies.is_empty() {
                unverified.push((known.value, bookies));
            }
        };
        self.for_each_ledger(&mut visit).await?;
        Ok(unverified)
    }
}

impl ReplicationStatus {
    /// Notes that a bookie has not shown that its replica of a ledger is complete.
    pub fn note_incomplete(&mut self, bookie: BookieId, metadata: &LedgerMetadata) {
        let replicas = self.bookies.entry(bookie).or_default();
        if let Err(index) = replicas.ledgers.binary_search(&metadata.ledger) {
            replicas.ledgers.insert(index, metadata.ledger);
        }
        // All replicas of a bookie that is down count as unavailable anyway.
        if replicas.has_responded() {
            let missing = MissingEntries { bytes_max: replica_bytes(metadata, bookie) };
            replicas.incomplete.entry(metadata.ledger).or_insert(missing);
        }
    }

    /// Returns the under-replicated ledgers, each with the bookies that are not available, or are missing entries of
    /// it.
    pub fn under_replicated(&self) -> BTreeMap<LedgerId, BTreeSet<BookieId>> {
        let mut under_replicated = BTreeMap::<_, BTreeSet<_>>::new();
        for (bookie, replicas) in &self.bookies {
            let is_down = !replicas.is_available();
            let is_affected =
                |ledger: &&LedgerId| is_down || replicas.incomplete.contains_key(*ledger);
            for ledger in replicas.ledgers.iter().filter(is_affected) {
                under_replicated.entry(*ledger).or_default().insert(*bookie);
            }
        }
        under_replicated
    }

    /// Returns the ledgers whose replicas are missing entries, also on bookies that are down, each with how many
    /// payload bytes are missing at most.
    pub fn incomplete(&self) -> BTreeMap<LedgerId, u64> {
        let mut bytes = BTreeMap::<_, u64>::new();
        for (ledger, missing) in self.bookies.values().flat_map(|replicas| &replicas.incomplete) {
            *bytes.entry(*ledger).or_default() += missing.bytes_max;
        }
        bytes
    }
}

impl BookieReplicas {
    /// Returns whether the bookie is registered and, if it was asked, has responded.
    pub const fn has_responded(&self) -> bool {
        self.registration.is_some() && self.unresponsive.is_none()
    }

    /// Returns whether the bookie [has responded](Self::has_responded) without a fault.
    pub const fn is_available(&self) -> bool {
        self.has_responded() && self.faults.is_empty()
    }

    /// Returns how many payload bytes are missing at most.
    pub fn missing_bytes(&self) -> u64 {
        self.incomplete.values().map(|missing| missing.bytes_max).sum()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use inkfast_metastore::{MemoryMetastore, Metastore};
    use inkfast_protocol::{EntryId, LedgerMetadata, LedgerState};

    use uuid::Uuid;

    use super::*;
    use crate::{Cookie, test_ledger};

    const PROCESS: Uuid = Uuid::from_u128(5);

    /// Makes a catalog with one bookie that runs, and a closed ledger there whose replica is marked.
    async fn catalog_with_mark() -> (Catalog, BookieId, LedgerMetadata) {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        let mut known = test_ledger::create_ledger(&catalog).await;
        let version = known.version;
        let bookie = known.value.last_fragment().ensemble[0];
        catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
        let lease = store.grant_lease(Duration::from_secs(60)).await.unwrap();
        let registration = Registration { process: PROCESS.to_string(), ..Default::default() };
        catalog.register(bookie, &registration, lease).await.unwrap();
        let state = LedgerState::Closed { last: Some(EntryId::new(3)), length: 500 };
        let closed = LedgerMetadata { state, ..known.value.clone() };
        catalog
            .replace_and_mark(&mut known, version, closed, &BTreeSet::from([bookie]))
            .await
            .unwrap();
        (catalog, bookie, known.value)
    }

    async fn under_replicated(catalog: &Catalog) -> Vec<LedgerId> {
        let status = catalog.replication_status().await.unwrap();
        status.under_replicated().into_keys().collect()
    }

    #[tokio::test]
    async fn a_ledger_lacks_copies_until_its_mark_is_cleared() {
        let (catalog, bookie, closed) = catalog_with_mark().await;
        let ledger = closed.ledger;
        assert_eq!(under_replicated(&catalog).await, [ledger]);
        let status = catalog.replication_status().await.unwrap();
        assert_eq!(status.incomplete(), BTreeMap::from([(ledger, 500)]));

        let known = catalog.ledger(ledger).await.unwrap();
        let ReplicaRecord { version, missing } =
            catalog.replica_record(bookie, ledger).await.unwrap().unwrap();
        let newer = catalog.replace_mark(bookie, ledger, version, missing.unwrap()).await;
        let newer = newer.unwrap().unwrap();
        let clear = async |process, version| {
            catalog.record_complete(bookie, process, &known, version).await.unwrap()
        };
        assert!(!clear(PROCESS, version).await, "the bookie did not know the newer mark");
        assert!(!clear(Uuid::from_u128(6), newer).await, "another process has its directories");
        assert_eq!(under_replicated(&catalog).await, [ledger]);
        assert!(clear(PROCESS, newer).await);
        assert_eq!(under_replicated(&catalog).await, []);
    }

    #[tokio::test]
    async fn a_deleted_ledger_lacks_no_copies() {
        let (catalog, _, closed) = catalog_with_mark().await;
        catalog.delete(closed.ledger).await.unwrap();
        assert_eq!(under_replicated(&catalog).await, []);
    }

    #[tokio::test]
    async fn a_lost_disk_lacks_the_entries_of_all_earlier_ledgers() {
        let (catalog, bookie, closed) = catalog_with_mark().await;
        assert!(record_complete(&catalog, bookie, closed.ledger).await);
        let earlier = test_ledger::create_ledger(&catalog).await.value.ledger;
        let end = catalog.next_ledger_id().await.unwrap();
        let later = test_ledger::create_ledger(&catalog).await.value.ledger;

        catalog.mark_replicas_below(bookie, end).await.unwrap();
        assert_eq!(under_replicated(&catalog).await, [closed.ledger, earlier]);
        let (unverified, _) = catalog.unverified_replicas(bookie).await.unwrap();
        assert_eq!(unverified, [closed.ledger, earlier, later]);
    }

    async fn record_complete(catalog: &Catalog, bookie: BookieId, ledger: LedgerId) -> bool {
        let known = catalog.ledger(ledger).await.unwrap();
        let record = catalog.replica_record(bookie, ledger).await.unwrap().unwrap();
        catalog.record_complete(bookie, PROCESS, &known, record.version).await.unwrap()
    }

    #[tokio::test]
    async fn a_change_of_the_metadata_without_marks_invalidates_the_evidence() {
        let (catalog, bookie, closed) = catalog_with_mark().await;
        let ledger = closed.ledger;
        let is_verified = async || catalog.unverified_replicas(bookie).await.unwrap().0.is_empty();
        assert!(record_complete(&catalog, bookie, ledger).await);
        assert!(is_verified().await);

        let before = catalog.ledger(ledger).await.unwrap();
        catalog.replace(&mut before.clone(), before.version, closed).await.unwrap();
        assert!(!is_verified().await);
        let record = catalog.replica_record(bookie, ledger).await.unwrap().unwrap();
        let late = catalog.record_complete(bookie, PROCESS, &before, record.version).await;
        assert!(!late.unwrap(), "the bookie has compared older metadata");
        assert!(record_complete(&catalog, bookie, ledger).await);
        assert!(is_verified().await);
    }
}
