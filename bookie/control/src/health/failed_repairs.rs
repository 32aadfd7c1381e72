//! Reports the repairs that their targets have given up. They are retried, but waiting alone may never end them.

use inkfast_catalog::moves::Intents;

use super::code::Code;
use super::finding::Finding;
use crate::bookies::{Bookie, Bookies, FailedRepairs};
use crate::text::counted;

/// Notes the failed repairs at the bookies that they were to replace.
pub(super) fn note(bookies: &mut Bookies, intents: &Intents) {
    let mut failures = Vec::new();
    for (ledger, intent) in &intents.all {
        let is_repair = intent.value.urgency > 0;
        if is_repair && intent.value.failure().is_some() {
            failures.push((*ledger, &intent.value.moves));
        }
    }

    for bookie in bookies.iter_mut() {
        for (ledger, moves) in &failures {
            let mut own_moves = moves.iter().filter(|planned| planned.source == bookie.id);
            let Some(why) = own_moves.find_map(|planned| planned.failure()) else { continue };
            let first = || FailedRepairs { count: 0, first_ledger: *ledger, why: why.to_owned() };
            bookie.failed_repairs.get_or_insert_with(first).count += 1;
        }
    }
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
