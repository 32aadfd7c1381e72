//! The stored format of a log's metadata, a protobuf message of `log.proto`.
//! Field numbers never change.

use prost::Message;

use super::{LOG_FORMAT_VERSION, LogMetadata, RestoreCause, Restoring, Segment, UNSEALED_VERSION};
use crate::proto;
use crate::{LedgerId, MetadataError};

pub(super) fn encode(log: &LogMetadata) -> Vec<u8> {
    let segments = log.segments.iter().map(|segment| proto::Segment {
        ledger: segment.ledger.get(),
        first: segment.first,
        epoch: segment.epoch.get(),
        gap: segment.gap,
        created_at_ms: segment.created_at_ms,
    });
    let stored =
        proto::LogMetadata {
            // Releases that do not know seals can still read a sealed log. `modifiable_from` keeps them from changing
            // it.
            readable_from: UNSEALED_VERSION,
            id: log.id.get(),
            epoch: log.epoch.get(),
            deleting: log.deleting,
            restored: log.restored.is_some(),
            restore_cause: log.restored.map_or(0, |cause| cause as u32),
            restoring: log.restoring.map(|Restoring { end, records, is_locked }| {
                proto::Restoring { end, records, is_locked }
            }),
            sealed: log.sealed,
            segments: segments.collect(),
            modifiable_from: log.modifiable_from,
        };
    stored.encode_to_vec()
}

/// Decodes a log's metadata, unless its format is too new. The caller validates the list of segments.
pub(super) fn decode(bytes: &[u8]) -> Result<LogMetadata, MetadataError> {
    let stored = proto::LogMetadata::decode(bytes)
        .map_err(|error| MetadataError::Invalid(error.to_string()))?;
    if stored.readable_from > LOG_FORMAT_VERSION {
        return Err(MetadataError::TooNew { found: stored.readable_from });
    }

    let segments = stored.segments.iter().map(|segment| {
        Ok(Segment {
            ledger: ledger_id(segment.ledger)?,
            first: segment.first,
            epoch: ledger_id(segment.epoch)?,
            gap: segment.gap,
            created_at_ms: segment.created_at_ms,
        })
    });
    Ok(LogMetadata {
        id: ledger_id(stored.id)?,
        epoch: ledger_id(stored.epoch)?,
        deleting: stored.deleting,
        restored: stored.restored.then_some(match stored.restore_cause {
            1 => RestoreCause::BackupAlone,
            2 => RestoreCause::UncertainEnd,
            3 => RestoreCause::Archive,
            // Earlier releases store no cause, which decodes as 0.
            _ => RestoreCause::Unknown,
        }),
        restoring: stored.restoring.map(|proto::Restoring { end, records, is_locked }| Restoring {
            end,
            records,
            is_locked,
        }),
        sealed: stored.sealed,
        segments: segments.collect::<Result<_, _>>()?,
        // Earlier releases do not store this field, so it decodes as 0, which stands for version 1.
        modifiable_from: stored.modifiable_from.max(1),
    })
}

fn ledger_id(id: u64) -> Result<LedgerId, MetadataError> {
    LedgerId::new(id)
        .ok_or_else(|| MetadataError::Invalid(format!("ledger id {id} is out of range")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::SEGMENTS_MAX;

    /// Returns the largest log. Its ids, positions and times are those of a large, old cluster.
    fn largest() -> LogMetadata {
        let segment = |number: usize| {
            let ledger = LedgerId::new((1 << 34) + number as u64).unwrap();
            Segment {
                ledger,
                first: (1 << 41) + number as u64,
                epoch: ledger,
                gap: number % 2 == 1,
                created_at_ms: 1_800_000_000_000,
            }
        };
        let segments: Vec<_> = (0..SEGMENTS_MAX).map(segment).collect();
        let id = LedgerId::new(7).unwrap();
        LogMetadata {
            id,
            epoch: segments[9].epoch,
            deleting: true,
            restored: Some(RestoreCause::Archive),
            restoring: Some(Restoring { end: 1 << 42, records: 1 << 41, is_locked: true }),
            sealed: true,
            segments,
            modifiable_from: LOG_FORMAT_VERSION,
        }
    }

    #[test]
    fn the_largest_log_can_be_stored() {
        let stored = largest().encode().unwrap();
        assert_eq!(LogMetadata::decode(&stored), Ok(largest()));
    }

    #[test]
    fn metadata_of_a_newer_format_is_read_but_not_changed() {
        let newer = LogMetadata { modifiable_from: LOG_FORMAT_VERSION + 1, ..largest() };
        let read = LogMetadata::decode(&encode(&newer)).unwrap();
        assert_eq!(read, newer);
        let refused = read.encode().unwrap_err();
        assert_eq!(refused, MetadataError::TooNew { found: LOG_FORMAT_VERSION + 1 });
    }

    #[test]
    fn invalid_metadata_is_neither_encoded_nor_decoded() {
        type Corruption = fn(&mut LogMetadata);
        let cases: [(&str, Corruption); 4] = [
            ("no segment", |log| log.segments.clear()),
            ("out of order", |log| log.segments.swap(3, 4)),
            ("out of order", |log| log.segments[4].ledger = log.segments[3].ledger),
            ("trim it", |log| {
                let last = *log.last();
                let ledger = LedgerId::new(last.ledger.get() + 1).unwrap();
                log.segments.push(Segment { ledger, ..last });
            }),
        ];
        for (expected, corruption) in cases {
            let mut invalid = largest();
            corruption(&mut invalid);
            let encoded = invalid.encode().unwrap_err().to_string();
            let decoded = LogMetadata::decode(&encode(&invalid)).unwrap_err().to_string();
            assert!(encoded.contains(expected), "{encoded}");
            assert_eq!(encoded, decoded);
        }
    }
}
