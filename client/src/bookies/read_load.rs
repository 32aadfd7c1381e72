//! The load that a client's range reads put on the bookies: a window for each bookie, and a budget of hedges. What
//! any read learns about a bookie's latency is kept here too.
//!
//! Requests wait in the client, where that costs the bookies nothing. So any number of logs can be replayed at once.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_protocol::BookieId;
use inkfast_protocol::policy::Latencies;
use inkfast_wire::sync::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Duration, Instant};

/// The long requests that a bookie has at a time. Their credit fits into the receive window of a connection.
const LONG_REQUESTS_MAX: usize = 16;
/// The same for short requests. They have slots of their own, so that a takeover does not wait for a replay.
const SHORT_REQUESTS_MAX: usize = 256;
/// This many answered requests pay for one hedge.
const REQUESTS_PER_HEDGE: u32 = 10;
/// The most that is saved up for hedges: enough for all long requests to a bookie that freezes.
const SAVINGS_MAX: usize = LONG_REQUESTS_MAX * REQUESTS_PER_HEDGE as usize;
/// Bookies count as congested together if each was congested within this time.
const CONGESTION_MEMORY: Duration = Duration::from_secs(2);

/// The range reads of one client.
pub(super) struct ReadLoad {
    windows: Mutex<BTreeMap<BookieId, Arc<ReadWindow>>>,
    /// Has a permit for each answered request that has not paid for a hedge yet.
    savings: Semaphore,
    latencies: Mutex<Latencies>,
    created_at: Instant,
}

/// The range reads of one client from one bookie.
pub(super) struct ReadWindow {
    long: Semaphore,
    short: Semaphore,
    /// When the bookie last sent something for any of them.
    heard_at: Mutex<Instant>,
    /// When any read or tail last found the link from the bookie congested.
    congested_at: Mutex<Option<Instant>>,
}

impl ReadLoad {
    pub(super) fn new() -> Self {
        Self {
            windows: Mutex::default(),
            savings: Semaphore::new(SAVINGS_MAX),
            latencies: Mutex::default(),
            created_at: Instant::now(),
        }
    }

    pub(super) fn note_latency(&self, bookie: BookieId, latency: Duration) {
        self.latencies.lock().note(bookie, latency, self.created_at.elapsed());
    }

    /// Returns those of some bookies that have been much slower than the others. The slowest comes last.
    pub(super) fn slow(&self, bookies: &[BookieId]) -> Vec<BookieId> {
        self.latencies.lock().slow(bookies, self.created_at.elapsed())
    }

    pub(super) fn window(&self, bookie: BookieId) -> Arc<ReadWindow> {
        let new = || ReadWindow {
            long: Semaphore::new(LONG_REQUESTS_MAX),
            short: Semaphore::new(SHORT_REQUESTS_MAX),
            heard_at: Mutex::new(Instant::now()),
            congested_at: Mutex::default(),
        };
        Arc::clone(self.windows.lock().entry(bookie).or_insert_with(|| Arc::new(new())))
    }

    /// Returns when the link from any bookie was last congested.
    pub(super) fn congested_at(&self) -> Option<Instant> {
        self.windows.lock().values().filter_map(|window| window.congested_at()).max()
    }

    /// Returns whether the client's own link seems full, because several bookies are congested together. A single one
    /// may have a slow link itself.
    pub(super) fn is_own_link_full(&self) -> bool {
        let windows = self.windows.lock();
        let times = windows.values().filter_map(|window| window.congested_at());
        times.filter(|at| at.elapsed() < CONGESTION_MEMORY).count() > 1
    }

    /// Notes that a request has returned entries.
    pub(super) fn on_answered(&self) {
        if self.savings.available_permits() < SAVINGS_MAX {
            self.savings.add_permits(1);
        }
    }

    /// Waits until the budget allows a hedge. Forgetting the permit pays for it, and dropping it is a refund.
    pub(super) async fn reserve_hedge(&self) -> SemaphorePermit<'_> {
        self.savings.acquire_many(REQUESTS_PER_HEDGE).await.expect("the semaphore is never closed")
    }
}

impl ReadWindow {
    /// Waits for a slot, in arrival order.
    pub(super) async fn enter(&self, is_short: bool) -> SemaphorePermit<'_> {
        let slots = if is_short { &self.short } else { &self.long };
        slots.acquire().await.expect("the semaphore is never closed")
    }

    pub(super) fn on_congested(&self) {
        *self.congested_at.lock() = Some(Instant::now());
    }

    pub(super) fn congested_at(&self) -> Option<Instant> {
        *self.congested_at.lock()
    }

    pub(super) fn on_heard(&self) {
        *self.heard_at.lock() = Instant::now();
    }

    pub(super) fn heard_at(&self) -> Instant {
        *self.heard_at.lock()
    }
}
