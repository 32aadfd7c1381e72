//! A drained bookie fetches only the entries that it has refused while a writer was replacing it. So a long drain must begin
//! with the other replicas that may be missing some.

use std::time::Duration;

use futures::future::join_all;
use inkfast::ledger::{CreateOptions, LedgerId, LedgerWriter};
use inkfast::{Client, Replication};
use inkfast_catalog::repair::RepairSettings;
use inkfast_protocol::BookieId;
use tokio::time::sleep;

use super::open_ends::set_disk_latency;
use super::placement::start;
use crate::process::simulate;
use crate::scenario::{METASTORE, Scenario};

/// A target pulls 64 ledgers at once, and among equally urgent ones the oldest first.
const OLDER_LEDGERS: usize = 400;
const SPARE: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

async fn write(client: &Client, ack_quorum: usize) -> LedgerWriter {
    let replication = Replication::new(2, 2, ack_quorum).unwrap();
    let options = CreateOptions::default().with_replication(replication);
    let writer = client.create_ledger(options).await.unwrap();
    writer.append(vec![7; 10_000]).await.unwrap().await.unwrap();
    writer
}

/// Fills two bookies while the spare is stopped. Returns the client's machine and the bookie to drain.
fn prepare() -> (Scenario, usize, BookieId) {
    let (mut scenario, machine, ids) = start(&[(None, None); 3]);
    scenario.cluster.stop(SPARE);
    scenario.run_for(1);
    scenario.as_admin(machine, async |client| {
        let write_closed = async |_| write(&client, 2).await.close().await.unwrap();
        join_all((0..OLDER_LEDGERS).map(write_closed)).await;
        let settings = RepairSettings { delay_ms: None, bytes_per_second: Some(16 << 10) };
        client.catalog().set_repair_settings(&settings).await.unwrap();
    });
    (scenario, machine, ids[&1])
}

async fn assert_moves_early(client: &Client, drained: BookieId, ledger: LedgerId) {
    while client.ledger_metadata(ledger).await.unwrap().bookies().contains(&drained) {
        sleep(POLL_INTERVAL).await;
    }
    let left = client.catalog().all_ledgers_of(drained).await.unwrap().len();
    println!("ledger {ledger} has overtaken {left} of {OLDER_LEDGERS} older ones");
    assert!(left > OLDER_LEDGERS / 4);
}

#[test]
fn the_first_entry_that_a_read_only_bookie_refuses_goes_to_its_replacement() {
    let test = "regressions::drains::the_first_entry_that_a_read_only_bookie_refuses_goes_to_its_replacement";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(4);
        let client = scenario.client(machine);
        // The refusal arrives before the acknowledgements, and those before any response of the metastore.
        let bookies = Vec::from_iter(scenario.cluster.shape.bookies());
        set_disk_latency(&mut scenario, &bookies, 20);
        set_disk_latency(&mut scenario, &[METASTORE], 200);
        scenario.as_admin(machine, async move |admin| {
            let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
            let withdrawn = writer.metadata().last_fragment().ensemble[0];
            let append = async {
                while writer.metadata().fragments.len() == 1 {
                    writer.append("entry").await.unwrap().await.unwrap();
                }
            };
            let withdraw = async {
                sleep(Duration::from_secs(1)).await;
                admin.catalog().set_read_only(withdrawn, true).await.unwrap();
            };
            tokio::join!(append, withdraw);

            sleep(Duration::from_secs(10)).await;
            let record = admin.catalog().replica_record(withdrawn, writer.id()).await.unwrap();
            assert!(record.unwrap().missing.is_none());
        });
    });
}

#[test]
fn a_drained_bookie_fetches_what_was_confirmed_before_its_replacement() {
    let test =
        "regressions::drains::a_drained_bookie_fetches_what_was_confirmed_before_its_replacement";
    simulate(test, || {
        let (mut scenario, [machine]) = Scenario::start(4);
        let client = scenario.client(machine);
        scenario.as_admin(machine, async move |admin| {
            let catalog = admin.catalog();
            // At this rate, the move takes minutes.
            let settings = RepairSettings { delay_ms: None, bytes_per_second: Some(1 << 10) };
            catalog.set_repair_settings(&settings).await.unwrap();
            let writer = client.create_ledger(CreateOptions::default()).await.unwrap();
            for _ in 0..20 {
                writer.append(vec![7; 10_000]).await.unwrap().await.unwrap();
            }
            let ledger = writer.id();
            let metadata = async || client.ledger_metadata(ledger).await.unwrap();
            let ensemble = metadata().await.last_fragment().ensemble.clone();
            let drained = ensemble[0];
            let roster = catalog.roster().await.unwrap();
            let spare = roster.select(|_| true).find(|it| !ensemble.contains(it)).unwrap();

            // Without a spare, the entry is confirmed in the first fragment.
            catalog.set_drained(spare, true).await.unwrap();
            sleep(Duration::from_secs(3)).await;
            catalog.set_drained(drained, true).await.unwrap();
            sleep(Duration::from_secs(3)).await;
            writer.append("refused").await.unwrap().await.unwrap();
            catalog.set_drained(spare, false).await.unwrap();
            while metadata().await.fragments.len() == 1 {
                sleep(Duration::from_secs(1)).await;
                writer.append("later").await.unwrap().await.unwrap();
            }

            sleep(Duration::from_secs(10)).await;
            let record = catalog.replica_record(drained, ledger).await.unwrap();
            assert!(record.expect("the replica has moved already").missing.is_none());
        });
    });
}

#[test]
fn incomplete_and_open_replicas_move_first() {
    simulate("regressions::drains::incomplete_and_open_replicas_move_first", || {
        let (mut scenario, machine, drained) = prepare();
        let (client, incomplete, open) = scenario.as_admin(machine, async move |client| {
            let incomplete = write(&client, 1).await;
            let open = write(&client, 2).await;
            client.catalog().set_drained(drained, true).await.unwrap();
            (client, incomplete, open)
        });
        scenario.run_for(3);
        let incomplete = scenario.as_admin(machine, async move |client| {
            incomplete.append("the drained bookie refuses this").await.unwrap().await.unwrap();
            incomplete.close().await.unwrap();
            let ledger = incomplete.id();
            let catalog = client.catalog();
            while catalog.replica_record(drained, ledger).await.unwrap().unwrap().missing.is_none()
            {
                sleep(POLL_INTERVAL).await;
            }
            ledger
        });

        scenario.cluster.start(SPARE);
        scenario.run_for(3);
        scenario.finish(scenario.begin(machine, async move {
            open.append("this goes to the spare").await.unwrap().await.unwrap();
            assert_moves_early(&client, drained, incomplete).await;
            assert_moves_early(&client, drained, open.id()).await;
        }));
    });
}

#[test]
fn a_mark_advances_a_move_that_is_already_planned() {
    simulate("regressions::drains::a_mark_advances_a_move_that_is_already_planned", || {
        let (mut scenario, machine, drained) = prepare();
        let ledger = scenario.as_admin(machine, async |client| {
            let writer = write(&client, 2).await;
            writer.close().await.unwrap();
            writer.id()
        });
        scenario.cluster.start(SPARE);
        scenario.run_for(10);
        scenario.as_admin(machine, async move |client| {
            let catalog = client.catalog();
            catalog.set_drained(drained, true).await.unwrap();
            while catalog.intent(ledger).await.unwrap().is_none() {
                sleep(POLL_INTERVAL).await;
            }
            catalog.mark_replica(drained, ledger).await.unwrap();
            assert_moves_early(&client, drained, ledger).await;
        });
    });
}
