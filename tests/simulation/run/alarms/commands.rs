//! What the operator's commands do in the run about alarms.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use inkfast::{Client, Config, Error};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Archiver, Outcome, RestoreAll, Selection};
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::metastore_recovery::{Prepared, Request, prepare};
use inkfast_control::planner::Planner;
use inkfast_metastore_server::first_number;
use inkfast_wire::Endpoint;
use tokio::time::sleep;
use uuid::Uuid;

use crate::invariants::no_false_alarms::TRANSIENT_MAX;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::alarms::{LOGS, PATTERN};

/// Replicas move slowly, so that a rebalance and a drain last longer than the status may be unhealthy.
const MOVE_BYTES_PER_SECOND: u64 = 10 << 10;

/// Returns how many ledgers have moved.
pub(super) async fn rebalance(config: Config) -> Result<usize, Error> {
    let admin = Client::connect(config).await?;
    limit_moves(&admin, Some(MOVE_BYTES_PER_SECOND)).await?;
    let (plan, _) = inkfast_control::rebalance::prepare(&admin).await?;
    let planner = Planner::new(&admin);
    let moves = plan.moves.iter().map(|(ledger, it)| planner.transfer(*ledger, &it.targets));
    for outcome in join_all(moves).await {
        outcome?;
    }
    limit_moves(&admin, None).await?;
    Ok(plan.moves.len())
}

/// Drains a random bookie.
pub(super) async fn drain(config: Config) -> Result<(), Error> {
    let admin = Client::connect(config).await?;
    limit_moves(&admin, Some(MOVE_BYTES_PER_SECOND / 2)).await?;
    let bookie = fastrand::choice(admin.catalog().bookies().await?).unwrap();
    admin.catalog().set_drained(bookie, true).await?;
    while !admin.catalog().all_ledgers_of(bookie).await?.is_empty() {
        sleep(RETRY_PAUSE).await;
    }
    limit_moves(&admin, None).await
}

async fn limit_moves(admin: &Client, bytes_per_second: Option<u64>) -> Result<(), Error> {
    let settings = RepairSettings { delay_ms: None, bytes_per_second };
    Ok(admin.catalog().set_repair_settings(&settings).await?)
}

/// Prepares a recovery of the metastore from the bookies. Returns the cluster's id too.
pub(super) async fn survey(
    config: Config,
    bookies: Vec<String>,
) -> Result<(Uuid, Prepared), Error> {
    let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None).unwrap();
    let first_number = first_number(SystemTime::now()).unwrap();
    let found = prepare(&endpoint, Request { bookies, first_number, ..Request::default() }).await?;
    let found = found.with_bookies().expect("no loss was accepted");
    assert!(!found.plan.report().risks_loss(), "{:?}", found.plan.report());
    Ok((endpoint.cluster().unwrap(), found))
}

pub(super) async fn archive(config: Config, archive: Archive) -> Result<(), Error> {
    archive.init().await?;
    let client = Client::connect(config).await?;
    let archiver = Archiver::new(client, archive, vec![PATTERN.parse().unwrap()], 0)?;
    archiver.pass(None, &|_| {}).await?;
    Ok(())
}

/// Restores all logs. The first try is interrupted, so that the restore stays unfinished for a while.
pub(super) async fn restore(config: Config, archive: Archive) -> Result<(), Error> {
    let admin = Client::connect(config).await?;
    let first_log = async {
        while !matches!(admin.catalog().log(LOGS[0]).await, Ok(Some(_))) {
            sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::select! {
        biased;
        () = first_log => {}
        outcome = restore_all(&admin, &archive) => panic!("the restore has ended early: {outcome:?}"),
    }
    sleep(TRANSIENT_MAX + Duration::from_secs(5)).await;
    restore_all(&admin, &archive).await
}

async fn restore_all(admin: &Client, archive: &Archive) -> Result<(), Error> {
    let selection = Selection { patterns: vec![PATTERN.parse().unwrap()], ..Selection::default() };
    let mut restore = RestoreAll::plan((admin, archive, None), &selection, |_, _| {}).await?;
    restore.run(|_, _| {}).await?;
    assert_eq!(restore.outcomes.len(), LOGS.len());
    for (name, outcome) in restore.outcomes {
        assert!(
            matches!(outcome, Outcome::Restored(_) | Outcome::Present(_)),
            "{name}: {outcome:?}"
        );
    }
    Ok(())
}
