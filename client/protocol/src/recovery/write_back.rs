//! The write-backs of a recovery: writes recovered entries to an ack quorum, and replaces bookies that
//! fail. Replacements reach the metastore only when the ledger is closed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

use super::{RecoveryAction, RecoveryError, Round, no_response};
use crate::{
    BookieId, Entry, EntryId, Fragment, LedgerMetadata, Places, Refusal, Replication, Tenure,
};

/// Writes the found entries back, in order, to the ensemble that replaces failed bookies.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct WriteBacks {
    replication: Replication,
    round: Round,
    ensemble: Vec<BookieId>,
    /// The current tenure of each place.
    tenures: Vec<Tenure>,
    /// The found entries that are not confirmed yet, all consecutive. A replacement begins with the
    /// first of them.
    found: VecDeque<FoundEntry>,
    /// The places whose bookies have refused write-backs in the current tenure.
    failed: Places,
    /// The latest refusal of each bookie that has refused write-backs, including replaced ones.
    refused: BTreeMap<BookieId, Refusal>,
    /// The places for which a choice of bookies was requested.
    choosing_for: Option<Places>,
    /// The places for which no bookie was found.
    without_candidate: Places,
    /// The fragments of the replacements, which are added when the ledger is closed.
    changes: Vec<Fragment>,
    /// The last entry that each place is due to have, and the last one that it has acknowledged.
    due: Vec<Option<EntryId>>,
    acknowledged: Vec<Option<EntryId>>,
    /// The bookies that have missed a confirmed entry of their write sets, because they had failed.
    incomplete: BTreeSet<BookieId>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FoundEntry {
    entry: Entry,
    /// The ledger's length in payload bytes before the entry.
    length_before: u64,
    /// The places that have the entry on disk.
    written: Places,
}

impl WriteBacks {
    /// Starts with no entries to write. `ensemble` is that of the ledger's last fragment.
    pub(super) fn new(round: Round, replication: Replication, ensemble: Vec<BookieId>) -> Self {
        Self {
            replication,
            round,
            tenures: vec![Tenure::default(); ensemble.len()],
            due: vec![None; ensemble.len()],
            acknowledged: vec![None; ensemble.len()],
            incomplete: BTreeSet::new(),
            ensemble,
            found: VecDeque::new(),
            failed: Places::default(),
            refused: BTreeMap::new(),
            choosing_for: None,
            without_candidate: Places::default(),
            changes: Vec::new(),
        }
    }

    /// Writes the next found entry back to its write set.
    ///
    /// `length_before` is the ledger's length before the entry, which a fragment that starts there must record.
    pub(super) fn add(
        &mut self,
        entry: Entry,
        length_before: u64,
        actions: &mut VecDeque<RecoveryAction>,
    ) {
        let write_set = self.replication.write_set(entry.id().get());
        for place in write_set {
            // The entry is due even at a failed place, whose bookie counts as incomplete without it.
            self.due[place] = Some(entry.id());
            if !self.failed.contains(place) {
                actions.push_back(self.write_back(place, &entry));
            }
        }
        self.found.push_back(FoundEntry { entry, length_before, written: Places::default() });
    }

    /// Records a place's acknowledgement, and removes the oldest entries as far as an ack quorum has them. A failed
    /// bookie that lacks a removed entry will not be sent it again, and is noted as incomplete.
    pub(super) fn on_written(
        &mut self,
        place: usize,
        tenure: Tenure,
        entries: &RangeInclusive<EntryId>,
    ) {
        // A tenure ends when the place is assigned again, and its late responses do not count.
        if self.tenures[place] != tenure {
            return;
        }

        let first_index = self.found.partition_point(|found| found.entry.id() < *entries.start());
        let from_first = self.found.range_mut(first_index..);
        for found in from_first.take_while(|found| found.entry.id() <= *entries.end()) {
            found.written.insert(place);
        }

        // Acknowledgements may arrive out of order, so the highest one is kept.
        self.acknowledged[place] = self.acknowledged[place].max(Some(*entries.end()));

        while let Some(FoundEntry { entry, written, .. }) = self.found.front()
            && self.replication.is_written(entry.id().get(), *written)
        {
            let write_set = self.replication.write_set(entry.id().get());
            let missed_places =
                write_set.filter(|p| self.failed.contains(*p) && !written.contains(*p));
            self.incomplete.extend(missed_places.map(|place| self.ensemble[place]));
            self.found.pop_front();
        }
    }

    /// Returns the bookies that have not acknowledged all entries of their places.
    pub(super) fn incomplete_bookies(&self) -> BTreeSet<BookieId> {
        let places = (0..self.ensemble.len()).filter(|&p| self.due[p] > self.acknowledged[p]);
        places.map(|place| self.ensemble[place]).chain(self.incomplete.iter().copied()).collect()
    }

    pub(super) fn on_refused(&mut self, place: usize, tenure: Tenure, refusal: Refusal) {
        if self.tenures[place] == tenure {
            self.failed.insert(place);
            self.refused.insert(self.ensemble[place], refusal);
        }
    }

    /// Gives vacant places the chosen bookies.
    ///
    /// A new bookie is sent all unconfirmed entries of its place. A bookie that keeps its place is
    /// sent only the entries that it has not acknowledged.
    pub(super) fn on_chosen(
        &mut self,
        chosen: &BTreeMap<usize, BookieId>,
        metadata: &LedgerMetadata,
        actions: &mut VecDeque<RecoveryAction>,
    ) {
        let Some(requested_places) = self.choosing_for.take() else { return };
        let vacant_places = self.vacant_places();

        // A place is assigned if its own bookie was chosen again, or if another bookie replaces it.
        let mut assigned = Places::default();
        for place in vacant_places.iter() {
            let current_bookie = self.ensemble[place];
            if chosen.get(&place) == Some(&current_bookie) && !self.is_excluded(current_bookie) {
                assigned.insert(place);
            }
        }
        let replaced = self.replace(vacant_places, chosen, metadata);
        for place in replaced.iter() {
            assigned.insert(place);
            // The new bookie does not have the entries that its predecessor has acknowledged.
            for found in &mut self.found {
                found.written.remove(place);
            }
        }

        // `advance` must not keep requesting a choice for a place that has just got no bookie.
        for place in 0..self.ensemble.len() {
            if assigned.contains(place) {
                self.without_candidate.remove(place);
            } else if requested_places.contains(place) && vacant_places.contains(place) {
                self.without_candidate.insert(place);
            }
        }

        // Each assigned place starts a new tenure, so that responses to its earlier write-backs are ignored.
        for place in assigned.iter() {
            self.tenures[place].0 += 1;
            self.failed.remove(place);
        }

        for FoundEntry { entry, written, .. } in &self.found {
            for place in self.replication.write_set(entry.id().get()) {
                if assigned.contains(place) && !written.contains(place) {
                    actions.push_back(self.write_back(place, entry));
                }
            }
        }
    }

    /// Requests a choice of bookies if none is in progress, and some vacant place is not yet known to lack a candidate.
    pub(super) fn advance(&mut self, actions: &mut VecDeque<RecoveryAction>) {
        let vacant_places = self.vacant_places();
        if self.choosing_for.is_none()
            && vacant_places.iter().any(|place| !self.without_candidate.contains(place))
        {
            self.choosing_for = Some(vacant_places);
            actions.push_back(RecoveryAction::ChooseBookies { round: self.round });
        }
    }

    /// Returns whether too few bookies accept write-backs and no replacements were found.
    pub(super) fn is_stuck(&self) -> bool {
        // This runs after every response, so it scans the entries only if some write set is short of bookies.
        self.choosing_for.is_none()
            && !self.replication.is_writable_on(self.failed.complement())
            && !self.found.iter().all(|found| self.can_be_written(found))
    }

    /// Allows another choice for the places without a candidate, if too few bookies are left.
    pub(super) fn retry(&mut self) {
        if self.is_stuck() {
            self.without_candidate = Places::default();
        }
    }

    /// Returns an error that names the bookies that have not written the first unconfirmed entry,
    /// or `None` if all entries are confirmed.
    pub(super) fn missing(&self) -> Option<RecoveryError> {
        let FoundEntry { entry, written, .. } = self.found.front()?;
        let entry = entry.id();

        // The error lists all bookies that have refused, even replaced ones, and those that still owe a response.
        let mut refusals = self.refused.clone();
        for place in self.replication.write_set(entry.get()).filter(|p| !written.contains(*p)) {
            refusals.entry(self.ensemble[place]).or_insert_with(no_response);
        }

        let needed = self.replication.acknowledgements_needed(entry.get(), *written);
        Some(RecoveryError::NotWritten { entry, needed, refusals: refusals.into_iter().collect() })
    }

    /// Returns the fragments to add when the ledger is closed, in order.
    pub(super) fn changes(&self) -> Vec<Fragment> {
        self.changes.clone()
    }

    /// Returns the number of entries that are not confirmed yet.
    pub(super) fn unwritten_count(&self) -> usize {
        self.found.len()
    }

    pub(super) fn ensemble(&self) -> &[BookieId] {
        &self.ensemble
    }

    /// Returns the bookies that have refused write-backs permanently.
    pub(super) fn excluded_bookies(&self) -> BTreeSet<BookieId> {
        self.refused.keys().copied().filter(|bookie| self.is_excluded(*bookie)).collect()
    }

    /// Returns the failed places that have not written an unconfirmed entry of their write sets.
    ///
    /// Only these places need a bookie. A failed place with nothing left to write is not vacant.
    pub(super) fn vacant_places(&self) -> Places {
        let is_missing = |found: &FoundEntry, place: usize| {
            let mut write_set = self.replication.write_set(found.entry.id().get());
            !found.written.contains(place) && write_set.any(|p| p == place)
        };
        (0..self.ensemble.len())
            .filter(|&place| self.failed.contains(place))
            .filter(|&place| self.found.iter().any(|found| is_missing(found, place)))
            .collect()
    }

    /// Replaces bookies and returns their places. Nothing is replaced if the metadata would become
    /// invalid or too large.
    fn replace(
        &mut self,
        vacant_places: Places,
        chosen: &BTreeMap<usize, BookieId>,
        metadata: &LedgerMetadata,
    ) -> Places {
        let mut ensemble = self.ensemble.clone();
        let mut replaced = Places::default();
        for (place, bookie) in chosen.iter().filter(|(place, _)| vacant_places.contains(**place)) {
            // A bookie cannot have two places, and is excluded once it has refused permanently.
            if !ensemble.contains(bookie) && !self.is_excluded(*bookie) {
                ensemble[*place] = *bookie;
                replaced.insert(*place);
            }
        }
        if ensemble == self.ensemble {
            return replaced;
        }

        // The new fragment starts at the first unconfirmed entry. One exists, or no place would be vacant.
        let Some(FoundEntry { entry, length_before, .. }) = self.found.front() else {
            return replaced;
        };
        let change = Fragment { first: entry.id(), length_before: *length_before, ensemble };

        // The changes are stored only when the ledger is closed. A trial encoding shows now whether that can work.
        let mut changed_metadata = metadata.clone();
        apply_changes(&mut changed_metadata, self.changes.iter().chain([&change]));
        if changed_metadata.encode().is_err() {
            return Places::default();
        }

        self.ensemble.clone_from(&change.ensemble);
        self.changes.push(change);
        replaced
    }

    fn write_back(&self, place: usize, entry: &Entry) -> RecoveryAction {
        RecoveryAction::WriteBack {
            round: self.round,
            place,
            tenure: self.tenures[place],
            bookie: self.ensemble[place],
            entry: entry.clone(),
        }
    }

    /// Returns whether an entry can still reach an ack quorum of bookies that have it or accept it.
    fn can_be_written(&self, found: &FoundEntry) -> bool {
        let may_have =
            |place: &usize| found.written.contains(*place) || !self.failed.contains(*place);
        let possible_holders = (0..self.ensemble.len()).filter(may_have).collect();
        self.replication.is_written(found.entry.id().get(), possible_holders)
    }

    fn is_excluded(&self, bookie: BookieId) -> bool {
        self.refused.get(&bookie).is_some_and(|refusal| !refusal.is_temporary())
    }
}

/// Applies ensemble changes in order.
pub(super) fn apply_changes<'a>(
    metadata: &mut LedgerMetadata,
    changes: impl IntoIterator<Item = &'a Fragment>,
) {
    for Fragment { first, length_before, ensemble } in changes {
        metadata.change_ensemble(*first, *length_before, ensemble.clone());
    }
}

#[cfg(test)]
pub(super) mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::metadata::FRAGMENTS_MAX;
    use crate::{EntryHeader, LedgerId, LedgerState, WriterId};

    fn bookie(number: u128) -> BookieId {
        BookieId(Uuid::from_u128(number))
    }

    pub(in crate::recovery) fn entry(id: usize, payload: &[u8]) -> Entry {
        let header = EntryHeader {
            ledger: LedgerId::new(7).unwrap(),
            entry: EntryId::new(id as u64),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        Entry::encode(header, payload)
    }

    /// Returns metadata with the most fragments that a ledger can have, each with one entry.
    pub(in crate::recovery) fn largest() -> LedgerMetadata {
        let ensemble: Vec<_> = (0..2).map(bookie).collect();
        let fragment = |number: usize| Fragment {
            first: EntryId::new(number as u64),
            length_before: 0,
            ensemble: ensemble.clone(),
        };
        let replication = Replication::new(2, 2, 1).unwrap();
        let writer = WriterId(Uuid::from_u128(1));
        LedgerMetadata {
            state: LedgerState::InRecovery,
            fragments: (0..FRAGMENTS_MAX).map(fragment).collect(),
            ..LedgerMetadata::new(LedgerId::new(7).unwrap(), writer, replication, Vec::new())
        }
    }

    /// Finds an entry of the last fragment, lets a place fail, and offers a bookie for it. Returns
    /// whether the place was given to that bookie.
    fn accepts_replacement_from(entry: Entry) -> bool {
        let metadata = largest();
        let mut actions = VecDeque::new();
        let ensemble = metadata.last_fragment().ensemble.clone();
        let mut write_backs = WriteBacks::new(Round(1), metadata.replication, ensemble);
        write_backs.add(entry, 0, &mut actions);
        write_backs.on_refused(1, Tenure::default(), Refusal::Unknown("no answer".to_owned()));
        write_backs.advance(&mut actions);
        assert_eq!(actions.back(), Some(&RecoveryAction::ChooseBookies { round: Round(1) }));
        write_backs.on_chosen(&BTreeMap::from([(1, bookie(5))]), &metadata, &mut actions);
        // Without a replacement it continues with the remaining bookies.
        assert!(!write_backs.is_stuck());
        write_backs.ensemble() == [bookie(0), bookie(5)]
    }

    #[test]
    fn no_bookie_is_replaced_if_the_metadata_would_become_too_large() {
        assert!(
            accepts_replacement_from(entry(FRAGMENTS_MAX - 1, b"")),
            "replaces the last fragment"
        );
        assert!(!accepts_replacement_from(entry(FRAGMENTS_MAX, b"")), "adds a fragment");
    }
}
