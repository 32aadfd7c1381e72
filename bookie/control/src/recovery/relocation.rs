//! Finds the replicas that were moved without the recovered mirror knowing it, by the entries that each bookie stores.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use inkfast_protocol::messages::Holding;
use inkfast_protocol::rebuild::has_any;
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerId, LedgerMetadata, Replication};
use pathfinding::prelude::{Matrix, kuhn_munkres};

#[cfg(test)]
mod tests;

/// The ascending entries of a ledger, for each bookie that has listed them.
pub(super) type Stored = BTreeMap<BookieId, Vec<EntryId>>;

/// A ledger whose replicas may be on other bookies than its metadata says.
#[derive(Clone, Debug)]
pub(super) struct Relocation {
    metadata: LedgerMetadata,
    /// The ledger's metadata in each other mirror that has different fragments for it.
    versions: Vec<LedgerMetadata>,
    /// The end of the entries to relocate, exclusive.
    end: EntryId,
    /// The named bookies that may have entries which they do not list.
    unsure: BTreeSet<BookieId>,
    /// Whether a replica is known to have moved since the metadata.
    pub(super) has_moved: bool,
}

impl Relocation {
    /// Returns a relocation if another version of the metadata has different fragments, or if a replica seems to have
    /// moved: a bookie of a fragment certainly has none of its entries, while a bookie outside the ensemble may have
    /// some.
    pub(super) fn if_needed(
        metadata: &LedgerMetadata,
        mut versions: Vec<LedgerMetadata>,
        end: EntryId,
        holdings: &BTreeMap<BookieId, Holding>,
        is_sure: impl Fn(BookieId) -> bool,
    ) -> Option<Self> {
        versions.retain(|it| {
            (it.writer, it.replication) == (metadata.writer, metadata.replication)
                && it.fragments != metadata.fragments
        });
        let has_moved = |fragment: &Fragment| {
            let next = metadata.next_fragment_after(fragment.first).map_or(end, |it| it.min(end));
            let has_any = |bookie: &BookieId| {
                let last = next.previous().filter(|last| fragment.first <= *last);
                last.is_some_and(|last| has_any(holdings, *bookie, &(fragment.first..=last)))
            };
            fragment.ensemble.iter().any(|it| is_sure(*it) && !has_any(it))
                && holdings.keys().any(|it| !fragment.ensemble.contains(it) && has_any(it))
        };
        // The target of a move stores the fragment's description from before the move, which still names the source. So
        // a bookie that its own description does not name got the replica by a move.
        let is_target = |id: &BookieId| {
            let described = holdings.get(id).and_then(|it| it.fragment.as_ref()?.parse());
            described.is_some_and(|it| !it.1.ensemble.contains(id))
                && !metadata.bookies().contains(id)
        };
        let has_moved = metadata.fragments.iter().any(has_moved)
            || versions.iter().any(|it| it.bookies().iter().any(is_target));
        if versions.is_empty() && !has_moved {
            return None;
        }
        let named = versions.iter().chain([metadata]).flat_map(LedgerMetadata::bookies);
        let unsure = named.filter(|it| !is_sure(*it)).collect();
        Some(Self { metadata: metadata.clone(), versions, end, unsure, has_moved })
    }

    pub(super) const fn ledger(&self) -> LedgerId {
        self.metadata.ledger
    }

    /// Returns the metadata with the ensembles that lead to the most replicas.
    pub(super) fn relocate(&self, stored: &Stored) -> LedgerMetadata {
        let Self { metadata, versions, end, .. } = self;
        // Another version may have more fragments, each of which may have moved to different bookies. So we also split
        // our fragments at its boundaries. The last fragment of an open ledger is not split, because all entries before
        // the start of a fragment count as confirmed.
        let fixed_end =
            metadata.entry_count().map_or_else(|| metadata.last_fragment().first, EntryId::new);
        let others = versions.iter().flat_map(|it| &it.fragments).filter(|it| it.first < fixed_end);
        let parts: BTreeMap<_, _> =
            others.chain(&metadata.fragments).map(|it| (it.first, it.length_before)).collect();
        let ends = parts.keys().skip(1).chain([end]).map(|it| *it.min(end));
        let mut fragments = Vec::<Fragment>::new();
        for ((&first, &length_before), end) in parts.iter().zip(ends) {
            let known = metadata.fragment_of(first);
            let ensemble = self.ensemble(&known.ensemble, first..end.max(first), stored);
            if known.first == first || fragments.last().is_none_or(|it| it.ensemble != ensemble) {
                fragments.push(Fragment { first, length_before, ensemble });
            }
        }
        let relocated = LedgerMetadata { fragments, ..metadata.clone() };
        // With the added fragments, the metadata may be too large to encode. We keep the old metadata then.
        if relocated.encode().is_ok() { relocated } else { metadata.clone() }
    }

    /// Chooses the ensemble for a range of entries. At least as many entries are readable from it as from `known`.
    fn ensemble(
        &self,
        known: &[BookieId],
        range: Range<EntryId>,
        stored: &Stored,
    ) -> Vec<BookieId> {
        if range.is_empty() {
            return known.to_vec();
        }
        let replication = self.metadata.replication;
        let within = |bookie: &BookieId| {
            let entries = stored.get(bookie).map_or(&[][..], Vec::as_slice);
            let position = |entry: EntryId| entries.partition_point(|it| *it < entry);
            &entries[position(range.start)..position(range.end)]
        };
        let bookies = BTreeSet::from_iter(known.iter().chain(stored.keys()).chain(&self.unsure));
        let bookies = Vec::from_iter(bookies);
        let replicas = |it| count_by_place(replication, within(it).iter().map(|it| it.get()));
        let replicas: Vec<_> = bookies.iter().copied().map(replicas).collect();
        let due = due_by_place(replication, &range);
        let claims = Vec::from_iter(self.versions.iter().map(|it| it.fragment_of(range.start)));
        // Write sets overlap, so a bookie also has some entries of the neighboring places. The known bookie therefore
        // holds its place only if it has no more entries for any other place.
        let is_held = |place: usize| {
            let counts = &replicas[bookies.partition_point(|it| **it < known[place])];
            counts[place] > 0 && counts.iter().max() == Some(&counts[place])
        };
        let weights = Matrix::from_fn(known.len(), bookies.len(), |(place, index)| {
            let bookie = bookies[index];
            let is_known = known[place] == *bookie;
            let is_claimed = claims.iter().any(|it| it.ensemble[place] == *bookie);
            // Each stored entry weighs 3. An unsure bookie is presumed to have almost all entries of its known place (3
            // * due - 1), so only a bookie with every entry displaces it. An unsure bookie that another version names
            // for the place ranks just below (3 * due - 2), unless the known bookie still holds the place.
            let presumed = match self.unsure.contains(bookie) {
                true if is_known => 3 * due[place] - 1,
                true if is_claimed && !is_held(place) => 3 * due[place] - 2,
                _ => 0,
            };
            (presumed.max(3 * replicas[index][place]) << TIE_BITS) + i64::from(is_known)
        });
        let found = Vec::from_iter(kuhn_munkres(&weights).1.into_iter().map(|it| *bookies[it]));
        let readable = |ensemble: &[BookieId]| {
            let serves = |place: usize, entry: &EntryId| {
                let has_it = |at: &usize| within(&ensemble[*at]).binary_search(entry).is_ok();
                replication.write_set(entry.get()).find(has_it) == Some(place)
            };
            let served = |place: usize| {
                within(&ensemble[place]).iter().filter(|it| serves(place, it)).count()
            };
            (0..ensemble.len()).map(served).sum::<usize>()
        };
        if found == known || readable(&found) >= readable(known) { found } else { known.to_vec() }
    }
}

/// The number of low bits of a weight that break ties: among equally good assignments, the known places win.
const TIE_BITS: u32 = 8;

/// Returns how many of these entries are due at each place.
fn count_by_place(replication: Replication, entries: impl Iterator<Item = u64>) -> Vec<i64> {
    let mut counts = vec![0; replication.ensemble()];
    entries.flat_map(|entry| replication.write_set(entry)).for_each(|place| counts[place] += 1);
    counts
}

/// Returns how many entries of a range are due at each place. It does not iterate over the range, because a writer can
/// declare any number of entries.
fn due_by_place(replication: Replication, range: &Range<EntryId>) -> Vec<i64> {
    let (first, size) = (range.start.get(), replication.ensemble() as u64);
    let count = range.end.get() - first;
    let rounds = i64::from(u32::try_from(count / size).unwrap_or(u32::MAX));
    let in_round = count_by_place(replication, 0..size);
    let rest = count_by_place(replication, first..first + count % size);
    in_round.iter().zip(rest).map(|(in_round, rest)| in_round * rounds + rest).collect()
}
