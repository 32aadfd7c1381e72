//! Warnings about logs, retention and clocks.

use std::collections::BTreeMap;

use inkfast_catalog::logs::{ROLLED_SEGMENTS_MAX, WARNING_SEGMENTS};
use inkfast_catalog::retention::expiry::ClockReading;
use inkfast_protocol::messages::Load;
use inkfast_protocol::{BookieId, EntryId, LedgerId};

use super::code::Code;
use super::finding::Finding;
use crate::logs::Logs;
use crate::text::{NAMED_MAX, REVIEW, Sample};

/// How far the clocks of bookies may differ. They are read up to a second apart.
const SKEW_MS_MAX: u64 = 10_000;

/// Returns a warning for each log that approaches the limit of segments.
pub(super) fn of_logs(logs: &Logs) -> impl Iterator<Item = Finding> {
    logs.iter().filter(|(_, log)| log.segments.len() >= WARNING_SEGMENTS).map(|(name, log)| {
        let text = format!(
            "log {name} has {} segments; at {ROLLED_SEGMENTS_MAX} it stops rolling, and its last segment \
             grows without limit: trim the log, set a retention policy, or check `inkfast log cursors`",
            log.segments.len()
        );
        Finding { logs: vec![name.to_owned()], ..Finding::warning(Code::LogNearlyFull, text) }
    })
}

/// Returns a warning for the unfinished restores that refuse writers, and one for those that were interrupted. These
/// are restores of logs from an archive. `open_ends` has the number of entries in each open ledger.
pub(super) fn of_restores(logs: &Logs, open_ends: &BTreeMap<LedgerId, EntryId>) -> Vec<Finding> {
    let mut running = Restores::default();
    let mut interrupted = Restores::default();
    for (name, state, copied) in logs.restoring(open_ends) {
        // A running restore locks its log against takeovers.
        let restores = if state.is_locked { &mut running } else { &mut interrupted };
        restores.logs.add_log(name);
        restores.copied += copied;
        restores.records += state.records;
    }

    let of_running = running.warning(
        Code::RestoreUnfinished,
        "takeovers fail until it has finished: if `inkfast archive restore` has stopped, repeat it",
    );
    let of_interrupted = interrupted.warning(
        Code::RestoreInterrupted,
        "was interrupted: repeat `inkfast archive restore`, or a takeover ends it with a gap",
    );
    of_running.into_iter().chain(of_interrupted).collect()
}

/// The progress of some unfinished restores, in records.
#[derive(Default)]
struct Restores {
    logs: Sample,
    copied: u64,
    records: u64,
}

impl Restores {
    /// Returns the warning about these restores, unless there are none.
    fn warning(&self, code: Code, advice: &str) -> Option<Finding> {
        let Self { logs, copied, records } = self;
        let names = logs.describe("log")?;
        let text = format!(
            "the restore of {names} has copied {copied} of {records} records, and {advice}"
        );
        Some(Finding::warning(code, text).about(logs))
    }
}

/// Returns a warning while retention is paused, or else one for each reason why policies are not enforced. The bookie
/// that enforces retention reports these reasons with its load.
pub(super) fn of_retention(is_paused: bool, loads: &BTreeMap<BookieId, Load>) -> Vec<Finding> {
    if is_paused {
        let text = format!("retention is paused since a restore: {REVIEW}");
        return vec![Finding::warning(Code::RetentionPaused, text)];
    }

    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for policy in loads.values().flat_map(|load| &load.unenforced_policies) {
        by_reason.entry(&policy.why).or_default().push(policy.log.clone());
    }

    let warning = |(why, mut logs): (&String, Vec<String>)| {
        let ellipsis = if logs.len() > NAMED_MAX { ", ..." } else { "" };
        logs.truncate(NAMED_MAX);
        let text = format!(
            "the retention policy of log {}{ellipsis} is not enforced: {why}",
            logs.join(", ")
        );
        Finding { logs, ..Finding::warning(Code::RetentionNotEnforced, text) }
    };
    by_reason.into_iter().map(warning).collect()
}

/// Returns a warning if the clocks of the bookies disagree.
pub(super) fn of_clocks(clocks: &BTreeMap<BookieId, ClockReading>) -> Option<Finding> {
    // The tuples compare by their time first. Bookies that have not reported a time are left out.
    let times =
        || clocks.iter().filter_map(|(bookie, clock)| Some((clock.time_ms?, bookie, &clock.host)));
    let (slow_ms, slow_bookie, slow_host) = times().min()?;
    let (fast_ms, fast_bookie, fast_host) = times().max()?;
    (fast_ms - slow_ms > SKEW_MS_MAX).then(|| {
        let text = format!(
            "the clock of bookie {fast_bookie} at {fast_host} is {} s ahead of that of bookie {slow_bookie} at \
             {slow_host}, so records expire that much later: synchronize the clocks",
            (fast_ms - slow_ms) / 1000
        );
        Finding::warning(Code::ClockSkew, text)
    })
}
