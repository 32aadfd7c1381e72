//! The metadata of a log: its segments and its writer's epoch.

use super::{GAP, LOG_FORMAT_VERSION, Restoring, SEGMENTS_MAX, UNSEALED_VERSION, stored};
use crate::metadata::METADATA_BYTES_MAX;
use crate::{LedgerId, LedgerMetadata, MetadataError};

/// The metadata of a log, as the metastore stores it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogMetadata {
    /// The id of the log's first ledger. Distinguishes the log from earlier and later logs with the same name.
    pub id: LedgerId,
    /// The epoch of the writer.
    pub epoch: LedgerId,
    /// Whether the log is being deleted. Such a log is already treated as deleted.
    pub deleting: bool,
    /// Set if the metastore or the log was restored since the last takeover. The latest records may then be missing.
    pub restored: Option<RestoreCause>,
    /// The state of a restore from an archive that has not ended.
    pub restoring: Option<Restoring>,
    /// Whether the log gets no more records. Its last ledger is closed.
    pub sealed: bool,
    /// The segments, oldest first. Never empty.
    pub segments: Vec<Segment>,
    /// The minimum format version that a program must support to modify this metadata.
    pub modifiable_from: u32,
}

/// Why a log is marked as restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RestoreCause {
    /// A release that does not store the cause has written the metadata.
    Unknown = 0,
    /// A backup of the metastore was restored without the bookies. A recovery can still find the later records.
    BackupAlone = 1,
    /// A recovery of the metastore could not tell where the log ends.
    UncertainEnd = 2,
    /// The log was restored from an archive.
    Archive = 3,
}

/// One ledger of a log. It ends where the next segment starts, unless that segment follows a gap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Segment {
    /// The ledger.
    pub ledger: LedgerId,
    /// The position of its first record.
    pub first: u64,
    /// The epoch of its writer.
    pub epoch: LedgerId,
    /// Whether positions were skipped before this segment.
    pub gap: bool,
    /// The ledger's creation time, as Unix time in milliseconds by its creator's clock.
    pub created_at_ms: u64,
}

impl RestoreCause {
    /// Says what has happened to the log.
    pub const fn describe(self) -> &'static str {
        match self {
            Self::Unknown => "it or the metastore was restored",
            Self::BackupAlone | Self::UncertainEnd => "the metastore was restored",
            Self::Archive => "it was restored from an archive",
        }
    }
}

impl Segment {
    /// Returns whether a ledger is this segment of a log, and no other one that was created with its id.
    pub fn is(&self, log: &str, ledger: &LedgerMetadata) -> bool {
        (ledger.ledger, ledger.log.as_deref(), ledger.created_at_ms)
            == (self.ledger, Some(log), self.created_at_ms)
    }
}

impl LogMetadata {
    /// Returns a new log with its first ledger, whose id is also the log's id and its first epoch.
    pub fn new(ledger: &LedgerMetadata) -> Self {
        let first = Segment {
            ledger: ledger.ledger,
            first: 0,
            epoch: ledger.ledger,
            gap: false,
            created_at_ms: ledger.created_at_ms,
        };
        Self {
            id: ledger.ledger,
            epoch: ledger.ledger,
            deleting: false,
            restored: None,
            restoring: None,
            sealed: false,
            segments: vec![first],
            // Only a seal needs the newer format.
            modifiable_from: UNSEALED_VERSION,
        }
    }

    /// Returns the log with a seal.
    pub fn with_seal(&self) -> Self {
        Self {
            sealed: true,
            modifiable_from: self.modifiable_from.max(LOG_FORMAT_VERSION),
            ..self.clone()
        }
    }

    /// Returns the first position that has not been trimmed.
    pub fn first(&self) -> u64 {
        self.segments[0].first
    }

    /// Returns how many records from a position on have been trimmed. That is unknown if a gap may be among them.
    pub fn trimmed_records_from(&self, position: u64) -> Option<u64> {
        Some(self.first().saturating_sub(position)).filter(|positions| *positions < GAP)
    }

    /// Returns the last segment.
    pub fn last(&self) -> &Segment {
        &self.segments[self.segments.len() - 1]
    }

    /// Returns the index of the segment that contains a position, or `None` if the position was trimmed.
    pub fn segment_of(&self, position: u64) -> Option<usize> {
        self.segments.partition_point(|segment| segment.first <= position).checked_sub(1)
    }

    /// Returns the exclusive end of a segment whose ledger was deleted directly. All positions of such a
    /// segment are a gap.
    pub fn end_of_deleted(&self, index: usize) -> u64 {
        let next = self.segments.get(index + 1).map(|next| next.first);
        next.unwrap_or(self.segments[index].first + GAP)
    }

    /// Decodes and validates metadata.
    pub fn decode(bytes: &[u8]) -> Result<Self, MetadataError> {
        let log = stored::decode(bytes)?;
        log.check().map_err(MetadataError::Invalid)?;
        Ok(log)
    }

    /// Encodes the metadata for the metastore. Fails if it is invalid or too large, or has a newer format whose
    /// fields this version would drop.
    pub fn encode(&self) -> Result<Vec<u8>, MetadataError> {
        if self.modifiable_from > LOG_FORMAT_VERSION {
            return Err(MetadataError::TooNew { found: self.modifiable_from });
        }
        self.check().map_err(MetadataError::Invalid)?;
        let bytes = stored::encode(self);
        if bytes.len() > METADATA_BYTES_MAX {
            let why = format!("too large ({} bytes): trim the log", bytes.len());
            return Err(MetadataError::Invalid(why));
        }
        Ok(bytes)
    }

    /// Returns whether the next segment replaces an empty last one, so that a crash-looping writer does not
    /// fill the log with segments.
    pub(super) fn replaces_last(&self, closed: Option<&LedgerMetadata>) -> bool {
        // An empty segment with an uncertain end is kept, because readers must be told that records may be missing.
        closed.and_then(LedgerMetadata::entry_count) == Some(0) && !self.leaves_gap(closed)
    }

    /// Returns the log with a new segment appended. `closed` is the ledger of the previous segment, or `None`
    /// if that ledger was deleted directly.
    ///
    /// If the last segment starts at 100 and has 20 records, the new one starts at 120, or at 120 + `GAP` if records
    /// may be missing. An empty last segment with a certain end is replaced, and the new one inherits the gap before
    /// it.
    pub(super) fn with_next(
        &self,
        closed: Option<&LedgerMetadata>,
        next: &LedgerMetadata,
        epoch: LedgerId,
    ) -> Self {
        let mut log = self.clone();
        let last = *self.last();
        let mut segment = Segment {
            ledger: next.ledger,
            first: last.first + closed.and_then(LedgerMetadata::entry_count).unwrap_or_default(),
            epoch,
            gap: false,
            created_at_ms: next.created_at_ms,
        };

        if self.leaves_gap(closed) {
            // Skip a gap, so that no new record gets the position of a record that may have been lost.
            segment.first += GAP;
            segment.gap = true;
        }
        if self.replaces_last(closed) {
            segment.gap = last.gap;
            log.segments.pop();
        }
        log.segments.push(segment);
        log.epoch = epoch;

        // A new segment clears the marks of a restore, unless a restore from an archive still has the log locked.
        log.restoring = self.restoring.filter(|state| state.is_locked);
        log.restored = log.restoring.map(|_| RestoreCause::Archive);
        log
    }

    /// Returns whether the next segment follows a gap. A locked log normally needs none, because the restore continues to
    /// copy the missing records. The exception is a ledger whose end an admin has forced.
    fn leaves_gap(&self, closed: Option<&LedgerMetadata>) -> bool {
        match closed {
            Some(closed) if self.is_locked() => closed.forced_end.is_some(),
            _ => self.has_uncertain_end(closed),
        }
    }

    /// Returns whether confirmed records may be missing after those of the last ledger.
    pub fn has_uncertain_end(&self, closed: Option<&LedgerMetadata>) -> bool {
        self.restored.is_some() || closed.is_none_or(|closed| closed.forced_end.is_some())
    }

    /// Returns the position at which the log continues after its last gap, or `None` if it has none. A gap that the
    /// next takeover will leave counts. `closed` is the last ledger, or `None` if that was deleted directly.
    pub fn gap_end(&self, closed: Option<&LedgerMetadata>) -> Option<u64> {
        if !self.sealed && self.leaves_gap(closed) {
            let count = closed.and_then(LedgerMetadata::entry_count).unwrap_or_default();
            return Some(self.last().first + count + GAP);
        }
        self.segments.iter().rev().find(|segment| segment.gap).map(|segment| segment.first)
    }

    /// Returns the first violated rule as an error.
    fn check(&self) -> Result<(), String> {
        if self.segments.is_empty() {
            return Err("the log has no segments".to_owned());
        }
        if self.segments.len() > SEGMENTS_MAX {
            return Err(format!("the log has more than {SEGMENTS_MAX} segments: trim it"));
        }
        if !self.segments.is_sorted_by(|earlier, later| {
            earlier.first <= later.first && earlier.ledger < later.ledger
        }) {
            return Err("the segments of the log are out of order".to_owned());
        }
        Ok(())
    }
}
