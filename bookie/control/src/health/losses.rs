//! Finds the ledgers that may have permanently lost entries, so that only an admin can help.
//!
//! A loss is *proven* if each bookie of some entry has reported that it lacks the entry, or is decommissioned. Only then
//! does a finding advise to accept the loss. A mark, an unfinished comparison, a timeout and an outage prove nothing.
//!
//! A replica is *marked* if the catalog records it as incomplete. A *place* is an index in an ensemble.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerId, Places};
use inkfast_text::shell::CommandLine;

use super::code::Code;
use super::finding::Finding;
use crate::audit::{ReportedLedger, confirmed_fragments};
use crate::bookies::Bookies;
use crate::logs::Logs;
use crate::text::{NAMED_MAX, Sample, counted};

/// The ledgers with a confirmed entry whose replicas are all suspect.
#[derive(Default)]
pub(crate) struct Losses {
    proven: BTreeMap<LedgerId, Loss>,
    /// The other closed ledgers, each with its log.
    undecided: BTreeMap<LedgerId, Option<String>>,
    /// The names of the bookies whose replicas of the undecided ledgers may yet turn out to be complete.
    awaited: BTreeSet<String>,
    /// The ids of such bookies whose address another one has taken. They do not return by themselves.
    replaced: BTreeSet<String>,
}

struct Loss {
    log: Option<String>,
    /// The entries of the affected fragments.
    entries: RangeInclusive<u64>,
}

impl Losses {
    /// Returns the ledgers that have lost entries for certain.
    pub(crate) fn proven(&self) -> impl Iterator<Item = LedgerId> {
        self.proven.keys().copied()
    }

    /// Returns the entries of a ledger among which some are lost for certain.
    pub(crate) fn entries(&self, ledger: LedgerId) -> Option<RangeInclusive<u64>> {
        self.proven.get(&ledger).map(|loss| loss.entries.clone())
    }

    pub(crate) fn contains(&self, ledger: LedgerId) -> bool {
        self.proven.contains_key(&ledger) || self.undecided.contains_key(&ledger)
    }
}

/// Decides which of the ledgers that an audit has found at risk have a proven loss.
pub(crate) fn find(ledgers: &[ReportedLedger], bookies: &Bookies) -> Losses {
    let mut losses = Losses::default();
    for reported in ledgers {
        let ledger = &reported.metadata;
        let mut affected = Vec::new();
        for (fragment, last) in confirmed_fragments(ledger, reported.confirmed_end) {
            if let Some(last) = last
                && has_proven_loss(reported, bookies, fragment, last)
            {
                affected.push(fragment.first.get()..=last.get());
            }
        }

        // One range spans all affected fragments, so it may include intact ones between them.
        if let Some(first) = affected.first()
            && let Some(last) = affected.last()
        {
            let entries = *first.start()..=*last.end();
            losses.proven.insert(ledger.ledger, Loss { log: ledger.log.clone(), entries });
            continue;
        }

        // An open ledger without a proven loss is reported as incomplete.
        if ledger.entry_count().is_none() {
            continue;
        }
        losses.undecided.insert(ledger.ledger, ledger.log.clone());
        for bookie in ledger.bookies().into_iter().filter_map(|id| bookies.get(id)) {
            if !bookie.is_suspect(ledger.ledger) || bookie.is_decommissioned {
                continue;
            }
            if bookie.entry.is_replaced {
                losses.replaced.insert(bookie.id.to_string());
            } else {
                losses.awaited.insert(bookie.name());
            }
        }
    }
    losses
}

/// Returns whether a fragment has an entry that none of its bookies has, and whose loss is not accepted yet.
///
/// A bookie reports its first missing entry and its highest one. Suppose that bookie a lacks entry 3, bookie b lacks
/// entry 5, and both have entry 9. Neither replica is complete, but they may complete each other. If a fetches entry 3
/// and then lacks entry 5 too, or if a has nothing after entry 2, then entry 5 is lost.
fn has_proven_loss(
    reported: &ReportedLedger,
    bookies: &Bookies,
    fragment: &Fragment,
    last: EntryId,
) -> bool {
    // These are the only ranges that a bookie can be known to lack.
    let mut ranges = vec![fragment.first..=last];
    for progress in reported.progress.values() {
        ranges.push(progress.complete_below..=progress.complete_below);
        ranges.push(EntryId::after(progress.last)..=last);
    }
    ranges.retain(|range| (fragment.first..=last).contains(range.start()));

    ranges.iter().any(|range| {
        let part = Fragment { first: *range.start(), ..fragment.clone() };
        let may_have_some = |id| !is_known_to_lack(reported, bookies, id, range);
        let without_source =
            reported.metadata.places_without_source((&part, Some(*range.end())), may_have_some);
        without_source != Places::default()
    })
}

/// Returns whether there is evidence that a bookie can supply no entry of a range.
fn is_known_to_lack(
    reported: &ReportedLedger,
    bookies: &Bookies,
    id: BookieId,
    range: &RangeInclusive<EntryId>,
) -> bool {
    let Some(bookie) = bookies.get(id) else { return false };
    if bookie.is_decommissioned {
        return true;
    }
    let Some(progress) = reported.progress.get(&id) else { return false };

    // The entries may be on a disk that hangs, or is not mounted.
    if bookie.has_disk_fault() || !progress.is_missing {
        return false;
    }
    let is_first_missing = *range == (progress.complete_below..=progress.complete_below);
    is_first_missing || *range.start() >= EntryId::after(progress.last)
}

/// Describes the proven losses, and what the other ledgers wait for.
pub(crate) fn findings(losses: &Losses, logs: &Logs) -> Vec<Finding> {
    let mut findings = of_proven(&losses.proven, logs);
    findings.extend(of_undecided(losses));
    findings
}

fn of_undecided(losses: &Losses) -> Option<Finding> {
    let mut sample = Sample::default();
    for (ledger, log) in &losses.undecided {
        sample.add_ledger(*ledger, log.as_deref());
    }
    let ledgers = sample.describe("ledger")?;

    let list = |names: &BTreeSet<String>| Vec::from_iter(names.iter().cloned()).join(", ");
    let mut advice = Vec::new();
    if !losses.awaited.is_empty() {
        advice.push(format!(
            "wait until {} can check and complete them, and stop no bookie meanwhile",
            list(&losses.awaited)
        ));
    }
    if !losses.replaced.is_empty() {
        advice.push(format!(
            "a replaced bookie ({}) may have the only replica, so start it at another address if its disk still exists",
            list(&losses.replaced)
        ));
    }
    let condition = if losses.replaced.is_empty() {
        "a disk is destroyed, or reads keep failing while all bookies run"
    } else {
        "the disk is lost"
    };
    advice.push(format!("if {condition}, see \"Give up lost entries\" in the manual"));
    let text = format!("the replicas of {ledgers} are not verified yet: {}", advice.join("; "));
    Some(Finding::unhealthy(Code::ReplicasUnverified, text).about(&sample))
}

/// Describes the first losses, each with its positions and its command.
fn of_proven(losses: &BTreeMap<LedgerId, Loss>, logs: &Logs) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (ledger, Loss { log, entries }) in losses.iter().take(NAMED_MAX) {
        let first = entries.start();
        let last = entries.end();

        // Entry 5 of a segment that starts at position 100 is position 105 of its log.
        let log_and_start =
            log.as_ref().and_then(|log| Some((log, logs.first_position(log, *ledger)?)));
        let lost_range = match log_and_start {
            Some((log, segment_start)) => {
                let first = segment_start + first;
                let last = segment_start + last;
                format!("positions {first} to {last} of log {log} (ledger {ledger})")
            }
            None => format!("entries {first} to {last} of ledger {ledger}"),
        };

        let is_archived = log_and_start.is_some_and(|(log, segment_start)| {
            logs.archived_before(log).is_some_and(|before| segment_start + last < before)
        });
        let archive_hint = if is_archived {
            "; if `inkfast archive read` returns them, readers with the archive then get them from there"
        } else {
            ""
        };

        let text = format!(
            "{lost_range} have no complete replica: if no lost disk can return, run `{command}`, \
             which shows the entries that no bookie has, and gives them up with --yes{archive_hint}",
            command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss")
        );
        findings.push(Finding {
            logs: log.iter().cloned().collect(),
            ..Finding::unhealthy(Code::EntriesLost, text)
        });
    }

    if losses.len() > NAMED_MAX {
        let text = format!(
            "there is no complete replica of {} either: `inkfast ledger list --state lost` shows all, and \
             `inkfast ledger recover --lost --accept-loss` gives their entries up",
            counted(losses.len() - NAMED_MAX, "other ledger")
        );
        findings.push(Finding::unhealthy(Code::EntriesLost, text));
    }
    findings
}
