//! The entries of a closed ledger whose loss an admin has accepted. No other entry is ever skipped.
//!
//! They are stored in the ledger's custom metadata.
//!
//! A *stripe* consists of the entries whose ids leave the same remainder modulo the ensemble size, the *period*. Within
//! a fragment, they have the same write set.

use std::fmt;
use std::ops::Range;

use prost::Message;

use crate::{BookieId, EntryId, Fragment, LedgerMetadata, Places, proto};

/// The key of the custom metadata that holds the ranges.
pub const KEY: &str = "inkfast.lost";

/// The lost entries of a ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LostEntries(Vec<LostRange>);

/// A range that begins and ends with a lost entry. If a striped ledger has lost only some of its write sets, the
/// entries of the others remain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LostRange {
    /// The first lost entry.
    pub first: EntryId,
    /// The last lost entry.
    pub last: EntryId,
    /// The ensemble size.
    period: u64,
    /// Bit `n` is set if the entries whose id modulo `period` is `n` are lost.
    stripes: u64,
}

/// Collects lost entries from a verdict on each entry of a ledger.
#[derive(Debug)]
pub struct Collector {
    lost: LostEntries,
    period: u64,
    next: EntryId,
    /// The stripes that have had an intact entry since the last range began.
    intact: u64,
}

impl LostEntries {
    /// Returns whether no entry is lost.
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ranges in ascending order.
    pub fn ranges(&self) -> &[LostRange] {
        &self.0
    }

    /// Returns whether an entry is lost.
    pub fn contains(&self, entry: EntryId) -> bool {
        self.range_of(entry).is_some()
    }

    /// Returns the first consecutive lost entries from an entry on.
    ///
    /// If the entries 3, 4, 5 and 9 are lost, the result is `4..6` from entry 4, `9..10` from entry 6, and `None` from
    /// entry 10.
    pub fn hole_from(&self, from: EntryId) -> Option<Range<EntryId>> {
        let index = self.0.partition_point(|range| range.last < from);
        let range = self.0.get(index)?;
        let mut entries = (from.max(range.first).get()..=range.last.get()).map(EntryId::new);
        // A range may cover only some stripes, so not every entry between its ends is lost.
        let first = entries.find(|entry| range.contains(*entry))?;

        // Advance to the next entry that is not lost. The hole may continue into an adjacent range.
        let mut end = first;
        while let Some(range) = self.range_of(end) {
            end = if range.is_contiguous() { range.last.next() } else { end.next() };
        }
        Some(first..end)
    }

    fn range_of(&self, entry: EntryId) -> Option<&LostRange> {
        let range = self.0.get(self.0.partition_point(|range| range.last < entry));
        range.filter(|range| range.contains(entry))
    }
}

impl LostRange {
    /// Returns the number of lost entries.
    pub fn count(&self) -> u64 {
        // Counts the ids below `end` that are in a lost stripe: those of all full periods, and of the partial last one.
        let below = |end: u64| {
            let rest = self.stripes & ((1 << (end % self.period)) - 1);
            end / self.period * u64::from(self.stripes.count_ones()) + u64::from(rest.count_ones())
        };
        below(self.last.get() + 1) - below(self.first.get())
    }

    /// Describes the range as positions of a log, or as entries if `offset` is 0.
    pub fn display(self, offset: u64) -> impl fmt::Display {
        fmt::from_fn(move |f| {
            write!(f, "{} to {}", offset + self.first.get(), offset + self.last.get())?;
            if self.is_contiguous() { Ok(()) } else { write!(f, " ({} of them)", self.count()) }
        })
    }

    fn is_contiguous(&self) -> bool {
        self.count() == self.last.get() - self.first.get() + 1
    }

    fn contains(&self, entry: EntryId) -> bool {
        (self.first..=self.last).contains(&entry)
            && self.stripes >> (entry.get() % self.period) & 1 == 1
    }
}

impl Collector {
    /// Begins at the first entry of a ledger.
    pub fn new(ledger: &LedgerMetadata) -> Self {
        let period = ledger.replication.ensemble() as u64;
        Self { lost: LostEntries::default(), period, next: EntryId::FIRST, intact: 0 }
    }

    /// Notes whether the next entry is lost.
    pub fn push(&mut self, is_lost: bool) {
        let entry = self.next;
        let period = self.period;
        let stripe_bit = 1 << (entry.get() % period);
        self.next = entry.next();
        if !is_lost {
            self.intact |= stripe_bit;
            return;
        }

        // Extend the last range, unless it would then cover an intact entry.
        // `intact` has a bit for each stripe that has had an intact entry since that range began.
        let LostEntries(ranges) = &mut self.lost;
        if let Some(range) = ranges.last_mut()
            && (range.stripes | stripe_bit) & self.intact == 0
        {
            range.last = entry;
            range.stripes |= stripe_bit;
        } else {
            ranges.push(LostRange { first: entry, last: entry, period, stripes: stripe_bit });
            self.intact = 0;
        }
    }

    /// Returns the lost entries.
    pub fn finish(self) -> LostEntries {
        self.lost
    }
}

impl LedgerMetadata {
    /// Returns the entries whose loss an admin has accepted. If the stored list is invalid, no entry counts as lost.
    pub fn lost_entries(&self) -> LostEntries {
        let Some(bytes) = self.custom.get(KEY) else { return LostEntries::default() };
        let Ok(stored) = proto::LostEntries::decode(&bytes[..]) else {
            return LostEntries::default();
        };

        let period = self.replication.ensemble() as u64;
        // The mask has one bit per stripe: 0b111 for an ensemble of 3.
        let all_stripes = u64::MAX >> (64 - period);
        // Only a closed ledger can have lost entries. For any other, the 0 makes every range invalid.
        let entry_count = self.entry_count().unwrap_or(0);
        let mut ranges = Vec::new();
        for proto::LostRange { first, last, stripes } in stored.ranges {
            let range = LostRange {
                first: EntryId::new(first),
                last: EntryId::new(last),
                period,
                stripes: stripes & all_stripes,
            };
            // A range must begin and end with an entry of one of its lost stripes.
            let is_valid =
                last < entry_count && range.contains(range.first) && range.contains(range.last);
            if !is_valid {
                return LostEntries::default();
            }
            ranges.push(range);
        }

        if !ranges.is_sorted_by(|earlier, later| earlier.last < later.first) {
            return LostEntries::default();
        }
        LostEntries(ranges)
    }

    /// Stores the lost entries, with the certificate name of the admin and the Unix time in milliseconds.
    ///
    /// # Panics
    /// If they are not entries of this closed ledger.
    #[doc(hidden)]
    pub fn set_lost_entries(&mut self, lost: &LostEntries, admin: &str, at_ms: u64) {
        if lost.is_empty() {
            self.custom.remove(KEY);
        } else {
            let ranges = lost.0.iter().map(|range| proto::LostRange {
                first: range.first.get(),
                last: range.last.get(),
                stripes: range.stripes,
            });
            let stored =
                proto::LostEntries { ranges: ranges.collect(), by: admin.to_owned(), at_ms };
            self.custom.insert(KEY.to_owned(), stored.encode_to_vec().into());
        }

        // An invalid list reads back as empty, so this validates the ranges.
        assert_eq!(self.lost_entries(), *lost, "ledger {} cannot lose these entries", self.ledger);
    }

    /// Returns the places of a fragment that need an entry whose whole write set is unavailable. Lost entries and
    /// entries after `last` are not needed.
    ///
    /// If `last` is `None`, no entry is needed.
    #[doc(hidden)]
    pub fn places_without_source(
        &self,
        (fragment, last): (&Fragment, Option<EntryId>),
        is_available: impl Fn(BookieId) -> bool,
    ) -> Places {
        let mut places = Places::default();
        for entry in self.entry_of_each_write_set((fragment, last)) {
            let write_set = || self.replication.write_set(entry);
            let has_source = write_set().any(|place| is_available(fragment.ensemble[place]));
            if !has_source {
                places = places.union(write_set().collect());
            }
        }
        places
    }

    /// Returns the first entry of each write set in a fragment. Lost entries and entries after `last` do not count, so
    /// a write set may have none.
    #[doc(hidden)]
    pub fn entry_of_each_write_set(
        &self,
        (fragment, last): (&Fragment, Option<EntryId>),
    ) -> Vec<u64> {
        let lost = self.lost_entries();
        let period = self.replication.ensemble() as u64;
        let mut entries = Vec::new();
        for mut entry in fragment.first.get()..fragment.first.get() + period {
            while let Some(range) = lost.range_of(EntryId::new(entry)) {
                // Jump to the first entry of the stripe after this range.
                entry += (range.last.get() + 1 - entry).next_multiple_of(period);
            }
            if last.is_some_and(|last| entry <= last.get()) {
                entries.push(entry);
            }
        }
        entries
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, proptest};
    use uuid::Uuid;

    use super::*;
    use crate::{LedgerId, LedgerState, Replication, WriterId};

    /// Returns a ledger with one replica of each entry, which has stored these verdicts.
    fn ledger(ensemble: usize, verdicts: &[bool]) -> LedgerMetadata {
        let bookies = (0..ensemble as u128).map(|it| BookieId(Uuid::from_u128(it))).collect();
        let replication = Replication::new(ensemble, 1, 1).unwrap();
        let (id, writer) = (LedgerId::new(7).unwrap(), WriterId(Uuid::nil()));
        let mut ledger = LedgerMetadata::new(id, writer, replication, bookies);
        let last = EntryId::new(verdicts.len() as u64).previous();
        ledger.state = LedgerState::Closed { last, length: 0 };
        let mut collector = Collector::new(&ledger);
        verdicts.iter().for_each(|is_lost| collector.push(*is_lost));
        ledger.set_lost_entries(&collector.finish(), "admin", 0);
        LedgerMetadata::decode(&ledger.encode().unwrap()).unwrap()
    }

    proptest! {
        #[test]
        fn exactly_the_lost_entries_are_stored(ensemble in 1..5_usize, verdicts in any::<Vec<bool>>()) {
            let ledger = ledger(ensemble, &verdicts);
            let lost = ledger.lost_entries();
            let is_lost = |entry: &u64| verdicts.get(usize::try_from(*entry).unwrap()) == Some(&true);
            let end = verdicts.len() as u64;
            for entry in 0..=end {
                assert_eq!(lost.contains(EntryId::new(entry)), is_lost(&entry));
                let lost_range = (entry..end).find(is_lost).map(|first| {
                    EntryId::new(first)..EntryId::new((first..).find(|it| !is_lost(it)).unwrap())
                });
                assert_eq!(lost.hole_from(EntryId::new(entry)), lost_range);
            }
            let count = lost.ranges().iter().map(LostRange::count).sum::<u64>();
            assert_eq!(count, (0..end).filter(is_lost).count() as u64);
            let needed = (0..end).filter(|it| !is_lost(it)).flat_map(|it| ledger.replication.write_set(it));
            let fragment = ledger.fixed_fragments().next().unwrap();
            assert_eq!(ledger.places_without_source(fragment, |_| false), needed.collect());
            assert_eq!(ledger.places_without_source(fragment, |_| true), Places::default());
        }
    }

    #[test]
    fn a_lost_stripe_takes_one_range() {
        let verdicts: Vec<_> = (0..100_000).map(|entry| entry % 64 == 63).collect();
        let lost = ledger(64, &verdicts).lost_entries();
        let shown: Vec<_> = lost.ranges().iter().map(|it| it.display(0).to_string()).collect();
        assert_eq!(shown, ["63 to 99967 (1562 of them)"]);
    }
}
