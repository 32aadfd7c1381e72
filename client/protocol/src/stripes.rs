//! Sets of stripes.
//!
//! A *stripe* consists of the entries whose ids leave the same remainder modulo a *period*. With the ensemble size as
//! the period, the entries of a stripe have the same write set, and a bookie stores Qw adjacent stripes. For example, at
//! E=5 and Qw=3, place 3 has the stripes 1, 2 and 3: the entries 1 to 3, 6 to 8, and so on.

use std::fmt;

use crate::{ENSEMBLE_MAX, Replication};

/// One or more stripes of the same period.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Stripes {
    period: u64,
    /// Bit `n` is set if the entries whose id modulo `period` is `n` are included.
    mask: u64,
}

impl Stripes {
    /// All entries.
    pub const ALL: Self = Self { period: 1, mask: 1 };

    /// Returns `None` unless the period is 1 to [`ENSEMBLE_MAX`], and the mask has some of its stripes and no others.
    pub fn new(period: u64, mask: u64) -> Option<Self> {
        let is_valid = (1..=ENSEMBLE_MAX as u64).contains(&period)
            && mask.checked_ilog2().is_some_and(|highest| u64::from(highest) < period);
        is_valid.then_some(Self { period, mask })
    }

    /// Returns the stripes of some entries.
    ///
    /// # Panics
    /// If there is no entry, or the period is not that of an ensemble.
    pub fn of_entries(period: u64, entries: impl IntoIterator<Item = u64>) -> Self {
        let mask = entries.into_iter().fold(0, |mask, entry| mask | 1 << (entry % period));
        Self::new(period, mask).expect("there is a stripe")
    }

    /// Returns the entries that the bookie at a place stores.
    pub fn of_place(replication: Replication, place: usize) -> Self {
        if !replication.is_striped() {
            return Self::ALL;
        }
        let period = replication.ensemble() as u64;
        let write_set_starts =
            (0..replication.write_quorum() as u64).map(|before| place as u64 + period - before);
        Self::of_entries(period, write_set_starts)
    }

    /// Returns the distance between two entries of a stripe.
    pub const fn period(self) -> u64 {
        self.period
    }

    /// Returns a bit for each included stripe.
    pub const fn mask(self) -> u64 {
        self.mask
    }

    /// Returns the number of included stripes.
    pub const fn count(self) -> u64 {
        self.mask.count_ones() as u64
    }

    /// Returns whether an entry is included.
    #[inline]
    pub const fn contains(self, entry: u64) -> bool {
        self.period == 1 || self.mask >> (entry % self.period) & 1 == 1
    }

    /// Returns the lowest included entry that is not below `entry`, or `u64::MAX` if there is none.
    #[inline]
    pub const fn first_from(self, entry: u64) -> u64 {
        if self.period == 1 {
            return entry;
        }
        let stripe = entry % self.period;
        let distance = match self.mask >> stripe {
            // The next period has the entry.
            0 => self.period - stripe + self.mask.trailing_zeros() as u64,
            later_stripes => later_stripes.trailing_zeros() as u64,
        };
        entry.saturating_add(distance)
    }
}

impl fmt::Debug for Stripes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stripes = Vec::from_iter((0..self.period).filter(|stripe| self.contains(*stripe)));
        write!(f, "stripes {stripes:?} of {}", self.period)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_has_exactly_the_entries_of_its_write_sets() {
        for (ensemble, write_quorum) in [(1, 1), (3, 3), (3, 2), (5, 3), (64, 1), (64, 63)] {
            let replication = Replication::new(ensemble, write_quorum, 1).unwrap();
            for place in 0..ensemble {
                let stripes = Stripes::of_place(replication, place);
                let is_due = |entry: &u64| replication.write_set(*entry).any(|due| due == place);
                for entry in 0..200 {
                    assert_eq!(stripes.contains(entry), is_due(&entry));
                    assert_eq!(Some(stripes.first_from(entry)), (entry..).find(is_due));
                }
            }
        }
    }

    #[test]
    fn a_set_has_some_stripes_of_a_valid_period() {
        for (period, mask) in [(0, 1), (65, 1), (3, 0), (3, 0b1000)] {
            assert_eq!(Stripes::new(period, mask), None);
        }
        assert_eq!(Stripes::new(64, 1 << 63).map(Stripes::count), Some(1));
    }
}
