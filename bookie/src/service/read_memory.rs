//! Shares the bookie's memory for reads among its connections.
//!
//! Entries hold their memory from before they are read until QUIC drops them: when the client has acknowledged them,
//! or their stream is reset. The memory is divided into a *pool* for each kind of read, and each connection has an
//! *account* with each pool.
//!
//! The more clients read, the less each account may hold, so a slow client does not delay the others. The exception is
//! entries of more than 1 MiB, whose pool has three eighths of the memory. By default, that holds three entries of
//! 16 MiB, and further ones wait.
//!
//! Beyond the pools, a connection may hold [`GUARANTEED_BYTES`] in each account, and the state of its streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use inkfast_protocol::PAYLOAD_BYTES_MAX;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, timeout};

/// About how many bytes of entries are read at once.
const READ_BYTES_MAX: usize = 1 << 20;
/// The most bytes of a short read.
const SHORT_BYTES_MAX: usize = 64 << 10;
/// An entry is large if it has more bytes. A payload of 1 MiB with its headers is not.
const ORDINARY_BYTES_MAX: usize = READ_BYTES_MAX + SHORT_BYTES_MAX;
/// What an account may hold without its pool, so that no number of other clients can stop its reads.
const GUARANTEED_BYTES: usize = 64 << 10;
/// This fills the send window of a connection, and leaves 8 MiB for reads in progress.
const ALLOWANCE_BYTES_MAX: usize = 24 << 20;
/// How often an account at its limit checks whether other connections have released memory.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The accounts of one connection.
pub(super) struct ReadMemory {
    long: Arc<Account>,
    /// A slow client holds a large entry for half a minute, so no other read waits for these.
    large: Arc<Account>,
    /// Single reads, and tails that have caught up, do not wait behind a replay.
    short: Arc<Account>,
    /// Recoveries wait for neither of those.
    urgent: Arc<Account>,
}

#[derive(Clone)]
struct Pool {
    bytes: usize,
    /// The part that is kept for entries that exceed an allowance.
    kept_bytes: usize,
    free: Arc<Semaphore>,
}

struct Account {
    pool: Pool,
    held_bytes: Mutex<usize>,
    released: Notify,
    /// The reads that wait take this lock in their order. Each stream has at most one of them.
    turn: tokio::sync::Mutex<()>,
    waiting_reads: AtomicUsize,
    /// How many of them are in the queue of the pool: at most one.
    queued_reads: AtomicUsize,
}

/// The memory of one read.
pub(super) struct Reservation {
    /// How many runs the read may take.
    pub(super) run_count: usize,
    bytes: usize,
    account: Arc<Account>,
    /// It is `None` for a read within [`GUARANTEED_BYTES`].
    permit: Option<OwnedSemaphorePermit>,
}

impl ReadMemory {
    /// Creates the pools of a bookie, which have this many bytes together.
    pub(super) fn new(bytes: usize) -> Self {
        // A part has at least 8 MiB, so two of them hold the largest entry.
        let part = bytes / 16;
        let account = |parts, kept_parts| Account::new(Pool::new(parts * part, kept_parts * part));
        Self {
            long: account(5, 1),
            large: account(6, 2),
            short: account(1, 0),
            urgent: account(4, 2),
        }
    }

    /// Returns empty accounts with the same pools.
    pub(super) fn for_connection(&self) -> Self {
        Self {
            large: Account::new(self.large.pool.clone()),
            long: Account::new(self.long.pool.clone()),
            short: Account::new(self.short.pool.clone()),
            urgent: Account::new(self.urgent.pool.clone()),
        }
    }

    /// Waits until there is memory for a stream's next read, which is shorter while memory is scarce. `plan` is
    /// [`next_read`](crate::store::next_read) for the stream's unread runs.
    ///
    /// The client's deadline limits the wait, because it ends the stream.
    pub(super) async fn reserve(
        &self,
        is_urgent: bool,
        plan: impl Fn(usize) -> (usize, usize),
    ) -> Reservation {
        let (_, wanted_bytes) = plan(SHORT_BYTES_MAX + 1);
        let (_, first_run_bytes) = plan(1);
        let account = if is_urgent {
            &self.urgent
        } else if first_run_bytes > ORDINARY_BYTES_MAX {
            &self.large
        } else if wanted_bytes <= SHORT_BYTES_MAX {
            &self.short
        } else {
            &self.long
        };
        account.reserve(plan).await
    }

    /// Returns for about how many bytes of entries a stream may look up the locations.
    ///
    /// Locations have no reservation, but those of small records are a considerable part of their size. So a stream
    /// looks only a few reads ahead.
    pub(super) fn lookup_bytes(&self) -> usize {
        let allowed_bytes = self.long.pool.allowance().min(self.short.pool.allowance());
        2 * allowed_bytes.min(READ_BYTES_MAX)
    }

    /// Returns whether reads wait for memory that other connections hold.
    pub(super) fn waits_for_others(&self) -> bool {
        [&self.long, &self.large]
            .iter()
            .any(|account| account.queued_reads.load(Ordering::Relaxed) > 0)
    }
}

impl Pool {
    fn new(bytes: usize, kept_bytes: usize) -> Self {
        let bytes = bytes.min(Semaphore::MAX_PERMITS);
        Self { bytes, kept_bytes, free: Arc::new(Semaphore::new(bytes)) }
    }

    /// Returns how much one account may hold, which is as much as is free beyond the kept part. If 32 MiB are not kept,
    /// one client so gets 16 MiB, three get 8 MiB each, and 31 get 1 MiB each.
    fn allowance(&self) -> usize {
        let spare_bytes = self.free.available_permits().saturating_sub(self.kept_bytes);
        spare_bytes.clamp(GUARANTEED_BYTES, ALLOWANCE_BYTES_MAX)
    }

    /// Returns what a read takes from the pool. The header of the largest entry does not count, so that a whole number
    /// of these entries fills a pool.
    fn permits_for(&self, bytes: usize) -> u32 {
        u32::try_from(bytes.min(PAYLOAD_BYTES_MAX).min(self.bytes / 2)).unwrap_or(u32::MAX)
    }
}

impl Account {
    fn new(pool: Pool) -> Arc<Self> {
        Arc::new(Self {
            pool,
            held_bytes: Mutex::new(0),
            released: Notify::new(),
            turn: tokio::sync::Mutex::new(()),
            waiting_reads: AtomicUsize::new(0),
            queued_reads: AtomicUsize::new(0),
        })
    }

    /// Returns whether an entry may exceed the allowance. It does not wait for less than its own size, which an unread
    /// stream may hold for long. An account still gets only one such entry of a size, and at most half of the pool.
    fn may_exceed_allowance(&self, entry_bytes: usize) -> bool {
        let held_bytes = *self.held_bytes.lock();
        let is_large = entry_bytes > held_bytes.max(GUARANTEED_BYTES);
        held_bytes == 0 || (is_large && held_bytes + entry_bytes <= self.pool.bytes / 2)
    }

    fn has_waiting_reads(&self) -> bool {
        self.waiting_reads.load(Ordering::Relaxed) > 0
    }

    async fn reserve(self: &Arc<Self>, plan: impl Fn(usize) -> (usize, usize)) -> Reservation {
        if !self.has_waiting_reads()
            && let Some(reservation) = self.reserve_within_allowance(&plan)
        {
            return reservation;
        }

        let _waiting = WaitingRead::new(&self.waiting_reads);
        let (run_count, bytes) = plan(1);
        let _turn = self.turn.lock().await;
        loop {
            // This is checked first, because memory may be released after the attempt has failed.
            let may_exceed = self.may_exceed_allowance(bytes);
            if let Some(reservation) = self.reserve_within_allowance(&plan) {
                return reservation;
            }
            if may_exceed {
                break;
            }
            let _ = timeout(RECHECK_INTERVAL, self.released.notified()).await;
        }

        // The next entry exceeds the allowance. Connections queue for such entries, with one each.
        let _queued = WaitingRead::new(&self.queued_reads);
        let acquiring =
            Arc::clone(&self.pool.free).acquire_many_owned(self.pool.permits_for(bytes));
        let permit = acquiring.await.expect("the semaphore is never closed");
        *self.held_bytes.lock() += bytes;
        Reservation { run_count, bytes, account: Arc::clone(self), permit: Some(permit) }
    }

    fn reserve_within_allowance(
        self: &Arc<Self>,
        plan: impl Fn(usize) -> (usize, usize),
    ) -> Option<Reservation> {
        let allowed_bytes = self.pool.allowance();
        // One half is read while the other one is sent.
        let (mut run_count, mut bytes) = plan(READ_BYTES_MAX.min(allowed_bytes / 2));
        if bytes > allowed_bytes {
            // The read ends with a large entry. Its first run may still fit.
            (run_count, bytes) = plan(1);
        }

        let mut held_bytes = self.held_bytes.lock();
        if *held_bytes + bytes > allowed_bytes {
            return None;
        }
        let mut permit = None;
        if *held_bytes + bytes > GUARANTEED_BYTES {
            let free = Arc::clone(&self.pool.free);
            permit = Some(free.try_acquire_many_owned(self.pool.permits_for(bytes)).ok()?);
        }
        *held_bytes += bytes;
        Some(Reservation { run_count, bytes, account: Arc::clone(self), permit })
    }
}

/// Counts a read as waiting, until it has memory or is cancelled.
struct WaitingRead<'a>(&'a AtomicUsize);

impl<'a> WaitingRead<'a> {
    fn new(count: &'a AtomicUsize) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(count)
    }
}

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Reservation {
    /// Returns the same bytes without a copy. They hold this reservation until their last part is dropped.
    pub(super) fn attach(self: &Arc<Self>, chunk: Bytes) -> Bytes {
        Bytes::from_owner(ReservedChunk { chunk, _reservation: Arc::clone(self) })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // The read that is woken must find the memory in the pool.
        drop(self.permit.take());
        *self.account.held_bytes.lock() -= self.bytes;
        self.account.released.notify_one();
    }
}

struct ReservedChunk {
    chunk: Bytes,
    _reservation: Arc<Reservation>,
}

impl AsRef<[u8]> for ReservedChunk {
    fn as_ref(&self) -> &[u8] {
        &self.chunk
    }
}

#[cfg(test)]
impl ReadMemory {
    /// Returns what the connection's long reads hold.
    pub(super) fn held_bytes(&self) -> usize {
        *self.long.held_bytes.lock()
    }

    /// Waits until the connection's long reads hold nothing.
    pub(super) async fn released(&self) {
        while self.held_bytes() > 0 {
            let released = timeout(Duration::from_secs(60), self.long.released.notified());
            released.await.expect("the memory is released");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::pin::pin;

    use futures::{FutureExt, poll};
    use inkfast_protocol::ENTRY_HEADER_BYTES;
    use tokio::task::unconstrained;

    use super::*;

    const MIB: usize = 1 << 20;
    const LARGEST: usize = ENTRY_HEADER_BYTES + PAYLOAD_BYTES_MAX;

    /// Plans the reads of an endless ledger.
    fn entries_of(entry_bytes: usize) -> impl Fn(usize) -> (usize, usize) {
        move |bytes_max| {
            let count = bytes_max.div_ceil(entry_bytes);
            (count, count * entry_bytes)
        }
    }

    /// Reads until the connection has to wait.
    fn fill(client: &ReadMemory, is_urgent: bool, entry_bytes: usize) -> Vec<Reservation> {
        let mut held = Vec::new();
        while let Some(reservation) =
            unconstrained(client.reserve(is_urgent, entries_of(entry_bytes))).now_or_never()
        {
            held.push(reservation);
        }
        held
    }

    #[tokio::test]
    async fn stalled_clients_stay_within_the_budget_and_stop_no_small_read_or_recovery() {
        for entry_bytes in [100, 16_000, MIB, LARGEST] {
            let bookie = ReadMemory::new(128 * MIB);
            let mut held = Vec::new();
            for _ in 0..500 {
                held.extend(fill(&bookie.for_connection(), false, entry_bytes));
            }
            let bytes: usize = held.iter().map(|reservation| reservation.bytes).sum();
            assert!((32 * MIB..=64 * MIB).contains(&bytes), "{bytes} for {entry_bytes}");

            let other = bookie.for_connection();
            // The pool stops filling once half of an allowance is within the guarantee. Large entries have their own.
            assert_eq!(other.lookup_bytes() <= 4 * GUARANTEED_BYTES, entry_bytes != LARGEST);
            let replay = fill(&other, false, 42_000);
            assert!(!replay.is_empty());
            assert!(other.reserve(false, |_| (1, SHORT_BYTES_MAX)).now_or_never().is_some());
            assert_eq!(fill(&other, true, LARGEST).len(), 1);
        }
    }

    #[tokio::test]
    async fn a_stalled_client_leaves_room_for_the_largest_entry() {
        for is_urgent in [false, true] {
            for entry_bytes in [100, MIB, LARGEST] {
                let stalled = ReadMemory::new(128 * MIB);
                let _held = fill(&stalled, is_urgent, entry_bytes);
                assert_eq!(fill(&stalled.for_connection(), is_urgent, LARGEST).len(), 1);
            }
        }
    }

    #[tokio::test]
    async fn slow_readers_of_large_entries_take_nothing_from_the_others() {
        let bookie = ReadMemory::new(128 * MIB);
        let reads =
            || [100, 100_000, MIB].map(|bytes| fill(&bookie.for_connection(), false, bytes).len());
        let undisturbed = reads();
        let _held = [(); 3].map(|()| fill(&bookie.for_connection(), false, LARGEST));
        let mut queued = pin!(bookie.reserve(false, entries_of(LARGEST)));
        assert!(poll!(&mut queued).is_pending());
        assert_eq!(reads(), undisturbed);
    }

    #[tokio::test]
    async fn late_clients_get_an_equal_share() {
        let bookie = ReadMemory::new(128 * MIB);
        let mut clients: Vec<_> =
            (0..7).map(|_| (bookie.for_connection(), VecDeque::new())).collect();
        for _ in 0..50 {
            for (client, held) in &mut clients {
                held.pop_front();
                held.extend(fill(client, false, 16_000));
            }
        }
        for (client, _) in &clients {
            assert!((3 * MIB..6 * MIB).contains(&client.held_bytes()), "{}", client.held_bytes());
        }
    }

    #[tokio::test]
    async fn smaller_entries_of_its_pool_do_not_overtake_the_largest() {
        let client = ReadMemory::new(128 * MIB);
        let mut held = fill(&client, false, 2 * MIB);
        let mut large = pin!(client.reserve(false, entries_of(LARGEST)));
        assert!(poll!(&mut large).is_pending());
        assert!(!client.waits_for_others());
        held.truncate(6);
        assert!(fill(&client, false, 2 * MIB).is_empty());
        held.clear();
        assert!(poll!(&mut large).is_ready());
    }

    #[tokio::test]
    async fn a_large_entry_does_not_wait_for_an_unread_stream() {
        let client = ReadMemory::new(128 * MIB);
        let _unread = client.reserve(false, entries_of(2 * MIB)).await;
        let _others = fill(&client.for_connection(), false, LARGEST);
        assert_eq!(fill(&client, false, LARGEST).len(), 1);
    }

    #[tokio::test]
    async fn a_read_beside_an_unread_stream_is_told_that_it_waits_for_others() {
        let client = ReadMemory::new(128 * MIB);
        let _unread = client.reserve(false, entries_of(MIB)).await;
        let others = [(); 3].map(|()| fill(&client.for_connection(), false, LARGEST));
        let mut large = pin!(client.reserve(false, entries_of(LARGEST)));
        assert!(poll!(&mut large).is_pending());
        assert!(client.waits_for_others());
        drop(others);
        assert!(poll!(&mut large).is_ready());
        assert!(!client.waits_for_others());
    }
}
