//! Takes backups, destroys the metastore or rolls it back, and restores it from the bookies with any backup or with none.

use std::time::{Duration, SystemTime};
use std::{env, fs, process};

use inkfast_catalog::LEDGER_IDS;
use inkfast_catalog::backup::Backup;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::metastore_recovery::{Prepared, Request, prepare};
use inkfast_disk::{Disk, MemoryDisk};
use inkfast_metastore::RemoteMetastore;
use inkfast_metastore_server::{first_number, read_backup};
use inkfast_wire::Endpoint;
use tokio::time::sleep;
use uuid::Uuid;

use super::{Operator, retry};
use crate::cluster::Cluster;
use crate::invariants::denials_are_intended;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::restored_logs::{EXPIRING, Told};
use crate::world::elapsed;

/// How long retention is watched before it is resumed.
const PAUSE_TIME: Duration = Duration::from_secs(8);
/// Makes some accesses to a disk take longer than a bookie waits for its fence.
const STALL_SLOWNESS: u32 = 1400;
const STALL_TIME: Duration = Duration::from_secs(30);

/// A client may get a ledger id before a restore, and use it afterwards. The new metastore must refuse that.
fn is_of_an_old_ledger_id(denial: &str) -> bool {
    denial.contains("an id from before the metastore's restore")
}

/// Repeats the procedure until the plan ends.
pub(super) async fn run(operator: &mut Operator, told: Told) {
    let mut backups = vec![Snapshot::default()];
    while elapsed() < operator.plan.end {
        // The further denials that a rollback causes end with its recovery.
        denials_are_intended::intend(is_of_an_old_ledger_id);
        operator.wait_until_healthy().await;
        for _ in 0..operator.plan.random.usize(1..3) {
            operator.idle(4000).await;
            backups.extend(back_up(&operator.store).await.ok());
        }
        let is_rolled_back = !told.history().loses_mirrors && operator.plan.random.bool();
        let copies = operator.shell.run(|cluster| cluster.snapshot_metastore()).await;
        operator.idle(6000).await;
        if is_rolled_back {
            roll_back(operator, &told, copies).await;
        }
        let backup = backups[operator.plan.random.usize(..backups.len())].clone();
        let away = prepare_disaster(operator, &told, is_rolled_back).await;
        let stalls_journals = operator.plan.random.u8(..3) == 0;
        restore(operator, &told, backup, stalls_journals).await;
        if let Some(bookie) = away {
            operator.idle(5000).await;
            operator.start(bookie).await;
        }
        resume_retention(operator).await;
        // Without a mirror, a restore cannot tell that a backup is from before an earlier restore.
        if told.history().loses_mirrors {
            backups.truncate(1);
        }
    }
    operator.wait_until_healthy().await;
}

pub(crate) async fn back_up(store: &RemoteMetastore) -> Result<Snapshot, inkfast_metastore::Error> {
    Ok(read_new_backup(store).await?.0)
}

/// Takes a backup, and reads it as `archive restore --settings` does.
pub(crate) async fn read_settings(store: &RemoteMetastore) -> Result<Backup, inkfast::Error> {
    let (snapshot, cluster, next_ledger) = read_new_backup(store).await?;
    Ok(Backup::new(cluster, next_ledger, &snapshot)?)
}

async fn read_new_backup(
    store: &RemoteMetastore,
) -> Result<(Snapshot, Uuid, u64), inkfast_metastore::Error> {
    let (mut backup, mut bytes) = (store.backup().await?, Vec::new());
    while let Some(piece) = backup.next().await? {
        bytes.extend(piece);
    }
    let file = env::temp_dir().join(format!("inkfast-simulation-{}.backup", process::id()));
    fs::write(&file, bytes).unwrap();
    let (summary, contents) = read_backup(&file, LEDGER_IDS).unwrap();
    fs::remove_file(file).unwrap();
    Ok((
        Snapshot::of_backup(summary.revision, contents.entries),
        summary.cluster,
        contents.next_number,
    ))
}

/// Starts all members, or a majority, from copies of their disks, and lets the clients use them. Each bookie keeps
/// running or restarts, and one may be down.
async fn roll_back(operator: &mut Operator, told: &Told, mut copies: Vec<MemoryDisk>) {
    // The guarantees end where no mirror has a change that the copies lack.
    let catalog = operator.session.client.catalog();
    let settings = RepairSettings::default();
    retry(|| catalog.set_repair_settings(&settings)).await;
    operator.wait_until_healthy().await;
    sleep(Duration::from_secs(1)).await;
    let (shape, random) = (operator.session.shape, &mut operator.plan.random);
    copies.truncate(random.usize(shape.metastores / 2 + 1..=shape.metastores));
    let restarted: Vec<_> = shape.bookies().filter(|_| random.u8(..3) == 0).collect();
    let down = random.bool().then(|| random.usize(shape.bookies()));
    told.history().is_rolled_back = true;
    // A metastore that was rolled back grants lease ids again. It must refuse their earlier holders.
    denials_are_intended::intend(|denial| {
        is_of_an_old_ledger_id(denial)
            || denial.contains("belongs to a process with another certificate")
    });
    let roll_back = move |cluster: &mut Cluster| {
        restarted.iter().chain(&down).for_each(|bookie| cluster.kill(*bookie, None));
        cluster.roll_back_metastore(copies);
        restarted.iter().filter(|it| down != Some(**it)).for_each(|it| cluster.start(*it));
    };
    operator.shell.run(roll_back).await;
    operator.idle(30_000).await;
    if let Some(bookie) = down {
        operator.start(bookie).await;
    }
    operator.session.oracle.count("metastores rolled back");
}

/// Destroys all members, and may harm the bookies too. Returns a bookie that stays down.
async fn prepare_disaster(
    operator: &mut Operator,
    told: &Told,
    is_rolled_back: bool,
) -> Option<usize> {
    let shape = operator.session.shape;
    let (bookie, harm) =
        (operator.plan.random.usize(shape.bookies()), operator.plan.random.u8(..3));
    // No disk can be replaced while the bookies refuse the metastore.
    if harm == 0 && !is_rolled_back {
        operator.wait_until_stoppable(bookie).await;
        operator.stop(bookie).await;
        operator.shell.run(move |cluster| cluster.empty_disks(bookie)).await;
        operator.start(bookie).await;
        // Without a mirror, nothing would tell the empty bookie which one it replaces.
        while told.history().loses_mirrors
            && !operator.shell.run(move |it| it.is_serving(bookie)).await
        {
            sleep(RETRY_PAUSE).await;
        }
        operator.session.oracle.count("restores after a disk replacement");
        operator.idle(1500).await;
    }
    let loses_power = operator.plan.random.u8(..3) == 0;
    let loses_mirrors = told.history().loses_mirrors;
    let destroy = move |cluster: &mut Cluster| {
        cluster.destroy_metastore();
        if harm == 1 {
            cluster.kill(bookie, None);
            cluster.mask(bookie);
        }
        for bookie in shape.bookies() {
            if loses_power || loses_mirrors {
                cluster.kill(bookie, Some(bookie as u64));
                cluster.start(bookie);
            }
            for dir in shape.dirs(bookie).filter(|_| loses_mirrors) {
                // A bookie that has just been replaced has none.
                let _ = cluster.disk(bookie, dir).remove(".mirror");
            }
        }
    };
    operator.shell.run(destroy).await;
    operator.idle(5000).await;
    operator.session.oracle.add("restores without a bookie", usize::from(harm == 1));
    (harm == 1).then_some(bookie)
}

/// Repeats `inkfast metastore recover` until it succeeds, and starts the members. The bookies' disks may stall during
/// the first try.
async fn restore(operator: &Operator, told: &Told, backup: Snapshot, stalls_journals: bool) {
    let (shape, config) = (operator.session.shape, &operator.session.configs.admin);
    let slow_down = |slowness| {
        operator.shell.run(move |cluster| {
            shape.bookies().for_each(|it| cluster.machine(it).disks.set_slowness(slowness));
        })
    };
    if stalls_journals {
        slow_down(Some(STALL_SLOWNESS)).await;
        operator.session.oracle.count("restores with stalled journals");
    }
    let (found, cluster) = loop {
        let endpoint =
            Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
        let addresses =
            move |cluster: &mut Cluster| shape.bookies().map(|it| cluster.address(it)).collect();
        let (bookies, first) =
            (operator.shell.run(addresses).await, first_number(SystemTime::now()).unwrap());
        let request =
            Request { backup: backup.clone(), bookies, first_number: first, ..Request::default() };
        let (prepared, ()) = tokio::join!(prepare(&endpoint, request), async {
            sleep(STALL_TIME * u32::from(stalls_journals)).await;
            slow_down(None).await;
        });
        match prepared.map(|recovery| recovery.with_bookies().expect("no loss was accepted")) {
            Ok(found) if !found.plan.report().risks_loss() => {
                break (found, endpoint.cluster().unwrap());
            }
            found => {
                let found = found.map(|found| found.plan.report());
                tracing::info!(target: "fault", ?found, "the restore is refused");
                operator.session.oracle.count("restores refused");
                // The command has named the bookies that it needs.
                for bookie in shape.bookies() {
                    operator.start(bookie).await;
                }
                sleep(RETRY_PAUSE).await;
            }
        }
    };
    let Prepared { plan, mirror, first_number: first, .. } = found;
    let report = plan.report();
    tracing::info!(target: "fault", ?report, ?mirror, "the metastore is restored");
    if !report.gaps.is_empty() && !told.history().loses_mirrors {
        operator.session.oracle.violation(format!("a restore has left needless gaps: {report:?}"));
    }
    told.history().gaps.extend(report.gaps);
    told.history().fenced_below = first;
    told.history().is_rolled_back = false;
    let oracle = &operator.session.oracle;
    oracle.count(if mirror.is_some() {
        "restores from a mirror"
    } else {
        "restores without a mirror"
    });
    oracle.add("logs rolled forward", report.rolled_forward.len() + report.new_logs.len());
    operator.shell.run(move |it| it.restore_metastore(cluster, first, plan)).await;
}

/// Checks that no record expires before retention is resumed.
async fn resume_retention(operator: &Operator) {
    let catalog = operator.session.client.catalog();
    let first = async || retry(|| catalog.log(EXPIRING)).await.map(|log| log.value.first());
    let before = first().await;
    if retry(|| catalog.is_retention_paused()).await {
        sleep(PAUSE_TIME).await;
        if before.is_some() && first().await != before {
            operator.session.oracle.violation("records have expired while retention was paused");
        }
        operator.session.oracle.count("pauses of retention checked");
    }
    retry(|| catalog.resume_retention()).await;
}

impl Operator {
    /// Waits for up to this long.
    async fn idle(&mut self, milliseconds_max: u64) {
        sleep(Duration::from_millis(self.plan.random.u64(..milliseconds_max))).await;
    }
}
