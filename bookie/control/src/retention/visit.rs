//! Reads one log, and carries out what is [decided](super::decision) for it.
//!
//! This is a *visit* of the log. An *obstacle* is the reason why its retention policy cannot be enforced.

use std::time::Duration;

use inkfast::internal::Segments;
use inkfast::{Client, Error, Log};
use inkfast_catalog::cursors::is_archive_cursor;
use inkfast_catalog::retention::expiry::Clocks;
use inkfast_catalog::retention::{CloseTimes, CloseTimesOutcome, LogRetention, StoredPolicy};
use inkfast_catalog::rolls::RollRequest;
use inkfast_catalog::roster::Roster;
use inkfast_metastore::Version;
use inkfast_protocol::{LedgerId, MetadataVersion};
use inkfast_text::shell::CommandLine;

use super::decision::{Action, LogState, decide};
use crate::writers::{self, Writer};

/// How often a trim is decided again at once, after a cursor or the policy has changed under it.
const TRIM_TRIES_MAX: usize = 8;

/// A log as it was read.
pub(super) struct Visit {
    client: Client,
    log: Log,
    segments: Segments,
    policy: Option<StoredPolicy>,
    roll: Option<(Version, RollRequest)>,
    /// Whether this visit has ended the last segment.
    has_ended: bool,
    /// The state in which the previous visit found the log within its size limit.
    within_size_limit: Option<SizeState>,
}

/// What determines whether a log exceeds its size limit. Closed segments do not grow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeState {
    log_version: MetadataVersion,
    closed_end: u64,
    limit_bytes: u64,
}

/// What a visit has found.
#[derive(Default)]
pub(super) struct Findings {
    /// The cursor that keeps expired records.
    pub(super) held_by: Option<String>,
    /// What to do if the log stays as it is, and after how long.
    pub(super) abandoned: Option<(Cleanup, Duration)>,
    pub(super) is_unfinished: bool,
    /// Why the policy cannot be enforced.
    pub(super) obstacle: Option<String>,
    /// The state of the log, if it has a size limit and no expired records.
    pub(super) within_size_limit: Option<SizeState>,
}

/// Work that may take long, and so runs beside the visits.
#[derive(Clone, Copy)]
pub(super) enum Cleanup {
    Recover(LedgerId),
    FinishDeletion { log: LedgerId, last: LedgerId },
}

impl Visit {
    pub(super) async fn read(
        client: &Client,
        name: &str,
        within_size_limit: Option<SizeState>,
    ) -> Result<Option<Self>, Error> {
        let catalog = client.catalog();
        let log = client.log(name);
        let Some(known) = catalog.log(name).await? else { return Ok(None) };
        let policy = catalog.retention(name, known.value.id).await?;
        let roll = catalog.roll_request(known.value.id).await?;
        let segments = Segments::read(&log, known).await?;
        Ok(Some(Self {
            client: client.clone(),
            log,
            segments,
            policy,
            roll,
            has_ended: false,
            within_size_limit,
        }))
    }

    pub(super) fn needs_clocks(&self) -> bool {
        self.segments.needs_times() || (self.has_age_limit() && !self.segments.times.is_empty())
    }

    fn has_age_limit(&self) -> bool {
        self.policy.as_ref().is_some_and(|it| it.policy.limits().age_ms.is_some())
    }

    /// Records the close times of the log's segments, and takes the actions that are decided for it, again after a
    /// conflict. `clocks` must have been read after the log, so that its segments were closed before these times.
    pub(super) async fn act(
        mut self,
        roster: &Roster,
        clocks: Option<Clocks>,
    ) -> Result<Findings, Error> {
        let metadata = &self.segments.log.value;
        let log_id = metadata.id;
        let is_active = !metadata.deleting && metadata.restored.is_none();
        let obstacle = if self.policy.is_some() && metadata.restored.is_some() {
            Some("the log has not been taken over since it or the metastore was restored")
        } else if self.has_age_limit() && self.needs_clocks() && clocks.is_none() {
            Some("too few bookies report their clocks; restart those that are down")
        } else {
            None
        };

        // A failure to record the close times does not prevent the actions. It is returned after them.
        let recording_result = match clocks {
            Some(clocks) if is_active && self.segments.needs_times() => {
                self.record_close_times(clocks).await
            }
            // There is nothing to record.
            _ => Ok(CloseTimesOutcome::Stored),
        };

        let mut tries = 1;
        let mut findings = loop {
            match self.decide_and_act(roster, clocks).await {
                Err(error) if error.is_conflict() && tries < TRIM_TRIES_MAX => tries += 1,
                outcome => break outcome?,
            }

            // A trim is conditional on the policy's version, so the next try needs the current one.
            self.policy = self.client.catalog().retention(self.log.name(), log_id).await?;
        };
        let is_too_busy = recording_result? == CloseTimesOutcome::LogBusy;

        // An unfinished log is visited again in the next sweep, even if it has no policy.
        findings.is_unfinished =
            is_active && (is_too_busy || self.segments.needs_times() || self.roll.is_some());
        if let Some(obstacle) = obstacle {
            findings.obstacle = Some(obstacle.to_owned());
        } else if is_too_busy && self.has_age_limit() {
            let why = "the log changes too often to record its close times; use larger segments";
            findings.obstacle = Some(why.to_owned());
        }
        Ok(findings)
    }

    async fn record_close_times(&mut self, clocks: Clocks) -> Result<CloseTimesOutcome, Error> {
        let catalog = self.client.catalog();
        let segments = &mut self.segments;
        let from = catalog.begin_close_times().await?;
        segments.times = segments.closed().with_times(&segments.times, from, clocks);
        let times = CloseTimes { log: self.log.name().to_owned(), times: segments.times.clone() };
        Ok(catalog.set_close_times(&segments.log, segments.times_version, &times).await?)
    }

    /// Determines which records have expired, and makes one attempt at the actions that follow from that.
    async fn decide_and_act(
        &mut self,
        roster: &Roster,
        clocks: Option<Clocks>,
    ) -> Result<Findings, Error> {
        let log = &self.segments.log.value;
        let policy = self.policy.as_ref().map(|stored| &stored.policy);
        let mut findings = Findings::default();

        // The log's first position means that nothing is deleted.
        let mut delete_before = log.first();
        if let Some(policy) = policy
            && !log.deleting
            && log.restored.is_none()
        {
            // A size limit costs a read of each segment that it keeps. If nothing has changed since it last deleted
            // nothing, it is left out. Leaving out a limit can only keep more records.
            let mut limits = policy.limits();
            let size_state = limits.bytes.map(|limit_bytes| SizeState {
                log_version: self.segments.log.version,
                closed_end: self.segments.closed().end(),
                limit_bytes,
            });
            if size_state == self.within_size_limit {
                limits.bytes = None;
            }
            let to_check = LogRetention::new(self.log.name(), limits);

            // The cursors and the pause are read after the policy. The trim is conditional on the policy's version,
            // which a rewind of a cursor and a restore both change.
            let expiry = self.segments.expiry(&self.log, &to_check, clocks).await?;
            if expiry.expired_before == log.first() {
                findings.within_size_limit = size_state;
            }
            delete_before = expiry.delete_before;
            let archiver = if expiry.waits_for_archiver { policy.limits().archiver } else { None };
            findings.obstacle = archive_obstacle(expiry.held_by.as_deref(), archiver);
            findings.held_by = expiry.held_by;
        }

        // The pause of retention after a restore only prevents trims, so we read it only if one is due.
        let is_paused =
            delete_before > log.first() && self.client.catalog().is_retention_paused().await?;
        let last = self.segments.last.as_ref().map(|last| &last.value);
        let roll = self.roll.as_ref().map(|(_, request)| request.ledger);
        for action in decide(LogState { log, last, policy, roll, delete_before, is_paused }) {
            // Only the last action can be a cleanup, so none is overwritten.
            findings.abandoned = self.take(action, roster).await?;
        }
        Ok(findings)
    }

    /// Takes an action, or returns it as a cleanup if it has a grace period. The enforcer runs a cleanup once it has
    /// been needed for that period. `None` means that none is needed.
    async fn take(
        &mut self,
        action: Action,
        roster: &Roster,
    ) -> Result<Option<(Cleanup, Duration)>, Error> {
        let Segments { log: versioned_log, last, .. } = &self.segments;
        let log_id = versioned_log.value.id;
        match action {
            // An earlier attempt of this visit has ended the segment.
            Action::EndSegment if self.has_ended => {}
            Action::EndSegment => {
                let last = last.as_ref().expect("only a closed segment is ended");
                self.log.end_closed_segment(versioned_log, last).await?;
                self.has_ended = true;
            }
            Action::Trim { before } => {
                let if_policy_unchanged =
                    self.policy.as_ref().expect("only a policy trims").unchanged.clone();
                if let Some(first) =
                    self.log.trim_provided(log_id, before, if_policy_unchanged).await?
                {
                    tracing::info!(log = %self.log.name(), first, "log trimmed by its retention policy");
                }
            }
            Action::RemoveRollRequest => {
                let (version, _) =
                    self.roll.as_ref().expect("only a request that exists is removed");
                self.client.catalog().remove_roll_request(log_id, *version).await?;
            }
            Action::Recover { grace, even_if_empty } => {
                let last = &last.as_ref().expect("only an open segment is recovered").value;
                let is_observer = |bookie| writers::is_observer(roster, bookie);
                if let Writer::Gone { may_have_entries } =
                    writers::find(&self.client, last, is_observer).await
                    && (may_have_entries || even_if_empty)
                {
                    return Ok(Some((Cleanup::Recover(last.ledger), grace)));
                }
            }
            Action::FinishDeletion { grace } => {
                return Ok(Some((
                    Cleanup::FinishDeletion {
                        log: log_id,
                        last: versioned_log.value.last().ledger,
                    },
                    grace,
                )));
            }
        }
        Ok(None)
    }
}

/// Says why expired records wait for an archive, if they do. `archiver` is the archiver that the policy names, if it
/// has not copied these records yet. `held_by` is the cursor that keeps them from being trimmed.
fn archive_obstacle(held_by: Option<&str>, archiver: Option<&str>) -> Option<String> {
    if let Some(cursor) = held_by
        && is_archive_cursor(cursor)
    {
        return Some(format!(
            "the cursor {cursor} keeps expired records that are not in its archive, so the disks can fill up; check \
             that `inkfast archive copy` runs for that archive, or if a single copy or an earlier `archive init` has \
             left the cursor, run `{command}`",
            command = CommandLine::new("log cursors").arg("LOG").option("--delete", cursor)
        ));
    }

    let archiver = archiver?;
    Some(format!(
        "the client {archiver:?} has not archived the expired records, so the disks can fill up; check that `inkfast \
         archive copy` runs with that certificate, and with a pattern for the log"
    ))
}

impl Cleanup {
    /// Carries out the cleanup of a log. A failure is only logged, because a later visit finds the same work again.
    pub(super) async fn run(self, client: Client, log: String) {
        let outcome = match self {
            Self::Recover(ledger) => {
                tracing::info!(log, %ledger, "recovering a segment that has no writer");
                client.recover_ledger(ledger).await.map(drop)
            }
            Self::FinishDeletion { log: log_id, .. } => {
                tracing::info!(log, "finishing an interrupted deletion");
                client.log(&log).finish_deletion(log_id).await
            }
        };
        if let Err(error) = outcome {
            tracing::warn!(log, %error, "log housekeeping failed, retrying later");
        }
    }
}
