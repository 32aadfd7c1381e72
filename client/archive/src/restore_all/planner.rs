//! Plans one name: gathers what the cluster, the archive and the backup have under it, and compares the
//! [choice](super::choice) with the cluster's log.

use std::collections::BTreeSet;

use futures::future::OptionFuture;
use inkfast::internal::{LogIdentity, Origin};
use inkfast::placement::Rule;
use inkfast::{Client, Error, Log, LogOptions};
use inkfast_catalog::backup::{Backup, SavedLog};
use inkfast_protocol::log::LogMetadata;
use uuid::Uuid;

use super::choice::Candidates;
use super::{Outcome, Selection, Summary};
use crate::Archive;
use crate::contents::Contents;
use crate::lineage::Lineage;
use crate::restore::{Ending, Restore, RestorePlan};

/// The inputs that the plans of all logs share.
#[derive(Clone, Copy)]
pub(super) struct Planner<'a> {
    pub(super) client: &'a Client,
    pub(super) archive: &'a Archive,
    /// The id of that archive.
    pub(super) archive_id: Uuid,
    pub(super) backup: Option<&'a Backup>,
    pub(super) selection: &'a Selection,
}

/// A log that is to be restored.
pub(super) struct Job {
    pub(super) log: Log,
    plan: RestorePlan,
    saved: Option<SavedLog>,
    /// Whether the log is still to get a policy.
    pub(super) adds_policy: bool,
}

/// The log that currently has the name in the cluster.
struct Live {
    identity: LogIdentity,
    metadata: LogMetadata,
    origin: Option<Origin>,
}

impl Job {
    /// Creates the log, or finds it unfinished. Returns `None` if another restore has finished it since it was planned.
    pub(super) async fn begin(self, client: &Client) -> Result<Option<Restore>, Error> {
        let Self { log, plan, saved, .. } = self;
        let begun = Restore::begin(client, log.clone(), plan, saved.as_ref()).await?;
        if begun.is_none() {
            Live::read(client, &log).await?.and_then(|it| it.origin).ok_or_else(exists)?;
        }
        Ok(begun)
    }
}

impl Live {
    async fn read(client: &Client, log: &Log) -> Result<Option<Self>, Error> {
        let found = client.catalog().log(log.name()).await?.map(|it| it.value);
        let Some(metadata) = found.filter(|it| !it.deleting) else { return Ok(None) };
        let (identity, origin) = (log.identity(metadata.id)?, log.origin(metadata.id).await?);
        Ok(Some(Self { identity, metadata, origin }))
    }
}

impl Planner<'_> {
    /// Plans the restore of one name. Returns `None` if all logs with that name are empty.
    pub(super) async fn plan(
        self,
        name: &str,
        contents: &Contents,
    ) -> Result<Option<(Outcome, Option<Job>)>, Error> {
        let (log, folders) = (self.client.log(name), contents.all_named(name)?);
        let (live, mut lineage) =
            (Live::read(self.client, &log).await?, Lineage::read(self.archive, folders).await?);
        let saved = self.add_saved(&mut lineage, name).await?;
        if live.is_none() {
            folders.iter().try_for_each(|log| lineage.outline(log).check_names())?;
        }
        let archived = self.sources(&lineage, folders, live.as_ref(), saved.is_some());
        if archived.is_empty() && saved.is_none() {
            return Ok(live.map(|_| (Outcome::Present(None), None)));
        }
        let (archive, backup) = (self.archive_id, self.backup);
        let candidates = Candidates { lineage: &lineage, archive, archived, backup, saved };
        let chosen = candidates.choose(self.selection.id.as_deref());
        if let Some(live) = live.as_ref().filter(|live| live.metadata.restoring.is_none()) {
            let lack = self.compare(live, &candidates, chosen).await?;
            return Ok(Some((Outcome::Present(lack), None)));
        }
        lineage.check_origins()?;
        if self.selection.id.is_none() && folders.len() > 1 {
            lineage.check_links()?;
        }
        let Some(source) = chosen? else { return Ok(Some((Outcome::Deleted, None))) };
        let (plan, saved) = self.plan_source(&candidates, &source).await?;
        if live.is_none() {
            let begins_late =
                saved.as_ref().is_some_and(|it| it.metadata.first() < plan.positions().start);
            check_nothing_is_hidden(contents, &lineage, &source, begins_late)?;
        }
        let mut adds_policy = saved.as_ref().is_some_and(SavedLog::has_policy);
        if let Some(Live { metadata, .. }) = &live {
            plan.check_continues(&log, metadata).await?;
            adds_policy &= self.client.catalog().retention(name, metadata.id).await?.is_none();
        }
        let last = plan.positions().end.saturating_sub(1);
        let time = lineage.time_at(self.archive, (&source, self.selection.branch), last).await?;
        let is_elsewhere = saved.as_ref().is_some_and(|it| self.is_elsewhere(it));
        let has_no_record = !lineage.has_objects(&source) && time.is_none();
        if is_elsewhere && has_no_record && self.selection.id.is_none() {
            return Err(Error::Invalid(format!(
                "the backup says that the log is in another archive: restore it from there, or without records by \
                 repeating the command with its name and --id {}",
                source.id
            )));
        }
        let is_cut = |origin: &Origin| {
            origin.log.name == name
                && origin.end < lineage.outline(&origin.log).index.positions().end
        };
        let longer_origin = lineage.origins(&source).next().filter(is_cut).map(|it| it.log);
        let may_lack_snapshot = saved.as_ref().is_some_and(|saved| {
            let (first, end) = (saved.metadata.first(), plan.positions().end);
            let policy = saved.policy();
            let limits = policy.limits();
            let is_trimmed_by_policy = limits.age_ms.is_some() || limits.bytes.is_some();
            !is_trimmed_by_policy && first > 0 && end > 0 && (end <= first || end < saved.end())
        });
        let after_hole =
            lineage.index(&source, self.selection.branch).after_last_hole(plan.positions().end);
        let is_cut_by_hole = after_hole
            .zip(saved.as_ref())
            .is_some_and(|(after, saved)| after > saved.metadata.first());
        let summary = Summary {
            longer_origin,
            may_lack_snapshot,
            is_cut_by_hole,
            warnings: lineage.warnings(),
            source,
            positions: plan.positions(),
            records: plan.records(),
            time,
            has_settings: saved.is_some(),
            is_sealed: matches!(plan.ending, Ending::Seal { .. }),
            has_gap: plan.ending != Ending::Seal { has_gap: false },
        };
        let log = log.with_options(options(saved.as_ref(), self.selection.options));
        Ok(Some((Outcome::Planned(summary), Some(Job { log, plan, saved, adds_policy }))))
    }

    /// Returns whether the backup says that a log was copied to other archives only, or was restored from others.
    fn is_elsewhere(self, saved: &SavedLog) -> bool {
        let sources = self.backup.map_or(&[][..], |backup| &backup.restored_archives);
        let has_history = saved.origin.as_ref().is_some_and(|origin| origin.end > 0);
        saved.is_only_archived_elsewhere(self.archive_id)
            || has_history && !sources.is_empty() && !sources.contains(&self.archive_id)
    }

    /// Returns the archived logs that may be restored.
    fn sources(
        self,
        lineage: &Lineage,
        folders: &[LogIdentity],
        live: Option<&Live>,
        is_saved: bool,
    ) -> BTreeSet<LogIdentity> {
        let cluster = self.client.cluster_id();
        let is_new_cluster = self.backup.is_some_and(|backup| Some(backup.cluster) != cluster);
        let mut sources =
            BTreeSet::from_iter(folders.iter().filter(|it| lineage.has_objects(it)).cloned());
        sources
            .retain(|log| live.is_none_or(|live| live.origin.is_none() || live.identity != *log));
        // A stray log was created in the new cluster by a writer that started before the restore, and the operator has
        // since deleted it. It must not be chosen over the log that is to be restored.
        let is_stray = |log: &LogIdentity| {
            is_new_cluster
                && Some(log.cluster) == cluster
                && lineage.origins(log).next().is_none()
                && live.is_none_or(|live| live.identity != *log)
        };
        if self.selection.id.is_none() && (is_saved || !sources.iter().all(is_stray)) {
            sources.retain(|log| !is_stray(log));
        }
        sources
    }

    /// Compares a live log with the archived log that was chosen, and returns what the live log lacks. Fails if the
    /// live log was not restored, and only occupies the name.
    async fn compare(
        self,
        live: &Live,
        candidates: &Candidates<'_>,
        chosen: Result<Option<LogIdentity>, Error>,
    ) -> Result<Option<&'static str>, Error> {
        let is_itself =
            chosen.as_ref().is_ok_and(|it| it.as_ref().is_none_or(|it| *it == live.identity));
        let Some(origin) = live.origin.as_ref().filter(|_| !is_itself) else {
            return is_itself.then_some(None).ok_or_else(exists);
        };
        let Ok(Some(source)) = chosen else { return Ok(None) };
        let Ok((plan, saved)) = self.plan_source(candidates, &source).await else {
            return Ok(None);
        };
        let link = plan.link(plan.positions().end);
        if link.log != origin.log || link.end > origin.end {
            return Ok(Some("some archived records"));
        }
        let Some(saved) = saved else { return Ok(None) };
        let lacks_seal = matches!(plan.ending, Ending::Seal { .. }) && !live.metadata.sealed;
        let has_settings = self.client.catalog().has_settings(live.metadata.id, &saved).await?;
        let rule = options(Some(&saved), self.selection.options).rule();
        let has_rule = self.client.log(&live.identity.name).options().await?.rule() == rule;
        Ok((lacks_seal || !has_settings || !has_rule).then_some("some settings of the backup"))
    }

    /// Adds the backup's log with this name to a lineage, and returns it. The backup supplies the log's origin, because
    /// the log may have no objects that name it.
    async fn add_saved(
        &self,
        lineage: &mut Lineage,
        name: &str,
    ) -> Result<Option<(LogIdentity, &SavedLog)>, Error> {
        let Some((backup, saved)) = self.backup.and_then(|it| Some((it, it.logs.get(name)?)))
        else {
            return Ok(None);
        };
        let (cluster, id) = (backup.cluster, saved.metadata.id.get());
        let log = LogIdentity { name: name.to_owned(), cluster, id };
        // If the backup has caught the log in the middle of a restore, extend its link to the planned end, to repeat
        // that restore. If the log has objects, the restore did end, possibly earlier, and the objects have the link.
        let unfinished = saved.metadata.restoring.filter(|_| !lineage.has_objects(&log));
        let origin = saved.origin.clone().and_then(Origin::of_stored).map(|origin| {
            let end =
                unfinished.filter(|state| state.records > 0).map_or(origin.end, |state| state.end);
            Origin { end, ..origin }
        });
        lineage.add(self.archive, &log, origin).await?;
        Ok(Some((log, saved)))
    }

    /// Plans the restore of the chosen log, up to the selected position or time.
    async fn plan_source(
        self,
        candidates: &Candidates<'_>,
        source: &LogIdentity,
    ) -> Result<(RestorePlan, Option<SavedLog>), Error> {
        let Selection { before, until, branch, .. } = *self.selection;
        let position_at =
            |time| candidates.lineage.position_at(self.archive, (source, branch), time);
        let until = OptionFuture::from(until.map(position_at)).await.transpose()?;
        candidates.plan(source, before.or(until), branch)
    }
}

/// Fails if records of a log or of its origins may be renamed, or in an unreadable folder. `begins_late` says that the
/// archive lacks the first records that the backup knows.
fn check_nothing_is_hidden(
    contents: &Contents,
    lineage: &Lineage,
    log: &LogIdentity,
    begins_late: bool,
) -> Result<(), Error> {
    let may_lack_records = begins_late || !lineage.has_objects(log);
    for log in lineage.origins(log).map(|origin| origin.log).chain([log.clone()]) {
        contents.all_named(&log.name)?;
        lineage.outline(&log).check_names()?;
        if may_lack_records {
            contents.check_not_renamed(&log)?;
        }
    }
    Ok(())
}

/// Returns the error for a log that was not restored.
fn exists() -> Error {
    Error::Invalid(
        "another log has this name, probably because a writer has started too early: stop that, save its records if \
         they matter, delete the log, and repeat the command"
            .to_owned(),
    )
}

/// Returns the options of a saved log, with the replication and the placement of `given` if there are any.
fn options(saved: Option<&SavedLog>, given: Option<LogOptions>) -> LogOptions {
    let stored = saved.and_then(|saved| LogOptions::of_stored(saved.options.as_ref()?));
    let of_last = || Some(LogOptions::of_rule(Rule::of(saved?.last.as_ref()?)));
    let own = stored.or_else(of_last).unwrap_or_default();
    given.map_or(own, |it| {
        it.with_segment_bytes(own.segment_bytes).with_segment_age(own.segment_age)
    })
}
