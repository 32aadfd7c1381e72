//! A bookie has one full disk beside an empty one.

use std::time::Duration;

use inkfast::Replication;
use inkfast::ledger::{CreateOptions, LedgerId};
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::health::{Code, Finding, Health};
use inkfast_disk::Disk;
use tokio::time::sleep;

use crate::process::simulate;
use crate::scenario::Scenario;
use crate::workloads::metastore::connect;

const MIB: usize = 1 << 20;

fn used_bytes(scenario: &Scenario, bookie: usize, disk: usize) -> usize {
    let space = scenario.cluster.disk(bookie, disk).space().unwrap();
    usize::try_from(space.capacity_bytes - space.free_bytes).unwrap()
}

fn findings(scenario: &mut Scenario, machine: usize) -> Vec<Finding> {
    let client = scenario.client(machine);
    let config = scenario.cluster.client_config(machine);
    scenario.finish(scenario.begin(machine, async move {
        Health::read(&client, &connect(&config, config.metastore.clone())).await.unwrap().findings
    }))
}

/// Writes a ledger on two of three bookies, until one of their disks is full and its writer has moved on. Returns the
/// ledger, the bookie and the number of that disk, and the bookie that has all entries.
fn outgrow_a_disk(scenario: &mut Scenario, machine: usize) -> (LedgerId, (usize, usize), usize) {
    let client = scenario.client(machine);
    let append = async |writer: &inkfast::ledger::LedgerWriter, count| {
        for _ in 0..count {
            writer.append(vec![7; 100_000]).await.unwrap().await.unwrap();
        }
    };
    let writer = scenario.finish(scenario.begin(machine, async move {
        let options = CreateOptions::default().with_replication(Replication::new(2, 2, 2).unwrap());
        let writer = client.create_ledger(options).await.unwrap();
        append(&writer, 60).await;
        writer
    }));
    let ledger = writer.id();
    let [bookie, other] = scenario.ensemble(machine, ledger);

    // Below 10 % of free space, the disk refuses the writer, but would still admit a repair.
    let disk = (0..2).max_by_key(|disk| used_bytes(scenario, bookie, *disk)).unwrap();
    let capacity_bytes = used_bytes(scenario, bookie, disk) * 100 / 92;
    scenario.cluster.disk(bookie, disk).set_capacity_bytes(Some(capacity_bytes));
    scenario.run_for(2);
    scenario.finish(scenario.begin(machine, async move {
        append(&writer, 3).await;
        writer.close().await.unwrap();
    }));
    assert!(!scenario.ensemble::<2>(machine, ledger).contains(&bookie));
    (ledger, (bookie, disk), other)
}

#[test]
fn a_repair_spares_the_full_disk_of_its_ledger() {
    simulate("regressions::full_disks::a_repair_spares_the_full_disk_of_its_ledger", || {
        let (mut scenario, [machine]) =
            Scenario::start_after(1, 3, |cluster| cluster.shape.bookie_dirs = 2);
        scenario.as_admin(machine, async |admin| {
            let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: None };
            admin.catalog().set_repair_settings(&settings).await.unwrap();
        });
        let (ledger, (bookie, disk), lost) = outgrow_a_disk(&mut scenario, machine);

        // Only the bookie with the full disk can take the last fragment.
        scenario.cluster.stop(lost);
        let client = scenario.client(machine);
        let failure = scenario.finish(scenario.begin(machine, async move {
            loop {
                let intent = client.catalog().intent(ledger).await.unwrap();
                if let Some(why) = intent.as_ref().and_then(|intent| intent.value.failure()) {
                    return why.to_owned();
                }
                sleep(Duration::from_millis(100)).await;
            }
        }));
        assert!(failure.contains("too little free space for the replica"), "{failure}");

        let findings = findings(&mut scenario, machine);
        let text = |code| &findings.iter().find(|finding| finding.code == code).unwrap().text;
        assert!(text(Code::RepairFailing).ends_with(&failure), "{findings:?}");
        assert!(!text(Code::BookieDown).contains("wait for"), "{findings:?}");

        scenario.cluster.disk(bookie, disk).set_capacity_bytes(Some(64 * MIB));
        let client = scenario.client(machine);
        scenario.finish(scenario.begin(machine, async move {
            while client.catalog().intent(ledger).await.unwrap().is_some() {
                sleep(Duration::from_millis(100)).await;
            }
        }));
        assert!(scenario.ensemble::<2>(machine, ledger).contains(&bookie));
    });
}
