//! Reconstructs ledger metadata from the bookies after the loss of the metastore.
//!
//! Each bookie stores the first fragment that the writer sent to it. A bookie that received its replica
//! from a repair has no fragment, and is matched by the entries that it stores.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use uuid::Uuid;

use crate::messages::Holding;
use crate::{
    BookieId, EntryId, Fragment, LedgerId, LedgerMetadata, LedgerState, Replication, WriterId,
};

/// A placeholder for the ledger's owner, which cannot be reconstructed.
const OWNER: &str = "rebuilt";

/// Reconstructs a ledger's metadata from what each bookie stores. The ledger is marked as in recovery,
/// because its last entry is unknown.
///
/// Returns `None` if no surviving bookie received the ledger directly from its writer.
pub fn rebuild(ledger: LedgerId, holdings: &BTreeMap<BookieId, Holding>) -> Option<LedgerMetadata> {
    let mut known = None;
    let mut fragments = BTreeMap::<EntryId, Fragment>::new();
    for holding in holdings.values() {
        let writer = holding.writer.as_deref().and_then(|writer| Uuid::from_slice(writer).ok());
        let Some(writer) = writer else { continue };
        let descriptor = holding.fragment.as_ref().and_then(|fragment| fragment.parse());
        let Some((replication, fragment)) = descriptor else { continue };
        known.get_or_insert((WriterId(writer), replication));
        // An ensemble that was replaced before it had a confirmed entry may have the same first one.
        let copies = |fragment: &Fragment| {
            let range = fragment.first..=EntryId::MAX;
            fragment.ensemble.iter().filter(|bookie| has_any(holdings, **bookie, &range)).count()
        };
        let present = fragments.entry(fragment.first).or_insert_with(|| fragment.clone());
        if copies(&fragment) > copies(present) {
            *present = fragment;
        }
    }
    let (writer, replication) = known?;
    let mut fragments: Vec<Fragment> = fragments.into_values().collect();
    if fragments[0].first != EntryId::FIRST {
        // All bookies of the first one were replaced. Their successors are found below.
        let first = Fragment { first: EntryId::FIRST, length_before: 0, ..fragments[0].clone() };
        fragments.insert(0, first);
    }
    for index in 0..fragments.len() {
        let next = fragments.get(index + 1).and_then(|next| next.first.previous());
        let range = fragments[index].first..=next.unwrap_or(EntryId::MAX);
        replace_missing(&mut fragments[index].ensemble, &range, replication, holdings);
    }
    Some(LedgerMetadata {
        owner: OWNER.to_owned(),
        state: LedgerState::InRecovery,
        fragments,
        ..LedgerMetadata::new(ledger, writer, replication, Vec::new())
    })
}

/// Replaces bookies that have no entry of a fragment by others that have the entries due at their places.
fn replace_missing(
    ensemble: &mut [BookieId],
    range: &RangeInclusive<EntryId>,
    replication: Replication,
    holdings: &BTreeMap<BookieId, Holding>,
) {
    for place in 0..ensemble.len() {
        if has_any(holdings, ensemble[place], range) {
            continue;
        }
        let is_due = |entry: &u64| replication.write_set(*entry).any(|due| due == place);
        let mut others = holdings.iter().filter(|(bookie, holding)| {
            let mut sample = holding.sample.iter();
            !ensemble.contains(bookie)
                && has_any(holdings, **bookie, range)
                && sample.all(|entry| !range.contains(&EntryId::new(*entry)) || is_due(entry))
        });
        if let Some((bookie, _)) = others.next() {
            ensemble[place] = *bookie;
        }
    }
}

/// Returns whether a bookie has entries of a range, or may have some.
fn has_any(
    holdings: &BTreeMap<BookieId, Holding>,
    bookie: BookieId,
    range: &RangeInclusive<EntryId>,
) -> bool {
    let Some(holding) = holdings.get(&bookie) else { return false };
    let first = holding.sample.first().copied().map(EntryId::new);
    let last = holding.last.map(EntryId::new);
    first.is_some_and(|first| first <= *range.end()) && last >= Some(*range.start())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::FragmentDescriptor;

    const WRITER: Uuid = Uuid::from_u128(99);

    fn bookie(number: u128) -> BookieId {
        BookieId(Uuid::from_u128(number))
    }

    fn fragment(first: u64, ensemble: &[u128]) -> Fragment {
        let ensemble = ensemble.iter().copied().map(bookie).collect();
        Fragment { first: EntryId::new(first), length_before: first * 10, ensemble }
    }

    /// Returns the holding of a bookie that has these entries, and knows a fragment from the writer.
    fn holding(
        entries: impl IntoIterator<Item = u64>,
        known: Option<(Replication, Fragment)>,
    ) -> Holding {
        let sample: Vec<u64> = entries.into_iter().collect();
        Holding {
            ledger: 7,
            deleted: false,
            writer: known.is_some().then(|| WRITER.as_bytes().to_vec()),
            fragment: known
                .map(|(replication, fragment)| FragmentDescriptor::new(replication, &fragment)),
            last: sample.last().copied(),
            sample,
        }
    }

    fn rebuilt(holdings: Vec<(u128, Holding)>) -> Option<Vec<Fragment>> {
        let holdings = holdings.into_iter().map(|(number, holding)| (bookie(number), holding));
        let metadata = rebuild(LedgerId::new(7).unwrap(), &holdings.collect())?;
        assert_eq!((metadata.writer, metadata.state), (WriterId(WRITER), LedgerState::InRecovery));
        assert!(metadata.encode().is_ok());
        Some(metadata.fragments)
    }

    #[test]
    fn fragments_are_known_by_the_bookies_that_joined_with_them() {
        let all = Replication::new(3, 3, 2).unwrap();
        let [first, second] = [fragment(0, &[1, 2, 3]), fragment(10, &[1, 2, 4])];
        let found = rebuilt(vec![
            (1, holding(0..20, Some((all, first.clone())))),
            (2, holding(0..20, Some((all, first.clone())))),
            (3, holding(0..10, Some((all, first.clone())))),
            (4, holding(10..20, Some((all, second.clone())))),
        ]);
        assert_eq!(found, Some(vec![first, second]));
        assert_eq!(rebuilt(vec![(1, holding(0..20, None))]), None);
    }

    #[test]
    fn lost_bookies_are_replaced_by_those_that_have_their_entries() {
        let striped = Replication::new(3, 2, 2).unwrap();
        let due = |place: usize| {
            (0..20).filter(move |entry| striped.write_set(*entry).any(|due| due == place))
        };
        let found = rebuilt(vec![
            (2, holding(due(1), Some((striped, fragment(0, &[1, 2, 3]))))),
            (8, holding(due(2), None)),
            (9, holding(due(0), None)),
        ]);
        assert_eq!(found, Some(vec![fragment(0, &[9, 2, 8])]));
    }

    #[test]
    fn first_fragment_is_found_though_all_of_its_bookies_are_lost() {
        let all = Replication::new(2, 2, 1).unwrap();
        let found = rebuilt(vec![
            (3, holding(10..20, Some((all, fragment(10, &[3, 4]))))),
            (4, holding(10..20, Some((all, fragment(10, &[3, 4]))))),
            (8, holding(0..10, None)),
            (9, holding(0..10, None)),
        ]);
        assert_eq!(found, Some(vec![fragment(0, &[8, 9]), fragment(10, &[3, 4])]));
    }
}
