//! The status reads only some ledgers. A scan of all ledgers finds no other one that could have caused a finding.

use std::collections::BTreeMap;

use inkfast::ledger::{BookieId, LedgerId};
use inkfast_catalog::incomplete::ReplicaRecord;
use inkfast_control::health::Health;
use inkfast_control::topology::Topology;
use inkfast_protocol::VersionedLedger;

/// What has not changed from before the status until after it.
pub(crate) struct Unchanged {
    pub(crate) ledgers: Vec<VersionedLedger>,
    pub(crate) records: BTreeMap<(BookieId, LedgerId), ReplicaRecord>,
    pub(crate) topology: Option<Topology>,
}

pub(crate) fn check(health: &Health, unchanged: &Unchanged) -> Result<(), String> {
    let mut ledger_counts = BTreeMap::<BookieId, usize>::new();
    for ledger in &unchanged.ledgers {
        let id = ledger.value.ledger;
        for bookie in ledger.value.bookies() {
            *ledger_counts.entry(bookie).or_default() += 1;
            // The status knows the replicas of exactly those ledgers that it has read.
            let is_read = health.bookies.get(bookie).is_some_and(|it| it.has_replica_of(id));
            if !is_read && let Some(why) = why_needed(health, unchanged, ledger) {
                return Err(format!("the status has not read ledger {id}, although {why}"));
            }
        }
    }

    for (bookie, count) in ledger_counts {
        let shown = health.bookies.get(bookie).map_or(0, |it| it.ledger_count());
        if shown < count {
            return Err(format!("the status shows {shown} of the {count} ledgers of {bookie}"));
        }
    }
    Ok(())
}

/// Returns why a ledger may cause a finding.
fn why_needed(health: &Health, unchanged: &Unchanged, ledger: &VersionedLedger) -> Option<String> {
    let metadata = &ledger.value;
    if metadata.entry_count().is_none() {
        return Some("it is not closed".to_owned());
    }
    if unchanged.topology.as_ref().is_some_and(|it| it.misplacement(metadata).is_some()) {
        return Some("it is misplaced".to_owned());
    }
    for bookie in metadata.bookies() {
        if !health.bookies.get(bookie).is_some_and(|it| it.is_available()) {
            return Some(format!("bookie {bookie} is not available"));
        }
        if let Some(record) = unchanged.records.get(&(bookie, metadata.ledger))
            && !record.proves(ledger)
        {
            return Some(format!("bookie {bookie} has not verified it: {record:?}"));
        }
    }
    None
}
