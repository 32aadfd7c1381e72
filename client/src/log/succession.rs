//! A log as the owner of its ledger's writer: each new segment is the successor of the one before it.

use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::log::{Link, OpenSegment};
use inkfast_protocol::messages::SegmentLabel;
use tokio::sync::Notify;

use crate::ledger::write::{Need, NewLedger, SizeLimit, Succession};

/// How far a segment may exceed its size limit while the next one is prepared: by a quarter, or by this many bytes if
/// that is more. So only a burst has to wait for a roll.
const EXCESS_BYTES_MIN: u64 = 1 << 20;
/// How long records wait for the next segment. After that, they are written to the full one, so that writes continue
/// while the metastore is down.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);

/// What an error says when appends have waited for a roll in vain.
pub(super) const NO_NEXT_LEDGER: &str = "the log has no next ledger";

/// Returns the succession of a log's writer, which notifies `wake` when it has work for the log's task.
pub(super) fn of_log(wake: &Arc<Notify>) -> Succession {
    Succession::new(Arc::clone(wake), NO_NEXT_LEDGER)
}

/// Returns the limit that rolls a log once its segment has this many bytes. An empty segment is never full.
pub(super) fn size_limit(segment_bytes: u64) -> SizeLimit {
    SizeLimit {
        full_at: segment_bytes.max(1),
        hold_after: segment_bytes.saturating_add(EXCESS_BYTES_MIN.max(segment_bytes / 4)),
        hold_for: HOLD_TIME_MAX,
    }
}

/// Returns the reason for a roll, as messages give it.
pub(super) fn reason_to_roll(need: Need) -> String {
    match need {
        Need::Full => "segment size limit reached".to_owned(),
        Need::Other(why) => why,
    }
}

/// Returns the ledger of a new segment for its writer. Its label tells the bookies where it belongs in the log.
pub(super) fn new_ledger(segment: OpenSegment, unwritable: Vec<UnwritableBookie>) -> NewLedger {
    let OpenSegment { log, ledger: created } = segment;
    let link = Link { revision: log.version.0, ..log.value.link() };
    let label = created.value.log.clone().map(|name| SegmentLabel::new(name, link));
    NewLedger { created, unwritable, label }
}
