//! The fourth run of a seed: a [replicated service](crate::workloads::service) with short deadlines.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;

use super::{END_TIMEOUT, FAULTS_DURATION, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Configs, Shape};
use crate::faults::{self, retention::ORDINARY};
use crate::oracle::Oracle;
use crate::workloads::service::{self, Histories};
use crate::world::elapsed;

/// How long after the last fault each log has to confirm records again.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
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
    let mut faults = faults::plan(&mut random, &shape, FAULTS_DURATION);
    faults.retain(|fault| {
        ORDINARY.contains(&fault.kind) && only.is_none_or(|only| only.contains(&fault.number))
    });
    println!("{shape:?}");
    faults.iter().for_each(|fault| println!("fault {fault}"));
    let (oracle, histories) =
        (Oracle::default(), ["jobs-0", "jobs-1"].map(|name| (name, Default::default())));
    let (told, noted) = (oracle.clone(), histories.clone());
    let program = move |configs: Configs, machine| {
        service::run(configs.client, told.clone(), noted.clone(), machine).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(service::grants);
        faults::postpone(&mut faults);
    }
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    run.break_things(&mut faults);
    run.finish_service(histories);
    run.report()
}

impl Run {
    fn finish_service(&mut self, histories: Histories) {
        let repaired_at = elapsed();
        self.wait("a new leader", FAILOVER_TIMEOUT, |_| {
            let mut histories = histories.iter().map(|(_, history)| history.lock());
            histories
                .all(|history| history.confirmed_at > repaired_at || history.sealed_at.is_some())
        });
        self.oracle.end_work();
        self.wait_for_clients("the end of the service", END_TIMEOUT);
        let operator = self.cluster.shape.operator();
        let config = self.cluster.client_config(operator);
        let check = self.cluster.machine(operator).spawn(service::check(config, histories));
        self.wait("the last check", END_TIMEOUT, |_| check.is_finished());
        match check.now_or_never() {
            Some(Ok(Err(error))) => self.oracle.violation(error),
            Some(Err(error)) => self.oracle.violation(error),
            _ => {}
        }
    }
}
