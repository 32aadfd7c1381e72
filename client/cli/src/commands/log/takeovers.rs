//! The takeovers of a log, as JSON and as text.

use std::fmt;

use inkfast::SegmentInfo;
use serde::Serialize;

use crate::output::{date, table, to_unix_ms};

/// The writers of the retained segments, oldest first.
#[derive(Serialize)]
pub(crate) struct TakeoversView(Vec<TakeoverView>);

/// The field names are part of the JSON output.
#[derive(Serialize)]
struct TakeoverView {
    epoch: u64,
    /// The writer's first retained position.
    position: u64,
    /// The creation time of its first retained segment, by its own clock.
    time_ms: u64,
    /// Whether the segment of the takeover itself is gone, so that the takeover was earlier.
    trimmed: bool,
    /// The name in the writer's certificate. Null if the ledger was deleted.
    writer: Option<String>,
}

impl TakeoversView {
    pub(crate) fn new(segments: &[SegmentInfo]) -> Self {
        let firsts = segments.chunk_by(|one, next| one.epoch == next.epoch).map(|it| &it[0]);
        let view = |first: &SegmentInfo| TakeoverView {
            epoch: first.epoch,
            position: first.first,
            time_ms: to_unix_ms(first.created_at),
            // An epoch is the id of its writer's first ledger.
            trimmed: first.ledger.get() != first.epoch,
            writer: first.metadata.as_ref().map(|ledger| ledger.owner.clone()),
        };
        Self(firsts.map(view).collect())
    }
}

impl fmt::Display for TakeoversView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |it: &TakeoverView| {
            [
                it.epoch.to_string(),
                it.position.to_string(),
                format!("{}{}", if it.trimmed { "before " } else { "" }, date(it.time_ms)),
                it.writer.as_deref().unwrap_or("?").to_owned(),
            ]
        };
        let heads = ["EPOCH", "POSITION", "TIME (UTC)", "WRITER"];
        f.write_str(&table(heads, 2, &self.0.iter().map(row).collect::<Vec<_>>()))
    }
}
