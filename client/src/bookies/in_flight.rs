//! The entries that are not confirmed yet, within a budget that all ledgers of a client share.

use std::sync::Arc;

use inkfast_protocol::SmallQueue;
use inkfast_protocol::prefetch::Footprint;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// The least that an entry takes of the budget: about its cost besides the payload.
const ENTRY_BYTES_MIN: usize = 1 << 10;
/// One ledger takes at most this part of the client's budget, so that a ledger that cannot confirm
/// anything does not stop the others.
const LEDGER_PART: usize = 2;
/// The last part of the client's budget is reserved for ledgers without entries in flight.
const RESERVED_PART: usize = 8;

/// The budget as one ledger may use it. Clones are the same budget.
#[derive(Clone)]
pub(crate) struct InFlightBudget {
    /// The size of the ledger's part. An entry that is larger takes all of it.
    ledger_bytes: usize,
    reserved_bytes: usize,
    ledger: Arc<Semaphore>,
    client: Arc<Semaphore>,
}

/// A part of the budget. It is free again when this is dropped.
pub(crate) struct InFlightPermit {
    ledger: OwnedSemaphorePermit,
    client: OwnedSemaphorePermit,
}

/// The entries of one writer that are in flight, and their part of the budget.
pub(crate) struct InFlight {
    budget: InFlightBudget,
    /// The bytes that each entry takes of the budget, and when it was appended, the oldest first.
    entries: SmallQueue<(u32, Instant)>,
    bytes: usize,
}

/// Bytes of the budget that are taken for an entry. Unlike a permit they cost no reference count, so they must
/// be passed to [`InFlight`] at once.
#[must_use]
pub(crate) struct Charge(u32);

impl From<InFlightPermit> for Charge {
    fn from(InFlightPermit { ledger, client }: InFlightPermit) -> Self {
        let bytes = u32::try_from(ledger.num_permits()).unwrap_or(u32::MAX);
        ledger.forget();
        client.forget();
        Self(bytes)
    }
}

impl InFlightBudget {
    /// Makes the budget of a ledger within the budget of its client, which has `client_bytes`.
    ///
    /// `client` has one permit for each free byte of the client's budget.
    pub(super) fn new(client: &Arc<Semaphore>, client_bytes: usize) -> Self {
        // One entry may take the ledger's whole part, and a semaphore grants at most `u32::MAX` permits in one call.
        let ledger_bytes = (client_bytes / LEDGER_PART).min(u32::MAX as usize);
        let ledger = Arc::new(Semaphore::new(ledger_bytes));
        Self {
            ledger_bytes,
            reserved_bytes: client_bytes / RESERVED_PART,
            ledger,
            client: Arc::clone(client),
        }
    }

    /// Waits until the budget has room for an entry of a ledger that has none in flight. Returns none once the budget
    /// is closed.
    pub(crate) async fn acquire(&self, payload_bytes: usize) -> Option<InFlightPermit> {
        let bytes = self.entry_bytes(payload_bytes);
        // The ledger's part first: a ledger that has used it up must not hold some of the client's.
        let ledger = Arc::clone(&self.ledger).acquire_many_owned(bytes).await.ok()?;
        let client = Arc::clone(&self.client).acquire_many_owned(bytes).await.ok()?;
        Some(InFlightPermit { ledger, client })
    }

    /// Takes a part of the budget if it has room for an entry now.
    pub(crate) fn try_acquire(&self, payload_bytes: usize) -> Option<InFlightPermit> {
        let bytes = self.admit(payload_bytes)?;
        let ledger = Arc::clone(&self.ledger).try_acquire_many_owned(bytes).ok()?;
        let client = Arc::clone(&self.client).try_acquire_many_owned(bytes).ok()?;
        Some(InFlightPermit { ledger, client })
    }

    /// Like [`try_acquire`](Self::try_acquire), for an entry that is appended now.
    pub(crate) fn try_charge(&self, payload_bytes: usize) -> Option<Charge> {
        let bytes = self.admit(payload_bytes)?;
        let ledger = self.ledger.try_acquire_many(bytes).ok()?;
        self.client.try_acquire_many(bytes).ok()?.forget();
        ledger.forget();
        Some(Charge(bytes))
    }

    /// Returns what an entry takes of the budget, if the ledger may have that much more.
    fn admit(&self, payload_bytes: usize) -> Option<u32> {
        let bytes = self.entry_bytes(payload_bytes);
        if self.ledger.available_permits() < self.required_room(bytes) {
            return None;
        }
        Some(bytes)
    }

    fn release(&self, bytes: usize) {
        self.ledger.add_permits(bytes);
        self.client.add_permits(bytes);
    }

    /// Returns how much of the ledger's part must be free for another entry. A ledger takes no more than it leaves
    /// to the others, so that any number of stalled ledgers leave some of the budget.
    fn required_room(&self, entry_bytes: u32) -> usize {
        let free = self.client.available_permits();
        let share = if free < self.reserved_bytes { 0 } else { free.min(self.ledger_bytes) };
        self.ledger_bytes - share.saturating_sub(entry_bytes as usize)
    }

    /// Returns what an entry takes of the budget.
    fn entry_bytes(&self, payload_bytes: usize) -> u32 {
        let bytes = payload_bytes.max(ENTRY_BYTES_MIN).min(self.ledger_bytes);
        u32::try_from(bytes).unwrap_or(u32::MAX)
    }

    pub(crate) fn prefetch(&self) {
        Footprint::of_arc(&self.ledger).prefetch();
    }

    /// Ends all waits for this ledger's part, now and later.
    pub(crate) fn close(&self) {
        self.ledger.close();
    }
}

impl InFlight {
    pub(crate) const fn new(budget: InFlightBudget) -> Self {
        Self { budget, entries: SmallQueue::new(), bytes: 0 }
    }

    pub(crate) const fn budget(&self) -> &InFlightBudget {
        &self.budget
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns how many entries there are, and how many bytes they take of the budget.
    pub(crate) fn size(&self) -> (usize, usize) {
        (self.entries.len(), self.bytes)
    }

    /// Returns when the oldest entry was appended.
    pub(crate) fn oldest(&self) -> Option<Instant> {
        self.entries.front().map(|(_, appended_at)| *appended_at)
    }

    /// Adds the next entry.
    pub(crate) fn push(&mut self, Charge(bytes): Charge, appended_at: Instant) {
        self.entries.push_back((bytes, appended_at));
        self.bytes += bytes as usize;
    }

    /// Frees the charge of an entry that was not appended.
    pub(crate) fn refund(&self, Charge(bytes): Charge) {
        self.budget.release(bytes as usize);
    }

    /// Removes the oldest entries until `count` are left, and returns their bytes to the budget. Returns when the last
    /// removed entry was appended, or `None` if none was removed.
    pub(crate) fn keep_newest(&mut self, count: usize) -> Option<Instant> {
        let removed_count = self.entries.len().saturating_sub(count);
        let mut last = None;
        let mut bytes = 0;
        for _ in 0..removed_count {
            let Some((entry_bytes, appended_at)) = self.entries.pop_front() else { break };
            bytes += entry_bytes as usize;
            last = Some(appended_at);
        }

        self.bytes -= bytes;
        self.budget.release(bytes);
        last
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::new(self.budget.clone());
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.budget.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const BYTES: usize = 64 << 10;

    /// Adds small entries until the budget refuses one.
    fn fill(budget: &InFlightBudget) -> InFlight {
        let mut in_flight = InFlight::new(budget.clone());
        while let Some(charge) = budget.try_charge(1) {
            in_flight.push(charge, Instant::now());
        }
        in_flight
    }

    #[tokio::test]
    async fn stalled_ledgers_leave_a_part_of_the_budget_to_the_others() {
        let client = Arc::new(Semaphore::new(BYTES));
        let budgets = [(); 8].map(|()| InFlightBudget::new(&client, BYTES));
        let mut stalled = budgets.each_ref().map(fill);
        assert_eq!(stalled.each_ref().map(|it| it.size().1 >> 10), [32, 16, 8, 1, 1, 1, 1, 1]);

        stalled[7].keep_newest(0);
        assert!(budgets[7].try_acquire(1).is_some(), "a confirmation admits the next entry");
        stalled.iter_mut().for_each(InFlight::clear);
        assert!(stalled[0].is_empty() && budgets[0].acquire(BYTES).now_or_never().is_some());
    }

    #[tokio::test]
    async fn closing_the_budget_ends_the_wait_for_it() {
        let client = Arc::new(Semaphore::new(BYTES));
        let budget = InFlightBudget::new(&client, BYTES);
        let _all = budget.acquire(BYTES / 2).await.unwrap();
        let waiting = tokio::spawn({
            let budget = budget.clone();
            async move { budget.acquire(1).await.is_none() }
        });
        tokio::task::yield_now().await;
        budget.close();
        assert!(waiting.await.unwrap());
    }
}
