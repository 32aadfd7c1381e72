//! Restores all logs of a lost cluster, with the settings from a backup of its metastore.
//!
//! 1. For each name in the archive or the backup, the [`facts`] are gathered, and give a [`decision`].
//! 2. The [epochs](crate::epochs) are raised. The ACLs are restored, so that no client finds a log that it may not use.
//! 3. All logs are created and locked, so that no application takes one for new.
//! 4. The logs are [copied](crate::restore), several at a time.
//!
//! A log that fails does not stop the others. A later run continues the unfinished logs, and leaves the rest alone.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::mem;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use futures::future::FutureExt;
use futures::stream::{self, StreamExt};
use inkfast::internal::{Branch, LogIdentity};
use inkfast::{Client, Error, LogOptions};
use inkfast_catalog::backup::Backup;

use crate::Archive;
use crate::archiver::Pattern;
use crate::epochs::UsedIds;
use crate::names::folder_id;
use crate::restore::Restore;

pub use choice::has_id;
pub(crate) use choice::is_trimmed_by_program;
pub(crate) use decision::options;
use decision::{Decision, Job, decide};
use facts::{Facts, Live, Shared};
pub use namesakes::{DeletedLog, Namesakes};

mod choice;
mod decision;
mod facts;
#[cfg(test)]
mod golden;
mod later_records;
mod namesakes;

/// How many logs are planned or copied at once. Each takes up to three times the size of an object in memory.
const LOGS_MAX: usize = 16;
/// How many logs are created at once.
const CREATIONS_MAX: usize = 128;

/// What to restore.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The names of the logs. None stands for all.
    pub patterns: Vec<Pattern>,
    /// The id of the archived log, if it is not to be the newest one.
    pub id: Option<String>,
    /// The first position not to restore.
    pub before: Option<u64>,
    /// The time of the first record not to restore.
    pub until: Option<SystemTime>,
    /// Which of two histories counts.
    pub branch: Option<Branch>,
    /// Whether logs begin where the backup says, even if that trim may depend on a snapshot that is not restored.
    pub trims_from_backup: bool,
    /// The replication and the placement, if they are not to be those of the backup.
    pub options: Option<LogOptions>,
}

/// The result for one name.
#[derive(Clone, Debug)]
pub enum Outcome {
    /// The log is to be restored.
    Planned(Summary),
    /// The log is complete.
    Restored(Summary),
    /// The cluster has the log already. It may lack something that this restore would have given it.
    Present(Option<&'static str>),
    /// The cluster has the log already, with records that the selected end excludes.
    HasLaterRecords,
    /// The log was deleted before the backup.
    Deleted,
    /// The log is not restored, or is unfinished.
    Failed(Error),
}

/// What a restored log has.
#[derive(Clone, Debug)]
pub struct Summary {
    /// The archived log.
    pub source: LogIdentity,
    /// The log that it was restored from, if that has the same name and later records.
    pub longer_origin: Option<LogIdentity>,
    /// Whether the backup has a trim that is newer than the last archived record, and the archive has no notes of the
    /// log's trims, or lacks the records from the last justified one. The log may then have no complete snapshot.
    pub may_lack_snapshot: bool,
    /// The first position in the backup, if the log begins earlier because that trim may depend on a later snapshot.
    pub omitted_trim: Option<u64>,
    /// Whether a hole in the archive has moved the first position beyond that of the last restored trim.
    pub is_cut_by_hole: bool,
    /// Whether the selected position or time leaves the log without records, although the archive has later ones.
    pub ends_too_early: bool,
    /// Whether the archive has no record of the log, although the backup shows that it had some, or had a writer.
    pub is_unarchived: bool,
    /// What the folders of the log's name and of its origins have that could not be used.
    pub warnings: Vec<String>,
    /// The first position, and the one after the last record.
    pub positions: Range<u64>,
    /// The number of records.
    pub records: u64,
    /// The time of the last archived record. None if there is none, or if it cannot be read.
    pub time: Option<SystemTime>,
    /// Whether the log has its settings from the backup.
    pub has_settings: bool,
    /// Whether the log is sealed.
    pub is_sealed: bool,
    /// Whether a gap follows the last record.
    pub has_gap: bool,
}

/// The restore of many logs.
pub struct RestoreAll<'a> {
    client: &'a Client,
    archive: &'a Archive,
    backup: Option<&'a Backup>,
    /// The result so far for each name.
    pub outcomes: BTreeMap<String, Outcome>,
    /// The other logs that have had these names, which the user may want instead.
    pub passed_over: BTreeMap<String, Namesakes>,
    /// Why epochs may be lower than in an earlier cluster, if the run could not raise them.
    pub epoch_warning: Option<String>,
    used_ids: UsedIds,
    /// Whether the selection has all names.
    is_whole: bool,
    jobs: Vec<Job>,
}

/// What the plan has found for one name.
struct Examined {
    decision: Decision,
    has_later_records: bool,
    used_ids: UsedIds,
    passed_over: Option<Namesakes>,
}

impl<'a> RestoreAll<'a> {
    /// Decides what to do with each name, and changes nothing. Reports how many of the names are done. `client` must be an
    /// admin.
    pub async fn plan(
        (client, archive, backup): (&'a Client, &'a Archive, Option<&'a Backup>),
        selection: &Selection,
        report: impl Fn(usize, usize),
    ) -> Result<Self, Error> {
        let contents = &archive.contents(None).await?;
        let mut names = BTreeSet::from_iter(contents.logs.iter().map(|log| log.name.clone()));
        if let Some(backup) = backup {
            names.extend(backup.logs.keys().cloned());
        }
        let patterns = &selection.patterns;
        names.retain(|name| patterns.is_empty() || patterns.iter().any(|it| it.matches(name)));
        let total = names.len();

        // Report every unreadable folder as a failure, whatever the patterns are: it may belong to a selected log.
        let mut outcomes = BTreeMap::new();
        for (path, error) in &contents.unreadable {
            outcomes.insert(path.clone(), Outcome::Failed(error.clone()));
        }

        let cluster = client.cluster_id();
        let shared = Shared { cluster, archive: archive.id().await?, contents, backup, selection };
        let plan_name = |name: String| {
            async move { (examine(client, archive, shared, &name).await, name) }.boxed()
        };
        let plans = stream::iter(Vec::from_iter(names.into_iter().map(plan_name)));
        let mut plans = plans.buffer_unordered(LOGS_MAX);
        let mut used_ids = UsedIds::default();
        for log in &contents.logs {
            used_ids.add_log(log);
        }
        if let Some(backup) = backup {
            used_ids.add_backup(backup);
        }

        let mut restore_all = Self {
            client,
            archive,
            backup,
            outcomes,
            passed_over: BTreeMap::new(),
            epoch_warning: None,
            used_ids,
            is_whole: patterns.is_empty() || patterns.iter().any(Pattern::is_any),
            jobs: Vec::new(),
        };
        let mut done = 0;
        while let Some((examined, name)) = plans.next().await {
            match examined {
                Ok(examined) => restore_all.add(name, examined),
                Err(error) => {
                    restore_all.outcomes.insert(name, Outcome::Failed(error));
                }
            }
            done += 1;
            report(done, total);
        }
        Ok(restore_all)
    }

    /// Adds the decision about a name to the plan.
    fn add(&mut self, name: String, examined: Examined) {
        self.used_ids.merge(examined.used_ids);
        let outcome = match examined.decision {
            Decision::Ignore => return,
            Decision::Deleted => Outcome::Deleted,
            Decision::Present | Decision::Lacks(_) if examined.has_later_records => {
                Outcome::HasLaterRecords
            }
            Decision::Present => Outcome::Present(None),
            Decision::Lacks(what) => Outcome::Present(Some(what)),
            Decision::Occupied => Outcome::Failed(occupied(examined.passed_over.as_ref())),
            Decision::Restore(job) => {
                let summary = job.summary.clone();
                self.jobs.push(*job);
                Outcome::Planned(summary)
            }
        };
        if let Some(namesakes) = examined.passed_over {
            self.passed_over.insert(name.clone(), namesakes);
        }
        self.outcomes.insert(name, outcome);
    }

    /// Carries the plans out. Reports how many of the records are copied. If it is cancelled, the unfinished logs stay
    /// locked.
    pub async fn run(&mut self, report: impl Fn(u64, u64) + Sync) -> Result<(), Error> {
        let client = self.client;
        let jobs = mem::take(&mut self.jobs);
        if self.backup.is_some() && self.may_have_wrong_backup() {
            let error = self.unproven_backup_error();
            for outcome in self.outcomes.values_mut() {
                if matches!(outcome, Outcome::Planned(_)) {
                    *outcome = Outcome::Failed(error.clone());
                }
            }
            return Ok(());
        }

        self.epoch_warning = self.used_ids.raise_epochs(client).await?;
        // Restore the ACLs only into another cluster. The cluster that the backup came from has newer ones.
        if let Some(backup) = self.backup
            && Some(backup.cluster) != client.cluster_id()
        {
            client.catalog().restore_access(backup).await?;
        }
        // Pause retention, because the backup's policies and cursors may be outdated, and could delete needed records.
        if jobs.iter().any(|job| job.adds_policy) {
            client.catalog().pause_retention().await?;
        }

        let restores = self.create_logs(jobs).await;
        self.copy_logs(restores, &report).await;
        // With this note in a later backup, a restore knows that an older archived log that the backup lacks was
        // deleted.
        if self.is_whole && !self.has_failures() {
            client.catalog().note_all_restored(self.archive.id().await?).await?;
        }
        Ok(())
    }

    /// Creates and locks the logs. Returns the restores that have begun, and records the outcomes of the other logs.
    async fn create_logs(&mut self, jobs: Vec<Job>) -> Vec<Restore> {
        let Self { client, archive, .. } = *self;
        let begin = |job: Job| {
            let name = job.summary.source.name.clone();
            async move { (name, create_log(client, archive, job).await) }.boxed()
        };

        let mut restores = Vec::new();
        let creations = stream::iter(Vec::from_iter(jobs.into_iter().map(begin)));
        let mut creations = creations.buffer_unordered(CREATIONS_MAX);
        while let Some((name, restore)) = creations.next().await {
            match restore {
                Ok(Some(restore)) => restores.push(restore),
                // A complete log has got the name since the plan was made.
                Ok(None) => {
                    self.outcomes.insert(name, Outcome::Present(None));
                }
                Err(error) => {
                    self.outcomes.insert(name, Outcome::Failed(error));
                }
            }
        }
        restores
    }

    /// Copies the records of the logs, and records the outcome of each log.
    async fn copy_logs(&mut self, mut restores: Vec<Restore>, report: &(impl Fn(u64, u64) + Sync)) {
        // Restore the small logs first, so that they do not wait for the large ones.
        restores.sort_by_key(|restore| (restore.plan.records(), restore.name().to_owned()));
        let total = restores.iter().map(|restore| restore.plan.records()).sum();

        let archive = self.archive;
        let copied_by_all = &AtomicU64::new(0);
        let copy = |mut restore: Restore| {
            // A restore reports how many records its own log has, so only the increase is added to the sum.
            let mut counted = 0;
            let report_progress = move |records: u64| {
                let increase = records.saturating_sub(counted);
                counted += increase;
                let previous_sum = copied_by_all.fetch_add(increase, Ordering::Relaxed);
                report(previous_sum + increase, total);
            };
            async move {
                // The stop signal never arrives, so `Ok` means that the log is complete.
                let copied = restore.run(archive, report_progress, pending::<()>()).await;
                (copied, restore.name().to_owned())
            }
            .boxed()
        };

        let copies = stream::iter(Vec::from_iter(restores.into_iter().map(copy)));
        let mut copies = copies.buffer_unordered(LOGS_MAX);
        while let Some((copied, name)) = copies.next().await {
            let outcome = match (copied, self.outcomes.remove(&name)) {
                (Ok(_), Some(Outcome::Planned(summary))) => Outcome::Restored(summary),
                (Err(error), _) => Outcome::Failed(error),
                (Ok(_), other) => unreachable!("log {name} was restored without a plan: {other:?}"),
            };
            self.outcomes.insert(name, outcome);
        }
    }

    /// Returns why nothing is restored if no log shows that the backup belongs to the archive. An outage may have hidden
    /// such a log, so it is no evidence against the backup.
    fn unproven_backup_error(&self) -> Error {
        for outcome in self.outcomes.values() {
            if let Outcome::Failed(error) = outcome
                && error.is_retryable()
            {
                return error.clone();
            }
        }
        let why = "nothing was changed, because the backup fits none of the archived logs";
        Error::Invalid(why.to_owned())
    }

    fn has_failures(&self) -> bool {
        self.outcomes.values().any(|outcome| matches!(outcome, Outcome::Failed(_)))
    }

    /// Returns whether the backup may belong to another archive: some log cannot be restored, and no log shows that the
    /// two belong together. The backup's ACLs must not be installed in that case.
    fn may_have_wrong_backup(&self) -> bool {
        let fits = |outcome: &Outcome| match outcome {
            // The log has both settings in the backup and records in the archive.
            Outcome::Planned(summary) => summary.has_settings && summary.time.is_some(),
            Outcome::Present(_) | Outcome::HasLaterRecords => true,
            Outcome::Restored(_) | Outcome::Deleted | Outcome::Failed(_) => false,
        };
        self.has_failures() && !self.outcomes.values().any(fits)
    }
}

/// Gathers the facts about a name, and decides. A log that is to be restored also gets the time of its last record.
async fn examine(
    client: &Client,
    archive: &Archive,
    shared: Shared<'_>,
    name: &str,
) -> Result<Examined, Error> {
    let facts = Facts::gather(client, archive, shared, name).await?;
    let mut decision = decide(&facts)?;

    if let Decision::Restore(job) = &mut decision {
        // The restore checks this again when it begins, but a dry run has to report the failure too.
        if let Some(unfinished) = &facts.live {
            job.plan.check_continues(&client.log(name), &unfinished.metadata).await?;
        }
        let source = (&job.summary.source, shared.selection.branch);
        if let Some(last) = job.plan.positions().end.checked_sub(1) {
            job.summary.time = facts.lineage.time_at(archive, source, last).await?;
        }
    }
    let has_later_records = match (&decision, &facts.live) {
        (Decision::Present | Decision::Lacks(_), Some(live)) => {
            later_records::are_left(client, archive, live, shared.selection).await?
        }
        _ => false,
    };
    let passed_over = namesakes::passed_over(&facts, &decision);
    Ok(Examined { decision, has_later_records, used_ids: facts.lineage.used_ids(), passed_over })
}

/// Creates a log, or finds it unfinished. Returns `None` if another restore has finished it since it was planned.
async fn create_log(
    client: &Client,
    archive: &Archive,
    job: Job,
) -> Result<Option<Restore>, Error> {
    let name = job.summary.source.name.as_str();
    let log = client.log(name).with_options(job.options);
    if let Some(restore) =
        Restore::begin(client, archive, log, job.plan, job.saved.as_ref()).await?
    {
        return Ok(Some(restore));
    }
    match Live::read(client, name, None).await? {
        Some(live) if live.origin.is_some() => Ok(None),
        _ => Err(occupied(None)),
    }
}

/// Returns the error for a name that belongs to a log that was not restored.
fn occupied(passed_over: Option<&Namesakes>) -> Error {
    let mut why = "another log has this name, probably because a writer has started too early: stop that, save its \
                   records if they matter, delete the log, and repeat the command"
        .to_owned();
    // Without the id, the command would choose the other log if that is archived, because it is the newest.
    if let Some(Namesakes::Saved(log)) = passed_over {
        why += &format!(" with the name and --id {}", folder_id(log));
    }
    Error::Invalid(why)
}
