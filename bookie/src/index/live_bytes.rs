//! Counts how a checkpoint changes the live bytes of each segment.
//!
//! A journal segment is kept while it has *live bytes*, which belong to indexed entries, or *pins*. It gets a pin for
//! each ledger whose state (writer, fence, deletion) has a record there, and for corruption.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::EntryId;

use super::checkpoint::SegmentInfo;
use super::error::IndexError;
use super::location::EntryLocation;
use crate::journal::SegmentNumber;

/// The changes of [`SegmentInfo::live_bytes`] and [`SegmentInfo::pins`] in one checkpoint.
#[derive(Default)]
pub(super) struct LiveBytesDelta(BTreeMap<SegmentNumber, SegmentDelta>);

#[derive(Clone, Copy, Default)]
struct SegmentDelta {
    live_bytes: i64,
    pins: i64,
}

impl LiveBytesDelta {
    /// Adds distinct entries of one record, which the index locates from now on.
    pub(super) fn add(&mut self, entries: &[(EntryId, EntryLocation)]) {
        let Some((_, location)) = entries.first() else { return };
        let bytes = if entries.len() == usize::from(location.entries) {
            location.record.stored_bytes()
        } else {
            entries.iter().map(|(entry, _)| location.live_bytes(*entry)).sum()
        };
        self.of(location.record.segment).live_bytes += i64::from(bytes);
    }

    /// Subtracts an entry that was moved or deleted.
    pub(super) fn subtract(&mut self, entry: EntryId, location: EntryLocation) {
        self.of(location.record.segment).live_bytes -= i64::from(location.live_bytes(entry));
    }

    /// Moves the pins of a ledger's state from its former segments to its new ones.
    pub(super) fn move_state(
        &mut self,
        old_segments: &BTreeSet<SegmentNumber>,
        new_segments: &BTreeSet<SegmentNumber>,
    ) {
        for segment in old_segments.difference(new_segments) {
            self.of(*segment).pins -= 1;
        }
        for segment in new_segments.difference(old_segments) {
            self.of(*segment).pins += 1;
        }
    }

    /// Pins a corrupt segment permanently, so that the next rebuild finds the corruption again.
    pub(super) fn pin_corrupt(&mut self, segment: SegmentNumber) {
        self.of(segment).pins += 1;
    }

    /// Applies the changes to the row of a segment.
    ///
    /// Fails if a count would become negative or overflow.
    pub(super) fn apply(
        &self,
        number: SegmentNumber,
        info: &mut SegmentInfo,
    ) -> Result<(), IndexError> {
        let delta = self.0.get(&number).copied().unwrap_or_default();
        let checked_add = |count: u32, delta: i64| {
            u32::try_from(i64::from(count) + delta).map_err(|_| {
                IndexError::Corrupt(format!("the live byte count of {number} is inconsistent"))
            })
        };
        info.live_bytes = checked_add(info.live_bytes, delta.live_bytes)?;
        info.pins = checked_add(info.pins, delta.pins)?;
        Ok(())
    }

    fn of(&mut self, segment: SegmentNumber) -> &mut SegmentDelta {
        self.0.entry(segment).or_default()
    }
}
