use std::time::Duration;

use inkfast_metastore::{MemoryMetastore, Transaction};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, EntryId, LedgerMetadata, LedgerState, VersionedLedger};
use prost::Message;
use uuid::Uuid;

use super::*;

/// The first release stores only whether a bookie is read-only, in another field than the reason.
#[tokio::test]
async fn a_read_only_bookie_of_the_first_release_is_read() {
    #[derive(Clone, PartialEq, Message)]
    struct FirstRelease {
        #[prost(bool, tag = "5")]
        read_only: bool,
    }
    let store = Arc::new(MemoryMetastore::new());
    let catalog = Catalog::new(Arc::clone(&store) as Arc<dyn Metastore>);
    let bookie = BookieId(Uuid::from_u128(1));
    let lease = store.grant_lease(Duration::from_secs(60)).await.unwrap();
    let new = Registration { read_only: Some("full".to_owned()), ..Registration::default() };
    catalog.register(bookie, &new, lease).await.unwrap();
    assert_eq!(catalog.registration(bookie).await.unwrap(), Some(new));

    let old = FirstRelease { read_only: true }.encode_to_vec();
    store.commit(Transaction::new().put(Key::Registration(bookie), old)).await.unwrap();
    let found = catalog.registrations().await.unwrap();
    assert!(found[0].1.read_only.is_some(), "{found:?}");
}

#[tokio::test]
async fn a_stale_version_is_not_replaced_though_the_newest_metadata_is_known() {
    let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
    let mut known = test_ledger::create_ledger(&catalog).await;
    let VersionedLedger { version: created, value: open } = known.clone();
    let ledger = open.ledger;
    let closed = |last| LedgerMetadata {
        state: LedgerState::Closed { last: Some(EntryId::new(last)), length: 0 },
        ..open.clone()
    };
    // Another client closes the ledger, and this one reads that.
    let outcome = catalog.replace(&mut known, created, closed(5)).await;
    assert!(matches!(outcome, Ok(CasOutcome::Won(_))), "{outcome:?}");
    let mut known = catalog.ledger(ledger).await.unwrap();

    // Its state machine has decided before it got to know.
    let outcome = catalog.replace(&mut known, created, closed(3)).await;
    assert!(matches!(outcome, Ok(CasOutcome::Lost)), "{outcome:?}");
    assert_eq!(catalog.ledger(ledger).await.unwrap().value, closed(5));
}

#[tokio::test]
async fn a_ledger_is_listed_for_a_replaced_bookie_that_has_its_earlier_entries() {
    let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
    let mut known = test_ledger::create_ledger(&catalog).await;
    let VersionedLedger { version, value: mut metadata } = known.clone();
    let mut last = metadata.last_fragment().clone();
    let replaced = last.ensemble[0];
    let replacement = BookieId(Uuid::from_u128(9));
    last.first = EntryId::new(5);
    last.ensemble = vec![replacement];
    metadata.fragments.push(last);
    let outcome = catalog.replace(&mut known, version, metadata).await;
    assert!(matches!(outcome, Ok(CasOutcome::Won(_))), "{outcome:?}");
    for bookie in [replaced, replacement] {
        let listed = catalog.ledgers_of(bookie, None).await.unwrap();
        assert_eq!(listed, [known.value.ledger], "{bookie}");
    }
}
