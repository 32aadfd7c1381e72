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
    /// Derives one takeover from the first segment of each epoch. Segments with the epochs 5, 5 and 9 give two.
    pub(crate) fn new(segments: &[SegmentInfo]) -> Self {
        let first_of_each_epoch = segments
            .chunk_by(|previous, next| previous.epoch == next.epoch)
            .map(|same_epoch| &same_epoch[0]);
        let view = |segment: &SegmentInfo| TakeoverView {
            epoch: segment.epoch,
            position: segment.first,
            time_ms: to_unix_ms(segment.created_at),
            // An epoch is the id of its writer's first ledger. If this is another ledger, the first one is gone.
            trimmed: segment.ledger.get() != segment.epoch,
            writer: segment.metadata.as_ref().map(|ledger| ledger.owner.clone()),
        };
        Self(first_of_each_epoch.map(view).collect())
    }
}

impl fmt::Display for TakeoversView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |takeover: &TakeoverView| {
            [
                takeover.epoch.to_string(),
                takeover.position.to_string(),
                format!(
                    "{}{}",
                    if takeover.trimmed { "before " } else { "" },
                    date(takeover.time_ms)
                ),
                takeover.writer.as_deref().unwrap_or("?").to_owned(),
            ]
        };

        let heads = ["EPOCH", "POSITION", "TIME (UTC)", "WRITER"];
        let numeric_columns = 2;
        let rows: Vec<_> = self.0.iter().map(row).collect();
        f.write_str(&table(heads, numeric_columns, &rows))
    }
}
