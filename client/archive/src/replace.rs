//! Takes a log back: replaces it by a restore from the archive, with its current settings.
//!
//! 1. The last ledger is closed, so that only a takeover can add a record.
//! 2. Every record of the log is [compared](comparison) with the archive, which gets those that it lacks.
//! 3. Every record of the [plan](decision) is read back.
//! 4. One transaction puts a locked, empty log with the settings in the place of the old one, provided that nothing but a
//!    trim has changed that since step 1.
//! 5. The old segments are deleted, and the [restore](crate::restore) copies the records.
//!
//! Nothing is deleted before step 4, and step 5 needs only the new log. So after a crash, another process either begins
//! again or [continues](Replacement::unfinished).

use std::ops::Range;
use std::time::SystemTime;

use futures::stream::TryStreamExt;
use inkfast::internal::{Branch, LogIdentity, Origin};
use inkfast::ledger::LedgerMetadata;
use inkfast::{Client, Error, Log, LogOptions};
use inkfast_catalog::backup::SavedLog;
use inkfast_catalog::settings::StoredOrigin;
use inkfast_protocol::log::{LogMetadata, Positions, VersionedLog};

use crate::Archive;
use crate::archiver::Archiver;
use crate::lineage::Lineage;
use crate::names::folder_id;
use crate::restore::{Restore, RestorePlan};
use crate::restore_all::{has_id, options};
use crate::trims::TrimNotes;

use comparison::first_unarchived;
use decision::{Decision, Facts, decide};

mod comparison;
mod decision;
mod unfinished;

/// How often the transaction is tried, because of trims or unknown outcomes.
const TRIES_MAX: usize = 16;

/// Where the records of a restore begin or end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// At this position.
    Position(u64),
    /// At the first record with this or a later original time.
    Time(SystemTime),
}

/// The records that a log is to have.
#[derive(Clone, Debug, Default)]
pub struct Target {
    /// The id of the archived log that has them, if that is not the log itself.
    pub id: Option<String>,
    /// Which of two histories counts.
    pub branch: Option<Branch>,
    /// The first record. By default, that is the oldest archived one, or with `before` the log's first one.
    pub from: Option<Bound>,
    /// The first record not to restore.
    pub before: Option<Bound>,
    /// The replication and the placement, if they are not to stay.
    pub options: Option<LogOptions>,
}

/// What a replacement does to a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preview {
    /// The first position, and the one after the last record.
    pub positions: Range<u64>,
    /// The number of records that the log has afterwards.
    pub records: u64,
    /// How many of them it lacks now.
    pub added: u64,
    /// How many of its present records are only in the archive afterwards.
    pub removed: u64,
    /// Whether the log begins later than wanted, because the archive lacks the records just before its first one.
    pub follows_hole: bool,
}

/// The replacement of a log that has not been changed yet.
pub struct Replacement<'a> {
    client: &'a Client,
    archive: &'a Archive,
    log: Log,
    target: Target,
    /// The log as it was found. Any other change than a trim ends the replacement.
    found: LogMetadata,
    identity: LogIdentity,
    origin: Option<Origin>,
    /// The log's last ledger as it was found, unless that was deleted.
    pub last_ledger: Option<LedgerMetadata>,
}

impl Preview {
    /// Returns whether the log has exactly these records already.
    pub const fn changes_nothing(&self) -> bool {
        self.added == 0 && self.removed == 0
    }
}

impl<'a> Replacement<'a> {
    /// Reads the log, and changes nothing. `client` must be an admin without an archive.
    pub async fn new(
        client: &'a Client,
        archive: &'a Archive,
        name: &str,
        target: Target,
    ) -> Result<Self, Error> {
        let log = client.log(name);
        let found = read_log(client, name).await?.value;
        if found.restoring.is_some() {
            return Err(Error::Restoring(name.to_owned()));
        }
        let saved = client.catalog().saved_log(name, &found).await?;
        if saved.has_only_other_archives(archive.id().await?) {
            return Err(Error::Invalid(format!(
                "log {name} is archived, but not in {archive}: pass the URL of its archive, or first copy it to this one \
                 with `inkfast archive copy`"
            )));
        }
        let last_ledger = client.catalog().existing_ledger(found.last().ledger).await?;
        Ok(Self {
            client,
            archive,
            target,
            identity: log.identity(found.id)?,
            origin: log.origin(found.id).await?,
            last_ledger: last_ledger.map(|ledger| ledger.value),
            found,
            log,
        })
    }

    /// Returns what the replacement will do, as far as the end of the log is known. It changes nothing.
    pub async fn preview(&self) -> Result<Preview, Error> {
        let positions = self.log.positions().await?;
        let mut lineage = self.lineage().await?;
        let source = self.source().await?;
        // The searches by time read objects, so they come before the lineage gets those that do not exist yet.
        let bounds = self.bounds(&lineage, &source).await?;
        lineage.assume(&self.identity, positions.ranges());
        Ok(self.decide(&lineage, &source, bounds, &positions).await?.preview)
    }

    /// Makes the log begin where a preview has shown, even if it is trimmed meanwhile.
    pub const fn begin_at(&mut self, preview: &Preview) {
        self.target.from = Some(Bound::Position(preview.positions.start));
    }

    /// Carries out steps 1 to 4, and reports each. Returns no restore if the log has the records already.
    ///
    /// This fences the writer of [`last_ledger`](Self::last_ledger), and no later one.
    pub async fn begin(
        self,
        report: impl Fn(&'static str),
    ) -> Result<(Preview, Option<Restore>), Error> {
        if let Some(last) = self.last_ledger.as_ref().filter(|last| last.entry_count().is_none()) {
            report("closing the last segment");
            self.client.recover_ledger(last.ledger).await.map_err(|error| match error {
                Error::LedgerDeleted(_) | Error::LedgerNotFound(_) => self.changed(),
                error => error,
            })?;
        }
        let positions = self.log.positions().await?;
        // The positions are those of the found log only if it is unchanged after they were read.
        self.current().await?;

        report("archiving the log");
        let lineage = self.archive_all(&positions).await?;
        let source = self.source().await?;
        let bounds = self.bounds(&lineage, &source).await?;
        let decision = self.decide(&lineage, &source, bounds, &positions).await?;
        if decision.preview.changes_nothing() {
            return Ok((decision.preview, None));
        }

        report("reading the archive");
        for range in decision.plan.ranges() {
            let mut batches = decision.plan.source.read(self.archive, range.clone());
            while batches.try_next().await?.is_some() {}
        }

        report("replacing the log");
        // If the archive refuses the note, the old log must still exist.
        self.archive.note_planned_gap(self.log.name(), &decision.plan).await?;
        let log = self.swap(&decision).await?;
        let restore = Restore::begin(self.client, self.archive, log, decision.plan, None).await?;
        // A complete log can only be another process's work.
        Ok((decision.preview, Some(restore.ok_or_else(|| self.changed())?)))
    }

    /// Gives the archive the records that it lacks, and returns its state once it has returned all of them.
    async fn archive_all(&self, positions: &Positions) -> Result<Lineage, Error> {
        let compare = async |lineage: &Lineage, from| {
            // The cluster has the newest history, if there are two.
            let source = lineage.source(&self.identity, Some(Branch::Newest));
            first_unarchived(&self.log, (self.archive, &source), positions, from).await
        };
        let first_missing = compare(&self.lineage().await?, 0).await?.unwrap_or(positions.end);
        // Even without a record to copy, this notes the log's trim and gap.
        Archiver::copy_from(self.client, self.archive, self.log.name(), first_missing).await?;

        let lineage = self.lineage().await?;
        match compare(&lineage, first_missing).await? {
            None => Ok(lineage),
            Some(position) => Err(Error::Invalid(format!(
                "the archive does not return the record at position {position} of log {}, although that was just \
                 copied: run `inkfast archive check`",
                self.log.name()
            ))),
        }
    }

    /// Commits step 4, and returns the handle of the new log.
    async fn swap(&self, decision: &Decision) -> Result<Log, Error> {
        let mut log = self.log.clone();
        for attempt in 0..TRIES_MAX {
            let current = read_log(self.client, self.log.name()).await?;
            // An attempt with an unknown outcome may have succeeded. `Restore::begin` checks whose restore this is.
            if attempt > 0 && current.value.restoring.is_some() {
                return Ok(log);
            }
            if !current.value.is_replaceable_after(&self.found) {
                return Err(self.changed());
            }

            let mut saved = self.saved().await?;
            for position in saved.cursors.values_mut() {
                *position = decision.cursor_max.min(*position);
            }
            log = log.with_options(options(Some(&saved), self.target.options));
            if create_in_place_of(&log, &current, &decision.plan, &saved).await? {
                return Ok(log);
            }
        }
        Err(Error::TimedOut { what: format!("replacing log {}", self.log.name()) })
    }

    async fn decide(
        &self,
        lineage: &Lineage,
        source: &LogIdentity,
        (from, before): (Option<u64>, Option<u64>),
        positions: &Positions,
    ) -> Result<Decision, Error> {
        decide(&Facts {
            lineage,
            log: &self.identity,
            saved: &self.saved().await?,
            positions,
            source,
            branch: self.target.branch,
            from,
            before,
            notes: &TrimNotes::read(self.archive, lineage, source).await?,
            noted_position: self.archive.noted_position(self.log.name()).await?,
        })
    }

    /// Returns the log as it is now. Fails if anything but a trim has changed it.
    async fn current(&self) -> Result<VersionedLog, Error> {
        let current = read_log(self.client, self.log.name()).await?;
        if current.value.is_replaceable_after(&self.found) {
            Ok(current)
        } else {
            Err(self.changed())
        }
    }

    async fn saved(&self) -> Result<SavedLog, Error> {
        saved_settings(self.client, self.log.name(), &self.found).await
    }

    /// Lists the log, the other logs that have had its name, and their origins.
    async fn lineage(&self) -> Result<Lineage, Error> {
        let namesakes = self.archive.logs(self.log.name()).await?;
        let mut lineage = Lineage::read(self.archive, &namesakes).await?;
        lineage.add(self.archive, &self.identity, self.origin.clone()).await?;
        lineage.check_origins()?;
        Ok(lineage)
    }

    /// Returns the archived log whose records are restored.
    async fn source(&self) -> Result<LogIdentity, Error> {
        let Some(id) = self.target.id.as_ref().filter(|id| !has_id(&self.identity, id)) else {
            return Ok(self.identity.clone());
        };
        let namesakes = self.archive.logs(self.log.name()).await?;
        match &Vec::from_iter(namesakes.iter().filter(|log| has_id(log, id)))[..] {
            [log] => Ok(LogIdentity::clone(log)),
            _ => Err(Error::Invalid(format!(
                "pass one of the logs that have had the name {} as --id: {}",
                self.log.name(),
                Vec::from_iter(namesakes.iter().map(folder_id)).join(", ")
            ))),
        }
    }

    /// Returns the positions of the target's bounds.
    async fn bounds(
        &self,
        lineage: &Lineage,
        source: &LogIdentity,
    ) -> Result<(Option<u64>, Option<u64>), Error> {
        let position_of = async |bound| match bound {
            None => Ok(None),
            Some(Bound::Position(position)) => Ok(Some(position)),
            Some(Bound::Time(time)) => self.position_at(lineage, source, time).await.map(Some),
        };
        Ok((position_of(self.target.from).await?, position_of(self.target.before).await?))
    }

    /// Returns the position of the first record at or after a time. The bookies have the original times of the log's own
    /// records, which may not be archived yet. Only the archive has those of trimmed and of restored records.
    async fn position_at(
        &self,
        lineage: &Lineage,
        source: &LogIdentity,
        time: SystemTime,
    ) -> Result<u64, Error> {
        if *source == self.identity && self.target.branch.and_then(Branch::epoch).is_none() {
            let position = self.log.position_at(time).await?;
            let restored_end = self.origin.as_ref().map_or(0, |origin| origin.end);
            if position > restored_end.max(self.log.first().await?) {
                return Ok(position);
            }
        }
        lineage.position_at(self.archive, (source, self.target.branch), time).await
    }

    fn changed(&self) -> Error {
        Error::Invalid(format!(
            "log {} has changed meanwhile, so this command has deleted nothing: stop its writers and standbys, and \
             repeat the command",
            self.log.name()
        ))
    }
}

/// Returns the settings that the replacement of a log gets.
async fn saved_settings(client: &Client, name: &str, log: &LogMetadata) -> Result<SavedLog, Error> {
    let mut saved = client.catalog().saved_log(name, log).await?;
    saved.keep_archives();
    saved.check_fits_one_transaction()?;
    Ok(saved)
}

/// Tries once to commit step 4. Returns whether that is known to have succeeded.
async fn create_in_place_of(
    log: &Log,
    current: &VersionedLog,
    plan: &RestorePlan,
    saved: &SavedLog,
) -> Result<bool, Error> {
    let stored = plan.origin.to_stored(log.name());
    let origin = StoredOrigin { planned_end: Some(plan.planned_end()), ..stored };
    let start = (plan.positions().start, plan.state());
    log.create_for_restore(start, origin, Some(saved), Some(current)).await
}

async fn read_log(client: &Client, name: &str) -> Result<VersionedLog, Error> {
    let log = client.catalog().log(name).await?.filter(|log| !log.value.deleting);
    log.ok_or_else(|| Error::LogNotFound(name.to_owned()))
}
