//! Decides what the housekeeping does to a log. [`expiry`](inkfast_catalog::retention::expiry) has decided before which
//! records have expired.

use std::time::Duration;

use inkfast_catalog::retention::LogRetention;
use inkfast_catalog::retention::expiry::ClosedSegments;
use inkfast_protocol::LedgerMetadata;
use inkfast_protocol::log::LogMetadata;

/// The bounds of the grace period: how long a writer must be gone before its segment is recovered. The period is a
/// quarter of the policy's age, within these bounds. A deletion counts as interrupted after `GRACE_MIN`.
const GRACE_MIN: Duration = Duration::from_secs(10);
const GRACE_MAX: Duration = Duration::from_secs(600);

/// A log as it was read.
#[derive(Clone, Copy)]
pub(crate) struct LogState<'a> {
    pub(crate) log: &'a LogMetadata,
    /// The ledger of the last segment, unless it was deleted.
    pub(crate) last: Option<&'a LedgerMetadata>,
    pub(crate) policy: Option<&'a LogRetention>,
    /// The ledger whose segment is requested to end.
    pub(crate) roll: Option<u64>,
    /// The position before which the policy deletes the records.
    pub(crate) delete_before: u64,
    /// Whether retention is paused after a restore.
    pub(crate) is_paused: bool,
}

/// A step of the housekeeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Appends an empty segment after the closed last one, which can then be trimmed.
    EndSegment,
    /// Deletes the segments before this position.
    Trim { before: u64 },
    /// Removes the request to roll, because nothing is left to do for it.
    RemoveRollRequest,
    /// Recovers the last segment, if its writer stays gone for this long.
    Recover { grace: Duration, even_if_empty: bool },
    /// Finishes the deletion of the log, if that stays unfinished for this long.
    FinishDeletion { grace: Duration },
}

/// Returns the actions in the order in which they must be taken.
pub(crate) fn decide(state: LogState<'_>) -> Vec<Action> {
    let LogState { log, last, policy, roll, delete_before, is_paused } = state;
    if log.deleting {
        return vec![Action::FinishDeletion { grace: GRACE_MIN }];
    }
    if log.restored.is_some() {
        // After a restore, the policy and the cursors may be out of date, so a trim could delete records that are
        // needed.
        return Vec::new();
    }

    let last_count = last.and_then(LedgerMetadata::entry_count);
    let trims = delete_before > log.first() && !is_paused;
    // We ignore a roll request for a ledger beyond the last segment: it was made after we read the log.
    let roll = roll.filter(|ledger| *ledger <= log.last().ledger.get());
    let is_end_requested = last.is_some_and(|last| roll == Some(last.ledger.get()));

    let mut actions = Vec::new();

    // A log always keeps a segment, so an empty one must follow the last before that can be trimmed.
    let trims_last_segment = trims && delete_before > log.last().first;
    let is_closed_with_records = last_count.is_some_and(|count| count > 0);
    if trims_last_segment || (is_end_requested && is_closed_with_records) {
        actions.push(Action::EndSegment);
    }
    if trims {
        assert!(policy.is_some(), "a log without a policy would be trimmed");
        let closed_end = ClosedSegments { log, last_count }.end();
        assert!(delete_before <= closed_end, "a trim would delete records of an open segment");
        actions.push(Action::Trim { before: delete_before });
    }

    // A request is obsolete if it is not for the last segment, or if that was closed without records.
    if roll.is_some() && (!is_end_requested || last_count == Some(0)) {
        actions.push(Action::RemoveRollRequest);
    }

    // If its writer is gone, only a recovery closes a segment, so that it can end or expire. `grace` is how long the
    // writer must stay gone.
    let is_open = last.is_some() && last_count.is_none();
    if is_open && is_end_requested {
        actions.push(Action::Recover { grace: GRACE_MIN, even_if_empty: true });
    } else if is_open && let Some(policy) = policy {
        let grace = policy.segment_limits().age.unwrap_or(GRACE_MAX).clamp(GRACE_MIN, GRACE_MAX);
        actions.push(Action::Recover { grace, even_if_empty: false });
    }
    actions
}
