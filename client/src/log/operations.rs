//! Executes the protocol's operations on logs: sends each request that an operation makes, and retries it as needed.

use std::time::Duration;

use futures::future::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{LogOperation, LogRequest, LogResponse, LogStep, check_name};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{LedgerId, VersionedLedger};
use tokio::time::Instant;

use super::Log;
use crate::Error;
use crate::ledger::recover::{self, Goal, Terms};
use crate::warnings::{Cause, warn_once};

/// How many ledgers are read at once.
pub(super) const READS_MAX: usize = 16;

/// Carries out the requests of one operation.
pub(super) trait Responder {
    fn respond(
        &mut self,
        log: &Log,
        request: &LogRequest,
    ) -> impl Future<Output = Result<LogResponse, Error>> + Send;
}

/// Carries out the requests that need no state of their operation: all except some of a takeover.
pub(super) struct Plain<'a> {
    /// See [`LogOperation::NEEDS_END`].
    pub(super) goal: Goal,
    pub(super) details: &'a ChangeDetails,
    /// Whether a read has found the log. Its later absence then shows a deletion.
    pub(super) has_seen_log: bool,
}

impl Responder for Plain<'_> {
    async fn respond(&mut self, log: &Log, request: &LogRequest) -> Result<LogResponse, Error> {
        let catalog = log.client.catalog();
        Ok(match request {
            LogRequest::ReadLog => {
                let stored = catalog.log(&log.name).await?;
                self.has_seen_log |= stored.is_some();
                if !self.has_seen_log {
                    catalog.check_absence_of_log().await?;
                }
                LogResponse::Log(stored)
            }
            LogRequest::ReadLedgers(ledgers) => {
                let stored = read_ledgers(log, ledgers).await?;
                // The response omits the ledgers that were deleted.
                LogResponse::Ledgers(stored.into_iter().flatten().collect())
            }
            LogRequest::Recover(ledger) => {
                let terms = Terms { goal: self.goal, ..Terms::default() };
                LogResponse::Ledgers(recover(log, *ledger, terms).await?)
            }
            LogRequest::Commit(change) => {
                LogResponse::Committed(catalog.commit_log(&log.name, change, self.details).await?)
            }
            LogRequest::DeleteCursors(log_id) => {
                // The log's other keys, such as its options and its retention policy, go with the cursors.
                catalog.delete_dependents(&log.name, *log_id).await?;
                LogResponse::CursorsDeleted
            }
            LogRequest::CheckBookies | LogRequest::PrepareLedger => {
                unreachable!("only a takeover makes the request {request:?}")
            }
        })
    }
}

/// Runs an operation other than a takeover to completion, like [`carry_out`].
pub(super) async fn run<O: LogOperation>(log: &Log, operation: O) -> Result<O::Output, Error> {
    run_with(log, operation, &ChangeDetails::default()).await
}

/// Like [`run`]. The operation's transactions also write these details.
pub(super) async fn run_with<O: LogOperation>(
    log: &Log,
    operation: O,
    details: &ChangeDetails,
) -> Result<O::Output, Error> {
    let goal = if O::NEEDS_END { Goal::Closed } else { Goal::Fenced };
    let mut responder = Plain { goal, details, has_seen_log: false };
    log.client.runtime().run(carry_out(log, operation, &mut responder, Duration::ZERO)).await
}

/// Runs an operation to completion, on the client's runtime. `waited` is how much of its deadline it has used before.
///
/// Fails with [`Error::TimedOut`] if the metastore is unavailable until the recovery deadline, or denies the
/// operation after a transaction with an unknown outcome. The operation may still take effect.
pub(super) async fn carry_out<O: LogOperation>(
    log: &Log,
    mut operation: O,
    responder: &mut impl Responder,
    waited: Duration,
) -> Result<O::Output, Error> {
    check_name(&log.name).map_err(Error::Invalid)?;
    let connections = log.client.connections();
    let mut begun_at = Instant::now() - waited;
    let deadline = connections.deadlines().recovery;

    let mut step = operation.begin();
    let mut timeout_cause = String::new();
    let mut may_have_committed = false;
    let mut backoff = METASTORE_BACKOFF;
    loop {
        let request = match step {
            LogStep::Request(request) => request,
            LogStep::Done(output) => return Ok(output),
        };

        // The response is `None` if the request has to be repeated.
        let response = match responder.respond(log, &request).await {
            // Repeat the request instead of failing. An earlier transaction may still be applied, and the operation
            // must run on to find out whether it was.
            Err(error) if error.is_metastore_unavailable() => {
                warn_once!(
                    log.client.connections(), Cause::Error(error.code()),
                    log = %log.name, %error, "log operation failed, retrying"
                );
                timeout_cause = format!(": {error}");
                None
            }
            // A refusal for lack of space says nothing about an earlier attempt, so the transaction is repeated.
            Err(error) if error.is_metastore_full() && may_have_committed => {
                timeout_cause = format!(": {error}");
                None
            }
            // A denial would tell the caller that nothing has changed, while a timeout leaves that open.
            Err(error @ Error::PermissionDenied(_)) if may_have_committed => {
                let what = format!("changing log {}, with an unknown outcome: {error}", log.name);
                return Err(Error::TimedOut { what });
            }
            response => Some(response?),
        };

        // Over a slow link, a recovery may outlast the deadline. The remaining requests still get their retries.
        if matches!(request, LogRequest::Recover(_)) && response.is_some() {
            begun_at = Instant::now();
        }

        let is_outcome_unknown =
            matches!(response, Some(LogResponse::Committed(CasOutcome::Unknown)));
        if is_outcome_unknown {
            may_have_committed = true;
        }
        // The deadline and the backoff apply only when a request has no definite outcome.
        if response.is_none() || is_outcome_unknown {
            if connections.clock().has_passed(begun_at, deadline) {
                if timeout_cause.is_empty() {
                    timeout_cause = log.client.catalog().explain_timeout().await;
                }
                let what =
                    format!("changing log {} ({deadline:?}){timeout_cause}; try again", log.name);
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

/// Reads the metadata of some ledgers. Those that were deleted have none.
pub(super) async fn read_ledgers(
    log: &Log,
    ledgers: &[LedgerId],
) -> Result<Vec<Option<VersionedLedger>>, Error> {
    let read = |ledger: &LedgerId| existing(log.client.catalog().ledger(*ledger)).boxed();
    let reads: Vec<_> = ledgers.iter().map(read).collect();
    stream::iter(reads).buffered(READS_MAX).try_collect().await
}

/// Recovers a ledger, and returns it unless it was deleted.
pub(super) async fn recover(
    log: &Log,
    ledger: LedgerId,
    terms: Terms<'_>,
) -> Result<Vec<VersionedLedger>, Error> {
    let recovered = recover::recover(log.client.bookies(), ledger, terms);
    Ok(existing(Box::pin(recovered)).await?.into_iter().collect())
}

/// Returns none for a ledger that was deleted.
async fn existing(
    read: impl Future<Output = Result<VersionedLedger, impl Into<Error>>>,
) -> Result<Option<VersionedLedger>, Error> {
    match read.await.map_err(Into::into) {
        Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => Ok(None),
        read => read.map(Some),
    }
}
