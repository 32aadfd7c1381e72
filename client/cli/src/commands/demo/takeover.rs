//! The demo's log: a second writer takes it over from one that is still alive.

use std::time::Instant;

use futures::TryStreamExt;
use inkfast::{Bytes, Error};
use inkfast_testing::Cluster;

use super::print_step;
use crate::error::CommandError;

const LOG: &str = "demo";

/// Takes a log over, and checks that the old writer is fenced and that the log has the records of both writers.
pub(super) async fn show(cluster: &Cluster) -> Result<(), CommandError> {
    let since = Instant::now();
    let old_writer = cluster.client().await?.log(LOG).take_over().await?;
    old_writer.append("old").await?.await?;
    print_step(
        since,
        format_args!("appended a record to a log, which is a named chain of ledgers"),
    )?;

    let since = Instant::now();
    let log = cluster.client().await?.log(LOG);
    let new_writer = log.take_over().await?;
    match async { old_writer.append("too late").await?.await }.await {
        Err(Error::Fenced(_)) => {}
        Err(error) => return Err(error.into()),
        Ok(_) => {
            return Err(CommandError::Failed("the log's old writer was not fenced".to_owned()));
        }
    }
    new_writer.append("new").await?.await?;
    new_writer.close().await?;

    let records: Vec<Bytes> = log.read(..).map_ok(|record| record.bytes).try_collect().await?;
    if records != ["old", "new"] {
        return Err(CommandError::Failed(format!("the log has the wrong records: {records:?}")));
    }
    let outcome = "the old writer is fenced, and its record is kept";
    print_step(since, format_args!("took the log over with another client: {outcome}"))
}
