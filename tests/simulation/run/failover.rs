//! The sixth run of a seed: an [operator](crate::operator::failover) checks the status against real takeovers, in a
//! cluster with random racks and a group. The operator makes all faults, so that none falls between the two.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;

use super::{FAULTS_DURATION, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Shape};
use crate::operator::failover::GROUP;
use crate::operator::{self, Plan};
use crate::oracle::Oracle;
use crate::workloads::racks::RACKS;

/// How long the operator may take for everything. A recovery that is blocked takes a minute to fail.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(6000);

/// Runs a seed.
pub(crate) fn run(seed: u64, _: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: 1,
        bookies: random.usize(6..=8),
        clients: 1,
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: random.bool(),
        is_maintained: false,
    };
    println!("{shape:?}");
    let mut cluster = Cluster::new(seed, shape, Box::new(|_, _| pending().boxed()));
    for bookie in shape.bookies() {
        let rack = RACKS[if random.u8(..4) == 0 { random.usize(..3) } else { bookie % 3 }];
        cluster.label(bookie, Some(rack), (bookie + 3 >= shape.bookies().end).then_some(GROUP));
    }
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|_| operator::failover::grants());
    }
    let oracle = Oracle::default();
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, false);
    let operator = operator::start_failovers(&mut cluster, &oracle, plan);
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    run.wait("the operator's changes", OPERATOR_TIMEOUT, |_| operator.is_finished());
    if let Some(Err(error)) = operator.now_or_never() {
        run.oracle.violation(format!("the operator has failed: {error}"));
    }
    run.report()
}
