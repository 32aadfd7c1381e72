//! The memory for entries that a client's reads have requested, and that the application has not taken yet.
//!
//! No read waits for this budget. It only reads less far ahead, so paused readers cannot stop another one. Of 128 MiB,
//! the first nine reads get 8 MiB each, the twentieth gets 1.8 MiB, and from the 35th on each gets the minimum. A read
//! whose entries are too large for its share does not read ahead at all.

use std::sync::Arc;

use inkfast_wire::sync::Mutex;

/// What a read gets even if the budget is used up.
const GUARANTEED_BYTES: u64 = 256 << 10;
/// A read takes at most this fraction of what the others have left.
const FREE_PARTS: u64 = 8;

/// The budget of one client.
pub(crate) struct ReadBudget {
    bytes: u64,
    used_bytes: Arc<Mutex<u64>>,
}

/// How far one read may be ahead of the application. Dropping it returns the bytes to the budget.
pub(crate) struct ReadAllowance {
    bytes: u64,
    /// How much of the budget may be in use for this read to get more than the minimum.
    limit_bytes: u64,
    used_bytes: Arc<Mutex<u64>>,
}

impl ReadBudget {
    pub(super) fn new(bytes: usize) -> Self {
        Self { bytes: bytes as u64, used_bytes: Arc::default() }
    }

    /// Returns an allowance of up to `wanted_bytes` for entries that exist.
    pub(crate) fn for_range(&self, wanted_bytes: u64) -> ReadAllowance {
        self.allow(wanted_bytes, self.bytes)
    }

    /// Returns an allowance for a tail. An idle tail keeps it without using it, so tails leave half of the budget free.
    pub(crate) fn for_tail(&self, wanted_bytes: u64) -> ReadAllowance {
        self.allow(wanted_bytes, self.bytes / 2)
    }

    fn allow(&self, wanted_bytes: u64, limit_bytes: u64) -> ReadAllowance {
        let used_bytes = Arc::clone(&self.used_bytes);
        let mut allowance = ReadAllowance { bytes: 0, limit_bytes, used_bytes };
        allowance.adapt(wanted_bytes, 0);
        allowance
    }
}

impl ReadAllowance {
    pub(crate) const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns whether a read that hands over batches of this size may fetch the next one only on demand. It would
    /// otherwise hold two of them.
    pub(crate) fn is_too_small_for(&self, batch_bytes: u64, wanted_bytes: u64) -> bool {
        self.bytes < wanted_bytes && batch_bytes > (self.bytes / 2).max(2 * GUARANTEED_BYTES)
    }

    /// Moves towards what a new read would get, so that active reads converge on equal shares. The allowance shrinks
    /// only by the bytes that the application has taken, because the rest may be in use.
    pub(crate) fn adapt(&mut self, wanted_bytes: u64, taken_bytes: u64) {
        let mut used_bytes = self.used_bytes.lock();
        *used_bytes -= self.charged_bytes();
        let free_bytes = self.limit_bytes.saturating_sub(*used_bytes);
        let fair_bytes = (free_bytes / FREE_PARTS).max(GUARANTEED_BYTES).min(wanted_bytes);
        self.bytes = fair_bytes.max(self.bytes.saturating_sub(taken_bytes));
        *used_bytes += self.charged_bytes();
    }

    /// The minimum is not charged, or a thousand idle tails would leave nothing for a replay.
    const fn charged_bytes(&self) -> u64 {
        if self.bytes > GUARANTEED_BYTES { self.bytes } else { 0 }
    }
}

impl Drop for ReadAllowance {
    fn drop(&mut self) {
        *self.used_bytes.lock() -= self.charged_bytes();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn paused_reads_stay_within_the_budget_and_stop_no_other() {
        let budget = ReadBudget::new(128 << 20);
        let paused = Vec::from_iter((0..500).map(|_| budget.for_range(8 * MIB)));
        assert_eq!(paused[0].bytes(), 8 * MIB);
        assert!(paused.iter().map(|it| it.bytes() - GUARANTEED_BYTES).sum::<u64>() <= 128 * MIB);
        let mut late = budget.for_range(8 * MIB);
        assert_eq!(late.bytes(), GUARANTEED_BYTES);
        drop(paused);
        late.adapt(8 * MIB, 0);
        assert_eq!(late.bytes(), 8 * MIB);
    }

    #[test]
    fn active_reads_get_equal_shares_beside_idle_tails() {
        let budget = ReadBudget::new(128 << 20);
        let _idle = Vec::from_iter((0..1000).map(|_| budget.for_tail(4 * MIB)));
        let mut reads = Vec::from_iter((0..40).map(|_| budget.for_range(8 * MIB)));
        assert_eq!(reads[0].bytes(), 8 * MIB);
        for _ in 0..100 {
            reads.iter_mut().for_each(|read| read.adapt(8 * MIB, MIB / 4));
        }
        assert!(reads.iter().all(|read| (MIB..2 * MIB).contains(&read.bytes())));
    }
}
