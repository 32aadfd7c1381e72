//! Decides which records the replacement of a log has, how it ends, and how far its cursors go back. It does no I/O.
//!
//! Suppose that the archive has 0..100 of a log, that the bookies have 40..100, and that a cursor is at 90.
//!
//! | Target | New log | Cursor |
//! |---|---|---|
//! | none, as after a wrong trim | 0..100, without a gap | 90 |
//! | before 70 | 40..70, and a gap that covers 70..100 | 70 |
//! | from 10 and before 30 | 10..30, and a gap that covers 30..100 | 30 |

use std::iter::once;
use std::ops::Range;

use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity, Origin};
use inkfast_catalog::backup::SavedLog;
use inkfast_protocol::log::Positions;

use super::Preview;
use crate::gaps::next_position;
use crate::index::is_gap;
use crate::lineage::Lineage;
use crate::restore::{Ending, RestorePlan};
use crate::restore_all::is_trimmed_by_program;
use crate::trims::TrimNotes;

pub(super) struct Facts<'a> {
    /// It has all records of the log.
    pub(super) lineage: &'a Lineage,
    /// The log that is replaced, with its settings and the positions of its records.
    pub(super) log: &'a LogIdentity,
    pub(super) saved: &'a SavedLog,
    pub(super) positions: &'a Positions,
    /// The archived log whose records are restored.
    pub(super) source: &'a LogIdentity,
    pub(super) branch: Option<Branch>,
    pub(super) from: Option<u64>,
    pub(super) before: Option<u64>,
    /// The notes of the source's trims.
    pub(super) notes: &'a TrimNotes,
    /// The highest position in the name's [notes of gaps](crate::gaps), or 0.
    pub(super) noted_position: u64,
}

pub(super) struct Decision {
    pub(super) plan: RestorePlan,
    pub(super) preview: Preview,
    /// Cursors beyond this position go back to it, because their consumers have read records that the new log lacks.
    pub(super) cursor_max: u64,
}

pub(super) fn decide(facts: &Facts) -> Result<Decision, Error> {
    let Facts { lineage, source, branch, saved, positions, .. } = *facts;
    check_epoch(facts)?;
    let (Range { start: first, end }, follows_hole) = bounds(facts)?;
    let mut plan = RestorePlan::new(lineage, source, branch, (Some(first), Some(end)))?;
    assert_eq!(plan.hole_end, None, "the bounds include a hole");
    plan.is_replacement = true;
    plan.avoid(facts.noted_position);
    plan.avoid(next_position(&saved.metadata, positions.end));

    // The next writer needs no gap only if it continues exactly where it would have in the old log.
    let shared_end = shared_end(facts).clamp(first, end);
    let keeps_end = shared_end == end && end == positions.end;
    let had_gap = !saved.metadata.sealed && saved.metadata.has_uncertain_end(saved.last.as_ref());
    plan.ending = Ending::new(saved.metadata.sealed, !keeps_end || had_gap);

    let mut kept = 0;
    for range in plan.ranges() {
        let shared = range.start.min(shared_end)..range.end.min(shared_end);
        kept += positions.records_from(shared.start) - positions.records_from(shared.end);
    }
    let records = plan.records();
    let preview = Preview {
        positions: plan.positions(),
        records,
        added: records - kept,
        removed: positions.records() - kept,
        follows_hole,
    };
    // A cursor at the end of a log that keeps its end has missed nothing.
    let cursor_max = if keeps_end { u64::MAX } else { shared_end };
    Ok(Decision { plan, preview, cursor_max })
}

/// Fails if the chosen epoch has no record in the source, nor in its origins.
fn check_epoch(&Facts { lineage, source, branch, .. }: &Facts) -> Result<(), Error> {
    let Some(epoch) = branch.and_then(Branch::epoch) else { return Ok(()) };
    let mut logs = once(source.clone()).chain(lineage.origins(source).map(|origin| origin.log));
    if logs.any(|log| lineage.folder_summary(&log).index.has_epoch(epoch)) {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the archive has no record of log {} with the epoch {epoch}: omit --epoch, unless an error names two histories",
        source.name
    )))
}

/// Returns the positions of the new log, and whether a hole keeps it from beginning earlier.
fn bounds(facts: &Facts) -> Result<(Range<u64>, bool), Error> {
    let name = &facts.log.name;
    let index = facts.lineage.index(facts.source, facts.branch);
    let Some(end) = index.end_before(facts.before.unwrap_or(u64::MAX)) else {
        let advice = match facts.before {
            Some(_) => "check --until or --before against",
            None => "for an earlier log with this name, pass its --id from",
        };
        let why = format!("log {name} would have no record: {advice} `inkfast archive list`");
        return Err(Error::Invalid(why));
    };

    let after_hole = index.after_last_hole(end).unwrap_or(0);
    if facts.from.is_some_and(|from| from < after_hole) {
        return Err(Error::Invalid(format!(
            "the archive lacks some records of log {name} before position {after_hole}: pass --from {after_hole}"
        )));
    }
    let wanted = facts.from.unwrap_or_else(|| default_first(facts, end));
    let follows_hole = wanted < after_hole;
    let wanted = wanted.max(after_hole);
    match index.next_record(wanted).filter(|first_record| *first_record < end) {
        // A gap at the beginning is kept, or readers would take its lost records for trimmed.
        Some(first_record) if is_gap(&(wanted..first_record)) => Ok((wanted..end, follows_hole)),
        Some(first_record) => Ok((first_record..end, follows_hole)),
        None => Err(Error::Invalid(format!(
            "log {name} would begin at position {wanted} and end before {end}: pass an earlier --since or --from"
        ))),
    }
}

/// Without an end, the purpose is to bring trimmed records back. With one, the log's trims stay, unless a program has
/// trimmed it after a snapshot that the new log would lack.
fn default_first(facts: &Facts, end: u64) -> u64 {
    let first = facts.saved.metadata.first();
    if facts.before.is_none() {
        0
    } else if !is_trimmed_by_program(facts.saved) {
        first
    } else if facts.notes.is_empty() {
        0
    } else {
        first.min(facts.notes.justified_first(facts.lineage, facts.source, facts.branch, end))
    }
}

/// Returns the position up to which the source has the same records as the log.
fn shared_end(facts: &Facts) -> u64 {
    // A history that is chosen by its epoch may be the one that the cluster has lost. The cluster has the newest one.
    if facts.branch.and_then(Branch::epoch).is_some() {
        let own = facts.lineage.index(facts.log, Some(Branch::Newest));
        return own.shared_end(&facts.lineage.index(facts.source, facts.branch));
    }
    // Both logs have the records of their nearest common ancestor, up to the end of their links. A log is its own ancestor.
    let ancestors = |log: &LogIdentity| {
        let itself = Origin { log: log.clone(), end: u64::MAX, branch: None };
        Vec::from_iter(once(itself).chain(facts.lineage.origins(log)))
    };
    let of_source = ancestors(facts.source);
    for own in ancestors(facts.log) {
        if let Some(other) = of_source.iter().find(|other| other.log == own.log) {
            let is_same_history = own.branch == other.branch || other.log == *facts.source;
            return if is_same_history { own.end.min(other.end) } else { 0 };
        }
    }
    0
}
