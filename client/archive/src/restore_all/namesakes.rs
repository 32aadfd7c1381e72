//! Finds the logs that the user may want instead of the one that has or gets a name. It does no I/O.
//!
//! Suppose that log 12 is deleted by mistake, and that a standby at once creates log 16 with its name. Log 16 is the
//! newest, so a restore chooses it, as it must if the name was reused on purpose. Only the user knows which is the
//! case. So the restore reports log 12: as [`Namesakes::Saved`] if the backup is older than the deletion, and as
//! [`Namesakes::Deleted`] otherwise.
//!
//! The *holder* is the log that has the name after the restore.

use std::cmp::Reverse;

use inkfast::internal::LogIdentity;

use super::decision::Decision;
use super::facts::Facts;
use crate::lineage::Lineage;

/// The logs with one name whose records a restore does not bring back.
#[derive(Clone, Debug)]
pub enum Namesakes {
    /// The backup's log, or the newest log that was restored from it.
    Saved(LogIdentity),
    /// The archived logs that were deleted before the backup, the newest first. There is at least one.
    Deleted(Vec<DeletedLog>),
}

/// An archived log that was deleted before the backup.
#[derive(Clone, Debug)]
pub struct DeletedLog {
    /// The log.
    pub log: LogIdentity,
    /// Its origins, the nearest first. Their settings in an earlier backup apply to it too.
    pub origins: Vec<LogIdentity>,
}

/// Returns the logs that a decision passes over, if there are any.
pub(super) fn passed_over(facts: &Facts, decision: &Decision) -> Option<Namesakes> {
    let backup = facts.shared.backup?;
    let is_new_cluster = Some(backup.cluster) != facts.shared.cluster;
    let has_id = facts.shared.selection.id.is_some();
    // This log has the name after the restore.
    let holder = match decision {
        Decision::Ignore | Decision::Deleted => None,
        // The same command gets the right log once the name is free: it has the id, or it ignores stray logs.
        Decision::Occupied if has_id || is_new_cluster => return None,
        Decision::Occupied | Decision::Present | Decision::Lacks(_) => {
            Some(&facts.live.as_ref().expect("a log has the name").identity)
        }
        Decision::Restore(job) => Some(&job.summary.source),
    };

    let lineage = &facts.lineage;
    let candidates = facts.candidates();
    let mut newest_first = Vec::from_iter(&candidates.archived);
    // A log that was restored, and archived again, is represented by its descendant.
    newest_first
        .retain(|log| !candidates.archived.iter().any(|other| lineage.descends_from(other, log)));
    newest_first.sort_by_key(|log| Reverse((lineage.time_ms(log), log.id)));

    if let Some((saved, _)) = &facts.saved
        && let Some(holder) = holder
        && !continues(lineage, holder, saved)
    {
        let descendant = newest_first.into_iter().find(|log| lineage.descends_from(log, saved));
        let suggested = descendant.unwrap_or(saved);
        // A log without archived records is no reason to delete one that rightly has the name.
        if lineage.index(suggested, None).is_empty() && !matches!(decision, Decision::Occupied) {
            return None;
        }
        return Some(Namesakes::Saved(suggested.clone()));
    }
    if has_id {
        return None;
    }

    let mut deleted = Vec::new();
    for log in newest_first {
        let is_back = holder.is_some_and(|holder| continues(lineage, holder, log));
        if candidates.precedes_backup(log) && !is_back {
            let origins = lineage.origins(log).map(|origin| origin.log).collect();
            deleted.push(DeletedLog { log: log.clone(), origins });
        }
    }
    if deleted.is_empty() { None } else { Some(Namesakes::Deleted(deleted)) }
}

/// Returns whether `log` is `earlier`, or was restored from it.
fn continues(lineage: &Lineage, log: &LogIdentity, earlier: &LogIdentity) -> bool {
    if log == earlier || lineage.descends_from(log, earlier) {
        return true;
    }
    // The restore of a log without objects links directly to that log's origin.
    match lineage.origins(earlier).next() {
        Some(origin) if !lineage.has_objects(earlier) => lineage.descends_from(log, &origin.log),
        _ => false,
    }
}
