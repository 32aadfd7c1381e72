//! Estimates how much space the compaction of a journal file would free.
//!
//! Not all dead bytes are a gain, because the copies have *overhead* of their own: the padding of their batches, and the
//! headers of new files. With small records, that is a few percent. If it counted as a gain, compaction would copy
//! its own copies forever on a full disk. So the overhead is measured, and subtracted.

use std::collections::BTreeMap;

use inkfast_disk::BLOCK_BYTES;

use super::JournalFiles;
use crate::index::JournalFileInfo;
use crate::journal::JournalFileNumber;

/// The assumed size of a ledger's writer, fence and tombstone in the journal.
const STATE_BYTES: u64 = 128;
/// A gain must exceed this part of its journal file. Even the copies of large records have half as much overhead.
const GAIN_PART_MIN: u64 = 50;
/// A gain must also exceed the padding of one batch, and the block that records the drop of the file.
const GAIN_BYTES_MIN: u64 = 2 * BLOCK_BYTES as u64;

/// Knows the overhead in the journal files that compaction has written. After a restart, each file may be copied once
/// more without a gain.
#[derive(Default)]
pub(super) struct Gains {
    overhead_bytes: BTreeMap<JournalFileNumber, u64>,
}

impl Gains {
    /// Returns about how many bytes the compaction of a journal file would free, or 0 if that is negligible.
    pub(super) fn of(&self, file: JournalFileNumber, info: &JournalFileInfo) -> u64 {
        let overhead = self.overhead_bytes.get(&file).copied().unwrap_or(0);
        let gain = dead_bytes(info).saturating_sub(overhead);
        let negligible = GAIN_BYTES_MIN.max(u64::from(info.bytes) / GAIN_PART_MIN);
        if gain > negligible { gain } else { 0 }
    }

    /// Returns about how many bytes the compaction of all these journal files would free.
    pub(super) fn total(&self, journal_files: &JournalFiles) -> u64 {
        journal_files.iter().map(|(file, info)| self.of(*file, info)).sum()
    }

    /// Notes the overhead of one copy, from the journal files before and after it.
    ///
    /// For example, 200 MiB were copied, and files 8 and 9 have grown by 204 MiB together. We do not know which of them
    /// has the 4 MiB of overhead, so each gets them, as far as it has dead bytes. A ledger that was deleted during the
    /// copy adds dead bytes too, but no growth, so these remain a gain.
    pub(super) fn on_copied(
        &mut self,
        copied_bytes: u64,
        before: &JournalFiles,
        after: &JournalFiles,
    ) {
        let mut grown_files = Vec::new();
        let mut written_bytes = 0;
        for (file, info) in after {
            let bytes_before = before.get(file).map_or(0, |earlier| earlier.bytes);
            if info.bytes > bytes_before {
                written_bytes += u64::from(info.bytes - bytes_before);
                grown_files.push((*file, info));
            }
        }

        let new_overhead = written_bytes.saturating_sub(copied_bytes);
        for (file, info) in grown_files {
            let overhead = self.overhead_bytes.entry(file).or_default();
            *overhead = (*overhead + new_overhead).min(dead_bytes(info));
        }
        self.overhead_bytes.retain(|file, _| after.contains_key(file));
    }
}

/// Returns about how many bytes a compaction of a journal file has to copy.
pub(super) fn live_bytes(info: &JournalFileInfo) -> u64 {
    u64::from(info.live_bytes) + u64::from(info.pins) * STATE_BYTES
}

fn dead_bytes(info: &JournalFileInfo) -> u64 {
    u64::from(info.bytes).saturating_sub(live_bytes(info))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each file has a number, its length in MiB, and its live MiB.
    fn files<const N: usize>(files: [(u32, u32, u32); N]) -> JournalFiles {
        let file = |(number, mib, live_mib): (u32, u32, u32)| {
            let info = JournalFileInfo {
                bytes: mib << 20,
                live_bytes: live_mib << 20,
                ..Default::default()
            };
            (JournalFileNumber(number), info)
        };
        files.map(file).into()
    }

    #[test]
    fn a_deletion_during_a_copy_is_a_gain_and_the_overhead_is_not() {
        let before = files([(7, 256, 200), (8, 10, 10)]);
        for (deleted_mib, expected_mib) in [(0, 0), (4, 0), (5, 5), (50, 50)] {
            let after = files([(8, 218, 210 - deleted_mib)]);
            let mut gains = Gains::default();
            gains.on_copied(200 << 20, &before, &after);
            assert_eq!(gains.total(&after), expected_mib << 20, "{deleted_mib} MiB were deleted");
        }
    }
}
