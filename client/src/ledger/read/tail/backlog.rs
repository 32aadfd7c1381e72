//! Decides whether a tail is far behind. It knows the number of the entries that it lacks, but not their size.

/// The size of a large backlog. For less, a range read is not worth the round trips that begin and end it.
const LARGE_BYTES: u64 = 8 << 20;

/// Estimates the size of a backlog from the total size and the number of the latest entries.
#[derive(Default)]
pub(super) struct BacklogEstimator {
    bytes: u64,
    entries: u64,
}

impl BacklogEstimator {
    pub(super) const fn on_received(&mut self, entries: usize, bytes: usize) {
        // Halving both sums gives later entries more weight.
        if self.bytes > LARGE_BYTES {
            self.bytes /= 2;
            self.entries = self.entries.div_ceil(2);
        }
        self.bytes += bytes as u64;
        self.entries += entries as u64;
    }

    /// Returns whether this many entries are a large backlog. No backlog is large before an entry has arrived.
    pub(super) fn is_large(&self, entries: u64) -> bool {
        let entry_bytes = self.bytes.checked_div(self.entries).unwrap_or(0);
        entries.saturating_mul(entry_bytes) >= LARGE_BYTES
    }
}
