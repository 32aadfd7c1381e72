//! The third run of a seed: the metastore is lost and restored, again and again, while logs are in use.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;

use super::{END_TIMEOUT, FAULTS_DURATION, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Shape};
use crate::faults::{self, retention::ORDINARY};
use crate::operator::{self, Plan};
use crate::oracle::Oracle;
use crate::workloads::restored_logs::{self, Told};

const FAULTS_MAX: usize = 4;
/// How long after the last fault the operator may take to finish its last restore.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(240);

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: [1, 1, 3][random.usize(..3)],
        bookies: random.usize(3..=5),
        clients: 2,
        bookie_dirs: random.usize(1..=2),
        is_about_metastore: false,
        may_lose_data: true,
        is_maintained: false,
    };
    let (oracle, told) = (Oracle::default(), Told::default());
    told.history().loses_mirrors = random.u8(..3) == 0;
    let mut faults = faults::plan(&mut random, &shape, FAULTS_DURATION);
    faults.retain(|fault| ORDINARY.contains(&fault.kind));
    faults.truncate(random.usize(..=FAULTS_MAX));
    faults.retain(|fault| only.is_none_or(|only| only.contains(&fault.number)));
    println!("{shape:?}, loses mirrors: {}", told.history().loses_mirrors);
    faults.iter().for_each(|fault| println!("fault {fault}"));
    let (judge, history) = (oracle.clone(), told.clone());
    let program = move |configs, machine| {
        restored_logs::run(configs, judge.clone(), history.clone(), machine, shape).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|_| restored_logs::grants());
        faults::postpone(&mut faults);
    }
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, false);
    let operator = operator::start_restores(&mut run.cluster, &run.oracle, plan, told.clone());
    run.break_things(&mut faults);
    run.wait("the operator's last restore", OPERATOR_TIMEOUT, |_| operator.is_finished());
    if let Some(Err(error)) = operator.now_or_never() {
        run.oracle.violation(format!("the operator has failed: {error}"));
    }
    run.check_restored(&told, random.usize(shape.bookies()));
    run.report()
}

impl Run {
    /// Reads all logs, and again without one bookie: a healthy status means that the replicas were verified.
    fn check_restored(&mut self, told: &Told, bookie: usize) -> Option<()> {
        self.oracle.end_work();
        self.wait_for_clients("the end of all calls", END_TIMEOUT);
        self.is_sound().then_some(())?;
        self.cluster.set_client_program(Box::new(|_, _| pending().boxed()));
        self.cluster.start(self.cluster.shape.clients().start);
        let check = |appends| {
            let told = told.clone();
            move |session| restored_logs::check(session, told, appends)
        };
        self.client("checking all logs", check(true))?;
        self.cluster.kill(bookie, None);
        self.client("reading all logs without a bookie", check(false))
    }
}
