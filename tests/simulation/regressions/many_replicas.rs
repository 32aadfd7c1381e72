//! A bookie starts with several pages of replicas that lack evidence, as after a recovery of the metastore.

use std::time::Duration;

use futures::future::join_all;
use inkfast::ledger::{BookieId, LedgerId, LedgerMetadata};
use inkfast::{Client, Replication};
use inkfast_catalog::Key;
use inkfast_metastore::limits::PAGE_ENTRIES_MAX;
use inkfast_metastore::{Metastore, Transaction};
use inkfast_protocol::{LedgerState, WriterId};
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::placement::start;
use crate::process::simulate;
use crate::scenario::METASTORE;
use crate::workloads::metastore::connect;

const EMPTY_LEDGERS: usize = 5 * PAGE_ENTRIES_MAX;

async fn create_empty(client: &Client, id: LedgerId, bookie: BookieId) {
    let replication = Replication::new(1, 1, 1).unwrap();
    let mut ledger = LedgerMetadata::new(id, WriterId(Uuid::new_v4()), replication, vec![bookie]);
    ledger.state = LedgerState::Closed { last: None, length: 0 };
    client.catalog().create(&ledger).await.unwrap().unwrap();
}

async fn is_proven(client: &Client, bookie: BookieId, ledger: LedgerId) -> bool {
    let known = client.catalog().ledger(ledger).await.unwrap();
    client.catalog().replica_record(bookie, ledger).await.unwrap().unwrap().proves(&known)
}

#[test]
fn urgent_replicas_come_first_and_the_rest_in_bulk() {
    simulate("regressions::many_replicas::urgent_replicas_come_first_and_the_rest_in_bulk", || {
        let (mut scenario, writer, ids) = start(&[(None, None); 3]);
        let operator = scenario.cluster.shape.operator();
        let mut empty: Vec<_> = scenario.as_admin(operator, async |client| {
            let allocations = (0..EMPTY_LEDGERS).map(|_| client.catalog().next_ledger_id());
            join_all(allocations).await.into_iter().map(Result::unwrap).collect()
        });
        empty.sort();

        // The bookie misses the entries of one ledger, and cannot fetch them.
        let (incomplete, [late, second, third]) =
            scenario.create(writer, Replication::new(3, 3, 2).unwrap());
        let bookie = ids[&late];
        for other in [writer, second, third] {
            scenario.cut(late, other, true);
        }
        scenario.append(incomplete, 5).unwrap();
        assert_eq!(scenario.recover(writer, incomplete), 5);
        scenario.cluster.stop(late);
        scenario.run_for(3);

        let config = scenario.cluster.configs(operator).admin;
        let marked = empty[1];
        let to_create = empty.clone();
        scenario.as_admin(operator, async move |client| {
            for batch in to_create.chunks(PAGE_ENTRIES_MAX) {
                join_all(batch.iter().map(|id| create_empty(&client, *id, bookie))).await;
            }
            client.catalog().mark_replica(bookie, marked).await.unwrap();

            // This forgets the mark of the incomplete replica, as a recovery of the metastore does.
            let store = connect(&config, config.metastore.clone());
            let key = Key::Ledger(incomplete).to_string();
            let metadata = store.get(&key).await.unwrap().unwrap().value;
            let unmark = Transaction::new().put(Key::Replica(bookie, incomplete), "");
            store.commit(unmark.put(key, metadata)).await.unwrap();
        });

        scenario.cluster.change_link(METASTORE, late, |link| link.distance_ms = 50);
        scenario.cluster.start(late);
        scenario.as_admin(operator, async move |client| {
            let oldest = empty[0];
            let deadline = Instant::now() + Duration::from_secs(40);
            loop {
                let reads = empty.iter().map(|ledger| is_proven(&client, bookie, *ledger));
                let is_near_end = is_proven(&client, bookie, oldest).await;
                if is_near_end && !join_all(reads).await.contains(&false) {
                    break;
                }
                assert!(Instant::now() < deadline, "not all replicas are verified");
                sleep(Duration::from_secs(1)).await;
            }
            assert!(!is_proven(&client, bookie, incomplete).await);

            // The version of a record is that of the transaction that has verified it.
            let records = client.catalog().replica_records(bookie).await.unwrap();
            assert!(records[&marked].version < records[&oldest].version);
            assert!(records[&empty[EMPTY_LEDGERS - 1]].version < records[&oldest].version);
            let mut versions = Vec::from_iter(records.values().map(|record| record.version));
            versions.sort();
            versions.dedup();
            assert!(versions.len() <= EMPTY_LEDGERS / 100, "{} transactions", versions.len());
        });
    });
}
