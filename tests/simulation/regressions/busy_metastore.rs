//! The metastore changes many keys, and the bookies are so far from it that they pause between their checks.

use inkfast::ledger::CreateOptions;
use inkfast_metastore::limits::TRANSACTION_OPERATIONS_MAX;
use inkfast_metastore::{Metastore, Transaction};

use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};
use crate::workloads::metastore::connect;

const LEDGERS: usize = 60;

#[test]
fn bookies_keep_up_with_the_closed_ledgers() {
    simulate("regressions::busy_metastore::bookies_keep_up_with_the_closed_ledgers", || {
        let (mut scenario, [machine]) = Scenario::start(3);
        for bookie in scenario.cluster.shape.bookies() {
            scenario.cluster.change_link(METASTORE, bookie, |link| link.distance_ms = 100);
        }
        let config = scenario.cluster.configs(machine).admin;
        let last = scenario.as_admin(machine, async move |client| {
            let (store, mut last) = (connect(&config, config.metastore.clone()), None);
            for _ in 0..LEDGERS {
                // These changes fill what one request of a watch searches.
                let keys = (0..TRANSACTION_OPERATIONS_MAX).map(|key| format!("other/{key}"));
                store
                    .commit(keys.fold(Transaction::new(), |all, key| all.put(key, "")))
                    .await
                    .unwrap();
                let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
                writer.close().await.unwrap();
                last = Some(writer.id());
            }
            last.unwrap()
        });
        scenario.run_for(30);
        scenario.as_admin(machine, async move |client| {
            let known = client.catalog().ledger(last).await.unwrap();
            for bookie in known.value.bookies() {
                let record = client.catalog().replica_record(bookie, last).await.unwrap();
                assert!(
                    record.unwrap().proves(&known),
                    "bookie {bookie} has not checked its replica"
                );
            }
        });
    });
}
