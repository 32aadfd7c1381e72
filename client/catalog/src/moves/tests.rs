use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::{MemoryMetastore, Metastore};
use inkfast_protocol::{EntryId, LedgerMetadata, LedgerState};

use super::*;
use crate::directories::DirectoryState;
use crate::erasure::{Erasure, Verdict};
use crate::test_ledger::create_ledger;
use crate::{Cookie, Registration};

const PROCESS: Uuid = Uuid::from_u128(5);
const SOURCE: BookieId = BookieId(Uuid::from_u128(1));
const TARGET: BookieId = BookieId(Uuid::from_u128(2));

/// A closed ledger with a verified replica on the source.
struct Fixture {
    catalog: Catalog,
    ledger: LedgerId,
}

impl Fixture {
    async fn new() -> Self {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        for bookie in [SOURCE, TARGET] {
            catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
            catalog
                .replace_directory(bookie, PROCESS, None, &DirectoryState::default())
                .await
                .unwrap();
            let lease = store.grant_lease(Duration::from_secs(60)).await.unwrap();
            let registration = Registration { process: PROCESS.to_string(), ..Default::default() };
            catalog.register(bookie, &registration, lease).await.unwrap();
        }
        let mut known = create_ledger(&catalog).await;
        let state = LedgerState::Closed { last: Some(EntryId::new(3)), length: 500 };
        let (version, closed) = (known.version, LedgerMetadata { state, ..known.value.clone() });
        catalog.replace(&mut known, version, closed).await.unwrap();
        let fixture = Self { catalog, ledger: known.value.ledger };
        fixture.verify(SOURCE).await;
        fixture
    }

    async fn known(&self) -> VersionedLedger {
        self.catalog.ledger(self.ledger).await.unwrap()
    }

    async fn verify(&self, bookie: BookieId) {
        let record = self.catalog.replica_record(bookie, self.ledger).await.unwrap().unwrap();
        let known = self.known().await;
        assert!(
            self.catalog.record_complete(bookie, PROCESS, &known, record.version).await.unwrap()
        );
    }

    async fn plan(&self, roster: &Roster) -> Option<Versioned<Intent>> {
        let planned = Move {
            fragment: EntryId::FIRST,
            place: 0,
            source: SOURCE,
            target: TARGET,
            bytes: 0,
            outcome: None,
        };
        let value = Intent { moves: vec![planned], ..Intent::default() };
        let version =
            self.catalog.plan_moves(&self.known().await, None, &value, roster).await.unwrap()?;
        Some(Versioned { version, value })
    }

    async fn intend(&self) -> Versioned<Intent> {
        self.plan(&self.catalog.roster().await.unwrap()).await.unwrap()
    }

    async fn publication(&self, intent: &Versioned<Intent>) -> Transaction {
        self.catalog
            .publication((TARGET, PROCESS), &self.known().await, intent)
            .await
            .unwrap()
            .unwrap()
    }

    async fn commits(&self, transaction: Transaction) -> bool {
        self.catalog.try_commit(transaction).await.unwrap().is_some()
    }

    async fn erasure(&self, bookie: BookieId) -> Option<Erasure> {
        match self.catalog.judge_erasure(bookie, self.ledger).await.unwrap() {
            Verdict::Erase(erasure) => Some(erasure),
            Verdict::Keep | Verdict::Wait => None,
        }
    }
}

fn lose_first_entry(ledger: &mut LedgerMetadata) {
    let mut collector = inkfast_protocol::lost::Collector::new(ledger);
    collector.push(true);
    ledger.set_lost_entries(&collector.finish(), "admin", 0);
}

#[tokio::test]
async fn the_source_erases_only_after_the_target_has_published_and_verified() {
    let it = Fixture::new().await;
    let intent = it.intend().await;
    assert!(it.erasure(SOURCE).await.is_none() && it.erasure(TARGET).await.is_none());
    assert!(it.commits(it.publication(&intent).await).await);
    assert_eq!(it.known().await.value.bookies(), [TARGET].into());
    assert_eq!(it.catalog.intent(it.ledger).await.unwrap(), None);
    assert!(it.erasure(SOURCE).await.is_none());
    it.verify(TARGET).await;
    let before = it.known().await;
    assert!(it.catalog.confirm_erasure(&it.erasure(SOURCE).await.unwrap()).await.unwrap());
    assert!(it.known().await.version > before.version, "a recovery could still name the source");
}

#[tokio::test]
async fn a_publication_fails_if_the_target_has_got_a_new_disk_since() {
    let it = Fixture::new().await;
    let publication = it.publication(&it.intend().await).await;
    it.catalog.replace_lost_directories(TARGET, &BTreeSet::new(), &[Uuid::nil()]).await.unwrap();
    assert!(!it.commits(publication).await);
}

#[tokio::test]
async fn a_publication_fails_if_its_intent_was_cancelled_and_planned_again() {
    let it = Fixture::new().await;
    let intent = it.intend().await;
    let publication = it.publication(&intent).await;
    assert!(
        it.catalog.replace_intent(it.ledger, intent.version, &Intent::default()).await.unwrap()
    );
    it.intend().await;
    assert!(!it.commits(publication).await);
}

#[tokio::test]
async fn an_erasure_is_not_confirmed_if_an_intent_names_the_bookie_since() {
    let it = Fixture::new().await;
    let erasure = it.erasure(TARGET).await.unwrap();
    it.intend().await;
    assert!(!it.catalog.confirm_erasure(&erasure).await.unwrap());
}

#[tokio::test]
async fn a_decommissioned_bookie_loses_its_intents_and_gets_none_from_a_paused_planner() {
    let it = Fixture::new().await;
    let roster = it.catalog.roster().await.unwrap();
    it.intend().await;
    it.catalog.remove_bookie(TARGET).await.unwrap();
    assert_eq!(it.catalog.intent(it.ledger).await.unwrap(), None);
    assert_eq!(it.plan(&roster).await, None);
}

#[tokio::test]
async fn no_bookie_erases_what_may_be_the_last_replica_of_a_lost_entry() {
    let it = Fixture::new().await;
    let mut known = it.known().await;
    let (version, mut damaged) = (known.version, known.value.clone());
    lose_first_entry(&mut damaged);
    it.catalog.replace(&mut known, version, damaged).await.unwrap();
    it.verify(SOURCE).await;
    assert!(it.erasure(TARGET).await.is_none());
}

#[tokio::test]
async fn bookies_swap_no_places_in_a_ledger_with_lost_entries() {
    let mut ledger = Fixture::new().await.known().await.value;
    ledger.replication = inkfast_protocol::Replication::new(2, 1, 1).unwrap();
    ledger.fragments[0].ensemble = vec![SOURCE, TARGET];
    let moves = [(0, SOURCE, TARGET), (1, TARGET, SOURCE)].map(|(place, source, target)| Move {
        fragment: EntryId::FIRST,
        place,
        source,
        target,
        bytes: 0,
        outcome: None,
    });
    let mut intent = Intent { moves: moves.into(), ..Intent::default() };
    intent.prune(&ledger);
    assert_eq!(intent.moves.len(), 2);
    lose_first_entry(&mut ledger);
    intent.prune(&ledger);
    assert_eq!(intent.moves, []);
}
