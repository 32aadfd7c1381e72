//! Chooses the ledgers that a check of the health reads.
//!
//! Each bookie reports its *exceptions*: the ledgers that are open or misplaced, or whose replica it has not recorded as
//! complete. No other ledger can cause a finding while all its bookies are available.
//!
//! Silence is no evidence. A bookie is *unknown* if it is not available, or has made no valid report, and then the check
//! reads all its ledgers. A bookie makes no report while it lists its ledgers after a start, or while it lags behind the
//! metastore. Releases before 0.2.0 make none at all.

use std::collections::BTreeSet;

use inkfast_protocol::{BookieId, LedgerId};

use crate::bookies::{Bookie, Bookies};
use crate::topology::Topology;

/// Returns the unknown bookies among those that are `in_use` by any ledger. `topology` is that of the check.
pub(super) fn unknown_bookies(
    bookies: &Bookies,
    in_use: &BTreeSet<BookieId>,
    topology: &Topology,
) -> BTreeSet<BookieId> {
    // A bookie that has not heard of a new rack would miss the ledgers that should move there.
    let topology_digest = topology.digest();
    let is_known = |bookie: &Bookie| {
        let Some(exceptions) = &bookie.exceptions else { return false };
        bookie.is_available() && exceptions.topology_digest == topology_digest
    };
    in_use.iter().copied().filter(|id| !bookies.get(*id).is_some_and(is_known)).collect()
}

/// Returns the exceptions of all bookies.
pub(super) fn reported(bookies: &Bookies) -> impl Iterator<Item = LedgerId> {
    let reports = bookies.iter().filter_map(|bookie| bookie.exceptions.as_ref());
    reports.flat_map(|report| &report.ledgers).filter_map(|id| LedgerId::new(*id))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use inkfast_catalog::repair::RepairSettings;
    use inkfast_catalog::roster::RosterEntry;
    use inkfast_protocol::Refusal;
    use inkfast_protocol::messages::Exceptions;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_a_valid_report_of_an_available_bookie_counts() {
        let id = BookieId(Uuid::nil());
        let topology = Topology::default();
        let is_unknown = |change: fn(&mut Bookie)| {
            let entry = RosterEntry { is_running: true, ..RosterEntry::default() };
            let mut bookie = Bookie::new(id, entry, BTreeMap::new());
            let topology_digest = topology.digest();
            bookie.exceptions = Some(Exceptions { topology_digest, ..Exceptions::default() });
            change(&mut bookie);
            let bookies = Bookies::new(vec![bookie], RepairSettings::default());
            unknown_bookies(&bookies, &[id].into(), &topology).contains(&id)
        };

        assert!(!is_unknown(|_| {}));
        assert!(is_unknown(|bookie| bookie.exceptions = None));
        assert!(is_unknown(|bookie| bookie.exceptions.as_mut().unwrap().topology_digest ^= 1));
        assert!(is_unknown(|bookie| bookie.unresponsive = Some(Refusal::Unknown(String::new()))));
        assert!(is_unknown(|bookie| bookie.faults.push("the disk hangs".to_owned())));
        assert!(is_unknown(|bookie| bookie.id = BookieId(Uuid::max())), "the roster lacks it");
    }
}
