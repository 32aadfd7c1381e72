//! Finds the replicas that were moved without the recovered mirror knowing it, by the entries that each bookie stores.
//!
//! A *place* is an index in an ensemble. An entry is *due* at the places of its write set, and readers look for it only
//! there. For example, with the ensemble `[b1, b2]` and a write quorum of 1, the even entries are due at place 0. If b1
//! stores nothing and b3 stores the even entries, the ensemble becomes `[b3, b2]`.
//!
//! # Terms
//! - *Our* metadata is the ledger's metadata in the recovered catalog. Its ensembles and bookies are the *known* ones.
//! - Another *version* is the same ledger's metadata in another catalog, such as an older mirror. It is not a revision.
//! - A *holding* is a bookie's summary of what it stores of the ledger. A bookie *lists* entries by sending their ids.
//! - An *unsure* bookie may have entries that it has not reported, for example because it is down.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use inkfast_protocol::rebuild::has_any;
use inkfast_protocol::{BookieId, EntryId, Fragment, LedgerId, LedgerMetadata, Replication};
use pathfinding::prelude::{Matrix, kuhn_munkres};

use super::facts::Holdings;
use super::standing::Bookies;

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

/// The choice of an ensemble for one range of entries, which lies within one fragment.
struct Choice<'a> {
    relocation: &'a Relocation,
    /// The ensemble that the metadata has for the range.
    known: &'a [BookieId],
    range: Range<EntryId>,
    stored: &'a Stored,
}

/// The score of a bookie for each entry that it stores of a place. It leaves room for two ranks between a bookie with
/// all entries and a bookie that lacks one.
const ENTRY_SCORE: i64 = 3;
/// How far below the full score an unsure bookie ranks at the place that our metadata gives it.
const UNSURE_KNOWN_PENALTY: i64 = 1;
/// How far below the full score an unsure bookie ranks at a place that only another version gives it.
const UNSURE_SUCCESSOR_PENALTY: i64 = 2;
/// The factor from a score to a weight. Each bookie in its known place adds 1 to the weight, which only breaks ties.
const SCORE_WEIGHT: i64 = 256;

impl Relocation {
    /// Returns a relocation if a replica seems to have moved, or if one of the `versions`, the ledger's metadata in
    /// other catalogs, has different fragments. `end` is the id after the ledger's last entry.
    pub(super) fn if_needed(
        metadata: &LedgerMetadata,
        mut versions: Vec<LedgerMetadata>,
        end: EntryId,
        holdings: &Holdings,
        bookies: &Bookies,
    ) -> Option<Self> {
        // After a rollback, another catalog may use the same id for a different ledger.
        versions.retain(|version| {
            let is_same_ledger =
                version.writer == metadata.writer && version.replication == metadata.replication;
            is_same_ledger && version.fragments != metadata.fragments
        });

        let has_moved = do_entries_show_move(metadata, end, holdings, bookies)
            || versions.iter().any(|version| does_version_show_move(metadata, version, holdings));
        if versions.is_empty() && !has_moved {
            return None;
        }

        let mut named_bookies = metadata.bookies();
        for version in &versions {
            named_bookies.extend(version.bookies());
        }
        let unsure = named_bookies
            .into_iter()
            .filter(|bookie| bookies.standing(*bookie).is_unsure())
            .collect();
        Some(Self { metadata: metadata.clone(), versions, end, unsure, has_moved })
    }

    pub(super) const fn ledger(&self) -> LedgerId {
        self.metadata.ledger
    }

    /// Returns the ledger's metadata with new ensembles. Each range of entries between two boundaries gets the ensemble
    /// in which readers find the most of the `stored` replicas.
    pub(super) fn relocate(&self, stored: &Stored) -> LedgerMetadata {
        let boundaries = self.boundaries();
        let mut fragments: Vec<Fragment> = Vec::new();
        for (index, boundary) in boundaries.iter().enumerate() {
            let first = boundary.first;
            let end = match boundaries.get(index + 1) {
                Some(next) => next.first.min(self.end),
                None => self.end,
            };

            let our_fragment = self.metadata.fragment_of(first);
            let choice = Choice {
                relocation: self,
                known: &our_fragment.ensemble,
                range: first..end,
                stored,
            };
            let ensemble = choice.best_ensemble();

            // Our own fragments all stay. The boundary of another version is needed only if the ensemble changes there.
            let is_our_boundary = our_fragment.first == first;
            let changes_ensemble =
                fragments.last().is_none_or(|previous| previous.ensemble != ensemble);
            if is_our_boundary || changes_ensemble {
                fragments.push(Fragment { first, length_before: boundary.length_before, ensemble });
            }
        }

        let relocated = LedgerMetadata { fragments, ..self.metadata.clone() };
        // With the added fragments, the metadata may be too large to encode. We keep the old metadata then.
        if relocated.encode().is_ok() { relocated } else { self.metadata.clone() }
    }

    /// Returns the fragments at whose first entries the ensemble may change, in ascending order. Besides our own, these
    /// are the fragments of the other versions, because each of them may have moved to different bookies.
    fn boundaries(&self) -> Vec<&Fragment> {
        // The last fragment of an open ledger must not be split, because all entries before the start of a fragment
        // count as confirmed.
        let confirmed_end = match self.metadata.entry_count() {
            Some(count) => EntryId::new(count),
            None => self.metadata.last_fragment().first,
        };

        let mut by_first_entry = BTreeMap::new();
        for version in &self.versions {
            for fragment in &version.fragments {
                if fragment.first < confirmed_end {
                    by_first_entry.insert(fragment.first, fragment);
                }
            }
        }
        // Our own fragments come last, so that they replace those of other versions with the same first entry.
        for fragment in &self.metadata.fragments {
            by_first_entry.insert(fragment.first, fragment);
        }
        by_first_entry.into_values().collect()
    }
}

/// Returns whether the stored entries suggest a move: a bookie of some fragment certainly has none of the fragment's
/// entries, while a bookie outside its ensemble may have some.
fn do_entries_show_move(
    metadata: &LedgerMetadata,
    ledger_end: EntryId,
    holdings: &Holdings,
    bookies: &Bookies,
) -> bool {
    for fragment in &metadata.fragments {
        let end = match metadata.next_fragment_after(fragment.first) {
            Some(next_first) => next_first.min(ledger_end),
            None => ledger_end,
        };
        // A fragment without entries shows nothing about its bookies.
        let Some(last) = end.previous() else { continue };
        let entries = fragment.first..=last;
        if entries.is_empty() {
            continue;
        }

        let has_empty_member = fragment.ensemble.iter().any(|&member| {
            let may_have_entries =
                bookies.standing(member).is_unsure() || has_any(holdings, member, &entries);
            !may_have_entries
        });
        let has_outside_holder = holdings.keys().any(|&holder| {
            !fragment.ensemble.contains(&holder) && has_any(holdings, holder, &entries)
        });
        if has_empty_member && has_outside_holder {
            return true;
        }
    }
    false
}

/// Returns whether another version of the metadata names an additional bookie that has got its replica by a move.
fn does_version_show_move(
    metadata: &LedgerMetadata,
    version: &LedgerMetadata,
    holdings: &Holdings,
) -> bool {
    for bookie in version.bookies().difference(&metadata.bookies()) {
        // A bookie stores an ensemble with each replica. A move from b1 to b3 copies the old ensemble, which names b1
        // and not b3. So a bookie that is missing from the ensemble that it stores has got the replica by a move.
        if let Some(holding) = holdings.get(bookie)
            && let Some(descriptor) = &holding.fragment
            && let Some((_, stored_fragment)) = descriptor.parse()
            && !stored_fragment.ensemble.contains(bookie)
        {
            return true;
        }
    }
    false
}

impl Choice<'_> {
    /// Chooses the ensemble for the range. At least as many entries are readable from it as from the known ensemble.
    fn best_ensemble(&self) -> Vec<BookieId> {
        // Without entries, nothing can show that a replica has moved.
        if self.range.is_empty() {
            return self.known.to_vec();
        }

        let found = self.highest_scoring_ensemble();
        assert_eq!(found.len(), self.known.len(), "each place must get one bookie");
        if found == self.known {
            return found;
        }

        // An ensemble with more replicas in total may still lack the only replica of some entry.
        if self.count_readable(&found) < self.count_readable(self.known) {
            return self.known.to_vec();
        }
        found
    }

    /// Gives each place a different bookie, so that the sum of their [scores](Self::score) is highest. Among equally
    /// good ensembles, the one that leaves the most bookies in their known places wins.
    fn highest_scoring_ensemble(&self) -> Vec<BookieId> {
        let counts = self.count_entries();
        let candidates: Vec<BookieId> = counts.stored.keys().copied().collect();

        // The matrix has a row for each place, and a column for each candidate.
        let weights = Matrix::from_fn(self.known.len(), candidates.len(), |(place, column)| {
            let bookie = candidates[column];
            let tie_breaker = i64::from(bookie == self.known[place]);
            self.score(bookie, place, &counts) * SCORE_WEIGHT + tie_breaker
        });

        // The Kuhn-Munkres algorithm gives each row a different column, so that the sum of the weights is highest.
        let (_total_weight, column_by_place) = kuhn_munkres(&weights);
        column_by_place.into_iter().map(|column| candidates[column]).collect()
    }

    /// Counts the entries of the range for each place: those that are due, and those that each candidate stores.
    fn count_entries(&self) -> Counts {
        let replication = self.relocation.metadata.replication;

        // A candidate is a bookie that could get a place. Unsure and known bookies can, even if they listed nothing.
        let mut candidates = self.relocation.unsure.clone();
        candidates.extend(self.known);
        candidates.extend(self.stored.keys());

        let mut stored = BTreeMap::new();
        for bookie in candidates {
            let entries = self.entries_of(bookie).iter().map(|entry| entry.get());
            stored.insert(bookie, count_by_place(replication, entries));
        }
        Counts { due: due_by_place(replication, &self.range), stored }
    }

    /// Returns how well a bookie fits a place. An unsure bookie may store more than it has listed, so it gets nearly
    /// the full score at a place where some catalog has it. If 10 entries are due at the place, the scores are:
    /// - 30 for a bookie that has listed all 10;
    /// - 29 for an unsure bookie that our metadata names for the place, so that only a full replica displaces it;
    /// - 28 for an unsure bookie that another catalog names for the place, unless the bookie in our metadata still
    ///   stores that place's entries;
    /// - 27 for a bookie that has listed 9 entries, and so on.
    fn score(&self, bookie: BookieId, place: usize, counts: &Counts) -> i64 {
        let listed_score = ENTRY_SCORE * counts.stored[&bookie][place];
        if !self.relocation.unsure.contains(&bookie) {
            return listed_score;
        }

        let full_score = ENTRY_SCORE * counts.due[place];
        let known_bookie = self.known[place];
        if bookie == known_bookie {
            return listed_score.max(full_score - UNSURE_KNOWN_PENALTY);
        }

        let may_have_taken_place = self.is_named_by_other_version(bookie, place)
            && !counts.holds_place(known_bookie, place);
        if may_have_taken_place {
            return listed_score.max(full_score - UNSURE_SUCCESSOR_PENALTY);
        }
        listed_score
    }

    /// Returns whether another version of the metadata has this bookie at this place.
    fn is_named_by_other_version(&self, bookie: BookieId, place: usize) -> bool {
        self.relocation.versions.iter().any(|version| {
            let fragment = version.fragment_of(self.range.start);
            fragment.ensemble[place] == bookie
        })
    }

    /// Counts the entries of the range that a reader would find with this ensemble.
    fn count_readable(&self, ensemble: &[BookieId]) -> usize {
        let mut readable = 0;
        for (place, &bookie) in ensemble.iter().enumerate() {
            for &entry in self.entries_of(bookie) {
                // An entry with several replicas counts only once, at the first place that has it.
                if self.first_place_with(entry, ensemble) == Some(place) {
                    readable += 1;
                }
            }
        }
        readable
    }

    /// Returns the first place in an entry's write set whose bookie stores the entry.
    fn first_place_with(&self, entry: EntryId, ensemble: &[BookieId]) -> Option<usize> {
        let mut write_set = self.relocation.metadata.replication.write_set(entry.get());
        write_set.find(|&place| self.entries_of(ensemble[place]).binary_search(&entry).is_ok())
    }

    /// Returns the entries of the range that a bookie has listed, in ascending order.
    fn entries_of(&self, bookie: BookieId) -> &[EntryId] {
        let Some(entries) = self.stored.get(&bookie) else { return &[] };
        let start = entries.partition_point(|entry| *entry < self.range.start);
        let end = entries.partition_point(|entry| *entry < self.range.end);
        &entries[start..end]
    }
}

/// The numbers of entries in a range. Each vector is indexed by place.
struct Counts {
    /// How many entries are due at each place.
    due: Vec<i64>,
    /// For each bookie that could get a place, how many of the entries that are due there it stores.
    stored: BTreeMap<BookieId, Vec<i64>>,
}

impl Counts {
    /// Returns whether a bookie's entries are those of this place. Write sets overlap, so a bookie also has some
    /// entries of the neighboring places. It therefore holds a place only if no other place fits its entries better.
    fn holds_place(&self, bookie: BookieId, place: usize) -> bool {
        let by_place = &self.stored[&bookie];
        let here = by_place[place];
        here > 0 && by_place.iter().all(|&elsewhere| elsewhere <= here)
    }
}

/// Returns how many of these entries are due at each place.
fn count_by_place(replication: Replication, entries: impl Iterator<Item = u64>) -> Vec<i64> {
    let mut counts = vec![0; replication.ensemble()];
    for entry in entries {
        for place in replication.write_set(entry) {
            counts[place] += 1;
        }
    }
    counts
}

/// Returns how many entries of a range are due at each place.
///
/// A writer can declare any number of entries, so we must not iterate over the range. The write sets repeat after a
/// *round* of as many entries as there are places. With 3 places, 11 entries are 3 full rounds and 2 remaining entries.
fn due_by_place(replication: Replication, range: &Range<EntryId>) -> Vec<i64> {
    assert!(!range.is_empty(), "an empty range keeps its ensemble");
    let first = range.start.get();
    let entry_count = range.end.get() - first;
    let round_length = replication.ensemble() as u64;

    // We count at most `u32::MAX` rounds, so that the weights in `highest_scoring_ensemble` cannot overflow.
    let full_rounds = u32::try_from(entry_count / round_length).unwrap_or(u32::MAX);
    let remaining_entries = entry_count % round_length;

    let due_per_round = count_by_place(replication, 0..round_length);
    let mut due = count_by_place(replication, first..first + remaining_entries);
    for (place, per_round) in due_per_round.into_iter().enumerate() {
        due[place] += per_round * i64::from(full_rounds);
    }
    due
}
