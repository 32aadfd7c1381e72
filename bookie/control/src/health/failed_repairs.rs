//! Reports the repairs that their targets have given up. They are retried, but waiting alone may never end them.

use inkfast_catalog::moves::{Intent, Intents};
use inkfast_protocol::BookieId;

use super::code::Code;
use super::finding::Finding;
use crate::bookies::{Bookie, Bookies, FailedRepairs};
use crate::repair::due::URGENCY_MIN;
use crate::text::counted;

/// Notes the failed repairs at the bookies that they were to replace.
pub(super) fn note(bookies: &mut Bookies, intents: &Intents) {
    for bookie in bookies.iter_mut() {
        bookie.failed_repairs = failed_repairs_of(bookie.id, intents);
    }
}

/// Counts the ledgers whose repair has failed to move a replica off this bookie, and keeps the first one's reason.
fn failed_repairs_of(bookie: BookieId, intents: &Intents) -> Option<FailedRepairs> {
    let mut failures = Vec::new();
    for (ledger, intent) in &intents.all {
        if let Some(why) = repair_failure(&intent.value, bookie) {
            failures.push((*ledger, why));
        }
    }
    let (first_ledger, why) = *failures.first()?;
    Some(FailedRepairs { count: failures.len(), first_ledger, why: why.to_owned() })
}

/// Returns why a move away from `source` has failed, if the intent is a repair.
fn repair_failure(intent: &Intent, source: BookieId) -> Option<&str> {
    if intent.urgency < URGENCY_MIN {
        return None;
    }
    intent
        .moves
        .iter()
        .filter(|planned| planned.source == source)
        .find_map(|planned| planned.failure())
}

/// Describes the failed repairs of a bookie. They are only a warning, because a bookie that is down has a finding of its
/// own, and a drained one still has its replicas.
pub(super) fn finding(bookie: &Bookie) -> Option<Finding> {
    let FailedRepairs { count, first_ledger, why } = bookie.failed_repairs.as_ref()?;
    let text = format!(
        "the re-replication of {} of bookie {} has failed, and is being retried; for ledger {first_ledger}, {why}",
        counted(*count, "ledger"),
        bookie.name()
    );
    Some(Finding::warning(Code::RepairFailing, text))
}
