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

/// Extends a log, known as of `revision`, by the links that the bookies have for its name. If several logs
/// have had that name, only the one with the newest segment counts.
///
/// Removes the oldest segments as far as they are deleted, but never the last one, which keeps the next position.
///
/// Returns `None` if there is neither a known log nor a link.
pub fn relink(
    (known_log, revision): (Option<LogMetadata>, u64),
    mut links: Vec<Link>,
    is_deleted: impl Fn(LedgerId) -> bool,
) -> Option<Relinked> {
    let known_link = known_log.as_ref().map(|log| Link { revision, ..log.link() });
    let all_links = links.iter().copied().chain(known_link);
    // Compare by revision. A higher ledger id does not prove a newer segment, because a client may stall between
    // allocating the id and committing it. Ids are only the fallback if a revision is unknown (0).
    let newest = all_links.max_by(|one, other| {
        if one.revision == 0 || other.revision == 0 {
            one.segment.ledger.cmp(&other.segment.ledger)
        } else {
            one.revision.cmp(&other.revision)
        }
    });
    let id = newest?.log;

    // If the newest log is not the known one, it is built from its links alone.
    let log = known_log.filter(|log| log.id == id).unwrap_or(LogMetadata {
        id,
        epoch: id,
        deleting: false,
        restored: None,
        restoring: None,
        sealed: false,
        segments: Vec::new(),
        modifiable_from: UNSEALED_VERSION,
    });
    // If a restore from an archive was in progress, the log's bounds are noted, to tell below whether it has ended.
    let unfinished_restore = log.restoring.map(|state| (state, log.first(), log.last().ledger));

    // A log that is being deleted gets no more segments.
    links.retain(|link| link.log == id && !log.deleting);
    links.sort_by_key(|link| link.segment.ledger);
    let mut relinked =
        Relinked { log, ends: BTreeMap::new(), replaced: Vec::new(), lacks_segment: false };
    for link in links {
        relinked.append(link, &is_deleted);
    }

    let segments = &mut relinked.log.segments;
    let deleted_count = segments.iter().take_while(|segment| is_deleted(segment.ledger)).count();
    segments.drain(..deleted_count.min(segments.len() - 1));

    if let Some((state, known_first, known_last_ledger)) = unfinished_restore {
        let log = &mut relinked.log;
        // The restore has ended if the log was trimmed, or has a new segment at or after the planned end: a restore
        // does neither. The log is still marked as restored, and gets a gap, in case the plan was extended later.
        let was_trimmed = known_first < log.first();
        let has_new_segment = known_last_ledger < log.last().ledger;
        let has_ended = was_trimmed || (has_new_segment && state.end <= log.last().first);
        log.restoring = if has_ended { None } else { Some(state) };
        log.restored = Some(RestoreCause::Archive);
    }
    Some(relinked)
}

impl Relinked {
    /// Appends the segment of a link, and notes what it shows about the end of the segment before it. Links must come
    /// in the order of their ledger ids.
    fn append(&mut self, link: Link, is_deleted: impl Fn(LedgerId) -> bool) {
        let Link { previous, mut segment, .. } = link;
        let segments = &mut self.log.segments;
        if let Some(last) = segments.last()
            && (last.ledger >= segment.ledger || last.first > segment.first)
        {
            // Skip the link. Either the log has this segment already, or the metastore was restored from a backup
            // without the bookies, and the log has continued without the segment.
            return;
        }

        if let Some(last) = segments.last()
            && last.first == segment.first
            && Some(last.ledger) != previous
        {
            // The segment starts where the last one does, but does not follow it: it has replaced that empty segment.
            self.replaced.push(last.ledger);
            segments.pop();
        }
        if previous.is_none() {
            // The link has no predecessor, so all earlier segments had been trimmed when it was made.
            segments.clear();
        }

        let should_have_previous = previous.is_some_and(|previous| !is_deleted(previous));
        match segments.last() {
            // The segment directly follows the last one, so their distance gives the exact length of that one.
            Some(last) if Some(last.ledger) == previous => {
                // A gap adds a multiple of `GAP` to the distance, which the remainder removes.
                let distance = segment.first - last.first;
                let count = if segment.gap { distance % GAP } else { distance };
                self.ends.insert(last.ledger, End::Exactly(count));
            }
            // Segments are missing between the two, so their distance is only an upper bound.
            Some(last) if !is_deleted(last.ledger) => {
                self.ends.insert(last.ledger, End::AtMost(segment.first - last.first));
                segment.gap = true;
                self.lacks_segment = true;
            }
            // The log has no earlier segment, or its last one was deleted.
            _ => self.lacks_segment |= should_have_previous,
        }

        segments.push(segment);
        self.log.epoch = segment.epoch;
        // A new segment clears the mark of a restore, as it did when the writer appended it.
        self.log.restored = None;
    }
}

#[cfg(test)]
mod tests;
