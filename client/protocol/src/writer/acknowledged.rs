//! The unconfirmed entries that one bookie has acknowledged.

use std::ops::Range;

use smallvec::SmallVec;

use crate::Stripes;

/// Ranges in ascending order, with an entry between any two that the bookie has not acknowledged. Each begins with an
/// entry of the bookie's stripes, and ends before one.
///
/// There is usually one range. But a bookie acknowledges an entry that it already has ahead of those that it still writes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Acknowledged {
    stripes: Stripes,
    ranges: SmallVec<Range<u64>, 1>,
}

impl Acknowledged {
    pub(super) fn new(stripes: Stripes) -> Self {
        Self { stripes, ranges: SmallVec::new() }
    }

    /// Adds the bookie's entries of a range.
    pub(super) fn insert(&mut self, entries: Range<u64>) {
        let mut merged =
            self.stripes.first_from(entries.start)..self.stripes.first_from(entries.end);
        if merged.is_empty() {
            return;
        }
        self.ranges.retain_mut(|range| {
            let is_apart = range.end < merged.start || merged.end < range.start;
            if !is_apart {
                merged = merged.start.min(range.start)..merged.end.max(range.end);
            }
            is_apart
        });
        let index = self.ranges.partition_point(|range| range.start < merged.start);
        self.ranges.insert(index, merged);
    }

    /// Returns the bookie's first entry from `from` on that it has not acknowledged.
    pub(super) fn first_missing(&self, from: u64) -> u64 {
        let due = self.stripes.first_from(from);
        self.ranges.iter().find(|range| range.contains(&due)).map_or(due, |range| range.end)
    }

    /// Forgets the entries before one.
    pub(super) fn forget_before(&mut self, entry: u64) {
        let due = self.stripes.first_from(entry);
        self.ranges.retain_mut(|range| {
            range.start = range.start.max(due);
            range.start < range.end
        });
    }

    pub(super) fn clear(&mut self) {
        self.ranges.clear();
    }
}
