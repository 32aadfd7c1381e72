//! The run about the archive. In a third of the seeds, the metastore is also lost and restored.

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
use crate::workloads::archive::{self, World, check};
use crate::workloads::restored_logs::Told;

const FAULTS_MAX: usize = 4;
/// How long after the last fault the operator may take to finish its last restore.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(240);

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: [1, 1, 3][random.usize(..3)],
        bookies: random.usize(3..=4),
        clients: 3,
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: seed % 3 == 2,
        is_maintained: false,
    };
    let (oracle, mut world) = (Oracle::default(), World::default());
    world.has_restores = shape.may_lose_data;
    let mut faults = faults::plan(&mut random, &shape, FAULTS_DURATION);
    faults.retain(|fault| ORDINARY.contains(&fault.kind));
    faults.truncate(random.usize(..=FAULTS_MAX));
    faults.retain(|fault| only.is_none_or(|only| only.contains(&fault.number)));
    println!("{shape:?}");
    faults.iter().for_each(|fault| println!("fault {fault}"));
    let (judge, shared) = (oracle.clone(), world.clone());
    let program = move |configs, machine| {
        archive::run(configs, judge.clone(), shared.clone(), machine, shape).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|client| archive::grants(client, shape));
        faults::postpone(&mut faults);
    }
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, false);
    let operator = world
        .has_restores
        .then(|| operator::start_restores(&mut run.cluster, &run.oracle, plan, Told::default()));
    let (judge, shared) = (run.oracle.clone(), world.clone());
    // The operator's machine starts with the first tick.
    run.cluster.run_for(Duration::from_millis(1));
    drop(run.cluster.operate(|store| check::watch(store, shared, judge)));
    run.break_things(&mut faults);
    if let Some(operator) = operator {
        run.wait("the operator's last restore", OPERATOR_TIMEOUT, |_| operator.is_finished());
        if let Some(Err(error)) = operator.now_or_never() {
            run.oracle.violation(format!("the operator has failed: {error}"));
        }
    }
    run.oracle.end_work();
    run.wait_for_clients("the end of all calls", END_TIMEOUT);
    if run.is_sound() {
        run.cluster.set_client_program(Box::new(|_, _| pending().boxed()));
        run.cluster.start(shape.clients().start);
        run.client("the last pass", move |session| check::finish(session, world));
    }
    run.report()
}
