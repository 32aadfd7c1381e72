//! Hours after a deletion, its record and its tombstones are gone, although a bookie is down.

use inkfast::ledger::LedgerId;
use inkfast::{Error, Replication};
use inkfast_catalog::Kind;
use inkfast_metastore::{Metastore, Scan};
use inkfast_protocol::messages::{Holding, Holdings, ListHoldings, kind};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use uuid::Uuid;

use super::restores::{STEP_SECONDS, restore};
use crate::invariants::deletions_stay_proven;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// Until a record is folded, and the bookies have forgotten the tombstones.
const EXPIRY_SECONDS: u64 = 3 * 3600 + 60;

/// Returns what a bookie reports of a ledger to a recovery of the metastore.
fn holding(scenario: &mut Scenario, bookie: usize, ledger: LedgerId) -> Option<Holding> {
    let operator = scenario.cluster.shape.operator();
    let config = scenario.cluster.configs(operator).admin;
    let addresses = vec![scenario.cluster.address(bookie)];
    let listed = scenario.begin(operator, async move {
        let endpoint =
            Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
        let remote =
            Remote::new(&endpoint, Target { role: Role::Bookie, instance: None, addresses });
        let mut stream = remote.connection().await.unwrap().open_stream().await.unwrap();
        let request = Frame::message(kind::LIST_HOLDINGS, &ListHoldings { after: None });
        stream.sender.send(&request).await.unwrap();
        stream.receiver.next().await.unwrap().unwrap().decode::<Holdings>().unwrap()
    });
    scenario.finish(listed).ledgers.into_iter().find(|holding| holding.ledger == ledger.get())
}

fn assert_proven(scenario: &mut Scenario, client: usize, deleted: LedgerId) {
    scenario.as_admin(client, async move |admin| {
        deletions_stay_proven::check(admin.catalog(), &[deleted]).await;
    });
}

#[test]
#[ignore = "slow: simulates three hours"]
fn a_deleted_ledger_stays_deleted_without_its_record_and_its_tombstones() {
    let test = "regressions::deletions::a_deleted_ledger_stays_deleted_without_its_record_and_its_tombstones";
    simulate(test, || {
        let (mut scenario, [old, client]) = Scenario::start(4);
        let everywhere = Replication::new(4, 4, 2).unwrap();
        let long_lived = scenario.create_ledger(client, Replication::DEFAULT);
        let (deleted, [down, others @ ..]): (_, [usize; 3]) =
            scenario.create(old, Replication::DEFAULT);
        scenario.append(deleted, 1).unwrap();
        let newest = scenario.create_ledger(client, everywhere);
        scenario.append(newest, 1).unwrap();
        scenario.run_for(1);

        // The old writer hears neither of its fence nor of the deletion.
        for server in [METASTORE, down].into_iter().chain(others) {
            scenario.cut(old, server, true);
        }
        assert_eq!(scenario.recover(client, deleted), 1);
        scenario.cluster.kill(down, None);
        scenario.delete(client, deleted);
        scenario.run_for(STEP_SECONDS);
        assert!(holding(&mut scenario, others[0], deleted).unwrap().deleted);

        scenario.run_for(EXPIRY_SECONDS);
        let has_no_records = scenario.cluster.operate(async |store| {
            store.scan(Scan::new(Kind::Deleted.prefix())).await.unwrap().entries.is_empty()
        });
        assert!(scenario.finish(has_no_records));
        assert_proven(&mut scenario, client, deleted);
        for bookie in others {
            assert_eq!(holding(&mut scenario, bookie, deleted), None);
            scenario.cut(old, bookie, false);
        }

        // The old writer reaches an ack quorum before it reaches the metastore.
        let late = scenario.begin_append(deleted, 1);
        scenario.run_for(STEP_SECONDS);
        scenario.cut(old, METASTORE, false);
        let outcome = scenario.finish(late);
        assert!(matches!(outcome, Err(Error::Fenced(_))), "{outcome:?}");
        scenario.append(long_lived, 1).unwrap();

        scenario.cluster.start(down);
        scenario.run_for(STEP_SECONDS);
        assert!(holding(&mut scenario, down, deleted).unwrap().deleted);

        restore(&mut scenario);
        assert_proven(&mut scenario, client, deleted);
        assert_eq!(scenario.recover(client, long_lived), 1);
    });
}
