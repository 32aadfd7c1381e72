use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::{MemoryMetastore, Metastore};
use inkfast_protocol::{EntryId, LedgerState};

use super::*;
use crate::test_ledger::create_ledger;
use crate::{Cookie, Registration};

const PROCESS: Uuid = Uuid::from_u128(5);

/// Makes a catalog with one bookie that runs, and a closed ledger there whose replica is marked.
async fn catalog_with_mark() -> (Catalog, BookieId, LedgerMetadata) {
    let store = Arc::new(MemoryMetastore::new());
    let catalog = Catalog::new(store.clone());
    let mut known = create_ledger(&catalog).await;
    let version = known.version;
    let bookie = known.value.last_fragment().ensemble[0];
    catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
    let lease = store.grant_lease(Duration::from_secs(60)).await.unwrap();
    let registration = Registration { process: PROCESS.to_string(), ..Default::default() };
    catalog.register(bookie, &registration, lease).await.unwrap();
    let state = LedgerState::Closed { last: Some(EntryId::new(3)), length: 500 };
    let closed = LedgerMetadata { state, ..known.value.clone() };
    catalog.replace_and_mark(&mut known, version, closed, &BTreeSet::from([bookie])).await.unwrap();
    (catalog, bookie, known.value)
}

async fn marked(catalog: &Catalog, bookie: BookieId) -> Vec<LedgerId> {
    let mut records = catalog.replica_records(bookie).await.unwrap();
    records.retain(|_, record| record.missing.is_some());
    records.into_keys().collect()
}

#[tokio::test]
async fn only_the_registered_process_clears_the_mark_that_it_has_seen() {
    let (catalog, bookie, closed) = catalog_with_mark().await;
    let ledger = closed.ledger;
    assert_eq!(marked(&catalog, bookie).await, [ledger]);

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
    assert_eq!(marked(&catalog, bookie).await, [ledger]);
    assert!(clear(PROCESS, newer).await);
    assert_eq!(marked(&catalog, bookie).await, []);
}

#[tokio::test]
async fn a_deleted_ledger_leaves_no_mark() {
    let (catalog, bookie, closed) = catalog_with_mark().await;
    catalog.delete(closed.ledger).await.unwrap();
    assert_eq!(marked(&catalog, bookie).await, []);
}

#[tokio::test]
async fn a_lost_disk_lacks_the_entries_of_all_earlier_ledgers() {
    let (catalog, bookie, closed) = catalog_with_mark().await;
    assert!(record_complete(&catalog, bookie, closed.ledger).await);
    let earlier = create_ledger(&catalog).await.value.ledger;
    let end = catalog.next_ledger_id().await.unwrap();
    let later = create_ledger(&catalog).await.value.ledger;

    catalog.mark_replicas_below(bookie, end).await.unwrap();
    assert_eq!(marked(&catalog, bookie).await, [closed.ledger, earlier]);
    assert_eq!(unverified(&catalog, bookie).await, [closed.ledger, earlier, later]);
}

async fn unverified(catalog: &Catalog, bookie: BookieId) -> Vec<LedgerId> {
    let page = catalog.replica_page(bookie, None).await.unwrap();
    let replicas = catalog.unverified_among(bookie, &page.records).await.unwrap();
    replicas.iter().map(|replica| replica.ledger.value.ledger).collect()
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
    let is_verified = async || unverified(&catalog, bookie).await.is_empty();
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

#[tokio::test]
async fn only_bookies_that_the_ledger_names_are_marked() {
    let store = Arc::new(MemoryMetastore::new());
    let catalog = Catalog::new(store.clone());
    let mut known = create_ledger(&catalog).await;
    let [named, other] = [1, 7].map(|id| BookieId(Uuid::from_u128(id)));
    let state = LedgerState::Closed { last: Some(EntryId::new(3)), length: 500 };
    let closed = LedgerMetadata { state, ..known.value.clone() };
    let version = known.version;
    let marked = BTreeSet::from([named, other]);
    let outcome = catalog.replace_and_mark(&mut known, version, closed, &marked).await;
    assert!(matches!(outcome, Ok(CasOutcome::Won(_))), "{outcome:?}");

    let key = Key::Replica(named, known.value.ledger).to_string();
    let found = store.get(&key).await.unwrap().unwrap();
    assert_eq!(MissingEntries::decode(found.value).unwrap().bytes_max, 500);
    assert_eq!(
        store.get(&Key::Replica(other, known.value.ledger).to_string()).await.unwrap(),
        None
    );
}

#[tokio::test]
async fn unverified_replicas_are_found_behind_unreadable_metadata() {
    let (catalog, bookie, unreadable) = catalog_with_mark().await;
    let corruption = Transaction::new().put(Key::Ledger(unreadable.ledger), vec![0xff]);
    catalog.commit(corruption).await.unwrap();
    let readable = create_ledger(&catalog).await.value.ledger;
    assert_eq!(unverified(&catalog, bookie).await, [readable]);
}
