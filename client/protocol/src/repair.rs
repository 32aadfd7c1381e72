//! What the loss of bookies means for a ledger.
//!
//! Only fragments with a fixed end can be repaired: the writer, or a recovery, may still change the last
//! fragment of a ledger that is not closed.

use std::collections::BTreeSet;

use crate::{BookieId, EntryId, Fragment, LedgerMetadata, LedgerState};

impl LedgerMetadata {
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
        !is_closed && self.last_fragment().ensemble.iter().any(|bookie| lost.contains(bookie))
    }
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
}
