//! Serves the requests of a restore while a starting bookie waits for the metastore, which may be lost.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use inkfast_wire::{DEFAULT_MAX_CLIENTS, Endpoint, serve_with};
use tokio::time::{sleep, timeout};

use super::config::{Config, Options};
use crate::Error;
use crate::cluster::history::HistoryCheck;
use crate::directories::ownership::CheckedDirectories;
use crate::directories::{LedgerDirectories, OpenedDirectories};
use crate::memory_budget::MIN_BYTES;
use crate::service::BookieService;
use crate::store::no_ledger_ids;

/// How long the metastore may take to respond before the bookie opens its stores without it.
const DELAY: Duration = Duration::from_secs(5);
/// How often the bookie checks whether its stores have released their directories.
const RELEASE_INTERVAL: Duration = Duration::from_millis(10);

/// Waits for the future `metastore_ready`. If that takes long, serves the requests of a restore in the meantime.
/// Afterwards the directories and the listen address are free again.
pub(super) async fn serve_until<T>(
    config: &Config,
    options: Options,
    checked: &CheckedDirectories,
    outgoing: &Endpoint,
    history: &HistoryCheck,
    metastore_ready: impl Future<Output = T>,
) -> T {
    let mut metastore_ready = pin!(metastore_ready);
    if let Ok(outcome) = timeout(DELAY, &mut metastore_ready).await {
        return outcome;
    }

    let handles_before = disk_handles(checked);
    let outcome = match open(config, checked).await {
        Ok(Some((endpoint, OpenedDirectories { directories, .. }))) => {
            tracing::info!(
                "no usable metastore found yet: serving only `inkfast metastore recover`"
            );
            let serving = serve_with(
                endpoint.clone(),
                BookieService::standby(directories, options.is_rolled_back)
                    .with_metastore(outgoing.clone(), history.clone()),
                DEFAULT_MAX_CLIENTS,
            );
            let outcome = tokio::select! {
                outcome = &mut metastore_ready => outcome,
                () = serving => metastore_ready.await,
            };
            endpoint.close("the bookie is starting").await;
            outcome
        }
        // No directory is formatted, so there is nothing to serve.
        Ok(None) => metastore_ready.await,
        Err(error) => {
            tracing::warn!(%error, "cannot serve a recovery of the metastore");
            metastore_ready.await
        }
    };

    // Two stores must never use one journal, so we wait until the standby's stores have released the disks.
    while disk_handles(checked) > handles_before {
        sleep(RELEASE_INTERVAL).await;
    }
    outcome
}

/// Counts the references to the disks of the formatted directories.
fn disk_handles(checked: &CheckedDirectories) -> usize {
    checked.usable().iter().map(|(directory, _)| Arc::strong_count(&directory.disk)).sum()
}

/// Opens the stores and the listening endpoint of the standby. Returns `None` if no directory is formatted.
async fn open(
    config: &Config,
    checked: &CheckedDirectories,
) -> Result<Option<(Endpoint, OpenedDirectories)>, Error> {
    let Some(bookie) = checked.identity() else { return Ok(None) };
    // The standby serves no writers, so the smallest memory budget is enough, and it needs no new ledger ids.
    let opened = LedgerDirectories::open(
        checked.usable(),
        checked.missing(),
        config.min_free,
        MIN_BYTES,
        config.disks.executor(),
        no_ledger_ids(),
    );
    let opened = opened.await?;
    let endpoint = super::listen(config, bookie).await?;
    Ok(Some((endpoint, opened)))
}
