//! Finds the open ledgers whose end no recovery can decide, because too many of their bookies have lost a disk.
//!
//! A recovery ends a ledger at an entry that enough bookies report as absent. A bookie in limbo never reports that. It
//! leaves the limbo once the ledger is closed, or its writer has reconnected and told it what to refill.
//!
//! A *place* is an index in an ensemble.

use std::collections::BTreeSet;

use inkfast_protocol::{BookieId, LedgerMetadata, LedgerState};

use super::code::Code;
use super::finding::Finding;
use crate::audit::{LedgerInLimbo, ReportedLedger};
use crate::bookies::Bookies;
use crate::ends::places;
use crate::text::Sample;

/// Keeps the ledgers whose end is lost.
pub(super) fn retain_lost(ledgers: &mut Vec<LedgerInLimbo>, bookies: &Bookies) {
    let decommissioned = bookies.iter().filter(|it| it.is_decommissioned).map(|it| it.id).collect();
    ledgers.retain(|ledger| is_lost(ledger, &decommissioned));
}

/// Returns whether the bookies that are not decommissioned suffice to fence a ledger's writer.
pub(super) fn can_be_fenced(
    ledger: &LedgerMetadata,
    is_decommissioned: impl Fn(BookieId) -> bool,
) -> bool {
    ledger.replication.is_fenced_by(places(ledger.last_fragment(), |id| !is_decommissioned(id)))
}

/// Returns whether a recovery would fail even if all bookies responded, except for the decommissioned ones.
///
/// With quorums of 3/3/2, two bookies must report the end. If two are in limbo, that cannot happen. If one is in limbo
/// and another is silent, it still can.
fn is_lost(ledger: &LedgerInLimbo, decommissioned: &BTreeSet<BookieId>) -> bool {
    let ReportedLedger { metadata, progress, .. } = &ledger.reported;
    assert!(metadata.entry_count().is_none(), "the ledger is closed");

    if !can_be_fenced(metadata, |id| decommissioned.contains(&id)) {
        return true;
    }
    let fragment = metadata.last_fragment();
    let witnesses =
        places(fragment, |id| !ledger.bookies.contains(&id) && !decommissioned.contains(&id));
    let can_end_at = |entry| metadata.replication.is_unwritten(entry, witnesses);

    // In a striped ledger, only the write set of the end matters. A silent bookie may have further entries, so then the
    // end may be in any write set.
    if witnesses.iter().all(|place| progress.contains_key(&fragment.ensemble[place])) {
        !can_end_at(metadata.confirmed_end_max(progress).get())
    } else {
        !(0..fragment.ensemble.len() as u64).any(can_end_at)
    }
}

/// Describes the ledgers whose end is lost. Those that a writer can still save get other advice.
pub(super) fn findings<'a>(lost: impl Iterator<Item = &'a LedgerInLimbo>) -> Vec<Finding> {
    let mut open = Sample::default();
    let mut in_recovery = Sample::default();
    for ledger in lost {
        let metadata = &ledger.reported.metadata;
        let sample = if metadata.state == LedgerState::Open { &mut open } else { &mut in_recovery };
        sample.add_ledger(metadata.ledger, metadata.log.as_deref());
    }

    let if_open = "if the writer still runs, do not restart it, because it may let the bookies refill; otherwise";
    let if_in_recovery = "waiting does not help; if no lost disk can return,";
    let mut findings = Vec::new();
    for (sample, condition) in [(open, if_open), (in_recovery, if_in_recovery)] {
        let Some(ledgers) = sample.describe("open ledger") else { continue };
        let text = format!(
            "{ledgers} cannot be recovered or taken over, because too many bookies have lost data to tell the \
             end: {condition} close them by force, see \"Give up lost entries\" in the manual"
        );
        findings.push(Finding::unhealthy(Code::LedgerUnrecoverable, text).about(&sample));
    }
    findings
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use inkfast_protocol::replica::Progress;
    use inkfast_protocol::{EntryId, LedgerId, LedgerMetadata, Replication, WriterId};
    use uuid::Uuid;

    use super::*;
    use crate::test_support::bookie;

    /// Judges an empty ledger with Qw=3 and Qa=2. Each bookie is `i`ntact, in `l`imbo, `s`ilent or `d`ecommissioned.
    fn is_lost_with(states: &str) -> bool {
        let with = |state| {
            BTreeSet::from_iter(states.match_indices(state).map(|(index, _)| bookie(index)))
        };
        let metadata = LedgerMetadata::new(
            LedgerId::new(1).unwrap(),
            WriterId(Uuid::nil()),
            Replication::new(states.len(), 3, 2).unwrap(),
            (0..states.len()).map(bookie).collect(),
        );
        let empty = Progress { complete_below: EntryId::FIRST, is_missing: false, last: None };
        let progress = BTreeMap::from_iter(with('i').union(&with('l')).map(|id| (*id, empty)));
        let reported = ReportedLedger { metadata, progress, confirmed_end: EntryId::FIRST };
        is_lost(&LedgerInLimbo { reported, bookies: with('l') }, &with('d'))
    }

    #[test]
    fn a_lost_end_needs_evidence() {
        for states in ["lll", "lli", "lls", "ldi", "lliii"] {
            assert!(is_lost_with(states), "{states}");
        }
        for states in ["lii", "lsi", "lss", "iiill", "llsii"] {
            assert!(!is_lost_with(states), "{states}");
        }
    }
}
