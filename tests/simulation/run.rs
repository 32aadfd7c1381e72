//! One run: a cluster works while things go wrong. Then everything is repaired, and all promises are
//! checked.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use inkfast::Deadlines;
use inkfast_metastore::RemoteMetastore;

use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Failure, Shape};
use crate::faults::{self, PlannedFault};
use crate::invariants::denials_are_intended;
use crate::operator::{self, Plan};
use crate::oracle::Oracle;
use crate::workloads::{self, metastore::operate};
use crate::world::{Machine, elapsed};

pub(crate) mod alarms;
pub(crate) mod archive;
pub(crate) mod disasters;
pub(crate) mod failover;
mod final_check;
pub(crate) mod moves;
pub(crate) mod network;
pub(crate) mod racks;
pub(crate) mod replay;
pub(crate) mod restore;
pub(crate) mod retention;
pub(crate) mod service;

/// How long things go wrong.
const FAULTS_DURATION: Duration = Duration::from_secs(60);
/// The most faults while the operator maintains the cluster. With more, the status would never let it begin.
const MAINTENANCE_FAULTS_MAX: usize = 8;
/// How long after the last fault the operator may take to finish its procedure.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(180);
/// How long after the last fault every client has to be told of new confirmations.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the metastore may take to change its members or its leader, or to refuse.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long each member leads.
const TERM: Duration = Duration::from_millis(500);
/// How long a member that was removed has to come back.
const REJOIN_TIME: Duration = Duration::from_secs(3);
/// How long clients may take to finish what they have begun: as long as their longest call.
const END_TIMEOUT: Duration = Duration::from_secs(200);
/// How often the promises are checked that depend on time.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// What has happened in a run.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) counts: BTreeMap<&'static str, u64>,
    /// The number of datagrams and a checksum of all of them.
    pub(crate) fingerprint: (u64, u32),
    pub(crate) violations: Vec<String>,
}

impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.counts.iter().try_for_each(|(event, count)| writeln!(f, "count {count} {event}"))?;
        let (datagrams, checksum) = self.fingerprint;
        writeln!(f, "{datagrams} datagrams with checksum {checksum:08x}")?;
        self.violations.iter().try_for_each(|violation| writeln!(f, "violation {violation}"))
    }
}

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let mut shape = Shape::random(&mut random);
    shape.is_maintained = !shape.is_about_metastore && random.clone().fork().bool();
    if shape.is_maintained {
        // With few faults they get much done, which takes time to simulate and to check.
        shape.clients = shape.clients.div_ceil(2);
    }
    let mut faults = faults::plan(&mut random, &shape, FAULTS_DURATION);
    // At least half of the runs lose nothing, so that single copies have to stay readable.
    let is_lossless = random.bool();
    faults.retain(|fault| !is_lossless || !fault.fault.loses_data());
    if shape.is_maintained {
        // The operator is the only one who takes disks away then.
        faults.retain(PlannedFault::keeps_disks);
        faults.truncate(MAINTENANCE_FAULTS_MAX);
    }
    let loses_data = faults.iter().any(|fault| fault.fault.loses_data());
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, loses_data);
    shape.may_lose_data = loses_data || plan.replaces_disks();
    let any_bookie = random.usize(shape.bookies());
    println!("{shape:?}\n{plan:?}");
    faults.retain(|fault| only.is_none_or(|only| only.contains(&fault.number)));
    faults.iter().for_each(|fault| println!("fault {fault}"));
    let oracle = Oracle::default();
    let told = oracle.clone();
    let program = Box::new(move |configs, machine| {
        let running = workloads::run(configs, told.clone(), machine, shape);
        Box::pin(running) as std::pin::Pin<Box<dyn Future<Output = ()> + Send>>
    });
    let mut cluster = Cluster::new(seed, shape, program);
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(workloads::grants);
        faults::postpone(&mut faults);
    }
    let may_fail = faults.iter().flat_map(|fault| fault.fault.servers_that_may_end());
    // A decommissioned bookie exits at its start.
    let may_fail = may_fail.chain(shape.bookies().filter(|_| plan.drains())).collect();
    let mut run = Run { cluster, oracle, may_fail };
    // There are two copies. If one of them may be lost already, it is the one to be lost.
    let lost_bookie = if shape.may_lose_data { shape.unlucky_bookie() } else { any_bookie };
    run.stages(&mut faults, plan, lost_bookie);
    run.report()
}

struct Run {
    cluster: Cluster,
    oracle: Oracle,
    /// The servers whose processes may end by themselves.
    may_fail: BTreeSet<usize>,
}

impl Run {
    fn report(self) -> Report {
        self.check_denials();
        self.oracle.add("simulated seconds", usize::try_from(elapsed().as_secs()).unwrap());
        Report {
            counts: self.oracle.counts().into_iter().chain(self.cluster.operations).collect(),
            fingerprint: self.cluster.world.network.fingerprint(),
            violations: self.oracle.violations(),
        }
    }

    /// Goes through all stages of a run, until a promise is broken.
    fn stages(&mut self, faults: &mut [PlannedFault], plan: Plan, unlucky_bookie: usize) {
        let operator = operator::start(&mut self.cluster, &self.oracle, plan);
        self.break_things(faults);
        // Otherwise writers stop for good once the disks are full of ledgers that none deletes.
        self.cluster.disks().for_each(|disk| disk.set_capacity_bytes(None));
        let clients = self.cluster.shape.clients();
        clients.clone().for_each(|client| self.cluster.start(client));
        if self.cluster.shape.is_maintained {
            self.wait("the operator's procedure", OPERATOR_TIMEOUT, |_| operator.is_finished());
        }
        let repaired_at = elapsed();
        let oracle = self.oracle.clone();
        // Without a spare bookie, a writer that is refused waits until its appends fail.
        let is_fenced = faults.iter().any(|fault| fault.fault.fences_writers());
        let fenced_for = if is_fenced { Deadlines::default().quorum } else { Duration::ZERO };
        self.wait("new confirmations", PROGRESS_TIMEOUT + fenced_for, |_| {
            clients.clone().all(|client| {
                oracle.has_progress(client, repaired_at)
                    && oracle.has_answered_appends(client, repaired_at)
            })
        });
        self.wait("the operator's last status", OPERATOR_TIMEOUT, |_| operator.is_finished());
        if let Some(Err(error)) = operator.now_or_never() {
            self.oracle.violation(format!("the operator has failed: {error}"));
        }
        let changed_at = elapsed();
        self.change_leaders();
        self.replace_member();
        self.wait("appends", PROGRESS_TIMEOUT + fenced_for, |_| {
            clients.clone().all(|client| oracle.has_answered_appends(client, changed_at))
        });
        self.lose_power();
        self.oracle.end_work();
        self.wait_for_clients("the end of all calls", END_TIMEOUT);
        if self.is_sound() {
            self.check(unlucky_bookie);
        }
    }

    /// Has each member of the metastore lead for a while.
    fn change_leaders(&mut self) {
        for member in 0..self.cluster.shape.metastores {
            let address = self.cluster.address(member);
            self.operate("a change of leaders", |store| operate::transfer_leader(store, address));
            self.cluster.run_for(TERM);
        }
    }

    /// Removes a member of the metastore. A restart must not bring it back, until its disk is empty.
    fn replace_member(&mut self) {
        let member = self.cluster.shape.metastores - 1;
        let address = self.cluster.address(member);
        let removed = address.clone();
        if !self.operate("a removal", |store| operate::remove_member(store, removed)) {
            return;
        }
        self.may_fail.insert(member);
        self.cluster.kill(member, None);
        self.cluster.start(member);
        self.cluster.run_for(REJOIN_TIME);
        if self.operate("a list of members", |store| operate::has_member(store, address)) {
            self.oracle.violation("a removed member has come back");
        }
        self.cluster.replace_member(member);
    }

    /// Has an operator make a request to the metastore, and returns its answer. Without one, that is false.
    fn operate<F: Future<Output = bool> + Send>(
        &mut self,
        what: &str,
        request: impl FnOnce(RemoteMetastore) -> F + Send + 'static,
    ) -> bool {
        let request = self.cluster.operate(request);
        self.wait(what, CHANGE_TIMEOUT, |_| request.is_finished());
        matches!(request.now_or_never(), Some(Ok(true)))
    }

    fn set_read_latency(&mut self, latency: Duration) {
        for bookie in self.cluster.shape.bookies() {
            self.cluster.machine(bookie).disks.set_read_latency(latency);
        }
    }

    /// Lets all servers lose power at once, and starts them again.
    fn lose_power(&mut self) {
        for server in self.cluster.shape.servers() {
            self.cluster.kill(server, Some(server as u64));
            self.cluster.start(server);
        }
    }

    /// Lets the faults begin and end in the order of their times.
    fn break_things(&mut self, faults: &mut [PlannedFault]) {
        let starts = faults.iter().enumerate().map(|(index, fault)| (fault.begin, true, index));
        let ends = faults.iter().enumerate().map(|(index, fault)| (fault.end, false, index));
        let mut changes: Vec<_> = starts.chain(ends).collect();
        changes.sort_by_key(|(at, begins, index)| (*at, !begins, *index));
        changes.push((FAULTS_DURATION, false, usize::MAX));
        for (at, begins, index) in changes {
            while elapsed() < at && self.is_sound() {
                self.cluster.run_for(CHECK_INTERVAL.min(at - elapsed()));
            }
            if elapsed() < at {
                return;
            }
            let Some(fault) = faults.get_mut(index) else { continue };
            tracing::info!(target: "fault", begins, %fault);
            if begins {
                self.oracle.count(fault.kind);
                fault.fault.begin(&mut self.cluster);
            } else {
                fault.fault.end(&mut self.cluster);
            }
        }
    }

    fn wait_for_clients(&mut self, what: &str, timeout: Duration) {
        self.wait(what, timeout, |cluster| {
            cluster.shape.clients().all(|client| cluster.has_ended(client))
        });
    }

    /// Runs the cluster until a condition holds, which has to be in time.
    fn wait(
        &mut self,
        what: &str,
        timeout: Duration,
        mut condition: impl FnMut(&mut Cluster) -> bool,
    ) {
        let end = elapsed() + timeout;
        while self.is_sound() && !condition(&mut self.cluster) {
            if elapsed() > end {
                return self.oracle.violation(format!("{what} took more than {timeout:?}"));
            }
            self.cluster.run_for(CHECK_INTERVAL);
        }
    }

    fn check_denials(&self) {
        if let Err(denial) = denials_are_intended::check() {
            self.oracle.violation(denial);
        }
    }

    /// Returns whether no promise is broken so far.
    fn is_sound(&mut self) -> bool {
        if !self.oracle.violations().is_empty() {
            return false;
        }
        self.check_denials();
        for Failure { server, why, refusal } in self.cluster.take_failures() {
            if let Some(refusal) = refusal {
                self.cluster.follow_advice(server, refusal);
            } else if !self.may_fail.contains(&server) {
                let name = &self.cluster.machine(server).name;
                self.oracle.violation(format!("{name} has ended by itself: {why}"));
            }
        }
        for index in self.cluster.shape.all() {
            let limit = self.cluster.memory_bytes_max(index);
            let machine = self.cluster.machine(index);
            if machine.memory_bytes_max > limit {
                let Machine { name, memory_bytes_max: used, .. } = machine;
                self.oracle.violation(format!("{name} used {used} bytes of memory, not {limit}"));
            }
        }
        for client in self.cluster.shape.clients() {
            let suspended = self.cluster.machine(client).suspended;
            self.oracle.check_calls(client, suspended);
        }
        self.oracle.violations().is_empty()
    }
}
