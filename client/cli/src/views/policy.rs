//! The retention policy of a log, as JSON and as text.
//!
//! An *obstacle* is something that keeps the policy from deleting expired records.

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
    pub(crate) held_by: Option<String>,
    /// Whether a restore has paused all retention.
    paused: bool,
}

impl PolicyView {
    /// Returns `None` if the log keeps its records forever.
    pub(crate) fn new(status: &RetentionStatus, paused: bool) -> Option<Self> {
        Some(Self { held_by: status.held_by.clone(), paused, ..Self::of(status.retention)? })
    }

    /// Describes a policy alone, without what holds it back. Returns `None` if it has no limit and no archiver.
    pub(crate) fn of(retention: Retention) -> Option<Self> {
        let has_limit = retention.age.is_some() || retention.bytes.is_some();
        if !has_limit && retention.archived_by.is_none() {
            return None;
        }
        Some(Self {
            age_ms: retention.age.map(to_ms),
            bytes: retention.bytes,
            ignores_cursors: retention.ignores_cursors,
            archived_by: retention.archived_by.map(|name| name.to_string()),
            held_by: None,
            paused: false,
        })
    }

    /// Returns the limits as one word for a table, such as `7d,100GiB`, or `-` if there are none.
    pub(crate) fn limits(&self) -> String {
        let mut limits = Vec::new();
        if let Some(age) = self.age() {
            limits.push(duration(age));
        }
        if let Some(bytes) = self.bytes {
            limits.push(size(bytes));
        }
        if limits.is_empty() { "-".to_owned() } else { limits.join(",") }
    }

    /// Returns a line for each thing that keeps the policy from deleting records.
    pub(crate) fn obstacles(&self) -> impl Iterator<Item = String> {
        let mut obstacles = Vec::new();
        if self.paused {
            let paused = "paused since a restore, until `inkfast metastore resume-retention`";
            obstacles.push(paused.to_owned());
        }
        if let Some(holder) = self.describe_holding_cursor() {
            obstacles.push(holder);
        }
        obstacles.into_iter()
    }

    /// Says which cursor holds the policy back.
    fn describe_holding_cursor(&self) -> Option<String> {
        let cursor = self.held_by.as_ref()?;
        // `ANY_ARCHIVE` is a placeholder for the cursor that the archiver has not created yet.
        if cursor == ANY_ARCHIVE
            && let Some(archiver) = &self.archived_by
        {
            return Some(format!(
                "held back by the archiver {archiver}, which has not begun to copy the log"
            ));
        }
        Some(format!("held back by the cursor {cursor:?}, which has not passed expired records"))
    }

    fn age(&self) -> Option<Duration> {
        self.age_ms.map(Duration::from_millis)
    }
}

impl fmt::Display for PolicyView {
    /// Completes the sentence "the log keeps its records", for example with "for 7d, whatever its cursors need".
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // A policy without limits deletes nothing itself. Its archiver only restricts manual trims.
        if let (None, None, Some(archiver)) = (self.age_ms, self.bytes, &self.archived_by) {
            return write!(
                f,
                "until a trim, which deletes only what the client {archiver} has archived"
            );
        }

        let mut limits = Vec::new();
        if let Some(age) = self.age() {
            limits.push(format!("for {}", duration(age)));
        }
        if let Some(bytes) = self.bytes {
            limits.push(format!("up to about {bytes} bytes"));
        }
        f.write_str(&limits.join(" and "))?;

        if self.ignores_cursors {
            f.write_str(", whatever its cursors need")?;
        } else {
            f.write_str(", and until all cursors have passed them")?;
        }
        if let Some(archiver) = &self.archived_by {
            write!(f, "; it deletes only what the client {archiver} has archived")?;
        }
        Ok(())
    }
}

/// Formats a duration as `--age` takes it.
pub(crate) fn duration(duration: Duration) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1000, "s"), (1, "ms")];
    in_largest_unit(duration.as_millis(), &units)
}

/// Formats a size as `--bytes` takes it, without rounding: 2048 is `2KiB`, and 2049 is `2049B`.
pub(crate) fn size(bytes: u64) -> String {
    let units = [
        (1 << 40, "TiB"),
        (1 << 30, "GiB"),
        (1 << 20, "MiB"),
        (1_000_000_000_000, "TB"),
        (1_000_000_000, "GB"),
        (1_000_000, "MB"),
        // The first unit that divides the size wins. KiB follows the decimal units, or 16MB would be 15625KiB.
        (1 << 10, "KiB"),
        (1, "B"),
    ];
    in_largest_unit(bytes.into(), &units)
}

/// Formats a number in the first unit that divides it. The last unit is 1.
fn in_largest_unit(number: u128, units: &[(u128, &str)]) -> String {
    for &(unit, name) in units {
        // Every unit divides 0, which is printed in the last one.
        if number.max(1).is_multiple_of(unit) {
            return format!("{}{name}", number / unit);
        }
    }
    number.to_string()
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
