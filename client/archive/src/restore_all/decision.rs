//! Decides what happens to one name, from its [facts](super::facts). It does no I/O.
//!
//! Suppose that the archive has positions 0..100 of log 12, and that the backup has log 12 too.
//!
//! | Under that name, the cluster has | Decision |
//! |---|---|
//! | no log, or an unfinished restore | restore log 12 |
//! | log 12, or a log that was restored from it up to 100 | present |
//! | a log that was restored from it up to 60 | present, but lacks records |
//! | a log that a writer has created, even if that is archived too | occupied |
//!
//! The scripts in `testscripts` show the other cases.

use inkfast::internal::LogIdentity;
use inkfast::placement::Rule;
use inkfast::{Error, LogOptions};
use inkfast_catalog::backup::SavedLog;
use inkfast_protocol::log::GAP;

use super::Summary;
use super::choice::is_trimmed_by_program;
use super::facts::{Facts, Live, Shared};
use crate::gaps::next_position;
use crate::lineage::Lineage;
use crate::restore::{Ending, RestorePlan};

/// What happens to a name.
pub(super) enum Decision {
    /// Only empty folders have the name, so there is nothing to report.
    Ignore,
    /// The log was deleted before the backup.
    Deleted,
    /// The cluster has the log already.
    Present,
    /// The cluster has a restored log, which lacks something that this restore would have given it.
    Lacks(&'static str),
    /// The cluster has a log that only occupies the name.
    Occupied,
    /// The log is created, or its unfinished restore is continued.
    Restore(Box<Job>),
}

/// A log that is to be restored.
pub(super) struct Job {
    pub(super) plan: RestorePlan,
    /// The backup's settings, if they apply to the log.
    pub(super) saved: Option<SavedLog>,
    pub(super) options: LogOptions,
    /// Whether the log is still to get a policy.
    pub(super) adds_policy: bool,
    /// This lacks the time of the last record, which has to be read from the archive.
    pub(super) summary: Summary,
}

/// Decides about a name. An error means that the user has to choose a log, or to repair the archive.
pub(super) fn decide(facts: &Facts) -> Result<Decision, Error> {
    let lineage = &facts.lineage;
    let id = facts.shared.selection.id.as_deref();
    if facts.live.is_none() {
        for log in facts.folders {
            lineage.folder_summary(log).check_names()?;
        }
    }

    let candidates = facts.candidates();
    if candidates.archived.is_empty() && facts.saved.is_none() {
        return Ok(if facts.live.is_some() { Decision::Present } else { Decision::Ignore });
    }
    if let Some(live) = &facts.live
        && live.metadata.restoring.is_none()
    {
        return Ok(compare(facts, live));
    }

    lineage.check_origins()?;
    // The links decide which of several logs is the newest.
    if id.is_none() && facts.folders.len() > 1 {
        lineage.check_links()?;
    }
    match candidates.choose(id)? {
        Some(source) => Ok(Decision::Restore(Box::new(job(facts, source)?))),
        None => Ok(Decision::Deleted),
    }
}

/// Compares a complete log of the cluster with what a restore would have created. The log is left alone in any case.
fn compare(facts: &Facts, live: &Live) -> Decision {
    assert!(live.metadata.restoring.is_none(), "an unfinished log is continued, not compared");
    let selection = facts.shared.selection;
    let chosen = facts.candidates().choose(selection.id.as_deref());
    if let Ok(Some(chosen)) = &chosen
        && displaces_saved_log(facts, live, chosen)
    {
        // A restored log makes way for one without archived records only on request.
        let is_kept = live.origin.is_some()
            && selection.id.is_none()
            && facts.lineage.index(chosen, None).is_empty();
        return if is_kept { Decision::Present } else { Decision::Occupied };
    }
    if may_reuse_positions(facts, live) {
        return Decision::Lacks(
            "a gap beyond the positions in the backup, so it may confirm a position twice",
        );
    }

    let source = match chosen {
        Ok(Some(source)) if source != live.identity => source,
        // The choice is the live log itself, or all archived logs were deleted before the backup.
        Ok(_) => return Decision::Present,
        // The user would have to choose, and has done so for an earlier restore.
        Err(_) if live.origin.is_some() => return Decision::Present,
        Err(_) => return Decision::Occupied,
    };
    let Some(origin) = &live.origin else { return Decision::Occupied };

    // The earlier restore may have had options that this one lacks, such as the choice among two histories.
    let Ok((plan, saved)) = plan(facts, &source) else { return Decision::Present };
    let link = plan.link(plan.positions().end);
    if link.log != origin.log || link.end > origin.end {
        return Decision::Lacks("some archived records");
    }

    if let Some(saved) = &saved {
        let settings = live.settings.as_ref().expect("the settings of a restored log were read");
        let lacks_seal = matches!(plan.ending, Ending::Seal { .. }) && !live.metadata.sealed;
        let has_rule = settings.rule == options(Some(saved), selection.options).rule();
        if lacks_seal || !settings.has_all_saved || !has_rule {
            return Decision::Lacks("some settings of the backup");
        }
    }
    Decision::Present
}

/// Returns whether the backup's log has got beyond a gap that the restore of the live log did not know.
///
/// Suppose that both logs were restored with the records 0..10, and that the backup's log ends at `GAP + 15`. A restore
/// that knows this continues at `2 * GAP + 10`, and any other at `GAP + 10`.
fn may_reuse_positions(facts: &Facts, live: &Live) -> bool {
    let (Some((saved_log, saved)), Some(origin)) = (&facts.saved, &live.origin) else {
        return false;
    };
    if *saved_log == live.identity || live.metadata.sealed {
        return false;
    }
    let saved_next = next_position(&saved.metadata, saved.end());
    let live_next = next_position(&live.metadata, live.metadata.last().first.max(origin.end));
    let has_later_gap = saved_next.saturating_sub(origin.end) >= GAP / 2;
    // Neither position counts the records of an open segment, so only a wide distance shows another gap.
    has_later_gap && live_next.saturating_sub(saved_next) < GAP / 4
}

/// Returns whether the backup's log is wanted, and an unrelated log has its name.
fn displaces_saved_log(facts: &Facts, live: &Live, chosen: &LogIdentity) -> bool {
    let Some((saved, _)) = &facts.saved else { return false };
    if are_related(&facts.lineage, &live.identity, saved) {
        return false;
    }
    // A log that a writer has created becomes the newest by being archived, which does not make it the wanted one.
    let is_unasked = live.origin.is_none() && facts.shared.selection.id.is_none();
    is_unasked || are_related(&facts.lineage, chosen, saved)
}

/// Returns whether two logs are, or were restored from, the same log.
fn are_related(lineage: &Lineage, one: &LogIdentity, other: &LogIdentity) -> bool {
    let oldest = |log: &LogIdentity| match lineage.origins(log).last() {
        Some(origin) => origin.log,
        None => log.clone(),
    };
    oldest(one) == oldest(other)
}

/// Plans the restore of a log up to the selected position. Returns the backup's settings too, if they apply.
fn plan(facts: &Facts, source: &LogIdentity) -> Result<(RestorePlan, Option<SavedLog>), Error> {
    let before = facts.before.clone()?;
    facts.candidates().plan(source, before, facts.shared.selection.branch)
}

/// Returns the job that restores the chosen log. Fails if that would leave out records that probably exist.
fn job(facts: &Facts, source: LogIdentity) -> Result<Job, Error> {
    let selection = facts.shared.selection;
    let (mut plan, saved) = plan(facts, &source)?;
    plan.avoid(facts.noted_position);
    if facts.live.is_none() {
        let first = plan.positions().start;
        let begins_late = saved.as_ref().is_some_and(|saved| saved.metadata.first() < first);
        check_nothing_is_hidden(facts, &source, begins_late)?;
    }

    if let Some(saved) = &saved
        && selection.id.is_none()
        && is_elsewhere(facts.shared, saved)
        && !has_records(facts, &source, &plan)
    {
        return Err(Error::Invalid(format!(
            "the backup says that the log is in another archive: restore it from there, or without records by \
             repeating the command with its name and --id {}",
            source.id
        )));
    }

    let live_settings = facts.live.as_ref().and_then(|live| live.settings.as_ref());
    let has_policy = live_settings.is_some_and(|settings| settings.has_policy);
    Ok(Job {
        options: options(saved.as_ref(), selection.options),
        adds_policy: saved.as_ref().is_some_and(SavedLog::has_policy) && !has_policy,
        summary: summarize(facts, source, &plan, saved.as_ref()),
        plan,
        saved,
    })
}

/// Returns whether a log has objects of its own, or one of its origins has the last record of the plan.
fn has_records(facts: &Facts, source: &LogIdentity, plan: &RestorePlan) -> bool {
    let last = plan.positions().end.saturating_sub(1);
    let index = facts.lineage.index(source, facts.shared.selection.branch);
    facts.lineage.has_objects(source) || index.next_record(last) == Some(last)
}

/// Returns whether the backup says that a log was copied to other archives only, or was restored from others.
fn is_elsewhere(shared: Shared, saved: &SavedLog) -> bool {
    let sources = &shared.backup.expect("a saved log is from a backup").restored_archives;
    let has_history = saved.origin.as_ref().is_some_and(|origin| origin.end > 0);
    let is_from_others = has_history && !sources.is_empty() && !sources.contains(&shared.archive);
    saved.is_only_archived_elsewhere(shared.archive) || is_from_others
}

/// Fails if records of a log or of its origins may be renamed, or in an unreadable folder. `begins_late` says that the
/// archive lacks the first records that the backup knows.
fn check_nothing_is_hidden(
    facts: &Facts,
    log: &LogIdentity,
    begins_late: bool,
) -> Result<(), Error> {
    let lineage = &facts.lineage;
    let contents = facts.shared.contents;
    let may_lack_records = begins_late || !lineage.has_objects(log);
    for log in lineage.origins(log).map(|origin| origin.log).chain([log.clone()]) {
        contents.all_named(&log.name)?;
        lineage.folder_summary(&log).check_names()?;
        if may_lack_records {
            contents.check_not_renamed(&log)?;
        }
    }
    Ok(())
}

/// Describes the log that a plan creates.
fn summarize(
    facts: &Facts,
    source: LogIdentity,
    plan: &RestorePlan,
    saved: Option<&SavedLog>,
) -> Summary {
    let lineage = &facts.lineage;
    let end = plan.positions().end;

    let mut longer_origin = None;
    if let Some(origin) = lineage.origins(&source).next()
        && origin.log.name == source.name
        && origin.end < lineage.folder_summary(&origin.log).index.positions().end
    {
        longer_origin = Some(origin.log);
    }

    let branch = facts.shared.selection.branch;
    let wanted_first = facts.candidates().wanted_first(&source, branch, end);
    let after_hole = lineage.index(&source, branch).after_last_hole(end).unwrap_or(0);
    let is_cut_by_hole = saved.is_some() && after_hole > wanted_first;

    let mut omitted_trim = None;
    if let Some(saved) = saved
        && is_trimmed_by_program(saved)
        && plan.records() > 0
        && plan.positions().start < saved.metadata.first()
    {
        omitted_trim = Some(saved.metadata.first());
    }

    let archived_end = lineage.index(&source, branch).positions().end;
    let has_earlier_end = matches!(facts.before, Ok(Some(before)) if before < archived_end);

    let may_have_had_records = saved.is_some_and(|saved| {
        let is_open = saved.last.as_ref().is_some_and(|last| last.entry_count().is_none());
        is_open || saved.end() > saved.metadata.first()
    });

    Summary {
        is_unarchived: may_have_had_records && lineage.index(&source, branch).is_empty(),
        ends_too_early: has_earlier_end && plan.records() == 0,
        longer_origin,
        may_lack_snapshot: saved.is_some_and(|saved| may_lack_snapshot(facts, saved, &source, end)),
        omitted_trim,
        is_cut_by_hole,
        warnings: lineage.warnings(),
        source,
        positions: plan.positions(),
        records: plan.records(),
        time: None,
        has_settings: saved.is_some(),
        is_sealed: matches!(plan.ending, Ending::Seal { .. }),
        has_gap: plan.ending != Ending::Seal { has_gap: false },
    }
}

/// Returns whether a log that is restored up to `end` may begin at a trim by its program, without the snapshot.
fn may_lack_snapshot(facts: &Facts, saved: &SavedLog, source: &LogIdentity, end: u64) -> bool {
    if !is_trimmed_by_program(saved) || end == 0 {
        return false;
    }
    let saved_first = saved.metadata.first();
    if facts.notes.is_empty() {
        // The log begins at the backup's trim, so the backup must not be newer than the records.
        return end <= saved_first || end < saved.end();
    }

    // The log should begin before the backup's trim, but those records may have expired or never been archived.
    let branch = facts.shared.selection.branch;
    let wanted_first = facts.candidates().wanted_first(source, branch, end);
    let archived_first = facts.lineage.index(source, branch).positions().start;
    wanted_first < saved_first && wanted_first < archived_first
}

/// Returns the options of a saved log, with the settings that are `given`.
pub(crate) fn options(saved: Option<&SavedLog>, given: Option<LogOptions>) -> LogOptions {
    let mut own = LogOptions::default();
    if let Some(saved) = saved {
        if let Some(stored) = saved.options.as_ref().and_then(LogOptions::of_stored) {
            own = stored;
        } else if let Some(last_ledger) = &saved.last {
            own = LogOptions::of_rule(Rule::of(last_ledger));
        }
    }
    given.unwrap_or_default().over(own)
}
