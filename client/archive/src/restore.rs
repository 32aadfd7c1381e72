//! Creates a log from its archived records, at their positions.
//!
//! The restore is a [state of the log](inkfast_protocol::log::Restoring), and each step is decided from the log as it
//! is. So the process can be killed at any point, and another one continues:
//!
//! 1. The archive gets a [note of the gap](crate::gaps). Then one transaction creates the log, with the restore state, the lock and its origin.
//! 2. For each range of the [`plan`], an empty segment is put at its start. The restore takes the log over, and appends.
//! 3. One transaction removes the restore state, fixes the end of the link to the origin, and extends the next writer's gap.
//!
//! Every change is conditional on the epoch that this process has last seen. Of two restores, one is therefore fenced.
//!
//! The *lock* refuses all other writers. The *link* names the origin, and the position up to which the log shares its
//! records.

use std::ops::Range;
use std::pin::pin;
use std::time::Duration;

use futures::stream::TryStreamExt;
use inkfast::internal::Branch;
use inkfast::ledger::LedgerId;
use inkfast::{Client, Error, Log, LogWriter, Record};
use inkfast_catalog::backup::SavedLog;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::VersionedLedger;
use inkfast_protocol::log::{LogMetadata, LogTransaction, Restoring, VersionedLog};
use inkfast_protocol::writer::CasOutcome;
use inkfast_text::shell::CommandLine;
use tokio::time::timeout;

use crate::Archive;
use crate::index::is_gap;
use crate::names::folder_id;

pub use plan::RestorePlan;
pub(crate) use plan::{Ending, POSITION_MAX};

mod plan;

/// How many steps in a row may fail to advance the log, because of conflicts or unknown outcomes.
const TRIES_MAX: usize = 16;
/// How long an interrupted restore waits for the bookies.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The restore of a log that has been created.
pub struct Restore {
    /// What it copies.
    pub plan: RestorePlan,
    /// A client with an admin certificate.
    client: Client,
    log: Log,
    id: LedgerId,
    /// The log's epoch, as it was found or as this restore has left it.
    epoch: LedgerId,
    writer: Option<LogWriter>,
}

impl Restore {
    /// Creates the log, or finds the unfinished one that the plan continues. Returns `None` if a complete log has the
    /// name. `client` must be an admin, and `log` its handle with the options for the new log. `saved` has the log's
    /// settings from a backup.
    pub async fn begin(
        client: &Client,
        archive: &Archive,
        log: Log,
        mut plan: RestorePlan,
        saved: Option<&SavedLog>,
    ) -> Result<Option<Self>, Error> {
        let catalog = client.catalog();
        let first = plan.positions().start;
        let mut has_created_log = false;
        for _ in 0..TRIES_MAX {
            // Each change of the log is followed by another read, which shows whether it has succeeded.
            let Some(current) = catalog.log(log.name()).await? else {
                catalog.check_absence_of_log().await?;
                archive.note_planned_gap(log.name(), &plan).await?;
                let origin = plan.origin.to_stored(log.name());
                has_created_log =
                    log.create_for_restore((first, plan.state()), origin, saved, None).await?;
                continue;
            };
            if current.value.deleting {
                log.finish_deletion(current.value.id).await?;
                continue;
            }
            if current.value.restoring.is_none() {
                return Ok(None);
            }

            plan.check_continues(&log, &current.value).await?;
            plan.adopt_from(client, &log, current.value.id).await?;
            if !has_created_log {
                archive.note_planned_gap(log.name(), &plan).await?;
            }
            if let Some(saved) = saved {
                // If this call has created the log, the first settings were stored with it, and are skipped here.
                match catalog.restore_settings((log.name(), &current), saved, has_created_log).await
                {
                    Err(error) if Error::from(error.clone()).is_conflict() => continue,
                    restored => restored?,
                }
            }

            let client = client.clone();
            let LogMetadata { id, epoch, .. } = current.value;
            return Ok(Some(Self { plan, client, log, id, epoch, writer: None }));
        }
        Err(stalled(&log))
    }

    /// Copies the remaining records, and ends the restore. Calls `report` with the number of records copied so far.
    /// Returns false if `stop` completes before the copy does.
    ///
    /// If the future is cancelled instead, the restore may not know the log's epoch, and is then fenced.
    pub async fn run(
        &mut self,
        archive: &Archive,
        mut report: impl FnMut(u64),
        stop: impl Future,
    ) -> Result<bool, Error> {
        let mut stop = pin!(stop);
        // `tries` counts the consecutive iterations in which `furthest_end` has not advanced.
        let mut furthest_end = 0;
        let mut tries = 0;
        while tries < TRIES_MAX {
            let current = self.read_log().await?;
            // Without a restore state, the restore has ended, perhaps by a commit whose outcome was unknown.
            let Some(state) = current.value.restoring else {
                self.check_complete().await?;
                return Ok(true);
            };

            // Only a closed ledger tells how far the copy has got. `None` means that the log must be read again.
            let Some((last_ledger, entry_count)) = self.close_last_ledger(&current).await? else {
                tries += 1;
                continue;
            };
            let copied_end = current.value.copied_end(entry_count);
            // If the records end outside the plan, another process has written them.
            if !self.plan.reaches(copied_end) {
                return Err(self.fenced());
            }
            if copied_end > furthest_end {
                furthest_end = copied_end;
                tries = 0;
            } else {
                tries += 1;
            }
            report(self.plan.records_before(copied_end));

            let Some(range) = self.plan.next_range(copied_end) else {
                if self.commit_end(&current, &last_ledger, copied_end, None).await? {
                    return Ok(true);
                }
                continue;
            };

            // A writer begins after the last segment, but leaves a gap if an admin has forced that segment's end.
            let writer_begins_at_range = current.value.last().first + entry_count == range.start
                && last_ledger.value.forced_end.is_none();
            if !writer_begins_at_range || state != self.plan.state() {
                // Store this plan's state, and put an empty segment at the start of the range.
                let unfinished =
                    LogMetadata { restoring: Some(self.plan.state()), ..current.value.clone() };
                let change =
                    self.continue_at(&current, unfinished, &last_ledger, range.start).await?;
                self.commit(&change, ChangeDetails::based_on(&last_ledger)).await?;
                continue;
            }

            let writer = self.writer.insert(self.log.take_over_for_restore(self.epoch).await?);
            self.epoch = LedgerId::new(writer.epoch()).expect("an epoch is the id of a ledger");
            tokio::select! {
                biased;
                _ = &mut stop => return Ok(false),
                // A fence need not mean a takeover, because any client may recover the ledger. The next iteration
                // rereads the log, and fails if it has another writer.
                copied = copy(archive, &self.plan, writer, range, &mut report) => match copied {
                    Err(Error::Fenced(_) | Error::Unknown { .. }) => {}
                    copied => copied?,
                },
            }
        }
        Err(stalled(&self.log))
    }

    /// Lets other writers take over a log whose restore is unfinished. Such a takeover ends the restore, and leaves a
    /// gap.
    pub async fn unlock(&mut self) -> Result<(), Error> {
        let mut confirmed_end = 0;
        if let Some(writer) = self.writer.take() {
            // If the close fails, `try_unlock` recovers the ledger.
            let _ = timeout(CLOSE_TIMEOUT / 2, writer.close()).await;
            confirmed_end = writer.confirmed_end();
        }

        for _ in 0..TRIES_MAX {
            let is_unlocked = self.try_unlock(confirmed_end).await?;
            if is_unlocked {
                return Ok(());
            }
        }
        Err(stalled(&self.log))
    }

    /// Returns the name of the new log.
    pub fn name(&self) -> &str {
        self.log.name()
    }

    /// Makes one attempt to close the log's last ledger and to admit other writers. Returns whether the log is known to
    /// be unlocked. `confirmed_end` is the position after the last record that the restore's writer has confirmed, or 0
    /// without a writer.
    async fn try_unlock(&self, confirmed_end: u64) -> Result<bool, Error> {
        let current = self.read_log().await?;
        // A restore that has ended holds no lock.
        let Some(state) = current.value.restoring else { return Ok(true) };
        let unlocked_state = Some(Restoring { is_locked: false, ..state });

        let close_outcome = timeout(CLOSE_TIMEOUT, self.close_last_ledger(&current)).await;
        let Ok(Ok(closed)) = close_outcome else {
            // The close has failed or timed out.
            return self.unlock_without_bookies(current, confirmed_end, unlocked_state).await;
        };
        // `None` means that the log must be read again.
        let Some((last_ledger, entry_count)) = closed else { return Ok(false) };

        let copied_end = current.value.copied_end(entry_count);
        // If the records end outside the plan, another process has written them.
        if !self.plan.reaches(copied_end) {
            return Ok(false);
        }
        self.commit_end(&current, &last_ledger, copied_end, unlocked_state).await
    }

    /// Admits other writers to a log whose last ledger cannot be closed, by storing the unlocked state `restoring`.
    /// Returns whether that change is known to have succeeded. Fails unless the gap of the next takeover skips all
    /// archived positions.
    async fn unlock_without_bookies(
        &self,
        VersionedLog { version, value: log }: VersionedLog,
        confirmed_end: u64,
        restoring: Option<Restoring>,
    ) -> Result<bool, Error> {
        // The length of the last segment is unknown, so only its records before `confirmed_end` count.
        let end_of_earlier_segments = log.copied_end(0);
        let end = confirmed_end.max(end_of_earlier_segments);
        // `last_segment_at` returns a position after `end` if a single gap would not skip far enough.
        if !self.plan.reaches(end) || self.plan.last_segment_at(end, Ending::Gap) != end {
            let why = "the bookies do not respond, and a writer might reuse archived positions";
            return Err(Error::NotEnoughBookies(why.to_owned()));
        }
        // Record up to which position the log shares its origin's records.
        let origin = Some(self.plan.link(end).to_stored(self.name()));
        let log = Some(LogMetadata { restoring, ..log });
        let change = LogTransaction { version: Some(version), log, ledgers: Vec::new() };
        self.commit(&change, ChangeDetails { origin, ..ChangeDetails::default() }).await
    }

    /// Ends the restore after the records before `copied_end`. If `restoring` is set, the restore is only interrupted,
    /// and can be continued. Returns false if the log must be read again.
    async fn commit_end(
        &self,
        current: &VersionedLog,
        last_ledger: &VersionedLedger,
        copied_end: u64,
        restoring: Option<Restoring>,
    ) -> Result<bool, Error> {
        let ending = if restoring.is_some() { Ending::Gap } else { self.plan.ending };
        let position = self.plan.last_segment_at(copied_end, ending);

        // The log needs an empty segment at `position`, unless it ends there already. An end that an admin has forced
        // does not count, because a gap follows it.
        let log_end =
            last_ledger.value.entry_count().map(|count| current.value.last().first + count);
        let ends_at_position = log_end == Some(position) && last_ledger.value.forced_end.is_none();
        let log = current.value.clone();
        let mut change = if ends_at_position {
            LogTransaction { version: Some(current.version), log: Some(log), ledgers: Vec::new() }
        } else {
            self.continue_at(current, log, last_ledger, position).await?
        };

        // The next writer leaves a gap only if `restored` stays set.
        change.log = change.log.map(|log| match ending {
            Ending::Gap => LogMetadata { restoring, ..log },
            Ending::NoGap => LogMetadata { restoring, restored: None, ..log },
            Ending::Seal { .. } => LogMetadata { restoring, restored: None, ..log }.with_seal(),
        });
        // Record up to which position the log shares its origin's records.
        let origin = Some(self.plan.link(copied_end).to_stored(self.name()));
        self.commit(&change, ChangeDetails { origin, ..ChangeDetails::based_on(last_ledger) }).await
    }

    /// Returns the transaction that gives the log this metadata, and an empty last segment at a position. The
    /// transaction is conditional on the version of `current`.
    async fn continue_at(
        &self,
        current: &VersionedLog,
        log: LogMetadata,
        last_ledger: &VersionedLedger,
        position: u64,
    ) -> Result<LogTransaction, Error> {
        let new_ledger_id = self.client.catalog().next_ledger_id().await?;
        let ensemble = &last_ledger.value.last_fragment().ensemble;
        let now_ms = self.client.bookies().checked_time_ms(ensemble).await;
        let (log, ledgers) = log.continued_at(position, last_ledger, new_ledger_id, now_ms);
        Ok(LogTransaction { version: Some(current.version), log: Some(log), ledgers })
    }

    /// Returns whether a change is known to have succeeded.
    async fn commit(&self, change: &LogTransaction, details: ChangeDetails) -> Result<bool, Error> {
        let outcome = self.client.catalog().commit_log(self.name(), change, &details).await;
        match outcome.map_err(Error::from) {
            Err(error) if error.is_conflict() => Ok(false),
            outcome => Ok(matches!(outcome?, CasOutcome::Won(_))),
        }
    }

    /// Reads the log. Fails if another process has taken it over or deleted it.
    async fn read_log(&self) -> Result<VersionedLog, Error> {
        let known = self.client.catalog().log_of_writer(self.name(), self.epoch).await?;
        known.filter(|it| !it.value.deleting).ok_or_else(|| self.fenced())
    }

    /// Recovers the last ledger unless it is closed, and returns it with the number of its records. Returns `None` if
    /// the log has changed.
    async fn close_last_ledger(
        &self,
        current: &VersionedLog,
    ) -> Result<Option<(VersionedLedger, u64)>, Error> {
        let catalog = self.client.catalog();
        let ledger_id = current.value.last().ledger;
        let mut last = catalog.existing_ledger(ledger_id).await?;
        // A ledger has an entry count only once it is closed.
        if last.as_ref().is_some_and(|last| last.value.entry_count().is_none()) {
            match self.client.recover_ledger(ledger_id).await {
                // A missing ledger is handled below.
                Ok(_) | Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {}
                Err(error) => return Err(error),
            }
            last = catalog.existing_ledger(ledger_id).await?;
        }

        match last {
            Some(last) => Ok(last.value.entry_count().map(|count| (last, count))),
            // A change of the log since it was read may explain why the ledger is gone.
            None if self.read_log().await?.version != current.version => Ok(None),
            None => Err(Error::LedgerDeleted(ledger_id)),
        }
    }

    /// Fails unless the log has all planned records. A missing restore state does not prove that, because a trim of an
    /// unlocked log removes the state too.
    async fn check_complete(&self) -> Result<(), Error> {
        let origin = self.log.origin(self.id).await?;
        let complete_link = self.plan.link(self.plan.positions().end);
        if origin != Some(complete_link) {
            return Err(self.fenced());
        }
        Ok(())
    }

    fn fenced(&self) -> Error {
        Error::Fenced(format!("log {}", self.name()))
    }
}

impl RestorePlan {
    /// If the unfinished log with this id has replaced another one, finishes that deletion, and adopts the planned end.
    pub(crate) async fn adopt_from(
        &mut self,
        client: &Client,
        log: &Log,
        id: LedgerId,
    ) -> Result<(), Error> {
        if let Some(planned_end) = log.planned_end(id).await? {
            log.delete_replaced(id).await?;
            let first_ledger = client.catalog().first_ledger_since_restore().await?;
            let may_be_rolled_back = first_ledger.is_some_and(|first| id < first);
            self.adopt(planned_end, may_be_rolled_back);
        }
        Ok(())
    }

    /// Fails unless this plan continues the restore of an unfinished log.
    pub(crate) async fn check_continues(
        &self,
        log: &Log,
        unfinished: &LogMetadata,
    ) -> Result<(), Error> {
        let origin = log.origin(unfinished.id).await?;
        let first = unfinished.first();
        // A restore creates the log together with its origin, so a missing origin means that the log was deleted.
        let (Some(origin), Some(state)) = (origin, unfinished.restoring) else {
            return Err(Error::LogDeleted(log.name().to_owned()));
        };
        // A replacement may have removed the later records on purpose, so no other restore moves its end or unlocks it.
        let is_same_replacement = self.is_replacement
            && self.continues(first, state, &origin)
            && state.end == self.positions().end;
        if !is_same_replacement && log.planned_end(unfinished.id).await?.is_some() {
            return Err(Error::Invalid(format!(
                "log {} is being replaced: if that has stopped, finish it with `{}`",
                log.name(),
                CommandLine::new("archive restore")
                    .arg("URL")
                    .arg(log.name())
                    .flag("--replace")
                    .option("--from", first)
                    .option("--before", state.end)
            )));
        }
        let missing = first..self.index.positions().start;
        if !is_same_replacement && !missing.is_empty() && !is_gap(&missing) {
            return Err(Error::Invalid(format!(
                "log {} is an unfinished restore from position {first}, which the archive no longer has: delete it, and \
                 repeat the command",
                log.name()
            )));
        }
        if self.continues(first, state, &origin) {
            return Ok(());
        }

        // The log belongs to another restore. The error shows the command that continues that one.
        let command = CommandLine::new("archive restore")
            .arg("URL")
            .arg(&origin.log.name)
            .option("--as", log.name())
            .option("--id", folder_id(&origin.log))
            .option("--from", first);
        let command = match origin.branch {
            None => command,
            Some(Branch::Newest) => command.flag("--newest"),
            Some(Branch::Of(epoch)) => command.option("--epoch", epoch),
        };
        Err(Error::Invalid(format!(
            "log {} exists, as an unfinished restore of other records: continue that with `{command}`, or delete the log",
            log.name()
        )))
    }
}

/// Appends the archived records of a range, and closes the writer.
async fn copy(
    archive: &Archive,
    plan: &RestorePlan,
    writer: &LogWriter,
    range: Range<u64>,
    report: &mut impl FnMut(u64),
) -> Result<(), Error> {
    // The writer starts at another position if an admin has forced the end of the previous segment, which leaves a gap.
    // In that case, copy nothing: the next step of the restore removes the gap.
    let writer_position = writer.flush().await?;
    if writer_position == range.start {
        let mut batches = plan.source.read(archive, range);
        while let Some(batch) = batches.try_next().await? {
            let batch_end = batch.last().map(|last| last.position + 1);
            for Record { position, bytes, .. } in batch {
                // The confirmation need not be awaited: if this append fails, the later appends and the close fail too.
                let appended_at = writer.append(bytes).await?.position();
                assert_eq!(appended_at, position, "a restored record has got another position");
            }
            if let Some(batch_end) = batch_end {
                report(plan.records_before(batch_end));
            }
        }
    }
    writer.flush().await?;
    writer.close().await?;
    Ok(())
}

fn stalled(log: &Log) -> Error {
    Error::TimedOut { what: format!("changing log {}", log.name()) }
}
