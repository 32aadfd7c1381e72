//! The twelfth run of a seed: a secured cluster goes through the ordinary events, which must raise
//! [no alarm](crate::invariants::no_false_alarms).

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use inkfast::{Config, Error};
use inkfast_catalog::access::Right;
use parking_lot::Mutex;

use super::{Report, Run};
use crate::cluster::{Cluster, Configs, Shape, security};
use crate::invariants::denials_are_intended;
use crate::invariants::no_false_alarms::{Alarms, Length};
use crate::oracle::Oracle;
use crate::workloads::alarms::{PATTERN, monitor, write};
use crate::workloads::archive::faultless_archive;
use crate::world::elapsed;

mod commands;

/// The limit of each wait, including the wait for a healthy status after an event.
const STEP_TIMEOUT: Duration = Duration::from_secs(400);
/// The longest time for which a process stays down. Its lease may or may not expire meanwhile.
const DOWNTIME_MAX_MS: u64 = 14_000;
/// How long the cluster is still watched after each event.
const AFTERMATH_MS: u64 = 4000;
/// The longest one-way delay of a link. The seeds take turns.
const DISTANCES_MAX_MS: [u64; 3] = [0, 30, 150];

type Event = (&'static str, Length, fn(&mut Trial));

/// The events of every seed.
const FIRST_EVENTS: [Event; 3] = [
    ("the start", Length::AsSimulated, Trial::await_writer),
    ("the join of a member", Length::AsSimulated, Trial::add_member),
    ("the failovers", Length::AsSimulated, Trial::fail_over),
];
const BOOKIE_JOIN: Event = ("the join of a bookie", Length::AsSimulated, Trial::add_bookie);
/// The seeds take turns with these, because the handshakes of the samples make a long run expensive.
const LATER_EVENTS: [&[Event]; 4] = [
    &[("the rolling restart", Length::AsSimulated, Trial::restart_servers)],
    &[
        BOOKIE_JOIN,
        ("the recovery of the metastore", Length::AsSimulated, Trial::recover_metastore),
    ],
    &[
        BOOKIE_JOIN,
        ("the rebalance", Length::Unbounded, Trial::rebalance),
        ("the drain", Length::Unbounded, Trial::drain),
    ],
    &[
        ("the start of a new cluster", Length::AsSimulated, Trial::replace_cluster),
        ("the restore from the archive", Length::Unbounded, Trial::restore),
    ],
];

struct Trial {
    run: Run,
    shape: Shape,
    random: Rng,
    alarms: Arc<Mutex<Alarms>>,
    archive: inkfast_archive::Archive,
    /// The machines of the clients. No process runs on the standby.
    monitor: usize,
    writer: usize,
    standby: usize,
}

/// Runs a seed. It has no planned faults that could be left out.
pub(crate) fn run(seed: u64, _: Option<&[usize]>) -> Report {
    let mut trial = Trial::start(seed);
    let later_events = LATER_EVENTS[usize::try_from(seed % 4).unwrap()];
    for &(name, length, perform) in FIRST_EVENTS.iter().chain(later_events) {
        if !trial.run.is_sound() {
            break;
        }
        trial.alarms.lock().begin_event(name, length);
        perform(&mut trial);
        trial.idle(AFTERMATH_MS);
        trial.settle();
    }
    for violation in trial.alarms.lock().violations() {
        trial.run.oracle.violation(violation);
    }
    trial.run.report()
}

impl Trial {
    /// Starts a cluster without its last member and its last bookie.
    fn start(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let shape = Shape {
            metastores: 3,
            bookies: random.usize(4..=5),
            clients: 3,
            bookie_dirs: 1,
            is_about_metastore: false,
            may_lose_data: true,
            is_maintained: false,
        };
        let distance_max_ms = DISTANCES_MAX_MS[usize::try_from(seed % 3).unwrap()];
        println!("{shape:?}, with links of up to {distance_max_ms} ms");
        let first_client = shape.clients().start;
        let oracle = Oracle::default();
        let alarms = Arc::new(Mutex::new(Alarms::new()));
        let (told, judge) = (oracle.clone(), Arc::clone(&alarms));
        let program = move |configs: Configs, machine| {
            if machine == first_client {
                monitor(configs.client, told.clone(), Arc::clone(&judge)).boxed()
            } else {
                write(configs.client, told.clone(), machine).boxed()
            }
        };
        let mut cluster = Cluster::new(seed, shape, Box::new(program));
        crate::trace::start();
        cluster.mask(shape.metastores - 1);
        cluster.mask(shape.bookies().end - 1);
        // The members stay close to each other, because a distant one refuses to join.
        for one in shape.metastores..=shape.operator() {
            for other in 0..one {
                let distance_ms = random.u64(..=distance_max_ms);
                cluster.change_link(one, other, |link| link.distance_ms = distance_ms);
                cluster.change_link(other, one, |link| link.distance_ms = distance_ms);
            }
        }
        let mut trial = Self {
            run: Run { cluster, oracle, may_fail: BTreeSet::new() },
            shape,
            random,
            alarms,
            archive: faultless_archive(),
            monitor: first_client,
            writer: first_client + 1,
            standby: first_client + 2,
        };
        trial.run.cluster.kill(trial.standby, None);
        trial.secure();
        trial
    }

    fn secure(&mut self) {
        self.run.cluster.secure(|client| {
            if client == self.monitor {
                Vec::new()
            } else {
                security::grants(&[PATTERN], &[Right::Read, Right::Write])
            }
        });
    }

    fn add_member(&mut self) {
        self.run.cluster.unmask(self.shape.metastores - 1);
    }

    fn add_bookie(&mut self) {
        self.run.cluster.unmask(self.shape.bookies().end - 1);
    }

    /// Kills the writer twice. The standby takes over at once, and then only after a while.
    fn fail_over(&mut self) {
        for downtime_ms in [0, self.random.u64(..DOWNTIME_MAX_MS)] {
            self.run.cluster.kill(self.writer, None);
            self.idle(downtime_ms);
            mem::swap(&mut self.writer, &mut self.standby);
            self.run.cluster.start(self.writer);
            self.await_writer();
            self.idle(AFTERMATH_MS);
        }
    }

    /// Restarts each running server in turn. Some get no time to stop in order.
    fn restart_servers(&mut self) {
        for server in self.shape.servers() {
            if !self.run.cluster.is_running(server) {
                continue;
            }
            if self.random.u8(..3) == 0 {
                self.run.cluster.kill(server, None);
            } else {
                self.run.cluster.stop(server);
            }
            self.watch("a stop", |cluster| cluster.has_ended(server));
            let downtime_ms = self.random.u64(..DOWNTIME_MAX_MS);
            self.idle(downtime_ms);
            self.run.cluster.start(server);
            self.settle();
        }
    }

    fn rebalance(&mut self) {
        if self.command("the rebalance", commands::rebalance) == Some(0) {
            self.run.oracle.violation("the rebalance has moved nothing to the new bookie");
        }
    }

    fn drain(&mut self) {
        self.command("the drain", commands::drain);
    }

    fn recover_metastore(&mut self) {
        // A writer may get a ledger id before the recovery, and use it afterwards.
        denials_are_intended::intend(|it| it.contains("an id from before the metastore's restore"));
        self.run.cluster.destroy_metastore();
        let downtime_ms = self.random.u64(..DOWNTIME_MAX_MS);
        self.idle(downtime_ms);
        let bookies = self.shape.bookies().map(|it| self.run.cluster.address(it)).collect();
        if let Some((id, found)) = self.command("the survey", |it| commands::survey(it, bookies)) {
            self.run.cluster.restore_metastore(id, found.first_number, found.plan);
            self.await_writer();
        }
    }

    /// Archives the logs, destroys all servers, and starts an empty cluster.
    fn replace_cluster(&mut self) {
        let archive = self.archive.clone();
        // An archiver needs the certificate of a client.
        let client = self.run.cluster.config_beside_operator(self.standby);
        self.command("the archiver's pass", |_| commands::archive(client, archive));
        let cluster = &mut self.run.cluster;
        for machine in [self.monitor, self.writer, self.shape.operator()] {
            cluster.kill(machine, None);
        }
        cluster.destroy_metastore();
        cluster.found();
        self.shape.bookies().for_each(|bookie| cluster.destroy(bookie));
        self.shape.servers().for_each(|server| cluster.unmask(server));
        cluster.start(self.shape.operator());
        cluster.start(self.monitor);
        self.secure();
    }

    fn restore(&mut self) {
        let archive = self.archive.clone();
        self.command("the restore", |config| commands::restore(config, archive));
        self.run.cluster.start(self.writer);
        self.await_writer();
    }

    /// Runs a command as the admin. If it fails, so does the run.
    fn command<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &mut self,
        what: &str,
        command: impl FnOnce(Config) -> F,
    ) -> Option<T> {
        let config = self.run.cluster.client_config(self.shape.operator());
        let task = self.run.cluster.machine(self.shape.operator()).spawn(command(config));
        self.watch(what, |_| task.is_finished());
        let outcome = task.now_or_never()?.unwrap();
        outcome.inspect_err(|it| self.run.oracle.violation(format!("{what} has failed: {it}"))).ok()
    }

    fn await_writer(&mut self) {
        let (oracle, writer, began) = (self.run.oracle.clone(), self.writer, elapsed());
        self.watch("the next append", |_| oracle.has_progress(writer, began));
    }

    /// Waits for a healthy sample that has all running servers.
    fn settle(&mut self) {
        let (alarms, began) = (Arc::clone(&self.alarms), elapsed());
        self.watch("the return to health", |cluster| {
            let running = cluster.shape.servers().filter(|it| cluster.is_running(*it)).count();
            alarms.lock().calm_since(began).is_some_and(|health| {
                let voters = health.members.all.iter().filter(|it| it.is_voter).count();
                voters + health.bookies.iter().filter(|it| !it.is_down()).count() == running
            })
        });
    }

    fn idle(&mut self, milliseconds: u64) {
        let end = elapsed() + Duration::from_millis(milliseconds);
        self.watch("a pause", |_| elapsed() >= end);
    }

    /// Runs the cluster and checks its health until a condition holds.
    fn watch(&mut self, what: &str, condition: impl Fn(&Cluster) -> bool) {
        self.run.wait(what, STEP_TIMEOUT, |cluster| {
            self.alarms.lock().check_health();
            condition(cluster)
        });
    }
}
