//! The status advises `--accept-loss` only if an entry is really lost, or a bookie that would know of it.

use inkfast::ledger::{BookieId, EntryId, LedgerId, LedgerMetadata};
use inkfast_control::health::Health;

use super::healthy_means_replicated::{Disks, write_sets};

pub(crate) const ADVICE: &str = "--accept-loss";

/// Checks the text of a finding that has the advice. If its command names no ledger, any ledger can justify it.
pub(crate) fn check(
    text: &str,
    health: &Health,
    ledgers: &[LedgerMetadata],
    disks: &Disks,
) -> Result<(), String> {
    let is_lost = |ledger| {
        lacks_entry(ledger, disks)
            || lacked_entry_before_move(ledger, health, disks)
            || lacks_witness(ledger, health, disks)
    };
    let is_justified = match named_ledger(text) {
        // A client may have deleted the ledger since the report.
        Some(id) => ledgers.iter().find(|it| it.ledger == id).is_none_or(is_lost),
        None => ledgers.iter().any(is_lost),
    };
    if is_justified {
        return Ok(());
    }
    let named = ledgers.iter().find(|ledger| Some(ledger.ledger) == named_ledger(text));
    Err(format!("nothing is lost, but the status says: {text}; the metadata is {named:?}"))
}

fn named_ledger(text: &str) -> Option<LedgerId> {
    let (_, arguments) = text.split_once("ledger recover ")?;
    arguments.split([' ', '`']).next()?.parse().ok()
}

/// Returns whether an entry is on no disk of its write set.
fn lacks_entry(ledger: &LedgerMetadata, disks: &Disks) -> bool {
    write_sets(ledger, EntryId::FIRST).any(|(entry, write_set)| {
        write_set.iter().all(|it| !disks.includes(*it) || disks.lacks(*it, ledger.ledger, entry))
    })
}

/// Returns whether a ledger has moved since the report, and none of the bookies that the report has found has some entry.
/// The target of the move may have kept that entry from an earlier attempt, which no report can know.
fn lacked_entry_before_move(ledger: &LedgerMetadata, health: &Health, disks: &Disks) -> bool {
    let holders = health.bookies.iter().filter(|bookie| bookie.ledgers.contains(&ledger.ledger));
    let holders = Vec::from_iter(holders.map(|bookie| bookie.id));
    let has_moved = holders.iter().any(|holder| !ledger.bookies().contains(holder));
    has_moved
        && write_sets(ledger, EntryId::FIRST)
            .any(|(entry, _)| holders.iter().all(|it| disks.lacks(*it, ledger.ledger, entry)))
}

/// Returns whether a ledger has no end yet, and one of the bookies that a recovery asks has lost a disk.
fn lacks_witness(ledger: &LedgerMetadata, health: &Health, disks: &Disks) -> bool {
    let has_lost_disk = |id: &BookieId| {
        !disks.includes(*id) || health.bookies.get(*id).is_some_and(|bookie| bookie.is_refilling)
    };
    ledger.entry_count().is_none() && ledger.last_fragment().ensemble.iter().any(has_lost_disk)
}
