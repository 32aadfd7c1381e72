//! Reconstructs ledger metadata from the bookies after the loss of the metastore.
//!
//! Each bookie stores the first fragment that the writer sent to it, or that it has fetched. If its replica was moved
//! there, that fragment still names the source, and the bookie is matched by the entries that it stores.
//!
//! A *holding* is a bookie's report of what it stores of a ledger: that fragment, its last entry, and a *sample* of its
//! first entry ids. The fragment may have a *label*, with the ledger's owner, log and other settings.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use uuid::Uuid;

use crate::messages::{Holding, LedgerLabel};
use crate::{
    BookieId, EntryId, Fragment, LedgerId, LedgerMetadata, LedgerState, Replication, WriterId,
};

pub use closing::{Closing, End, set_length};

mod closing;

/// A placeholder for the owner of a ledger without a label.
const OWNER: &str = "rebuilt";

/// Reconstructs a ledger's metadata from what each bookie stores. The ledger is marked as in recovery,
/// because its last entry is unknown.
///
/// Returns `None` if no surviving bookie has a fragment of the ledger.
///
/// Also returns `None` if the result is invalid, which encoding it reveals.
pub fn rebuild(ledger: LedgerId, holdings: &BTreeMap<BookieId, Holding>) -> Option<LedgerMetadata> {
    let (writer, replication, earliest_fragment) =
        reported_fragments(holdings).min_by_key(|(.., fragment)| fragment.first)?;
    // If all bookies of the first fragment were replaced, their successors are found below.
    let mut metadata = LedgerMetadata {
        owner: OWNER.to_owned(),
        state: LedgerState::InRecovery,
        ..LedgerMetadata::new(ledger, writer, replication, earliest_fragment.ensemble)
    };
    roll_forward(&mut metadata, holdings);
    follow_moves(&mut metadata, holdings);

    let labelled = label(holdings).map(|label| LedgerMetadata {
        namespace: label.namespace.clone(),
        owner: label.owner.clone(),
        created_at_ms: label.created_at_ms,
        log: label.link(ledger).map(|(name, _)| name.to_owned()),
        custom: label.placement().to_custom(),
        ..metadata.clone()
    });

    // Bookies store what writers send, valid or not. If the label makes the metadata invalid, it is left out.
    if let Some(labelled) = labelled
        && labelled.encode().is_ok()
    {
        return Some(labelled);
    }
    if metadata.encode().is_ok() { Some(metadata) } else { None }
}

/// Returns the label that the writer has given a ledger.
pub fn label(holdings: &BTreeMap<BookieId, Holding>) -> Option<&LedgerLabel> {
    holdings.values().find_map(|holding| holding.fragment.as_ref()?.label.as_ref())
}

/// Adds the fragments that the writer has begun since this metadata, unless the ledger is closed.
pub fn roll_forward(metadata: &mut LedgerMetadata, holdings: &BTreeMap<BookieId, Holding>) {
    let last_known_start = metadata.last_fragment().first;
    let is_open = metadata.entry_count().is_none();
    // This counts the bookies of a fragment's ensemble that have entries in or after the fragment.
    let count_holders = |fragment: &Fragment| {
        let range = fragment.first..=EntryId::MAX;
        fragment.ensemble.iter().filter(|bookie| has_any(holdings, **bookie, &range)).count()
    };

    for (_, replication, fragment) in reported_fragments(holdings) {
        // A ledger's quorums never change, so a fragment with other quorums does not fit it. A writer changes only the
        // end of its ledger, so the metadata already has the fragments before its last one.
        if !is_open || replication != metadata.replication || fragment.first < last_known_start {
            continue;
        }

        let fragments = &mut metadata.fragments;
        match fragments.binary_search_by_key(&fragment.first, |it| it.first) {
            // If an ensemble was replaced before it had a confirmed entry, two fragments begin at the same entry. Keep
            // the one of which more bookies have entries.
            Ok(index) if count_holders(&fragment) > count_holders(&fragments[index]) => {
                fragments[index] = fragment
            }
            Ok(_) => {}
            Err(index) => fragments.insert(index, fragment),
        }
    }
}

/// Replaces the bookies whose replicas were moved to others since this metadata, by repairs or drains.
///
/// It guesses from the samples, which a bookie of any release reports.
pub fn follow_moves(metadata: &mut LedgerMetadata, holdings: &BTreeMap<BookieId, Holding>) {
    let LedgerMetadata { fragments, replication, .. } = metadata;
    for index in 0..fragments.len() {
        let next = fragments.get(index + 1).and_then(|next| next.first.previous());
        let range = fragments[index].first..=next.unwrap_or(EntryId::MAX);
        replace_missing(&mut fragments[index].ensemble, &range, *replication, holdings);
    }
}

/// Returns the valid fragments that the bookies have got from the writer.
fn reported_fragments(
    holdings: &BTreeMap<BookieId, Holding>,
) -> impl Iterator<Item = (WriterId, Replication, Fragment)> {
    holdings.values().filter_map(|holding| {
        let writer = Uuid::from_slice(holding.writer.as_deref()?).ok()?;
        let (replication, fragment) = holding.fragment.as_ref()?.parse()?;
        let has_distinct_bookies =
            BTreeSet::from_iter(&fragment.ensemble).len() == fragment.ensemble.len();
        has_distinct_bookies.then_some((WriterId(writer), replication, fragment))
    })
}

/// Replaces bookies that have no entry of a fragment by others that have the entries due at their places.
fn replace_missing(
    ensemble: &mut [BookieId],
    fragment_entries: &RangeInclusive<EntryId>,
    replication: Replication,
    holdings: &BTreeMap<BookieId, Holding>,
) {
    for place in 0..ensemble.len() {
        if has_any(holdings, ensemble[place], fragment_entries) {
            continue;
        }

        let belongs_at_place =
            |entry: &u64| replication.write_set(*entry).any(|member| member == place);
        // A candidate is outside the ensemble, and all its sampled entries of the fragment belong at this place.
        let mut candidates = holdings.iter().filter(|(bookie, holding)| {
            let mut sample = holding.sample.iter();
            !ensemble.contains(bookie)
                && has_any(holdings, **bookie, fragment_entries)
                && sample.all(|entry| {
                    !fragment_entries.contains(&EntryId::new(*entry)) || belongs_at_place(entry)
                })
        });
        if let Some((bookie, _)) = candidates.next() {
            ensemble[place] = *bookie;
        }
    }
}

/// Returns whether a bookie has entries of a range, or may have some.
///
/// Only the bookie's first and last entry are compared with the range, so it may lack those between them.
pub fn has_any(
    holdings: &BTreeMap<BookieId, Holding>,
    bookie: BookieId,
    range: &RangeInclusive<EntryId>,
) -> bool {
    let Some(holding) = holdings.get(&bookie) else { return false };
    let first = holding.sample.first().copied().map(EntryId::new);
    let last = holding.last.map(EntryId::new);
    // Without entries, `last` is `None`, which is below every `Some`.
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
            last_add_confirmed: None,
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
