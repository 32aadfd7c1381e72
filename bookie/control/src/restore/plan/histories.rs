//! What bookies report from another history, after they have followed a metastore that was rolled back.

use std::collections::BTreeSet;

use inkfast_catalog::Key;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::LedgerMetadata;
use inkfast_protocol::messages::Holding;

use super::{Holdings, Inventory};

impl Inventory {
    /// Drops the tombstones of foreign bookies, and the replicas whose writer is not that of the snapshot's ledger.
    /// Returns the logs that have records in another history.
    pub(super) fn forget_other_histories(&mut self, snapshot: &Snapshot) -> BTreeSet<String> {
        let mut forked = BTreeSet::new();
        for (id, holdings) in &mut self.ledgers {
            holdings.retain(|bookie, it| !(it.deleted && self.bookies[bookie].is_foreign));
            let known = snapshot.keys.get(&Key::Ledger(*id).to_string());
            let log_of =
                |it: &Holding| Some(it.fragment.as_ref()?.label.as_ref()?.link(*id)?.0.to_owned());
            match known.and_then(|it| LedgerMetadata::decode(it).ok()) {
                Some(known) => {
                    let is_other = |writer: &Vec<u8>| writer != known.writer.0.as_bytes();
                    let others =
                        holdings.extract_if(.., |_, it| it.writer.as_ref().is_some_and(is_other));
                    forked.extend(others.filter_map(|(_, it)| log_of(&it)));
                }
                None if holdings.keys().all(|it| self.bookies[it].is_foreign)
                    && !snapshot.keys.contains_key(&Key::Deleted(*id).to_string()) =>
                {
                    forked.extend(holdings.values().filter_map(log_of));
                }
                None => {}
            }
        }
        forked
    }

    /// Returns whether only foreign bookies have a ledger.
    pub(super) fn is_foreign(&self, holdings: &Holdings) -> bool {
        holdings.keys().all(|bookie| self.bookies[bookie].is_foreign)
    }
}
