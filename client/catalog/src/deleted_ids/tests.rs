use std::sync::Arc;

use inkfast_metastore::{MemoryMetastore, Metastore, Scan};

use super::*;
use crate::test_ledger::create_ledger;
use crate::value::encode_number;

fn id(number: u64) -> LedgerId {
    LedgerId::new(number).unwrap()
}

/// Returns a catalog with this many ledgers.
async fn catalog(count: usize) -> (Arc<MemoryMetastore>, Catalog, Vec<LedgerId>) {
    let store = Arc::new(MemoryMetastore::new());
    let catalog = Catalog::new(store.clone());
    let mut ledgers = Vec::new();
    for _ in 0..count {
        ledgers.push(create_ledger(&catalog).await.value.ledger);
    }
    (store, catalog, ledgers)
}

/// Folds the current records, and returns how many.
async fn fold_all(catalog: &Catalog) -> usize {
    let bound = catalog.fold_bound().await.unwrap().unwrap();
    catalog.fold_deletions(bound).await.unwrap()
}

async fn folded(catalog: &Catalog, ledgers: &[LedgerId]) -> Vec<LedgerId> {
    let deleted = catalog.deleted_ids_among(ledgers).await.unwrap();
    deleted.into_iter().map(|(ledger, _)| ledger).collect()
}

/// Every set of eight ids around the border between two blocks, inserted in an order that splits and merges runs.
#[test]
fn a_set_is_stored_exactly() {
    let ids = [3, 0, 7, 5, 1, 4, 6, 2].map(|offset| id(BLOCK_IDS - 4 + offset));
    for chosen in 0..1 << ids.len() {
        let mut deleted = DeletedIds::default();
        let mut expected = BTreeSet::new();
        for (bit, ledger) in ids.into_iter().enumerate() {
            if chosen >> bit & 1 == 1 {
                deleted.insert(ledger);
                expected.insert(ledger);
            }
        }
        let mut snapshot = Snapshot::default();
        deleted.write(&mut snapshot);
        assert_eq!(DeletedIds::of(&snapshot), deleted);
        assert_eq!(deleted.last(), expected.last().copied());
        for ledger in (BLOCK_IDS - 6..BLOCK_IDS + 6).map(id) {
            assert_eq!(deleted.contains(ledger), expected.contains(&ledger), "{expected:?}");
        }
    }
}

#[test]
fn a_block_keeps_its_format_and_refuses_runs_that_exceed_it() {
    let mut deleted = DeletedIds::default();
    for offset in [2, 3, 4, 6] {
        deleted.insert(id(BLOCK_IDS + offset));
    }
    assert_eq!(deleted.encode_block(id(16_384)), [0x0a, 4, 2, 3, 1, 1]);
    for (runs, is_valid) in [(vec![1, 16_383], true), (vec![1, 16_384], false), (vec![1], false)] {
        let decoded = DeletedBlock::decode_value(&DeletedBlock { runs }.encode_to_vec());
        assert_eq!(decoded.is_ok(), is_valid);
    }
}

#[test]
fn the_size_follows_the_ledgers_that_live_on() {
    let bytes = |deletions: u64, survivors: u64| {
        let mut deleted = DeletedIds::default();
        for number in (0..deletions).filter(|number| number % (deletions / survivors) != 0) {
            deleted.insert(id(number));
        }
        let mut snapshot = Snapshot::default();
        deleted.write(&mut snapshot);
        snapshot.keys.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
    };
    assert_eq!(bytes(100_000, 1000), 2228);
    assert_eq!(bytes(1_000_000, 1000), 5027);
    assert_eq!(bytes(1_000_000, 100_000), 202_019);
}

#[tokio::test]
async fn old_records_are_folded_and_still_prove_the_deletion() {
    let (store, catalog, ledgers) = catalog(3 * FOLDED_MAX + 2).await;
    let [live, old @ .., recent] = &ledgers[..] else { unreachable!() };
    for ledger in old {
        catalog.delete(*ledger).await.unwrap();
    }
    let bound = catalog.fold_bound().await.unwrap().unwrap();
    catalog.delete(*recent).await.unwrap();

    assert_eq!(catalog.fold_deletions(bound).await.unwrap(), old.len());
    assert_eq!(store.scan(Scan::new(Kind::Deleted.prefix())).await.unwrap().entries.len(), 1);
    assert_eq!(folded(&catalog, &ledgers).await, old);
    let deleted = catalog.deletions_among(&[*live, old[0], *recent]).await.unwrap();
    assert_eq!(catalog.confirm_deletions(&deleted).await.unwrap(), [*recent, old[0]]);
}

#[tokio::test]
async fn a_wrong_record_is_not_folded() {
    let (store, catalog, ledgers) = catalog(3).await;
    let [listed, undecodable, deleted] = ledgers[..] else { unreachable!() };
    catalog.delete(undecodable).await.unwrap();
    catalog.delete(deleted).await.unwrap();
    let metadata = store.get(&Key::Ledger(listed).to_string()).await.unwrap().unwrap();
    let wrong = Transaction::new().put(Key::Deleted(listed), metadata.value);
    store.commit(wrong.put(Key::Deleted(undecodable), "?")).await.unwrap();

    assert_eq!(fold_all(&catalog).await, 1);
    assert_eq!(folded(&catalog, &ledgers).await, [deleted]);
}

#[tokio::test]
async fn the_record_of_an_id_that_was_never_issued_is_not_folded() {
    let (_, catalog, ledgers) = catalog(1).await;
    let issued = catalog.ledger(ledgers[0]).await.unwrap().value;
    let made_up = LedgerMetadata { ledger: id(500), request: None, ..issued.clone() };
    catalog.create(&made_up).await.unwrap();
    catalog.delete(made_up.ledger).await.unwrap();
    catalog.delete(issued.ledger).await.unwrap();

    fold_all(&catalog).await;
    assert_eq!(folded(&catalog, &[issued.ledger, made_up.ledger]).await, [issued.ledger]);
    assert_eq!(catalog.create(&made_up).await.unwrap(), None);
}

#[tokio::test]
async fn the_records_of_ledgers_from_before_a_restore_stay() {
    let (store, catalog, ledgers) = catalog(2).await;
    for ledger in &ledgers {
        catalog.delete(*ledger).await.unwrap();
    }
    let restore = Transaction::new().put(Key::FirstLedger, encode_number(ledgers[1].get()));
    store.commit(restore).await.unwrap();

    fold_all(&catalog).await;
    assert_eq!(folded(&catalog, &ledgers).await, ledgers[1..]);
    assert!(catalog.deletions_among(&ledgers[..1]).await.unwrap()[0].record.is_some());
}
