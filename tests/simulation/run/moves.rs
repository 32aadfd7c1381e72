//! The seventh run of a seed: two planners move replicas at random, while an [operator](crate::operator) harms the
//! bookies and accepts what is lost.

use std::time::Duration;

use fastrand::Rng;
use futures::future::join_all;
use futures::{FutureExt, TryStreamExt};
use inkfast::ledger::LedgerMetadata;
use inkfast::{Client, Error};
use inkfast_control::planner::Planner;
use tokio::time::sleep;

use super::{FAULTS_DURATION, Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Configs, Shape};
use crate::operator::{self, Plan};
use crate::oracle::Oracle;
use crate::workloads::RETRY_PAUSE;

/// How long the operator may take for everything. A recovery that is blocked takes a minute to fail.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(1500);

/// Runs a seed.
pub(crate) fn run(seed: u64, _: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: 1,
        bookies: random.usize(5..=7),
        clients: 2,
        bookie_dirs: random.usize(1..=2),
        is_about_metastore: false,
        may_lose_data: true,
        is_maintained: false,
    };
    println!("{shape:?}");
    let oracle = Oracle::default();
    let told = oracle.clone();
    let program = move |configs, _| plan_at_random(configs, told.clone()).boxed();
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|_| operator::moves::grants());
    }
    let plan = Plan::random(random.fork(), &shape, FAULTS_DURATION, false);
    let operator = operator::start_moves(&mut cluster, &oracle, plan);
    // A decommissioned bookie exits at its start.
    let mut run = Run { cluster, oracle, may_fail: shape.bookies().collect() };
    run.wait("the operator's steps", OPERATOR_TIMEOUT, |_| operator.is_finished());
    if let Some(Err(error)) = operator.now_or_never() {
        run.oracle.violation(format!("the operator has failed: {error}"));
    }
    run.report()
}

async fn plan_at_random(configs: Configs, oracle: Oracle) {
    let planner = loop {
        match Client::connect(configs.admin.clone()).await {
            Ok(client) => break Planner::new(&client),
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    };
    loop {
        let moved = move_some(&planner).await;
        oracle.add("replicas moved at random", moved.unwrap_or(0));
        sleep(Duration::from_millis(fastrand::u64(..4000))).await;
    }
}

/// Moves some replicas to any bookies, also two of one ledger at once. Returns how many ledgers have moved.
async fn move_some(planner: &Planner) -> Result<usize, Error> {
    let mut ledgers: Vec<_> = planner.client.list_ledgers(None).try_collect().await?;
    ledgers.retain(|ledger| ledger.entry_count().is_some() && fastrand::u8(..3) == 0);
    let roster = planner.roster.current().await?;
    let move_one = async |ledger: &LedgerMetadata| {
        let (mut targets, mut sources): (Vec<_>, Vec<_>) =
            roster.bookies.keys().copied().partition(|it| !ledger.bookies().contains(it));
        fastrand::shuffle(&mut targets);
        fastrand::shuffle(&mut sources);
        let moves = sources.into_iter().zip(targets).take(fastrand::usize(1..=2)).collect();
        planner.transfer(ledger.ledger, &moves).await
    };
    Ok(join_all(ledgers.iter().map(move_one)).await.iter().flatten().count())
}
