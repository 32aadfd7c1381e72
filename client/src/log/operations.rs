//! Executes the protocol's operations on logs.

use futures::future::{FutureExt, join};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_catalog::roster::RosterEntry;
use inkfast_metastore::Error as StoreError;
use inkfast_protocol::log::{
    LogError, LogOperation, LogRequest, LogResponse, LogStep, LogTransaction, VersionedLedger,
    VersionedLog, check_name, check_new_name,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{LedgerId, LedgerMetadata};
use tokio::time::Instant;

use super::announcer::Announcer;
use super::options::Inherited;
use super::times::LastSegment;
use super::{Log, LogOptions};
use crate::client::{PreparedLedger, new_writer_id};
use crate::clock::unix_time_ms;
use crate::recover::Terms;
use crate::turn::Turn;
use crate::{Error, MetastoreError, recover};

/// How many ledgers are read at once.
const READS_MAX: usize = 16;

/// What a takeover needs besides its requests, and what it has found.
pub(super) struct NewWriter {
    /// The options in force: those of the handle, or else the stored ones.
    pub(super) options: LogOptions,
    /// What is logged about the options if the takeover succeeds.
    pub(super) warning: Option<String>,
    pub(super) announcer: Option<Announcer>,
    pub(super) turn: Turn,
    /// Whether the takeover must not fence a writer that is announced.
    pub(super) is_campaign: bool,
    /// The epoch of the log as it was last read; none if there is no log, or its deletion has begun.
    pub(super) predecessor: Option<LedgerId>,
}

/// Runs an operation that creates no ledger to completion, like [`run_with`].
pub(super) async fn run<O: LogOperation>(log: &Log, operation: O) -> Result<O::Output, Error> {
    run_with(log, operation, &mut ChangeDetails::default()).await
}

/// Runs an operation to completion. If it prepares the next ledger, `details` receives that ledger's bookies
/// that are down or read-only.
///
/// Fails with [`Error::TimedOut`] if the metastore is unavailable until the recovery deadline, or denies the
/// operation after a transaction with an unknown outcome. The operation may still take effect.
pub(super) async fn run_with<O: LogOperation>(
    log: &Log,
    operation: O,
    details: &mut ChangeDetails,
) -> Result<O::Output, Error> {
    log.client.runtime().run(carry_out(log, operation, details, None)).await
}

/// Runs a takeover to completion, like [`run_with`].
pub(super) async fn run_for<O: LogOperation>(
    log: &Log,
    operation: O,
    details: &mut ChangeDetails,
    writer: &mut NewWriter,
) -> Result<O::Output, Error> {
    log.client.runtime().run(carry_out(log, operation, details, Some(writer))).await
}

async fn carry_out<O: LogOperation>(
    log: &Log,
    mut operation: O,
    details: &mut ChangeDetails,
    mut writer: Option<&mut NewWriter>,
) -> Result<O::Output, Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    let connections = log.client.bookies().connections();
    let waited = writer.as_ref().map(|writer| writer.turn.waited).unwrap_or_default();
    let (begun_at, deadline) = (Instant::now() - waited, connections.deadlines().recovery);
    let mut step = operation.begin();
    let mut obstacle = String::new();
    let mut last = None;
    let mut may_be_changed = false;
    let mut backoff = METASTORE_BACKOFF;
    loop {
        let request = match step {
            LogStep::Request(request) => request,
            LogStep::Done(output) => return Ok(output),
        };
        let response =
            respond(log, &request, O::NEEDS_END, details, &mut last, writer.as_deref_mut());
        let response = match response.await {
            // A transaction may have to be settled, so the operation must continue.
            Err(error) if error.is_metastore_unavailable() => {
                tracing::warn!(log = %log.name, %error, "log operation failed, retrying");
                obstacle = format!(": {error}");
                None
            }
            Err(error @ Error::PermissionDenied(_)) if may_be_changed => {
                let what = format!("changing log {}, with an unknown outcome: {error}", log.name);
                return Err(Error::TimedOut { what });
            }
            response => Some(response?),
        };
        may_be_changed |= matches!(response, Some(LogResponse::Committed(CasOutcome::Unknown)));
        if matches!(response, None | Some(LogResponse::Committed(CasOutcome::Unknown))) {
            if connections.clock().has_passed(begun_at, deadline) {
                if obstacle.is_empty() {
                    obstacle = log.client.catalog().explain_timeout().await;
                }
                let what = format!("changing log {} ({deadline:?}){obstacle}; try again", log.name);
                return Err(Error::TimedOut { what });
            }
            backoff.wait().await;
        }
        step = match response {
            Some(response) => operation.on_response(response),
            None => LogStep::Request(request),
        };
    }
}

/// Chooses the bookies of the log's next ledger.
pub(super) async fn prepare_ledger(
    log: &Log,
    options: &LogOptions,
) -> Result<PreparedLedger, Error> {
    let prepared = log.client.prepare_ledger(new_writer_id(), options.rule());
    let PreparedLedger { metadata, unwritable } = prepared.await?;
    let metadata = LedgerMetadata { log: Some(log.name.to_string()), ..metadata };
    Ok(PreparedLedger { metadata, unwritable })
}

/// Prepares the log's next ledger on the bookies of the current one, although their disks are full. Returns `None`
/// if one of them is down, or is leaving the cluster.
pub(super) async fn prepare_in_place(
    log: &Log,
    current: &LedgerMetadata,
) -> Result<Option<PreparedLedger>, Error> {
    let (catalog, ensemble) = (log.client.catalog(), current.last_fragment().ensemble.clone());
    let roster = catalog.roster().await?;
    let mut unwritable = roster.unwritable();
    unwritable.retain(|it| it.is_running && ensemble.contains(&it.bookie));
    let writable = roster.select(RosterEntry::is_writable).filter(|it| ensemble.contains(it));
    if writable.count() + unwritable.len() < ensemble.len() {
        return Ok(None);
    }
    let next = catalog.next_ledger_id().await?;
    let metadata = LedgerMetadata {
        owner: current.owner.clone(),
        log: current.log.clone(),
        custom: current.placement().to_custom(),
        created_at_ms: unix_time_ms(),
        ..LedgerMetadata::new(next, new_writer_id(), current.replication, ensemble)
    };
    Ok(Some(PreparedLedger { metadata, unwritable }))
}

/// Prepares the ledger that follows the last segment of a log. It must not seem to be older.
async fn prepare_next(
    log: &Log,
    options: &LogOptions,
    last: &LastSegment,
) -> Result<PreparedLedger, Error> {
    let (prepared, written_at_ms) =
        join(prepare_ledger(log, options), last.written_at_ms(log)).await;
    let PreparedLedger { mut metadata, unwritable } = prepared?;
    metadata.created_at_ms = metadata.created_at_ms.max(written_at_ms);
    Ok(PreparedLedger { metadata, unwritable })
}

async fn respond(
    log: &Log,
    request: &LogRequest,
    needs_end: bool,
    details: &mut ChangeDetails,
    last: &mut Option<LastSegment>,
    writer: Option<&mut NewWriter>,
) -> Result<LogResponse, Error> {
    let catalog = log.client.catalog();
    Ok(match request {
        LogRequest::ReadLog => {
            let found = catalog.log(&log.name).await?;
            *last = found.as_ref().map(|found| LastSegment::new(&found.value));
            if let Some(writer) = writer {
                let live = found.as_ref().filter(|found| !found.value.deleting);
                writer.predecessor = live.map(|found| found.value.epoch);
                writer.choose_options(log, found.as_ref(), details).await?;
            }
            LogResponse::Log(found)
        }
        LogRequest::ReadLedgers(ledgers) => {
            let reads = ledgers.iter().map(|ledger| existing(catalog.ledger(*ledger)).boxed());
            let reads: Vec<_> = reads.collect();
            let found: Vec<_> = stream::iter(reads).buffered(READS_MAX).try_collect().await?;
            LogResponse::Ledgers(found.into_iter().flatten().collect())
        }
        LogRequest::Recover(ledger) if !needs_end => {
            let fenced = recover::fence(log.client.bookies(), catalog, *ledger);
            LogResponse::Ledgers(existing(Box::pin(fenced)).await?.into_iter().collect())
        }
        LogRequest::Recover(ledger) => {
            let since = Instant::now();
            let closed = match writer {
                Some(writer) => writer.recover(log, *ledger).await?,
                None => recover(log, *ledger, Terms::default()).await?,
            };
            if let Some(last) = last {
                last.on_closed(closed.first(), since.elapsed());
            }
            LogResponse::Ledgers(closed)
        }
        LogRequest::CheckBookies => {
            check_bookies(log).await?;
            LogResponse::BookiesRegistered
        }
        LogRequest::PrepareLedger => {
            let options = writer.map(|writer| writer.options).unwrap_or_default();
            let PreparedLedger { metadata, unwritable } = match last {
                Some(last) => prepare_next(log, &options, last).await?,
                None => {
                    check_new_name(&log.name).map_err(Error::Invalid)?;
                    prepare_ledger(log, &options).await?
                }
            };
            details.unwritable = unwritable;
            LogResponse::Prepared(metadata)
        }
        LogRequest::Commit(transaction) => LogResponse::Committed(match writer {
            Some(writer) => writer.commit(log, transaction, details).await?,
            None => catalog.commit_log(&log.name, transaction, details).await?,
        }),
        LogRequest::DeleteCursors(id) => {
            catalog.delete_dependents(&log.name, *id).await?;
            LogResponse::CursorsDeleted
        }
    })
}

impl NewWriter {
    /// Chooses the options for the log as it was just read, and whether the takeover stores them.
    async fn choose_options(
        &mut self,
        log: &Log,
        found: Option<&VersionedLog>,
        details: &mut ChangeDetails,
    ) -> Result<(), Error> {
        let inherited = match found.filter(|found| !found.value.deleting) {
            Some(found) => log.inherited_by(&found.value).await?,
            None => Inherited::default(),
        };
        self.options = log.options.unwrap_or(inherited.options);
        self.warning = inherited.warning(log).filter(|_| log.options.is_none());
        details.options = log.options.and_then(|given| inherited.replaced_by(given, log));
        Ok(())
    }

    /// Recovers the ledger of the previous writer. A campaign fails instead if that writer is announced.
    async fn recover(
        &mut self,
        log: &Log,
        ledger: LedgerId,
    ) -> Result<Vec<VersionedLedger>, Error> {
        let premise = match self.predecessor.filter(|_| self.is_campaign) {
            Some(epoch) => {
                let vacancy = log.client.catalog().vacancy(&log.name, epoch).await?;
                Some(vacancy.ok_or_else(|| log.error(LogError::Fenced))?)
            }
            None => None,
        };
        // Otherwise the previous writer would be fenced without a successor.
        log.client.check_ensemble(self.options.rule()).await?;
        match recover(log, ledger, Terms { turn: Some(&mut self.turn), premise }).await {
            Err(Error::Metastore(MetastoreError(StoreError::Conflict { .. }))) => {
                Err(log.error(LogError::Fenced))
            }
            recovered => recovered,
        }
    }

    async fn commit(
        &mut self,
        log: &Log,
        change: &LogTransaction,
        details: &mut ChangeDetails,
    ) -> Result<CasOutcome, Error> {
        let catalog = log.client.catalog();
        if change.log.as_ref().is_none_or(|changed| changed.deleting) {
            // The takeover finishes the deletion of an earlier log.
            return Ok(catalog.commit_log(&log.name, change, &ChangeDetails::default()).await?);
        }
        let commit = |announcement| async move {
            details.announcement = announcement;
            catalog.commit_log(&log.name, change, details).await
        };
        match &mut self.announcer {
            Some(announcer) => announcer.commit(|announcement| commit(Some(announcement))).await,
            None => Ok(commit(None).await?),
        }
    }
}

async fn check_bookies(log: &Log) -> Result<(), Error> {
    let missing = log.client.catalog().missing_since_restore().await?;
    let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
    if !missing.is_empty() {
        return Err(Error::NotEnoughBookies(format!(
            "the metastore was restored, and these bookies may still accept pre-restore writers: {}; \
                     start them, or decommission them if they are lost",
            missing.join(", ")
        )));
    }
    Ok(())
}

async fn recover(
    log: &Log,
    ledger: LedgerId,
    terms: Terms<'_>,
) -> Result<Vec<VersionedLedger>, Error> {
    let recovered = recover::recover(log.client.bookies(), log.client.catalog(), ledger, terms);
    Ok(existing(Box::pin(recovered)).await?.into_iter().collect())
}

/// Returns none for a ledger that was deleted.
pub(super) async fn existing(
    read: impl Future<Output = Result<VersionedLedger, impl Into<Error>>>,
) -> Result<Option<VersionedLedger>, Error> {
    match read.await.map_err(Into::into) {
        Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => Ok(None),
        read => read.map(Some),
    }
}
