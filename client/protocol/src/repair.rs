//! What the loss of bookies means for a ledger.
//!
//! Only fragments with a fixed end can be repaired: the writer, or a recovery, may still change the last
//! fragment of a ledger that is not closed.

use std::collections::{BTreeMap, BTreeSet};

use crate::{BookieId, EntryId, Fragment, LedgerMetadata, LedgerState, Places};

/// The lost replicas of a fragment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostCopies {
    /// The fragment.
    pub fragment: Fragment,
    /// The fragment's last entry, or `None` if it has no entry.
    pub last: Option<EntryId>,
    /// The places of the lost bookies.
    pub places: Places,
}

/// The impact of unavailable bookies on a ledger, ordered by increasing severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Impact {
    /// Some entries are under-replicated.
    FewerCopies,
    /// The ledger is not closed, and cannot be recovered.
    Unrecoverable,
    /// Some entries have no available replica.
    Unreadable,
}

impl LedgerMetadata {
    /// Returns the impact on the ledger if these bookies are down, or `None` if it uses none of them.
    ///
    /// The result is too optimistic for an open ledger, because a recovery must also write entries back. Whether it can
    /// depends on the spare bookies, which the metadata does not know.
    #[deprecated = "use `inkfast bookie check-impact`, which also knows the spare bookies"]
    pub fn impact_without(&self, down: &BTreeSet<BookieId>) -> Option<Impact> {
        let is_closed = matches!(self.state, LedgerState::Closed { .. });
        let impact_on = |fragment: &Fragment| {
            let live_places = (0..fragment.ensemble.len())
                .filter(|place| !down.contains(&fragment.ensemble[*place]))
                .collect();
            let is_last = fragment.first == self.last_fragment().first;
            let is_unaffected = places_of(fragment, down) == Places::default();

            if is_unaffected {
                None
            } else if !self.replication.is_readable_on(live_places) {
                Some(Impact::Unreadable)
            } else if is_last && !is_closed && !self.replication.is_fenced_by(live_places) {
                // A recovery must fence enough bookies of the last fragment to stop the writer.
                Some(Impact::Unrecoverable)
            } else {
                Some(Impact::FewerCopies)
            }
        };

        // Impacts are ordered by severity, so the worst fragment decides.
        self.fragments.iter().filter_map(impact_on).max()
    }

    /// Returns the fragments that cannot grow any more, each with its last entry unless it is empty.
    ///
    /// For example, fragments start at 0 and 10. While the ledger is open, only the first is returned, with entry 9. If
    /// the ledger is closed at entry 9, the second is returned too, with `None`.
    #[doc(hidden)]
    pub fn fixed_fragments(&self) -> impl Iterator<Item = (&Fragment, Option<EntryId>)> {
        self.fragments.iter().enumerate().map_while(|(index, fragment)| {
            // A fragment ends before the next one or with the ledger, whichever comes first.
            let last = match (self.fragments.get(index + 1), self.state) {
                (Some(next), LedgerState::Closed { last, .. }) => last.min(next.first.previous()),
                (Some(next), LedgerState::Open | LedgerState::InRecovery) => next.first.previous(),
                (None, LedgerState::Closed { last, .. }) => last,
                // The last fragment can still grow.
                (None, LedgerState::Open | LedgerState::InRecovery) => return None,
            };
            Some((fragment, last.filter(|last| *last >= fragment.first)))
        })
    }

    /// Returns whether the ledger must be recovered before its last fragment can be repaired.
    #[doc(hidden)]
    pub fn must_be_recovered(&self, lost: &BTreeSet<BookieId>) -> bool {
        let is_closed = matches!(self.state, LedgerState::Closed { .. });
        !is_closed && places_of(self.last_fragment(), lost) != Places::default()
    }

    /// Returns the lost replicas of all fragments that can be repaired.
    #[deprecated = "use `fixed_fragments`"]
    #[doc(hidden)]
    pub fn lost_copies(&self, lost: &BTreeSet<BookieId>) -> Vec<LostCopies> {
        let copies = self.fixed_fragments().map(|(fragment, last)| LostCopies {
            fragment: fragment.clone(),
            last,
            places: places_of(fragment, lost),
        });
        copies.filter(|it| it.places != Places::default()).collect()
    }

    /// Assigns places of a fragment to new bookies, in this copy of the metadata. Returns false and changes nothing
    /// if the fragment has changed in the meantime.
    #[deprecated = "the bookies move replicas, and update the stored metadata"]
    #[doc(hidden)]
    pub fn replace_bookies(
        &mut self,
        fragment: &Fragment,
        replacements: &BTreeMap<usize, BookieId>,
    ) -> bool {
        let Some(current) = self.fragments.iter_mut().find(|current| *current == fragment) else {
            return false;
        };
        for (place, bookie) in replacements {
            current.ensemble[*place] = *bookie;
        }
        true
    }
}

fn places_of(fragment: &Fragment, bookies: &BTreeSet<BookieId>) -> Places {
    let ensemble = fragment.ensemble.iter().enumerate();
    ensemble.filter(|(_, bookie)| bookies.contains(bookie)).map(|(place, _)| place).collect()
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::{LedgerId, Replication, WriterId};

    fn bookie(number: u128) -> BookieId {
        BookieId(Uuid::from_u128(number))
    }

    /// Returns a ledger with a fragment for each first entry, each on bookies 1 and 2.
    fn ledger(state: LedgerState, fragments: &[u64]) -> LedgerMetadata {
        let fragment = |first: &u64| Fragment {
            first: EntryId::new(*first),
            length_before: 0,
            ensemble: vec![bookie(1), bookie(2)],
        };
        let replication = Replication::new(2, 2, 1).unwrap();
        let writer = WriterId(Uuid::from_u128(1));
        LedgerMetadata {
            state,
            fragments: fragments.iter().map(fragment).collect(),
            ..LedgerMetadata::new(LedgerId::new(7).unwrap(), writer, replication, Vec::new())
        }
    }

    fn ends(metadata: &LedgerMetadata) -> Vec<Option<u64>> {
        metadata.fixed_fragments().map(|(_, last)| last.map(EntryId::get)).collect()
    }

    #[test]
    fn the_last_fragment_is_repaired_only_when_the_ledger_is_closed() {
        let lost = BTreeSet::from([bookie(2)]);
        for state in [LedgerState::Open, LedgerState::InRecovery] {
            let open = ledger(state, &[0, 10]);
            assert_eq!(ends(&open), [Some(9)]);
            assert!(open.must_be_recovered(&lost));
            assert!(!open.must_be_recovered(&BTreeSet::from([bookie(3)])));
        }
        let closed = |last: Option<u64>| {
            let state = LedgerState::Closed { last: last.map(EntryId::new), length: 0 };
            let closed = ledger(state, &[0, 10]);
            assert!(!closed.must_be_recovered(&lost));
            ends(&closed)
        };
        assert_eq!(closed(Some(15)), [Some(9), Some(15)]);
        assert_eq!(closed(Some(9)), [Some(9), None]);
        assert_eq!(ends(&ledger(LedgerState::Closed { last: None, length: 0 }, &[0])), [None]);
    }

    #[test]
    #[expect(deprecated, reason = "released programs use these")]
    fn lost_replicas_are_replaced_unless_the_fragment_has_changed() {
        let mut metadata = ledger(LedgerState::Open, &[0, 10]);
        assert_eq!(metadata.lost_copies(&BTreeSet::from([bookie(3)])), []);
        let [copies] = &metadata.lost_copies(&BTreeSet::from([bookie(2)]))[..] else { panic!() };
        assert_eq!((copies.last, copies.places), (Some(EntryId::new(9)), Places::from_iter([1])));
        let replacements = BTreeMap::from([(1, bookie(3))]);
        assert!(metadata.replace_bookies(&copies.fragment, &replacements));
        assert_eq!(metadata.fragments[0].ensemble, [bookie(1), bookie(3)]);
        assert_eq!(metadata.fragments[1].ensemble, [bookie(1), bookie(2)]);
        let changed = metadata.clone();
        assert!(!metadata.replace_bookies(&copies.fragment, &replacements));
        assert_eq!(metadata, changed);
    }

    #[test]
    #[expect(deprecated, reason = "released programs use this")]
    fn the_worst_fragment_decides_the_impact() {
        let without = |metadata: &LedgerMetadata, down: &[u128]| {
            metadata.impact_without(&down.iter().copied().map(bookie).collect())
        };
        let mut open = ledger(LedgerState::Open, &[0, 10]);
        assert_eq!(without(&open, &[3]), None);
        // With an ack quorum of one, each of the two may have the last entry alone.
        assert_eq!(without(&open, &[1]), Some(Impact::Unrecoverable));
        assert_eq!(without(&open, &[1, 2]), Some(Impact::Unreadable));
        open.fragments[1].ensemble = vec![bookie(3), bookie(4)];
        assert_eq!(without(&open, &[1]), Some(Impact::FewerCopies));
        assert_eq!(without(&open, &[1, 3]), Some(Impact::Unrecoverable));
        let closed = ledger(LedgerState::Closed { last: None, length: 0 }, &[0]);
        assert_eq!(without(&closed, &[1]), Some(Impact::FewerCopies));
    }
}
