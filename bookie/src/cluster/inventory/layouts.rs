//! The [layout](Layout) of each ledger of a bookie, and the ledgers that are misplaced.
//!
//! A new rack can make any old ledger misplaced. With the layouts in memory, the bookie finds those without a read.
//! Ledgers with the same layout share it, so a ledger takes about 30 bytes in a small cluster.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use inkfast_control::topology::{Layout, Topology};
use inkfast_protocol::{LedgerId, LedgerMetadata};

#[derive(Default)]
pub(super) struct Layouts {
    by_ledger: BTreeMap<LedgerId, Arc<Layout>>,
    /// The layouts that are in use, each with whether it is misplaced.
    verdicts: HashMap<Arc<Layout>, bool>,
    misplaced: BTreeSet<LedgerId>,
    topology: Topology,
    topology_digest: u64,
}

impl Layouts {
    pub(super) fn count(&self) -> usize {
        self.by_ledger.len()
    }

    pub(super) const fn misplaced(&self) -> &BTreeSet<LedgerId> {
        &self.misplaced
    }

    /// Returns the digest of the topology by which the ledgers are judged.
    pub(super) const fn topology_digest(&self) -> u64 {
        self.topology_digest
    }

    /// Adds a ledger, or replaces its layout.
    pub(super) fn insert(&mut self, ledger: &LedgerMetadata) {
        self.remove(ledger.ledger);
        let layout = Layout::of(ledger);
        let (shared, is_misplaced) = match self.verdicts.get_key_value(&layout) {
            Some((shared, is_misplaced)) => (Arc::clone(shared), *is_misplaced),
            None => {
                let is_misplaced = self.topology.is_misplaced(&layout);
                let shared = Arc::new(layout);
                self.verdicts.insert(Arc::clone(&shared), is_misplaced);
                (shared, is_misplaced)
            }
        };
        self.by_ledger.insert(ledger.ledger, shared);
        if is_misplaced {
            self.misplaced.insert(ledger.ledger);
        }
    }

    pub(super) fn remove(&mut self, ledger: LedgerId) {
        let Some(layout) = self.by_ledger.remove(&ledger) else { return };
        self.misplaced.remove(&ledger);
        // If no other ledger has the layout, only this function and `verdicts` refer to it.
        if Arc::strong_count(&layout) == 2 {
            self.verdicts.remove(&layout);
        }
    }

    /// Removes all ledgers.
    pub(super) fn clear(&mut self) {
        self.by_ledger.clear();
        self.verdicts.clear();
        self.misplaced.clear();
    }

    /// Judges all ledgers again if the topology has changed.
    pub(super) fn set_topology(&mut self, topology: Topology) {
        let digest = topology.digest();
        if digest == self.topology_digest {
            return;
        }
        self.topology = topology;
        self.topology_digest = digest;

        let mut has_new_verdict = false;
        for (layout, verdict) in &mut self.verdicts {
            let is_misplaced = self.topology.is_misplaced(layout);
            has_new_verdict |= is_misplaced != *verdict;
            *verdict = is_misplaced;
        }
        if has_new_verdict {
            let misplaced = self.by_ledger.iter().filter(|(_, layout)| self.verdicts[*layout]);
            self.misplaced = misplaced.map(|(ledger, _)| *ledger).collect();
        }
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{BookieId, Replication, WriterId};
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_layout_is_shared_and_goes_with_its_last_ledger() {
        let ids = [1, 2].map(|id| LedgerId::new(id).unwrap());
        let replication = Replication::new(1, 1, 1).unwrap();
        let mut layouts = Layouts::default();
        for id in ids {
            let ensemble = vec![BookieId(Uuid::nil())];
            layouts.insert(&LedgerMetadata::new(id, WriterId(Uuid::nil()), replication, ensemble));
        }
        for (id, layouts_left) in ids.into_iter().zip([1, 0]) {
            assert_eq!(layouts.verdicts.len(), 1);
            layouts.remove(id);
            assert_eq!(layouts.verdicts.len(), layouts_left);
        }
    }
}
