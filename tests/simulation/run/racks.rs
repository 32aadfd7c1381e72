//! The fifth run of a seed: one of three racks is [destroyed and replaced](crate::operator) while
//! [logs](crate::workloads::racks) are written.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;

use super::{FAULTS_DURATION, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Configs, Shape};
use crate::faults;
use crate::operator::{self, Plan};
use crate::oracle::Oracle;
use crate::workloads::racks::{self, Confirmed, RACKS};

/// How long the operator may take for everything.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(300);
/// The faults that take no second rack away.
const MILD: [&str; 2] = ["leader transfer", "slow machine"];

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: 3,
        bookies: [6, 9][random.usize(..2)],
        clients: 2,
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: random.bool(),
        is_maintained: false,
    };
    let mut faults = faults::plan(&mut random, &shape, FAULTS_DURATION);
    faults
        .retain(|it| MILD.contains(&it.kind) && only.is_none_or(|only| only.contains(&it.number)));
    println!("{shape:?}");
    faults.iter().for_each(|fault| println!("fault {fault}"));
    let (oracle, confirmed) = (Oracle::default(), Confirmed::default());
    let (told, noted) = (oracle.clone(), confirmed.clone());
    let program = move |configs: Configs, machine| {
        racks::run(configs.client, told.clone(), noted.clone(), (machine, shape)).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    shape.bookies().for_each(|bookie| cluster.label(bookie, Some(RACKS[bookie % 3]), None));
    // The operator adds these later.
    shape.bookies().rev().take(3).for_each(|bookie| cluster.mask(bookie));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|_| racks::grants());
        faults::postpone(&mut faults);
    }
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, false);
    let operator = operator::start_rack_loss(&mut cluster, &oracle, plan, confirmed);
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    run.break_things(&mut faults);
    run.wait("the replacement of a rack", OPERATOR_TIMEOUT, |_| operator.is_finished());
    if let Some(Err(error)) = operator.now_or_never() {
        run.oracle.violation(format!("the operator has failed: {error}"));
    }
    run.report()
}
