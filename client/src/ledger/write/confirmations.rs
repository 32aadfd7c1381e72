//! The appends of a writer as futures, and their confirmation.

use std::fmt;
use std::mem;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::{BookieId, EntryId, LedgerId, SmallQueue};
use inkfast_wire::sync::Mutex;
use tracing::Span;

use super::spans::AppendSpans;
use crate::Error;

/// An append that is numbered and on its way. It ends when everything up to its position is
/// confirmed, or when the writer has ended.
#[derive(Clone)]
pub(crate) struct PendingAppend {
    position: u64,
    shared: Arc<Mutex<Shared>>,
}

/// Tells the outcome of the append at a position that was not confirmed.
pub(crate) type Outcome = Box<dyn Fn(u64) -> Result<(), Error> + Send>;

/// Confirms or fails the appends of a writer. When it is dropped, the remaining appends end with the
/// outcome that it was made with.
pub(crate) struct Confirmations {
    /// The position of the first entry of the ledger.
    first: u64,
    shared: Arc<Mutex<Shared>>,
    spans: AppendSpans,
    if_dropped: Option<Outcome>,
}

#[derive(Default)]
struct Shared {
    /// All lower positions are confirmed.
    confirmed: u64,
    /// The wakers of the appends that are not confirmed, from the lowest on. Appends that were not
    /// polled have none.
    wakers: SmallQueue<Option<Waker>>,
    /// The outcome of the appends that are not confirmed, once the writer has ended.
    outcome: Option<Outcome>,
}

impl PendingAppend {
    pub(crate) const fn position(&self) -> u64 {
        self.position
    }
}

impl Future for PendingAppend {
    type Output = Result<u64, Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut shared = self.shared.lock();
        if self.position < shared.confirmed {
            return Poll::Ready(Ok(self.position));
        }
        // Once the writer has ended, `outcome` decides the result of each unconfirmed append.
        if let Some(outcome) = &shared.outcome {
            return Poll::Ready(outcome(self.position).map(|()| self.position));
        }

        // Each unconfirmed position has a slot for its waker: if all below 10 are confirmed, position 12 has slot 2.
        // The index is less than the number of appends in flight, which the budget bounds.
        let index = usize::try_from(self.position - shared.confirmed).unwrap_or(usize::MAX);
        // Earlier appends that were never polled get empty slots.
        while shared.wakers.len() < index {
            shared.wakers.push_back(None);
        }
        match shared.wakers.get_mut(index) {
            Some(Some(waker)) => waker.clone_from(context.waker()),
            Some(empty_slot) => *empty_slot = Some(context.waker().clone()),
            None => shared.wakers.push_back(Some(context.waker().clone())),
        }
        Poll::Pending
    }
}

impl fmt::Debug for PendingAppend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PendingAppend").field(&self.position).finish()
    }
}

impl Confirmations {
    /// Makes the confirmations of a writer whose ledger begins at the position `first`.
    pub(crate) fn new(
        first: u64,
        if_dropped: impl Fn(u64) -> Result<(), Error> + Send + 'static,
    ) -> Self {
        let shared = Shared { confirmed: first, ..Shared::default() };
        let if_dropped: Outcome = Box::new(if_dropped);
        let shared = Arc::new(Mutex::new(shared));
        Self { first, shared, spans: AppendSpans::default(), if_dropped: Some(if_dropped) }
    }

    /// Continues with the ledger that begins at this position.
    pub(super) const fn continue_at(&mut self, first: u64) {
        self.first = first;
    }

    /// Returns the position of an entry.
    pub(super) const fn position(&self, entry: EntryId) -> u64 {
        self.first + entry.get()
    }

    /// Returns the append of an entry of this ledger.
    pub(super) fn append(&mut self, entry: EntryId, ledger: LedgerId, span: Span) -> PendingAppend {
        let position = self.position(entry);
        self.spans.on_numbered(position, ledger, span);
        PendingAppend { position, shared: Arc::clone(&self.shared) }
    }

    /// Notes that a bookie has these entries on disk, which does not confirm them yet.
    pub(super) fn on_added(&self, first: EntryId, last: EntryId, bookie: BookieId) {
        self.spans.on_added(&(self.position(first)..=self.position(last)), bookie);
    }

    pub(super) fn prefetch(&self) {
        Footprint::of_arc(&self.shared).prefetch();
    }

    /// Confirms all appends up to an entry.
    pub(super) fn confirm(&mut self, up_to: EntryId) {
        let confirmed_end = self.position(up_to) + 1;
        self.spans.confirm(confirmed_end);

        let mut shared = self.shared.lock();
        let newly_confirmed = confirmed_end.saturating_sub(shared.confirmed);
        let mut to_wake = SmallQueue::new();
        for _ in 0..newly_confirmed {
            // An append that was never polled has an empty slot, or none at all.
            let Some(slot) = shared.wakers.pop_front() else { break };
            if let Some(waker) = slot {
                to_wake.push_back(waker);
            }
        }
        shared.confirmed = shared.confirmed.max(confirmed_end);

        // A woken task may poll at once, and needs the lock.
        drop(shared);
        for waker in to_wake {
            waker.wake();
        }
    }

    /// Returns `Ok` if the appends at these positions have all succeeded, or else the first error. Returns none while
    /// some of them are pending.
    pub(super) fn outcome(&self, positions: Range<u64>) -> Option<Result<(), Error>> {
        let shared = self.shared.lock();
        let unconfirmed = positions.start.max(shared.confirmed)..positions.end;
        if unconfirmed.is_empty() {
            return Some(Ok(()));
        }

        // Unconfirmed appends are pending until the writer has ended.
        let outcome_at = shared.outcome.as_ref()?;
        for position in unconfirmed {
            if let Err(error) = outcome_at(position) {
                return Some(Err(error));
            }
        }
        Some(Ok(()))
    }

    /// Ends all appends that are not confirmed, and all later ones. Only the first outcome counts.
    pub(super) fn end(&mut self, outcome: Outcome) {
        self.spans.fail();
        let mut shared = self.shared.lock();
        shared.outcome.get_or_insert(outcome);
        let to_wake = mem::take(&mut shared.wakers);

        // A woken task may poll at once, and needs the lock.
        drop(shared);
        for waker in to_wake.into_iter().flatten() {
            waker.wake();
        }
    }

    /// Ends all appends with the outcome for a writer that is dropped.
    pub(super) fn end_as_dropped(&mut self) {
        if let Some(outcome) = self.if_dropped.take() {
            self.end(outcome);
        }
    }
}

impl Drop for Confirmations {
    fn drop(&mut self) {
        self.end_as_dropped();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::task::JoinHandle;
    use tokio::time::{Duration, timeout};

    use super::*;

    fn confirmations() -> Confirmations {
        Confirmations::new(0, |_| Err(Error::Closed("ledger 7".to_owned())))
    }

    fn append(confirmations: &mut Confirmations, entry: u64) -> PendingAppend {
        let ledger = LedgerId::new(7).unwrap();
        confirmations.append(EntryId::new(entry), ledger, Span::none())
    }

    /// Awaits appends, each in a task of its own.
    fn spawn<const N: usize>(
        confirmations: &mut Confirmations,
        entries: [u64; N],
    ) -> [JoinHandle<Result<u64, Error>>; N] {
        entries.map(|entry| {
            let append = append(confirmations, entry);
            tokio::spawn(async {
                timeout(Duration::from_secs(10), append).await.expect("the append ends")
            })
        })
    }

    #[tokio::test]
    async fn a_confirmation_ends_all_appends_up_to_its_entry() {
        let mut confirmations = confirmations();
        let [later, first, last] = spawn(&mut confirmations, [2, 0, 5]);
        tokio::task::yield_now().await;
        confirmations.confirm(EntryId::new(0));
        assert_eq!(first.await.unwrap().unwrap(), 0);
        assert!(!later.is_finished());
        confirmations.confirm(EntryId::new(4));
        assert_eq!(later.await.unwrap().unwrap(), 2);
        assert!(!last.is_finished());
        confirmations.confirm(EntryId::new(5));
        assert_eq!(last.await.unwrap().unwrap(), 5);
    }

    #[tokio::test]
    async fn a_failure_ends_the_unconfirmed_appends_with_the_first_error() {
        let mut confirmations = confirmations();
        let [waiting] = spawn(&mut confirmations, [3]);
        tokio::task::yield_now().await;
        confirmations.confirm(EntryId::new(2));
        confirmations.end(Box::new(|_| Err(Error::Fenced("ledger 7".to_owned()))));
        assert!(matches!(waiting.await.unwrap(), Err(Error::Fenced(_))));
        let [confirmed, failed, later] = [2, 3, 4].map(|e| append(&mut confirmations, e));
        drop(confirmations);
        assert!(matches!(confirmed.now_or_never(), Some(Ok(2))));
        for failed in [failed, later] {
            assert!(matches!(failed.now_or_never(), Some(Err(Error::Fenced(_)))));
        }
    }

    #[tokio::test]
    async fn dropping_the_writer_ends_its_appends() {
        let mut confirmations = confirmations();
        let [waiting] = spawn(&mut confirmations, [0]);
        tokio::task::yield_now().await;
        drop(confirmations);
        assert!(matches!(waiting.await.unwrap(), Err(Error::Closed(_))));
    }

    #[tokio::test]
    async fn positions_go_on_over_several_ledgers() {
        let mut confirmations = Confirmations::new(100, |_| Ok(()));
        let [first, second] = [0, 1].map(|entry| append(&mut confirmations, entry));
        confirmations.confirm(EntryId::new(0));
        assert_eq!(first.now_or_never().unwrap().unwrap(), 100);
        assert!(second.clone().now_or_never().is_none());
        // The second one is the first entry of the next ledger.
        confirmations.continue_at(101);
        let third = append(&mut confirmations, 1);
        confirmations.confirm(EntryId::new(0));
        assert_eq!(second.now_or_never().unwrap().unwrap(), 101);
        assert!(third.now_or_never().is_none());
    }
}
