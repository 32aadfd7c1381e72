//! Finds the replicas that were moved without the recovered mirror knowing it, by the entries that each bookie stores.
//!
//! A *place* is an index in an ensemble. An entry is *due* at the places of its write set, and readers look for it only
//! there. For example, with the ensemble `[b1, b2]` and a write quorum of 1, the even entries are due at place 0. If b1
//! stores nothing and b3 stores the even entries, the ensemble becomes `[b3, b2]`.
//!
//! # Terms
//! - *Our* metadata is the ledger's metadata in the recovered catalog. Its ensembles and bookies are the *known* ones.
//! - An *alternative* is the same ledger's metadata in another copy of the catalog, such as an older mirror.
//! - A *holding* is a bookie's summary of what it stores of the ledger. A bookie *lists* entries by sending their ids.
//! - An *unsure* bookie may have entries that it has not reported, for example because it is down.
//! - A *holder* of a ledger is a bookie that has a replica of it.
//! - A bookie's *standing* is the class that the recovery assigns to it, which says how far its reports can be trusted.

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
    alternatives: Vec<LedgerMetadata>,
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
/// How far below the full score an unsure bookie ranks at a place that only an alternative gives it.
const UNSURE_MOVE_TARGET_PENALTY: i64 = 2;
/// The factor from a score to a weight. Each bookie in its known place adds 1 to the weight, which only breaks ties.
const SCORE_WEIGHT: i64 = 256;

impl Relocation {
    /// Returns a `Relocation`, the task of correcting a ledger's ensembles, if a replica seems to have moved or another
    /// copy of the catalog has different fragments for the ledger.
    ///
    /// `alternatives` has the ledger's metadata from each other copy. `end` is the id after the ledger's last entry.
    /// `holdings` summarizes what each bookie stores of the ledger.
    pub(super) fn if_needed(
        metadata: &LedgerMetadata,
        mut alternatives: Vec<LedgerMetadata>,
        end: EntryId,
        holdings: &Holdings,
        bookies: &Bookies,
    ) -> Option<Self> {
        // After a rollback, another catalog may use the same id for a different ledger.
        alternatives.retain(|alternative| {
            let is_same_ledger = alternative.writer == metadata.writer
                && alternative.replication == metadata.replication;
            is_same_ledger && alternative.fragments != metadata.fragments
        });

        let has_moved = do_entries_show_move(metadata, end, holdings, bookies)
            || alternatives
                .iter()
                .any(|alternative| does_alternative_show_move(metadata, alternative, holdings));
        if alternatives.is_empty() && !has_moved {
            return None;
        }

        let mut named_bookies = metadata.bookies();
        for alternative in &alternatives {
            named_bookies.extend(alternative.bookies());
        }
        let unsure = named_bookies
            .into_iter()
            .filter(|bookie| bookies.standing(*bookie).is_unsure())
            .collect();
        Some(Self { metadata: metadata.clone(), alternatives, end, unsure, has_moved })
    }

    pub(super) const fn ledger(&self) -> LedgerId {
        self.metadata.ledger
    }

    /// Returns the ledger's metadata with ensembles that match `stored`, the ids of the entries on each bookie. The
    /// ensemble is chosen separately for each range of entries that may have moved as a unit.
    pub(super) fn relocate(&self, stored: &Stored) -> LedgerMetadata {
        let candidates = self.candidate_fragments();
        let mut fragments: Vec<Fragment> = Vec::new();
        for (index, candidate) in candidates.iter().enumerate() {
            let first = candidate.first;
            let end = match candidates.get(index + 1) {
                Some(next) => next.first.min(self.end),
                None => self.end,
            };

            let existing_fragment = self.metadata.fragment_of(first);
            let choice = Choice {
                relocation: self,
                known: &existing_fragment.ensemble,
                range: first..end,
                stored,
            };
            let ensemble = choice.best_ensemble();

            // Existing fragments are never merged, and are split only where the ensemble changes.
            let starts_existing_fragment = existing_fragment.first == first;
            let changes_ensemble =
                fragments.last().is_none_or(|previous| previous.ensemble != ensemble);
            if starts_existing_fragment || changes_ensemble {
                fragments.push(Fragment {
                    first,
                    length_before: candidate.length_before,
                    ensemble,
                });
            }
        }

        let relocated = LedgerMetadata { fragments, ..self.metadata.clone() };
        // With the added fragments, the metadata may be too large to encode. We keep the old metadata then.
        if relocated.encode().is_ok() { relocated } else { self.metadata.clone() }
    }

    /// Returns one fragment for each entry at which the ledger's ensemble may change, in ascending order.
    ///
    /// Take a closed ledger of 100 entries. If its fragments start at 0 and 50, but in another copy of the catalog at 0
    /// and 80, the result starts at 0, 50 and 80. The fragment at 0 is taken from `self.metadata`.
    fn candidate_fragments(&self) -> Vec<&Fragment> {
        let split_limit = self.split_limit();

        let mut by_first_entry = BTreeMap::new();
        for fragment in self.fragments_in_other_catalogs() {
            if fragment.first < split_limit {
                by_first_entry.insert(fragment.first, fragment);
            }
        }
        for fragment in &self.metadata.fragments {
            by_first_entry.insert(fragment.first, fragment);
        }
        by_first_entry.into_values().collect()
    }

    /// Returns the ledger's fragments according to the other copies of the catalog.
    fn fragments_in_other_catalogs(&self) -> impl Iterator<Item = &Fragment> {
        self.alternatives.iter().flat_map(|metadata| &metadata.fragments)
    }

    /// Returns the entry id below which an added fragment must start.
    ///
    /// All entries before the start of a fragment count as confirmed. If the last fragment of an unclosed ledger starts
    /// at 50, adding one at 80 would declare entries 50 to 79 confirmed without proof. So the limit is 50.
    fn split_limit(&self) -> EntryId {
        match self.metadata.entry_count() {
            Some(count_at_close) => EntryId::new(count_at_close),
            None => self.metadata.last_fragment().first,
        }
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

        let has_empty_place = fragment.ensemble.iter().any(|&bookie| {
            let may_have_entries =
                bookies.standing(bookie).is_unsure() || has_any(holdings, bookie, &entries);
            !may_have_entries
        });
        let has_outside_holder = holdings.keys().any(|&holder| {
            !fragment.ensemble.contains(&holder) && has_any(holdings, holder, &entries)
        });
        if has_empty_place && has_outside_holder {
            return true;
        }
    }
    false
}

/// Returns whether a bookie that is in `alternative` but not in `metadata` has received its replica by a move. Both
/// describe the same ledger, in different copies of the catalog.
fn does_alternative_show_move(
    metadata: &LedgerMetadata,
    alternative: &LedgerMetadata,
    holdings: &Holdings,
) -> bool {
    for bookie in alternative.bookies().difference(&metadata.bookies()) {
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
    /// Chooses the ensemble for the entries in `self.range`. Keeps `self.known`, the ensemble in the ledger's metadata,
    /// unless another one matches the stored entries better and lets readers find at least as many.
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

    /// Gives each place a different bookie, so that the sum of their [scores](Self::score) is highest. In a tie, the
    /// ensemble that differs least from `self.known`, the one in the ledger's metadata, wins.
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

    /// Counts, for each place of the ensemble, the entries of `self.range` that belong there (`due`), and how many of
    /// these each bookie has reported (`stored`). An entry belongs at every place of its write set.
    fn count_entries(&self) -> Counts {
        let replication = self.relocation.metadata.replication;

        let mut stored = BTreeMap::new();
        for bookie in self.candidates() {
            let entries = self.entries_of(bookie).iter().map(|entry| entry.get());
            stored.insert(bookie, count_by_place(replication, entries));
        }
        Counts { due: due_by_place(replication, &self.range), stored }
    }

    /// Returns the bookies from which the ensemble is chosen.
    fn candidates(&self) -> BTreeSet<BookieId> {
        let in_metadata = self.known.iter();
        let with_reported_entries = self.stored.keys();
        let unsure = &self.relocation.unsure;
        in_metadata.chain(with_reported_entries).chain(unsure).copied().collect()
    }

    /// Rates a bookie for a place of the ensemble: 3 points for each entry that belongs there and that it has reported.
    ///
    /// An *unsure* bookie may have entries that it has not reported, for example because it is down. If it probably has
    /// the place's replica, it ranks below a complete replica and above any incomplete one. For a place with 10
    /// entries:
    /// - 30: the bookie has reported all 10.
    /// - 29: it is unsure, and has this place in the ledger's metadata.
    /// - 28: it is unsure, and the replica seems to have moved to it.
    /// - 27: it has reported 9.
    fn score(&self, bookie: BookieId, place: usize, counts: &Counts) -> i64 {
        let reported_score = ENTRY_SCORE * counts.stored[&bookie][place];
        if !self.relocation.unsure.contains(&bookie) {
            return reported_score;
        }

        let full_score = ENTRY_SCORE * counts.due[place];
        let known_bookie = self.known[place];
        if bookie == known_bookie {
            return reported_score.max(full_score - UNSURE_KNOWN_PENALTY);
        }

        if self.seems_moved_to(bookie, place, counts) {
            return reported_score.max(full_score - UNSURE_MOVE_TARGET_PENALTY);
        }
        reported_score
    }

    /// Returns whether the replica of a place seems to have moved to `target`: another copy of the catalog has `target`
    /// there, and the bookie that the ledger's metadata has there has not reported the replica.
    fn seems_moved_to(&self, target: BookieId, place: usize, counts: &Counts) -> bool {
        self.has_place_in_other_catalog(target, place)
            && !counts.holds_place(self.known[place], place)
    }

    /// Returns whether another copy of the catalog has this bookie at this place.
    fn has_place_in_other_catalog(&self, bookie: BookieId, place: usize) -> bool {
        self.relocation.alternatives.iter().any(|alternative| {
            let fragment = alternative.fragment_of(self.range.start);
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

/// Returns, for each place of the ensemble, how many of these entries have that place in their write set.
fn count_by_place(replication: Replication, entries: impl Iterator<Item = u64>) -> Vec<i64> {
    let mut counts = vec![0; replication.ensemble()];
    for entry in entries {
        for place in replication.write_set(entry) {
            counts[place] += 1;
        }
    }
    counts
}

/// Returns, for each place of the ensemble, how many entries of a range have that place in their write set.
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
