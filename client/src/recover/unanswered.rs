//! Tells a recovery at its deadline whether a stream is still transferring an entry.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use inkfast_protocol::EntryId;
use tokio::time::{Duration, Instant};

/// The entries of one stream that have no response yet.
pub(super) struct Unanswered {
    entries: BTreeSet<EntryId>,
    /// When `entries` was last empty.
    since: Instant,
    /// The stream fails if opening it takes this long, and then if it makes no progress for this long.
    timeout: Duration,
}

impl Unanswered {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { entries: BTreeSet::new(), since: Instant::now(), timeout }
    }

    pub(super) fn insert(&mut self, entries: &[EntryId]) {
        if self.entries.is_empty() {
            self.since = Instant::now();
        }
        self.entries.extend(entries);
    }

    pub(super) fn remove(&mut self, answered: RangeInclusive<EntryId>) {
        let (first, last) = answered.into_inner();
        while let Some(&entry) = self.entries.range(first..).next()
            && entry <= last
        {
            self.entries.remove(&entry);
        }
    }

    /// Returns whether the stream owes a response, and can reach `deadline` only by transferring data.
    ///
    /// Take a timeout of 3 s and a deadline at second 60. A write-back that began at second 10 and has not failed is
    /// crossing a slow link. One that began at second 58 may be a retry to a silent bookie. It never counts, so retries
    /// cannot keep a recovery alive.
    pub(super) fn is_transferring(&self, deadline: Instant) -> bool {
        let age_at_deadline = deadline.saturating_duration_since(self.since);
        !self.entries.is_empty() && age_at_deadline > self.timeout.saturating_mul(2)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_stream_that_outlives_its_timeout_before_the_deadline_is_transferring() {
        let deadline = Instant::now() + Duration::from_secs(60);
        let entry = EntryId::FIRST;
        let mut stream = Unanswered::new(Duration::from_secs(3));
        stream.insert(&[entry]);
        advance(Duration::from_secs(58)).await;
        assert!(stream.is_transferring(deadline));
        stream.remove(entry..=entry);
        assert!(!stream.is_transferring(deadline));

        stream.insert(&[entry]);
        advance(Duration::from_secs(600)).await;
        assert!(!stream.is_transferring(deadline));
    }
}
