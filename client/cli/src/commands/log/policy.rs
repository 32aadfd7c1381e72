//! The retention policy of a log, as JSON and as text.

use std::fmt;
use std::time::Duration;

use inkfast::{Retention, RetentionStatus};
use inkfast_catalog::cursors::ANY_ARCHIVE;
use serde::Serialize;

use crate::output::to_ms;

/// The printed policy. The field names are part of the JSON output.
#[derive(Serialize)]
pub(crate) struct PolicyView {
    age_ms: Option<u64>,
    bytes: Option<u64>,
    ignores_cursors: bool,
    /// The client that must have archived a record before it is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    archived_by: Option<String>,
    /// The cursor that keeps expired records.
    pub(super) held_by: Option<String>,
    /// Whether a restore has paused all retention.
    paused: bool,
}

impl PolicyView {
    /// Returns `None` if the log keeps its records forever.
    pub(super) fn new(status: &RetentionStatus, paused: bool) -> Option<Self> {
        Some(Self { held_by: status.held_by.clone(), paused, ..Self::of(status.retention)? })
    }

    /// Like [`new`](Self::new), for a policy that is not in force.
    pub(crate) fn of(retention: Retention) -> Option<Self> {
        let age_ms = retention.age.map(to_ms);
        let (bytes, ignores_cursors) = (retention.bytes, retention.ignores_cursors);
        let archived_by = retention.archived_by.map(|name| name.to_string());
        (age_ms.or(bytes).is_some() || archived_by.is_some()).then_some(Self {
            age_ms,
            bytes,
            ignores_cursors,
            archived_by,
            held_by: None,
            paused: false,
        })
    }

    /// Returns the limits as one word.
    pub(super) fn limits(&self) -> String {
        let limits = [self.age().map(duration), self.bytes.map(size)];
        let limits: Vec<_> = limits.into_iter().flatten().collect();
        if limits.is_empty() { "-".to_owned() } else { limits.join(",") }
    }

    /// Returns a line for each thing that keeps the policy from deleting records.
    pub(super) fn obstacles(&self) -> impl Iterator<Item = String> {
        let paused = "paused since a restore, until `inkfast metastore resume-retention`";
        self.paused.then(|| paused.to_owned()).into_iter().chain(self.holder())
    }

    /// Says which cursor holds the policy back.
    fn holder(&self) -> Option<String> {
        let cursor = self.held_by.as_ref()?;
        Some(match self.archived_by.as_ref().filter(|_| cursor == ANY_ARCHIVE) {
            Some(archiver) => {
                format!("held back by the archiver {archiver}, which has not begun to copy the log")
            }
            None => {
                format!("held back by the cursor {cursor:?}, which has not passed expired records")
            }
        })
    }

    fn age(&self) -> Option<Duration> {
        self.age_ms.map(Duration::from_millis)
    }
}

impl fmt::Display for PolicyView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let (None, None, Some(archiver)) = (self.age_ms, self.bytes, &self.archived_by) {
            let consumed = "`log trim --consumed` deletes only what";
            return write!(f, "until a trim; {consumed} the client {archiver} has archived");
        }
        let age = self.age().map(|age| format!("for {}", duration(age)));
        let bytes = self.bytes.map(|bytes| format!("up to about {bytes} bytes"));
        f.write_str(&age.into_iter().chain(bytes).collect::<Vec<_>>().join(" and "))?;
        f.write_str(match self.ignores_cursors {
            true => ", whatever its cursors need",
            false => ", and until all cursors have passed them",
        })?;
        self.archived_by
            .iter()
            .try_for_each(|it| write!(f, "; it deletes only what the client {it} has archived"))
    }
}

/// Formats a duration as `--age` takes it.
pub(super) fn duration(duration: Duration) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
    in_largest_unit(duration.as_millis(), &units)
}

/// Formats a size as `--bytes` takes it.
pub(super) fn size(bytes: u64) -> String {
    let binary = [(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB")];
    let decimal = [(1_000_000_000_000, "TB"), (1_000_000_000, "GB"), (1_000_000, "MB")];
    in_largest_unit(bytes.into(), &[&binary[..], &decimal, &[(1 << 10, "KiB"), (1, "B")]].concat())
}

/// Formats a number in the first unit that divides it. The last unit is 1.
fn in_largest_unit(number: u128, units: &[(u128, &str)]) -> String {
    let fits = |(unit, _): &&(u128, &str)| number.max(1).is_multiple_of(*unit);
    let (unit, name) = units.iter().find(fits).unwrap_or(&(1, ""));
    format!("{}{name}", number / unit)
}

#[cfg(test)]
mod tests {
    use inkfast::config::parse_duration;
    use inkfast_disk::parse_bytes;

    use super::*;

    #[test]
    fn limits_are_printed_as_they_can_be_typed() {
        for text in ["7d", "36h", "90s", "1500ms", "0ms"] {
            assert_eq!(duration(parse_duration(text).unwrap()), text);
        }
        for text in ["100GiB", "100GB", "1536KiB", "500000B", "0B"] {
            assert_eq!(size(parse_bytes(text).unwrap()), text);
        }
    }
}
