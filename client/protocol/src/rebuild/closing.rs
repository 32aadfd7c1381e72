//! Closes a ledger from what the bookies store, while its writer is fenced and there is no metastore.
//!
//! A recovery asks only the last ensemble, and the restored metadata may lack the last ensemble changes. So the
//! restore asks all bookies, and makes sure that the fragments lead to the entries.

use std::collections::BTreeMap;

use crate::messages::Holding;
use crate::{BookieId, EntryId, Fragment, LedgerMetadata, LedgerState};

/// What is known of the end of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The ledger was closed with this many entries.
    Exactly(u64),
    /// The ledger was closed with at most this many entries. Later ones may differ from the records that were
    /// confirmed at their positions, so only those on an ack quorum are kept.
    AtMost(u64),
    /// The ledger may be open. One replica keeps an entry, because other bookies may be down or rolled back.
    Open,
}

/// The closing of one ledger.
#[derive(Clone, Debug)]
pub struct Closing {
    metadata: LedgerMetadata,
    end: End,
    /// All entries below this one were confirmed.
    confirmed_end: EntryId,
    /// From this entry on, the fragments may not name the bookies that store the entries.
    uncertain_from: EntryId,
}

impl Closing {
    /// Begins to close a ledger with [rolled forward](super::roll_forward) metadata. `last_known_start` is the first
    /// entry of the last fragment before that roll forward. Ensemble changes may be missing from there on.
    pub fn new(
        metadata: LedgerMetadata,
        last_known_start: EntryId,
        end: End,
        holdings: &BTreeMap<BookieId, Holding>,
    ) -> Self {
        let last_add_confirmed =
            holdings.values().filter_map(|holding| holding.last_add_confirmed).max();
        // A writer begins a fragment at its first unconfirmed entry. So the entries before the last fragment are
        // confirmed too, even if no bookie was told.
        let confirmed_end = EntryId::after(last_add_confirmed.map(EntryId::new))
            .max(metadata.last_fragment().first);

        // A bookie stores only the first fragment that it was in. If it has left the ensemble and returned, the only
        // trace of that change is that it has entries in or after a fragment that does not name it.
        let has_outsider = |fragment: &&Fragment| {
            let mut outsiders =
                holdings.iter().filter(|(bookie, _)| !fragment.ensemble.contains(bookie));
            // A bookie without entries has `None`, which is below every `Some`.
            outsiders.any(|(_, holding)| holding.last >= Some(fragment.first.get()))
        };
        let first_uncertain =
            metadata.fragments.iter().filter(|it| it.first >= last_known_start).find(has_outsider);
        let uncertain_from = first_uncertain.map_or(confirmed_end, |fragment| fragment.first);
        Self { metadata, end, confirmed_end, uncertain_from }
    }

    /// Returns the entry from which [`close`](Self::close) needs to know what each bookie stores.
    pub const fn from(&self) -> EntryId {
        self.uncertain_from
    }

    /// Closes the ledger. `stored` has the ascending entries of each bookie.
    ///
    /// Also returns the entries whose [length](set_length) the metadata still lacks, in ascending order.
    pub fn close(
        self,
        stored: &BTreeMap<BookieId, Vec<EntryId>>,
    ) -> (LedgerMetadata, Vec<EntryId>) {
        let Self { mut metadata, end, confirmed_end, uncertain_from } = self;
        let holders = |entry: EntryId| {
            let stored =
                stored.iter().filter(move |(_, entries)| entries.binary_search(&entry).is_ok());
            stored.map(|(bookie, _)| *bookie)
        };
        let ack_quorum = metadata.replication.ack_quorum();
        // Finds the first entry after the confirmed ones that has fewer than `needed` replicas.
        let possible_end = |needed: usize| {
            let mut entries = (confirmed_end.get()..).map(EntryId::new);
            entries.find(|entry| holders(*entry).count() < needed).unwrap_or(confirmed_end)
        };
        let end = match end {
            End::Exactly(count) => EntryId::new(count),
            End::AtMost(count) => possible_end(ack_quorum).min(EntryId::new(count)),
            End::Open => possible_end(1),
        };

        // Fragments without entries are dropped, but even an empty ledger keeps its first one.
        metadata
            .fragments
            .retain(|fragment| fragment.first < end || fragment.first == EntryId::FIRST);

        // Readers look for an entry only in its write set, so fragments are added where that has no replica.
        let stored_end =
            EntryId::after(stored.values().filter_map(|entries| entries.last().copied()).max());
        let mut lacking_length = Vec::new();
        for entry in (uncertain_from.get()..end.min(stored_end).get()).map(EntryId::new) {
            let bookies: Vec<_> = holders(entry).collect();
            let starts_fragment = start_fragment_if_needed(&mut metadata, entry, &bookies);
            // A new fragment needs the ledger's length up to the entry before it.
            if starts_fragment && let Some(previous) = entry.previous() {
                lacking_length.push(previous);
            }
        }
        // The closed ledger needs its total length.
        if let Some(last) = end.previous() {
            lacking_length.push(last);
        }

        // This is a lower bound, until the caller sets the length at the last entry.
        let length = metadata.last_fragment().length_before;
        metadata.state = LedgerState::Closed { last: end.previous(), length };
        (metadata, lacking_length)
    }
}

/// Sets the total payload size of a ledger up to and including an entry.
///
/// That size is a lower bound for the length before each later fragment, and for that of the closed ledger. They are
/// only ever raised, so the order of the calls does not matter.
pub fn set_length(metadata: &mut LedgerMetadata, entry: EntryId, bytes: u64) {
    for fragment in &mut metadata.fragments {
        if fragment.first > entry {
            fragment.length_before = fragment.length_before.max(bytes);
        }
    }
    if let LedgerState::Closed { length, .. } = &mut metadata.state {
        *length = bytes.max(*length);
    }
}

/// If none of the bookies that store an entry is in its write set, starts a fragment at that entry which has them
/// there. Returns whether the metadata has changed.
///
/// For example, the ensemble is [A, B, C], entry 6 has the write set [A, B], and only D stores it. Then a fragment with
/// [D, B, C] starts at entry 6.
fn start_fragment_if_needed(
    metadata: &mut LedgerMetadata,
    entry: EntryId,
    holders: &[BookieId],
) -> bool {
    let fragment = metadata.fragment_of(entry);
    let write_set = || metadata.replication.write_set(entry.get());
    if holders.is_empty() || write_set().any(|place| holders.contains(&fragment.ensemble[place])) {
        return false;
    }

    let mut new_fragment = Fragment { first: entry, ..fragment.clone() };
    for (place, holder) in write_set().zip(holders) {
        match new_fragment.ensemble.iter().position(|bookie| bookie == holder) {
            // A swap keeps the bookie from appearing twice in the ensemble.
            Some(old_place) => new_fragment.ensemble.swap(place, old_place),
            None => new_fragment.ensemble[place] = *holder,
        }
    }

    match metadata.fragments.binary_search_by_key(&entry, |fragment| fragment.first) {
        Ok(index) => metadata.fragments[index] = new_fragment,
        Err(index) => metadata.fragments.insert(index, new_fragment),
    }
    true
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use uuid::Uuid;

    use super::*;
    use crate::{LedgerId, Replication, WriterId};

    fn bookie(number: usize) -> BookieId {
        BookieId(Uuid::from_u128(number as u128))
    }

    /// Closes a ledger whose known ensemble is the first three bookies. Entry 4 is known to be confirmed.
    fn close(stored: &[Range<u64>], end: End) -> (LedgerMetadata, Vec<EntryId>) {
        let (ledger, ensemble) = (LedgerId::new(7).unwrap(), (0..3).map(bookie).collect());
        let metadata =
            LedgerMetadata::new(ledger, WriterId(Uuid::nil()), Replication::DEFAULT, ensemble);
        let holding = |it: &Range<u64>| Holding {
            last: it.clone().last(),
            last_add_confirmed: Some(4),
            ..Holding::default()
        };
        let holdings = (0..).map(bookie).zip(stored.iter().map(holding)).collect();
        let closing = Closing::new(metadata, EntryId::FIRST, end, &holdings);
        let from = closing.from().get();
        let listed =
            stored.iter().map(|it| (it.start.max(from)..it.end).map(EntryId::new).collect());
        closing.close(&(0..).map(bookie).zip(listed).collect())
    }

    #[test]
    fn a_ledger_ends_with_the_last_entry_that_may_have_been_confirmed() {
        for (end, count) in
            [(End::Open, 10), (End::Exactly(6), 6), (End::AtMost(20), 8), (End::AtMost(7), 7)]
        {
            let (closed, unmeasured) = close(&[0..10, 0..8, 0..5], end);
            assert_eq!(closed.entry_count(), Some(count), "{end:?}");
            assert_eq!(unmeasured, [EntryId::new(count - 1)]);
        }
    }

    #[test]
    fn fragments_lead_to_entries_on_bookies_that_no_known_ensemble_has() {
        let (mut closed, unmeasured) = close(&[0..3, 0..3, 0..2, 3..9, 3..9], End::Open);
        assert_eq!(closed.fragment_of(EntryId::new(2)).ensemble, [0, 1, 2].map(bookie));
        assert_eq!(closed.fragment_of(EntryId::new(3)).ensemble, [3, 4, 2].map(bookie));
        assert_eq!(unmeasured, [2, 8].map(EntryId::new));
        unmeasured
            .iter()
            .for_each(|entry| set_length(&mut closed, *entry, 10 * entry.next().get()));
        assert_eq!(closed.last_fragment().length_before, 30);
        assert_eq!(closed.state, LedgerState::Closed { last: Some(EntryId::new(8)), length: 90 });
    }
}
