//! Addresses in a journal: file numbers, record locations, and positions between batches.

use std::fmt;

/// The number of a journal file, starting at 1. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JournalFileNumber(pub(crate) u32);

impl JournalFileNumber {
    pub(crate) const FIRST: Self = Self(1);
    /// Far more files than any disk holds.
    const MAX: Self = Self(u32::MAX / 2);

    /// Decodes the payload of the record that drops a file.
    pub(super) fn decode(payload: &[u8]) -> Option<Self> {
        payload.try_into().ok().map(|bytes| Self(u32::from_le_bytes(bytes)))
    }

    /// Parses the name of a journal file; none if it is not exactly such a name.
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let number = Self(name.strip_prefix("log-")?.parse().ok()?);
        let is_name = (Self::FIRST..Self::MAX).contains(&number) && number.to_string() == name;
        is_name.then_some(number)
    }

    pub(super) fn next(self) -> Self {
        assert!(self <= Self::MAX, "journal file numbers are exhausted");
        Self(self.0 + 1)
    }
}

/// Displays the name of the file.
impl fmt::Display for JournalFileNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "log-{:016}", self.0)
    }
}

/// The location of a record in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordLocation {
    /// The file that holds the record.
    pub file: JournalFileNumber,
    /// The offset of the record's header in the file.
    pub offset: u32,
    /// The length of the payload.
    pub payload_bytes: u32,
}

/// A position between two batches of a journal. Positions are ordered as the batches were written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct JournalPosition {
    /// The file of the batch before this position.
    pub file: JournalFileNumber,
    /// The offset at which that batch ends.
    pub offset: u32,
    /// The sequence number of that batch.
    pub sequence: u64,
}

impl JournalPosition {
    /// The position before the first batch.
    pub(crate) const BEGINNING: Self =
        Self { file: JournalFileNumber::FIRST, offset: 0, sequence: 0 };
}
