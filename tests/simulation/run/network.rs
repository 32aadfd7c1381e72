//! The eleventh run of a seed: [faults of the network](crate::faults::lasting) add up, and are never repaired. After
//! each, [work has to proceed](work_proceeds) under every leader of the metastore.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::{CHANGE_TIMEOUT, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Shape};
use crate::faults::lasting::{self, LastingFault};
use crate::invariants::work_proceeds;
use crate::oracle::Oracle;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::metastore::{connect, operate};
use crate::workloads::network::{self, Application, BURST_BYTES};

/// The smallest cluster of this run.
pub(crate) const SHAPE: Shape = Shape {
    metastores: 3,
    bookies: 3,
    clients: 1,
    bookie_dirs: 1,
    is_about_metastore: false,
    // With this, a bookie keeps its port, so that its old address leads to another server.
    may_lose_data: true,
    is_maintained: false,
};
/// How long the members get to join.
const START_TIME: Duration = Duration::from_secs(5);
/// After this time, a bookie that does not reach the leader has lost its registration.
const LEASE_EXPIRY: Duration = Duration::from_secs(15);
/// How long a step may take. The slowest link needs a third of it to write and read a burst.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape { bookies: random.usize(3..=4), clients: random.usize(1..=2), ..SHAPE };
    println!("{shape:?}");
    let mut faults = Vec::new();
    for (number, fault) in lasting::plan(&mut random, &shape).into_iter().enumerate() {
        if only.is_none_or(|only| only.contains(&number)) {
            println!("fault {number}: {fault:?}");
            faults.push(fault);
        }
    }
    run_with(seed, shape, &faults)
}

/// Makes a run with these faults.
pub(crate) fn run_with(seed: u64, shape: Shape, faults: &[LastingFault]) -> Report {
    let mut random = Rng::with_seed(seed).fork();
    // Members need names to survive a change of their addresses. A bookie registers its new address.
    let named = if random.bool() { shape.servers() } else { 0..shape.metastores };
    let record_bytes = random.choice([1 << 10, 64 << 10, BURST_BYTES]).unwrap();
    println!("host names for {named:?}, bursts in records of {record_bytes} bytes");
    let mut cluster = Cluster::new(seed, shape, Box::new(|_, _| pending().boxed()));
    for server in named {
        cluster.use_host_name(server);
    }
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(network::grants);
    }
    cluster.run_for(START_TIME);
    let mut run = Run { cluster, oracle: Oracle::default(), may_fail: BTreeSet::new() };
    run.endure(faults, record_bytes);
    run.report()
}

impl Run {
    /// Injects one fault after the other. Like the functions below, returns `None` at the first violation.
    fn endure(&mut self, faults: &[LastingFault], record_bytes: usize) -> Option<()> {
        let mut starts = Vec::new();
        for machine in self.cluster.shape.clients() {
            let config = self.cluster.client_config(machine);
            let start = Application::start(config, machine, self.oracle.clone());
            starts.push(self.cluster.machine(machine).spawn(start));
        }
        let applications = self.join_tasks("the start", starts)?;
        self.check_work("before any fault", &applications)?;

        for fault in faults {
            tracing::info!(target: "fault", ?fault);
            self.oracle.count(fault.kind());
            fault.inject(&mut self.cluster);
            if matches!(fault, LastingFault::LimitedLink { .. }) {
                self.fill_links(&applications, record_bytes)?;
            }
            self.check_work(&format!("with {}", fault.kind()), &applications)?;
            // A wrong connection to a member does no harm until that member leads.
            for member in 0..self.cluster.shape.metastores {
                self.make_leader(member)?;
                let when = format!("with {} under member {member}", fault.kind());
                self.check_work(&when, &applications)?;
                self.cluster.run_for(LEASE_EXPIRY);
                self.check_work(&when, &applications)?;
            }
        }
        Some(())
    }

    fn fill_links(&mut self, applications: &[Application], record_bytes: usize) -> Option<()> {
        let mut bursts = Vec::new();
        for application in applications.iter().cloned() {
            let machine = self.cluster.machine(application.machine);
            bursts.push(machine.spawn(async move { application.burst(record_bytes).await }));
        }
        self.join_tasks("a burst", bursts)?;
        Some(())
    }

    fn check_work(&mut self, when: &str, applications: &[Application]) -> Option<()> {
        let mut checks = Vec::new();
        for application in applications {
            let check = work_proceeds::check(application.clone(), self.cluster.shape.bookies);
            checks.push(self.cluster.machine(application.machine).spawn(check));
        }
        self.join_tasks(&format!("work {when}"), checks)?;
        Some(())
    }

    /// Transfers leadership to a member, which has to become possible in time.
    fn make_leader(&mut self, member: usize) -> Option<()> {
        let address = self.cluster.address(member);
        let operator = self.cluster.shape.operator();
        let config = self.cluster.client_config(operator);
        let transfer = self.cluster.machine(operator).spawn(async move {
            let store = || connect(&config, config.metastore.clone());
            while !operate::transfer_leader(store(), address.clone()).await {
                sleep(RETRY_PAUSE).await;
            }
        });
        let what = format!("the transfer of leadership to member {member}");
        self.wait(&what, CHANGE_TIMEOUT, |_| transfer.is_finished());
        self.is_sound().then_some(())
    }

    /// Returns the results of some tasks, all of which have to succeed in time.
    fn join_tasks<T, E: Display>(
        &mut self,
        what: &str,
        tasks: Vec<JoinHandle<Result<T, E>>>,
    ) -> Option<Vec<T>> {
        self.wait(what, STEP_TIMEOUT, |_| tasks.iter().all(JoinHandle::is_finished));
        tracing::info!(target: "fault", what, "step ended");
        let mut results = Vec::new();
        for task in tasks {
            match task.now_or_never()?.unwrap() {
                Ok(result) => results.push(result),
                Err(error) => self.oracle.violation(format!("{what} has failed: {error}")),
            }
        }
        self.is_sound().then_some(results)
    }
}
