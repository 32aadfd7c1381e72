//! The status of a writer.

use std::time::Duration;

use inkfast_protocol::BookieId;

use super::WriterDriver;

/// The part that a new latency has in the mean.
const LATENCY_PART: u32 = 8;

/// A snapshot of a writer's state, for monitoring.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WriterStatus {
    /// The number of records appended but not yet confirmed.
    pub unconfirmed_records: usize,
    /// The bytes that they use of the [budget](crate::Budgets::unconfirmed_bytes).
    pub unconfirmed_bytes: usize,
    /// The age of the oldest unconfirmed record. A growing value means that the writer is stalled or overloaded.
    pub oldest_unconfirmed: Option<Duration>,
    /// The position of the next record.
    pub end: u64,
    /// The confirmation latency, as an exponentially weighted moving average.
    pub latency: Duration,
    /// The current ensemble: the bookies that store the newest records.
    pub bookies: Vec<BookieId>,
    /// How many of those bookies are not accepting writes. The writer is looking for replacements.
    pub missing_bookies: usize,
    /// How many times a bookie has stopped accepting this writer's records.
    pub bookie_failures: u64,
}

/// What a driver counts for its status.
#[derive(Default)]
pub(super) struct Counts {
    latency: Duration,
    bookie_failures: u64,
    /// How many of them have occurred while the oldest unconfirmed entry has waited.
    failures_since_confirm: usize,
}

impl Counts {
    /// Counts the failure of a bookie. `is_awaited` means that entries are unconfirmed.
    pub(super) fn on_failure(&mut self, is_awaited: bool) {
        self.bookie_failures += 1;
        self.failures_since_confirm += usize::from(is_awaited);
    }

    pub(super) const fn failures_since_confirm(&self) -> usize {
        self.failures_since_confirm
    }

    /// Notes how long a confirmation has taken.
    pub(super) fn on_confirm(&mut self, latency: Duration) {
        self.failures_since_confirm = 0;
        self.latency = match self.latency {
            Duration::ZERO => latency,
            mean => mean - mean / LATENCY_PART + latency / LATENCY_PART,
        };
    }
}

impl WriterDriver {
    /// Returns what the writer does at the moment.
    pub(crate) fn status(&self) -> WriterStatus {
        let (unconfirmed_records, unconfirmed_bytes) = self.appends.in_flight().size();
        WriterStatus {
            unconfirmed_records,
            unconfirmed_bytes,
            oldest_unconfirmed: self.appends.in_flight().oldest().map(|oldest| oldest.elapsed()),
            end: self.next(),
            latency: self.counts.latency,
            bookies: self.writer.metadata().last_fragment().ensemble.clone(),
            missing_bookies: self.writer.vacant_places().iter().count(),
            bookie_failures: self.counts.bookie_failures,
        }
    }
}
