//! Prepares the next ledger of a log: its id, its bookies and its creation time.

use futures::future::join;
use inkfast_catalog::roster::RosterEntry;
use inkfast_protocol::{LedgerId, LedgerMetadata};

use super::times::LastSegment;
use super::{Log, LogOptions};
use crate::Error;
use crate::bookies::warn_of_future_time;
use crate::client::{PreparedLedger, new_writer_id};
use crate::clock::{system_time, unix_time_ms};

/// Chooses the bookies of the log's next ledger, and allocates its id unless one is `reserved`.
pub(super) async fn prepare_ledger(
    log: &Log,
    options: &LogOptions,
    reserved: Option<LedgerId>,
) -> Result<PreparedLedger, Error> {
    let mut prepared = log.client.prepare_ledger(new_writer_id(), options.rule(), reserved).await?;
    prepared.metadata.log = Some(log.name.to_string());
    Ok(prepared)
}

/// Prepares the log's next ledger on the bookies of the current one, although their disks are full. Returns `None`
/// if one of them is down, or is leaving the cluster.
pub(super) async fn prepare_in_place(
    log: &Log,
    current: &LedgerMetadata,
) -> Result<Option<PreparedLedger>, Error> {
    let catalog = log.client.catalog();
    let ensemble = current.last_fragment().ensemble.clone();
    let roster = catalog.roster().await?;

    // Each bookie of the ensemble must be either writable, or running but read-only.
    let mut read_only = roster.unwritable();
    read_only.retain(|member| member.is_running && ensemble.contains(&member.bookie));
    let writable =
        roster.select(RosterEntry::is_writable).filter(|bookie| ensemble.contains(bookie));
    if writable.count() + read_only.len() < ensemble.len() {
        return Ok(None);
    }

    let ledger_id = catalog.next_ledger_id().await?;
    let metadata = LedgerMetadata {
        owner: current.owner.clone(),
        log: current.log.clone(),
        custom: current.placement().to_custom(),
        created_at_ms: log.client.bookies().timestamp(&ensemble, unix_time_ms()),
        ..LedgerMetadata::new(ledger_id, new_writer_id(), current.replication, ensemble)
    };
    Ok(Some(PreparedLedger { metadata, unwritable: read_only }))
}

/// Prepares the ledger that follows the last segment of a log. Its creation time is never before the last write to that
/// segment, even if this client's clock is behind.
pub(super) async fn prepare_next(
    log: &Log,
    options: &LogOptions,
    last: &LastSegment,
    reserved: Option<LedgerId>,
) -> Result<PreparedLedger, Error> {
    let (prepared, written_at_ms) =
        join(prepare_ledger(log, options, reserved), last.written_at_ms(log)).await;
    let PreparedLedger { mut metadata, unwritable } = prepared?;
    warn_of_future_time(&log.name, system_time(written_at_ms));
    metadata.created_at_ms = metadata.created_at_ms.max(written_at_ms);
    Ok(PreparedLedger { metadata, unwritable })
}
