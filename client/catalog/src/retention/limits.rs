//! The limits of a retention policy, whichever fields store them.

use std::time::Duration;

use crate::proto::{ArchivedRetention, LogRetention};

/// A segment spans at most this part of each limit of a policy.
const SEGMENTS_PER_LIMIT: u32 = 4;
/// The lowest limit on the size of a segment that a policy causes.
const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// What a policy deletes, and what it waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Limits<'a> {
    /// The age after which records expire.
    pub age_ms: Option<u64>,
    /// The size of the closed segments to keep.
    pub bytes: Option<u64>,
    /// Whether the cursors of consumers keep no records.
    pub ignores_cursors: bool,
    /// The client that must have archived a record before it is deleted.
    pub archiver: Option<&'a str>,
}

/// The size and the age at which a policy requires a segment to end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentLimits {
    /// The size in bytes.
    pub bytes: Option<u64>,
    /// The age.
    pub age: Option<Duration>,
}

impl LogRetention {
    /// Creates the policy of a log. With an archiver, the limits are stored in the field `archived`.
    pub fn new(log: &str, Limits { age_ms, bytes, ignores_cursors, archiver }: Limits<'_>) -> Self {
        let log = log.to_owned();
        match archiver.map(str::to_owned) {
            Some(archiver) => {
                let archived = Some(ArchivedRetention { archiver, age_ms, bytes, ignores_cursors });
                Self { log, archived, ..Self::default() }
            }
            None => Self { log, age_ms, bytes, ignores_cursors, archived: None },
        }
    }

    /// Returns the limits.
    pub fn limits(&self) -> Limits<'_> {
        match self.archived {
            Some(ArchivedRetention { ref archiver, age_ms, bytes, ignores_cursors }) => {
                Limits { age_ms, bytes, ignores_cursors, archiver: Some(archiver) }
            }
            None => {
                let Self { age_ms, bytes, ignores_cursors, .. } = *self;
                Limits { age_ms, bytes, ignores_cursors, archiver: None }
            }
        }
    }

    /// Returns the limits for the segments of a log with this policy.
    pub fn segment_limits(&self) -> SegmentLimits {
        let Limits { age_ms, bytes, .. } = self.limits();
        let parts = u64::from(SEGMENTS_PER_LIMIT);
        SegmentLimits {
            bytes: bytes.map(|bytes| (bytes / parts).max(SEGMENT_BYTES_MIN)),
            age: age_ms.map(|age_ms| Duration::from_millis(age_ms / parts)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_policy_that_waits_for_an_archiver_stores_its_limits_apart() {
        let limits =
            Limits { age_ms: Some(1), bytes: Some(2), ignores_cursors: true, archiver: Some("a") };
        let policy = LogRetention::new("log", limits);
        assert_eq!(policy.limits(), limits);
        assert_eq!(LogRetention { archived: None, ..policy }.limits(), Limits::default());
    }
}
