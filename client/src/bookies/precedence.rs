//! Keeps the bookies level when their streams share one full link.
//!
//! Congestion control gives three connections only roughly a third each. During a long import, one healthy bookie would
//! drift behind the others, and be dropped. So a stream that is behind claims precedence, and the other saturated
//! streams hold their bulk data back. They do so for half of the time at most. A bookie that is slow by itself gains
//! nothing from the free link, stays behind, and is dropped.

use inkfast_wire::sync::Mutex;
use tokio::time::{Duration, Instant};

/// How long a claim lasts unless it is repeated.
const CLAIM_TIME: Duration = Duration::from_millis(350);
/// How long repeated claims last together.
const PERIOD_MAX: Duration = Duration::from_millis(1500);

/// The latest period of precedence among the add streams of a client.
#[derive(Default)]
pub(super) struct Precedence(Mutex<Option<Period>>);

#[derive(Clone, Copy)]
struct Period {
    start: Instant,
    end: Instant,
}

impl Precedence {
    /// Begins or extends a period of precedence, unless it is the turn of the other streams.
    pub(super) fn claim(&self, now: Instant) {
        let mut latest = self.0.lock();
        let start = match *latest {
            Some(period) if now < period.end => period.start,
            // The other streams get as long as the period has lasted.
            Some(period) if now < period.end + (period.end - period.start) => return,
            _ => now,
        };
        let end = (now + CLAIM_TIME).min(start + PERIOD_MAX);
        *latest = Some(Period { start, end });
    }

    /// Returns when the current period ends, if there is one.
    pub(super) fn ends_at(&self, now: Instant) -> Option<Instant> {
        let period = (*self.0.lock())?;
        (now < period.end).then_some(period.end)
    }
}
