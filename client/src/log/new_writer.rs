//! Carries out the requests of a [takeover](inkfast_protocol::log::TakeOver), in the order in which it makes them: it reads
//! the log, recovers the last ledger, prepares the next one, and commits that.

use inkfast_catalog::logs::ChangeDetails;
use inkfast_metastore::Error as StoreError;
use inkfast_protocol::log::{
    LogError, LogRequest, LogResponse, LogTransaction, OpenSegment, check_new_name,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{LedgerId, VersionedLedger};
use tokio::time::Instant;

use super::announcer::Announcer;
use super::next_ledger::{prepare_ledger, prepare_next};
use super::operations::{Plain, Responder, recover};
use super::options::{Chosen, Inherited};
use super::reachability;
use super::times::LastSegment;
use super::{Log, LogOptions, LogWriter};
use crate::client::PreparedLedger;
use crate::ledger::recover::{Goal, Terms};
use crate::turn::Turn;
use crate::warnings::{Cause, warn_once};
use crate::{Error, MetastoreError};

/// What a takeover requires besides the log's epoch.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Conditions {
    /// Whether the takeover fails with [`Error::Fenced`] if the log's writer is announced.
    pub(super) is_campaign: bool,
    /// Whether the takeover fails with [`Error::LogNotFound`] instead of creating the log.
    pub(super) only_existing: bool,
    /// The id of the log that a campaign has seen. It fails with [`Error::LogDeleted`] once that log is gone.
    pub(super) seen_log: Option<LedgerId>,
}

/// A takeover in progress.
pub(super) struct NewWriter {
    turn: Turn,
    announcer: Option<Announcer>,
    conditions: Conditions,
    /// The options in force: the stored ones, with the changes of the handle.
    options: LogOptions,
    /// What is logged about the options if the takeover succeeds.
    warning: Option<String>,
    /// The epoch of the log as it was last read; none if there is no log, or its deletion has begun.
    predecessor: Option<LedgerId>,
    /// The last segment of that log.
    last: Option<LastSegment>,
    /// The id for the new ledger. It was allocated after the log was read, and so exceeds the ids of all its ledgers.
    reserved: Option<LedgerId>,
    /// What the transaction writes besides the log and its ledgers.
    details: ChangeDetails,
}

impl Responder for NewWriter {
    async fn respond(&mut self, log: &Log, request: &LogRequest) -> Result<LogResponse, Error> {
        match request {
            LogRequest::ReadLog => self.read_log(log).await,
            LogRequest::Recover(ledger) => {
                self.recover(log, *ledger).await.map(LogResponse::Ledgers)
            }
            LogRequest::CheckBookies => {
                check_bookies(log).await.map(|()| LogResponse::BookiesRegistered)
            }
            LogRequest::PrepareLedger => self.prepare(log).await,
            LogRequest::Commit(change) => {
                self.commit(log, change).await.map(LogResponse::Committed)
            }
            // These requests need no state of the takeover, so they are handled as in any other operation.
            LogRequest::ReadLedgers(_) | LogRequest::DeleteCursors(_) => {
                let details = &self.details;
                Plain { goal: Goal::Closed, details, has_seen_log: false }
                    .respond(log, request)
                    .await
            }
        }
    }
}

impl NewWriter {
    /// Begins a takeover. `turn` is its slot among the client's concurrent takeovers. The options and the facts about
    /// the log are placeholders until `read_log` sets them.
    pub(super) fn new(turn: Turn, announcer: Option<Announcer>, conditions: Conditions) -> Self {
        Self {
            turn,
            announcer,
            conditions,
            options: LogOptions::default(),
            warning: None,
            predecessor: None,
            last: None,
            reserved: None,
            details: ChangeDetails::default(),
        }
    }

    /// Ends the turn of a takeover that has reached a decision, and starts its writer if it has won. A turn is a slot
    /// among the client's concurrent takeovers.
    pub(super) fn finish(
        self,
        log: Log,
        outcome: Result<OpenSegment, LogError>,
    ) -> Result<LogWriter, Error> {
        self.turn.finish();
        let segment = outcome.map_err(|error| log.error(error))?;
        if let Some(warning) = self.warning {
            tracing::warn!("{warning}");
        }
        Ok(LogWriter::start(log, segment, self.details.unwritable, self.options, self.announcer))
    }

    /// Reads the log. Chooses the options for it, and whether the takeover stores them.
    async fn read_log(&mut self, log: &Log) -> Result<LogResponse, Error> {
        let stored = log.client.catalog().log(&log.name).await?;
        // A log whose deletion has begun passes on neither its epoch nor its options.
        let live = stored.as_ref().filter(|stored| !stored.value.deleting);
        // A takeover creates the log only after a read has found none. If the log is deleted after this read, the
        // commit conflicts, and the takeover reads the log again.
        if stored.is_none() {
            log.client.catalog().check_absence_of_log().await?;
        }
        if live.is_none() && self.conditions.only_existing {
            return Err(log.error(LogError::NotFound));
        }
        if let Some(seen) = self.conditions.seen_log
            && live.is_none_or(|live| live.value.id != seen)
        {
            return Err(Error::LogDeleted(log.name.to_string()));
        }

        self.reserved = None;
        self.last = stored.as_ref().map(|stored| LastSegment::new(&stored.value));
        self.predecessor = live.map(|live| live.value.epoch);
        // The takeover stores a mix of the given and the stored options, so it must not overwrite newer ones.
        self.details.options_unchanged = match live {
            Some(live) if !log.options.gives_nothing() => {
                Some(log.client.catalog().options_unchanged(live.value.id).await?)
            }
            _ => None,
        };
        let inherited = match live {
            Some(live) => log.read_inherited_options(&live.value).await?,
            None => Inherited::default(),
        };

        let Chosen { options, to_store, warning } = inherited.choose(log);
        self.options = options;
        self.warning = warning;
        self.details.options = to_store;
        Ok(LogResponse::Log(stored))
    }

    /// Fails a campaign's attempt if the client reaches too few bookies. Before it fails, it waits until another attempt
    /// is worthwhile, so that the campaigns of many logs do not poll the metastore.
    async fn check_candidate(&mut self, log: &Log) -> Result<(), Error> {
        if !self.conditions.is_campaign {
            return Ok(());
        }
        let connections = log.client.connections();
        let rule = self.options.rule();
        let Err(unreachable) = reachability::check_quorum(connections, rule).await else {
            return Ok(());
        };

        // If the bookies are down or read-only, the error of this check says so, and names them.
        let error = log.client.check_ensemble(rule).await.err().unwrap_or(unreachable);
        if matches!(error, Error::NotEnoughBookies(_)) {
            warn_of_failed_attempt(log, &error);
            self.turn.leave();
            reachability::until_quorum_is_possible(connections, rule).await;
        }
        Err(error)
    }

    /// Recovers the ledger of the previous writer. A campaign fails instead if that writer is announced. Returns the
    /// closed ledger, or an empty list if it was deleted.
    async fn recover(
        &mut self,
        log: &Log,
        ledger: LedgerId,
    ) -> Result<Vec<VersionedLedger>, Error> {
        self.check_candidate(log).await?;
        let began_at = Instant::now();
        // A campaign's recovery has a premise, which the metastore checks: that the writer is still not announced.
        let premise = if self.conditions.is_campaign
            && let Some(epoch) = self.predecessor
        {
            let Some(vacancy) = log.client.catalog().vacancy(&log.name, epoch).await? else {
                return Err(log.error(LogError::Fenced));
            };
            Some(vacancy)
        } else {
            None
        };

        // This check comes first, so that the previous writer is not fenced by a takeover that cannot replace it.
        log.client.check_ensemble(self.options.rule()).await?;
        // The id is such a check too: the metastore issues one only while it has room for the ledger.
        self.reserved = Some(log.client.catalog().next_ledger_id().await?);
        let terms = Terms { goal: Goal::Closed, turn: Some(&mut self.turn), premise };
        let closed = match recover(log, ledger, terms).await {
            // The premise no longer holds: a writer has announced itself meanwhile.
            Err(Error::Metastore(MetastoreError(StoreError::Conflict { .. }))) => {
                return Err(log.error(LogError::Fenced));
            }
            recovered => recovered?,
        };

        // `prepare` reads the time of this ledger's last record. The duration tells it how slow the bookies are.
        if let Some(last) = &mut self.last {
            last.on_closed(closed.first(), began_at.elapsed());
        }
        Ok(closed)
    }

    /// Prepares the new writer's ledger: the successor of the last segment, or the first ledger of a new log.
    async fn prepare(&mut self, log: &Log) -> Result<LogResponse, Error> {
        if self.last.is_none() {
            check_new_name(&log.name).map_err(Error::Invalid)?;
        }
        self.check_candidate(log).await?;
        let prepared = match &self.last {
            Some(last) => prepare_next(log, &self.options, last, self.reserved.take()).await?,
            None => prepare_ledger(log, &self.options, None).await?,
        };
        if self.conditions.is_campaign {
            reachability::check_ledger(log.client.connections(), &prepared).await?;
        }

        let PreparedLedger { metadata, unwritable } = prepared;
        // The commit records which bookies of the ensemble are down or read-only.
        self.details.unwritable = unwritable;
        Ok(LogResponse::Prepared(metadata))
    }

    /// Commits a transaction of the takeover. Unless that deletes an earlier log, it also stores the details and the
    /// announcement, if there is one.
    async fn commit(&mut self, log: &Log, change: &LogTransaction) -> Result<CasOutcome, Error> {
        let catalog = log.client.catalog();
        let details = &mut self.details;
        if change.log.as_ref().is_none_or(|changed| changed.deleting) {
            // The takeover finishes the deletion of an earlier log.
            return Ok(catalog.commit_log(&log.name, change, &ChangeDetails::default()).await?);
        }

        let commit_with = |announcement| async move {
            details.announcement = announcement;
            catalog.commit_log(&log.name, change, details).await
        };
        match &mut self.announcer {
            // The announcer supplies the announcement with its lease, and needs to see the outcome.
            Some(announcer) => {
                announcer.commit(|announcement| commit_with(Some(announcement))).await
            }
            None => Ok(commit_with(None).await?),
        }
    }
}

/// Says why a campaign has not won a vacant log.
pub(super) fn warn_of_failed_attempt(log: &Log, error: &Error) {
    warn_once!(
        log.client.connections(), Cause::Error(error.code()),
        log = %log.name, %error, "failed to take over, retrying"
    );
}

/// Fails if some bookies have not registered since the metastore was recovered or restored.
async fn check_bookies(log: &Log) -> Result<(), Error> {
    let missing = log.client.catalog().missing_since_restore().await?;
    let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
    if !missing.is_empty() {
        return Err(Error::NotEnoughBookies(format!(
            "the metastore was recovered or restored, and these bookies may still accept earlier writers: {}; \
             wait until they have registered, and run `inkfast status` if this persists",
            missing.join(", ")
        )));
    }
    Ok(())
}
