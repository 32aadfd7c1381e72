//! Rolls a log forward after the loss of the metastore.
//!
//! A writer gives its bookies the [`Link`] of each segment with the segment's first entry, and sends no entry before
//! the segment is in the log. So every link that a bookie has was committed. Segments without entries leave none.

use std::collections::BTreeMap;

use super::{GAP, LogMetadata, RestoreCause, Segment, UNSEALED_VERSION};
use crate::LedgerId;
use crate::rebuild::End;

/// The place of a segment in its log, when it was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Link {
    /// The id of the log.
    pub log: LedgerId,
    /// The ledger of the segment before, if the log had one.
    pub previous: Option<LedgerId>,
    /// The segment.
    pub segment: Segment,
    /// The revision at which it was appended, or 0 if that is unknown.
    pub revision: u64,
}

/// A log with all segments that the bookies know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relinked {
    /// The log.
    pub log: LogMetadata,
    /// Where the ledgers end that have got a successor.
    pub ends: BTreeMap<LedgerId, End>,
    /// The ledgers that were closed without a record and replaced. They may have unconfirmed entries.
    pub replaced: Vec<LedgerId>,
    /// Whether segments are missing that no trim is known to have deleted.
    pub lacks_segment: bool,
}

impl LogMetadata {
    /// Returns the link of the last segment.
    pub fn link(&self) -> Link {
        self.link_at(self.segments.len() - 1)
    }

    /// Returns the link of a ledger, if it is a segment.
    pub fn link_of(&self, ledger: LedgerId) -> Option<Link> {
        let index = self.segments.iter().rposition(|segment| segment.ledger == ledger)?;
        Some(self.link_at(index))
    }

    fn link_at(&self, index: usize) -> Link {
        let previous = index.checked_sub(1).map(|before| self.segments[before].ledger);
        Link { log: self.id, previous, segment: self.segments[index], revision: 0 }
    }
}

/// Adds links to the log with their name, as it was known at a revision. Only the log with the newest segment counts.
/// Removes the oldest segments as far as they are deleted, but never the last one, which keeps the next position.
///
/// Returns `None` if there is neither a state nor a link.
pub fn relink(
    (known, revision): (Option<LogMetadata>, u64),
    mut links: Vec<Link>,
    is_deleted: impl Fn(LedgerId) -> bool,
) -> Option<Relinked> {
    let all = links.iter().copied().chain(known.iter().map(|log| Link { revision, ..log.link() }));
    // Compare by revision. A higher ledger id does not prove a newer segment, because a client may stall between
    // allocating the id and committing it. Ids are only the fallback if a revision is unknown (0).
    let newest = all.max_by(|one, other| match one.revision.min(other.revision) {
        0 => one.segment.ledger.cmp(&other.segment.ledger),
        _ => one.revision.cmp(&other.revision),
    });
    let id = newest?.log;
    let log = known.filter(|log| log.id == id).unwrap_or(LogMetadata {
        id,
        epoch: id,
        deleting: false,
        restored: None,
        restoring: None,
        sealed: false,
        segments: Vec::new(),
        modifiable_from: UNSEALED_VERSION,
    });
    let unfinished = log.restoring.map(|state| (state, log.first(), log.last().ledger));
    links.retain(|link| link.log == id && !log.deleting);
    links.sort_by_key(|link| link.segment.ledger);
    let mut relinked =
        Relinked { log, ends: BTreeMap::new(), replaced: Vec::new(), lacks_segment: false };
    links.into_iter().for_each(|link| relinked.append(link, &is_deleted));
    let segments = &mut relinked.log.segments;
    let trimmed = segments.iter().take_while(|segment| is_deleted(segment.ledger)).count();
    segments.drain(..trimmed.min(segments.len() - 1));
    if let Some((state, first, last)) = unfinished {
        let log = &mut relinked.log;
        // The restore has ended if the log was trimmed, or has a new segment at or after the planned end: a restore
        // does neither. The log is still marked as restored, and gets a gap, in case the plan was extended later.
        let has_ended =
            first < log.first() || last < log.last().ledger && state.end <= log.last().first;
        (log.restoring, log.restored) =
            ((!has_ended).then_some(state), Some(RestoreCause::Archive));
    }
    Some(relinked)
}

impl Relinked {
    fn append(&mut self, link: Link, is_deleted: impl Fn(LedgerId) -> bool) {
        let (Link { previous, mut segment, .. }, segments) = (link, &mut self.log.segments);
        if segments.last().is_some_and(|it| it.ledger >= segment.ledger || it.first > segment.first)
        {
            // Skip the link. Either the log has this segment already, or the metastore was restored from a backup
            // without the bookies, and the log has continued without the segment.
            return;
        }
        let is_replaced =
            |last: &mut Segment| last.first == segment.first && Some(last.ledger) != previous;
        self.replaced.extend(segments.pop_if(is_replaced).map(|last| last.ledger));
        if previous.is_none() {
            // The link has no predecessor, so all earlier segments had been trimmed when it was made.
            segments.clear();
        }
        let is_lacking = previous.is_some_and(|previous| !is_deleted(previous));
        match segments.last() {
            Some(last) if Some(last.ledger) == previous => {
                let distance = segment.first - last.first;
                let count = if segment.gap { distance % GAP } else { distance };
                self.ends.insert(last.ledger, End::Exactly(count));
            }
            Some(last) if !is_deleted(last.ledger) => {
                self.ends.insert(last.ledger, End::AtMost(segment.first - last.first));
                (segment.gap, self.lacks_segment) = (true, true);
            }
            _ => self.lacks_segment |= is_lacking,
        }
        segments.push(segment);
        (self.log.epoch, self.log.restored) = (segment.epoch, None);
    }
}

#[cfg(test)]
mod tests;
