//! Reports misplaced ledgers.

use std::collections::BTreeMap;

use inkfast_protocol::{LedgerId, LedgerMetadata};

use super::code::Code;
use super::finding::Finding;
use crate::text::Sample;
use crate::topology::{Misplacement, Topology};

/// The misplaced ledgers among those seen so far.
pub(super) struct Search<'a> {
    topology: &'a Topology,
    pub(super) ledgers: BTreeMap<LedgerId, Misplacement>,
    found: BTreeMap<Misplacement, Found>,
}

#[derive(Default)]
struct Found {
    sample: Sample,
    has_open: bool,
}

impl<'a> Search<'a> {
    pub(super) const fn new(topology: &'a Topology) -> Self {
        Self { topology, ledgers: BTreeMap::new(), found: BTreeMap::new() }
    }

    pub(super) fn observe(&mut self, ledger: &LedgerMetadata) {
        let Some(misplacement) = self.topology.misplacement(ledger) else { return };
        self.ledgers.insert(ledger.ledger, misplacement);
        let found = self.found.entry(misplacement).or_default();
        found.has_open |= ledger.entry_count().is_none();
        found.sample.add_ledger(ledger.ledger, ledger.log.as_deref());
    }

    /// Returns one finding for each kind of misplacement that was seen.
    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.found.iter().filter_map(|(kind, Found { sample, has_open })| {
            let ledgers = sample.describe("ledger")?;

            // Only its writer can move the fragment that is being written.
            let open_advice = if *has_open {
                "; if an open ledger stays listed for minutes, run `inkfast log roll LOG`, or close the ledger"
            } else {
                ""
            };
            let advice = format!(
                "the bookies move the replicas once the missing rack or group has a writable bookie, see \
                 `inkfast ledger list --state misplaced`{open_advice}"
            );

            let finding = match kind {
                Misplacement::Violation => {
                    let text = format!("the placement rule is violated for {ledgers}: {advice}");
                    Finding::unhealthy(Code::PlacementViolated, text)
                }
                Misplacement::Improvable => {
                    let text = format!("a better placement exists for {ledgers}: {advice}");
                    Finding::warning(Code::PlacementImprovable, text)
                }
            };
            Some(finding.about(sample))
        })
    }
}
