//! The entries of an add session that were sent and are not acknowledged.

use std::mem;

use inkfast_protocol::{EntryId, SmallQueue};
use tokio::time::Instant;

/// Ranges of entry ids in ascending order, each with the time when it was sent.
#[derive(Default)]
pub(super) struct Unacknowledged(SmallQueue<Sent>);

#[derive(Clone, Copy)]
struct Sent {
    start: u64,
    end: u64,
    at: Instant,
}

impl Unacknowledged {
    pub(super) fn push(&mut self, first: EntryId, last: EntryId, at: Instant) {
        self.0.push_back(Sent { start: first.get(), end: last.get() + 1, at });
    }

    /// Returns when the lowest entry was sent.
    pub(super) fn oldest(&self) -> Option<Instant> {
        self.0.front().map(|sent| sent.at)
    }

    /// Returns the lowest entry.
    pub(super) fn first(&self) -> Option<EntryId> {
        self.0.front().map(|sent| EntryId::new(sent.start))
    }

    /// Removes a range of entries, which may begin or end within a run. Returns when the first was sent.
    ///
    /// Returns `None` if no entry from `first` on is unacknowledged.
    pub(super) fn remove(&mut self, first: EntryId, last: EntryId) -> Option<Instant> {
        let start = first.get();
        // Like the ends of the stored ranges, `end` is exclusive.
        let end = last.get().saturating_add(1);
        let sent_at = self.0.iter().find(|sent| sent.end > start)?.at;

        // A bookie acknowledges an entry that it already has at once, ahead of entries that it still has to write. The
        // range then lies in the middle of the queue, so keep the parts of each run before and after it.
        // For example, removing 12..14 from 10..20 leaves 10..12 and 14..20.
        if self.0.front().is_some_and(|oldest| oldest.start < start) {
            for sent in mem::take(&mut self.0) {
                let before = Sent { end: sent.end.min(start), ..sent };
                if before.start < before.end {
                    self.0.push_back(before);
                }
                let after = Sent { start: sent.start.max(end).max(before.end), ..sent };
                if after.start < after.end {
                    self.0.push_back(after);
                }
            }
            return Some(sent_at);
        }

        // Usually, the range is at the front of the queue.
        while self.0.front().is_some_and(|oldest| oldest.end <= end) {
            self.0.pop_front();
        }

        // The oldest remaining run may be acknowledged in part.
        if let Some(oldest) = self.0.get_mut(0) {
            oldest.start = oldest.start.max(end);
        }
        Some(sent_at)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_oldest_entry_is_known_after_any_acknowledgements() {
        let (mut random, began) = (fastrand::Rng::with_seed(7), Instant::now());
        for _ in 0..1000 {
            let (mut ranges, mut entries) = (Unacknowledged::default(), BTreeMap::new());
            for first in (0..30).step_by(5) {
                let (last, at) = (first + random.u64(..5), began + Duration::from_secs(first));
                ranges.push(EntryId::new(first), EntryId::new(last), at);
                entries.extend((first..=last).map(|id| (id, at)));
            }
            while !entries.is_empty() {
                let first = random.u64(..30);
                let last = first + random.u64(..8);
                let expected = entries.range(first..).next().map(|(_, at)| *at);
                assert_eq!(ranges.remove(EntryId::new(first), EntryId::new(last)), expected);
                entries.retain(|id, _| !(first..=last).contains(id));
                assert_eq!(ranges.oldest(), entries.values().next().copied());
            }
        }
    }
}
