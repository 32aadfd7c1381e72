//! The corruption and torn writes that a replay finds.

use super::position::JournalFileNumber;

/// The report of a replay.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReplayReport {
    /// The torn tail that was truncated, whose records were never acknowledged. `None` if there was
    /// none, or if its bytes look like earlier contents of a reused file.
    pub torn_tail: Option<TornTail>,
    /// Ranges that were durable and are now unreadable. If there are any, the journal cannot prove
    /// that a record never existed.
    pub corruptions: Vec<JournalCorruption>,
}

/// A partially written batch at the end of the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The truncated file.
    pub file: JournalFileNumber,
    /// The length of the file after truncation.
    pub offset: u32,
    /// The number of bytes removed.
    pub bytes: u32,
}

/// A part of the journal that was durable and is now unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JournalCorruption {
    /// Corrupt bytes within a file.
    #[error("{file} is corrupt: {bytes} bytes at offset {offset}")]
    Range {
        /// The file.
        file: JournalFileNumber,
        /// The offset of the first corrupt record.
        offset: u32,
        /// The distance to the next valid record, or to the end.
        bytes: u32,
    },
    /// Missing files.
    #[error("journal files are missing: {first} to {last}")]
    Missing {
        /// The first missing file.
        first: JournalFileNumber,
        /// The last missing file.
        last: JournalFileNumber,
    },
}

impl JournalCorruption {
    /// Returns the damaged files.
    pub(crate) fn files(&self) -> impl Iterator<Item = JournalFileNumber> + use<> {
        let numbers = match self {
            Self::Range { file, .. } => file.0..=file.0,
            Self::Missing { first, last } => first.0..=last.0,
        };
        numbers.map(JournalFileNumber)
    }
}
