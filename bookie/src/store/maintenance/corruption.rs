//! The corrupt ranges of a journal file, and the entries in them.

use std::fmt;
use std::ops::Range;

use inkfast_protocol::{EntryId, LedgerId};

use crate::journal::{JournalFileNumber, KIND_DROPPED, RecordLocation, ScanItem};
use crate::record;

/// The most damaged ranges of a journal file. With more, the last one grows.
const RANGES_MAX: usize = 1024;
/// How many entries are named in a line of the log.
const DISPLAYED_MAX: usize = 20;

/// Damaged byte ranges of a journal file, in ascending order.
#[derive(Clone, Default)]
pub(super) struct CorruptRanges(Vec<Range<u32>>);

impl CorruptRanges {
    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn ranges(&self) -> &[Range<u32>] {
        &self.0
    }

    /// Adds an item of a scan if it is damaged. Items come in ascending order.
    pub(super) fn check(&mut self, item: ScanItem<'_>) {
        match item {
            ScanItem::Corruption { offset, bytes } => self.add(offset..offset + bytes),
            // The journal's checksum holds and the entry's own does not: it was damaged before it came
            // to the journal. `KIND_DROPPED` is exempt, because it is the journal's own record and not a ledger's.
            ScanItem::Record(location, kind, payload)
                if kind != KIND_DROPPED && record::decode(kind, payload).is_err() =>
            {
                self.add(location.offset..location.offset + location.stored_bytes());
            }
            ScanItem::Record(..) => {}
        }
    }

    /// Returns whether a record of this journal file is damaged.
    pub(super) fn contains(&self, file: JournalFileNumber, location: RecordLocation) -> bool {
        let start = location.offset;
        let end = location.offset + location.stored_bytes();
        let first_after = self.0.partition_point(|range| range.end <= start);
        location.file == file && self.0.get(first_after).is_some_and(|range| range.start < end)
    }

    fn add(&mut self, range: Range<u32>) {
        let is_full = self.0.len() >= RANGES_MAX;
        match self.0.last_mut().filter(|last| is_full || last.end >= range.start) {
            Some(last) => last.end = range.end,
            None => self.0.push(range),
        }
    }
}

/// Entries whose replica on this bookie is corrupt.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CorruptEntries {
    /// At most a hundred thousand. Those of one journal file are sorted.
    pub(crate) entries: Vec<(LedgerId, EntryId)>,
    /// How many there are beside them.
    pub(crate) unnamed: u64,
}

impl CorruptEntries {
    /// Adds an entry: by name if there are fewer than `entries_max`, else to the count.
    pub(super) fn add(&mut self, entry: (LedgerId, EntryId), entries_max: usize) {
        match self.entries.binary_search(&entry) {
            Ok(_) => {}
            Err(index) if self.entries.len() < entries_max => self.entries.insert(index, entry),
            Err(_) => self.unnamed += 1,
        }
    }
}

/// Displays how many entries there are, and the first of them.
impl fmt::Display for CorruptEntries {
    /// Writes, for example, `3 entries: 7/10, 7/11, ...`. The count includes the `unnamed` entries, whose ids were not
    /// kept.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.entries.len() as u64 + self.unnamed;
        write!(f, "{count} entries")?;

        let displayed = self.entries.iter().take(DISPLAYED_MAX);
        for (index, (ledger, entry)) in displayed.clone().enumerate() {
            let separator = if index == 0 { ':' } else { ',' };
            write!(f, "{separator} {ledger}/{entry}")?;
        }
        if (displayed.len() as u64) < count { f.write_str(", ...") } else { Ok(()) }
    }
}
