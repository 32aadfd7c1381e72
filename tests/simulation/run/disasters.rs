//! The run in which all servers are destroyed twice, and the logs come back from the archive.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;

use super::{END_TIMEOUT, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Shape};
use crate::operator::restore::read_settings;
use crate::oracle::Oracle;
use crate::workloads::archive::disasters::{self, World};
use crate::world::elapsed;

const DISASTERS: usize = 2;
/// How often a server or the restore is killed after each disaster.
const KILLS_MAX: usize = 6;
const EARLY_TRIM_TIMEOUT: Duration = Duration::from_secs(20);
const RESTORE_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs a seed. It has no planned faults that could be left out.
pub(crate) fn run(seed: u64, _: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: [1, 1, 3][random.usize(..3)],
        bookies: random.usize(3..=4),
        clients: 3,
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: false,
        is_maintained: false,
    };
    // The restores use no backup, that of the first cluster, or the latest one.
    let backups = [DISASTERS, 1, 0][usize::try_from(seed % 3).unwrap()];
    println!("{shape:?}, with {backups} backups");
    let (oracle, world) = (Oracle::default(), World::default());
    let (judge, shared) = (oracle.clone(), world.clone());
    let program = move |configs, machine| {
        disasters::run(configs, judge.clone(), shared.clone(), machine, shape).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    world.set_archiver(cluster.machine(shape.clients().start).name.clone());
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|client| disasters::grants(client, shape));
    }
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    for disaster in 0..DISASTERS {
        let is_backup_late = disaster < backups && seed % 4 < 2;
        run.work(&mut random);
        if is_backup_late {
            run.work_until_early_trim(&world);
        }
        if disaster < backups {
            let shared = world.clone();
            run.operate("a backup", |store| async move {
                read_settings(&store).await.map(|backup| shared.set_backup(backup)).is_ok()
            });
        }
        if !is_backup_late {
            run.work(&mut random);
        }
        if !run.is_sound() {
            return run.report();
        }
        run.destroy_cluster(&world);
        if is_secured(seed) {
            run.cluster.secure(|client| disasters::grants(client, shape));
        }
        run.disturb_restore(&world, &mut random);
    }
    run.work(&mut random);
    run.oracle.end_work();
    run.wait_for_clients("the last reads", END_TIMEOUT);
    run.report()
}

impl Run {
    fn work(&mut self, random: &mut Rng) {
        self.cluster.run_for(Duration::from_millis(random.u64(2000..12_000)));
    }

    /// Works until the worst moment for a backup and a disaster: the service has trimmed its log, but the archive lacks
    /// the snapshot. Gives up if that moment does not come.
    fn work_until_early_trim(&mut self, world: &World) {
        let earlier_trims = world.early_trims();
        let deadline = elapsed() + EARLY_TRIM_TIMEOUT;
        while elapsed() < deadline {
            self.cluster.run_for(Duration::from_millis(10));
            if world.early_trims() > earlier_trims {
                return self.oracle.count("backups of a trim without its snapshot");
            }
        }
    }

    /// Destroys all servers, and starts an empty cluster at their addresses.
    fn destroy_cluster(&mut self, world: &World) {
        let shape = self.cluster.shape;
        tracing::info!(target: "fault", "all servers are destroyed");
        shape.clients().for_each(|client| self.cluster.kill(client, None));
        self.cluster.destroy_metastore();
        self.cluster.found();
        shape.bookies().for_each(|bookie| self.cluster.destroy(bookie));
        let shared = world.clone();
        self.operate("a look at the bucket", |_| shared.note_disaster().map(|()| true));
        shape.servers().for_each(|server| self.cluster.unmask(server));
        shape.clients().for_each(|client| self.cluster.start(client));
        self.oracle.count("clusters destroyed");
    }

    /// Kills the restore and the servers, and waits until all logs are back and the service has a leader.
    fn disturb_restore(&mut self, world: &World, random: &mut Rng) {
        let shape = self.cluster.shape;
        // Without the bookies, an interrupted restore may link fewer records than the oracle expects.
        self.wait("the single restore", RESTORE_TIMEOUT, |_| world.has_single());
        for _ in 0..random.usize(..=KILLS_MAX) {
            self.cluster.run_for(Duration::from_millis(random.u64(..1500)));
            let (machine, event) = match random.u8(..3) {
                _ if world.is_restored() => break,
                0 => (random.usize(shape.servers()), "servers killed during a restore"),
                _ => (disasters::restorer(shape), "restores killed"),
            };
            self.cluster.kill(machine, Some(random.u64(..)));
            self.cluster.start(machine);
            self.oracle.count(event);
        }
        self.wait("the restore", RESTORE_TIMEOUT, |_| world.is_restored());
        self.wait("the service", RESTORE_TIMEOUT, |_| world.has_service_resumed());
    }
}
