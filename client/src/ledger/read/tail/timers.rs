//! The timers of a tail.
//!
//! Once any bookie has reported an entry as confirmed, a source that does not deliver it is late, whether it is dead, has
//! a slow disk or lags behind the writer. The policy's [`Wait`] says when, within the limits of the stripe's
//! [`Patience`](inkfast_protocol::policy::Patience).

use inkfast_protocol::policy::Wait;
use inkfast_protocol::{BookieId, EntryId};
use tokio::time::{Duration, Instant};

use super::{Response, TailDriver};
use crate::bookies::push_stream::notice_interval_ms;

/// After how long without an event all bookies are asked for their last add confirmed. The ones
/// that push may have lost the connection to the writer.
const QUIET: Duration = Duration::from_secs(10);
/// For how long after a congestion the link counts as slow.
const SLOW_LINK_MEMORY: Duration = Duration::from_secs(10);

/// The next entry for the user: it is confirmed, and has not come.
#[derive(Clone, Copy)]
pub(super) struct Awaited {
    entry: EntryId,
    stripe: usize,
    since: Instant,
    /// The wait for the current bookie.
    wait: Wait,
    /// When to check whether that bookie is late.
    check_at: Instant,
}

impl TailDriver {
    /// Returns when the next timer ends.
    pub(super) fn alarm_at(&self) -> Instant {
        let awaited = self.awaited.map(|awaited| awaited.check_at);
        let due = self.retry_at.into_iter().chain(awaited);
        due.fold(self.quiet_since + QUIET, Instant::min)
    }

    /// Handles the timers that have expired: the retry backoff, the wait for the next entry, and the quiet period.
    pub(super) fn on_alarm(&mut self) {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.tail.on_retry();
        }

        if let Some(awaited) = self.awaited
            && awaited.check_at <= now
        {
            self.change_bookie_if_late(awaited, now);
        }

        // The pushing bookies may have lost the connection to the writer, so ask all for their last add confirmed.
        if self.quiet_since + QUIET <= now {
            self.quiet_since = now;
            let reader = self.reader.clone();
            self.requests.push(Box::pin(async move {
                Response::LastConfirmed(reader.read_last_confirmed(&reader.metadata(), None).await)
            }));
        }
    }

    fn change_bookie_if_late(&mut self, mut awaited: Awaited, now: Instant) {
        let Some(bookie) = self.tail.source_of_stripe(awaited.stripe) else { return };
        let has_faster_source = self.has_faster_source(&awaited, bookie, now);
        let patience = &mut self.patience[awaited.stripe];
        let limits = patience.limits(has_faster_source);
        let lateness = self.reader.connections.lateness(bookie, awaited.wait, limits);
        awaited.check_at = lateness.at;
        self.awaited = Some(awaited);
        if lateness.at <= now {
            patience.on_late(lateness.timeout);
            self.tail.on_late();
        }
    }

    /// Returns whether another bookie is likely to do better than a silent one. That is not so if the link may be slow.
    fn has_faster_source(&self, awaited: &Awaited, bookie: BookieId, now: Instant) -> bool {
        let connections = &self.reader.connections;
        let was_congested =
            connections.any_link_progressed_at().is_some_and(|at| now - at < SLOW_LINK_MEMORY);
        let is_link_slow = awaited.wait.partial_at.is_some() || was_congested;
        // The transit time is zero until the bookie is connected.
        let is_connected = !connections.read_transit_time(bookie).is_zero();
        let is_running = |bookie| connections.registry().is_responsive(bookie);
        !is_link_slow && is_connected && self.tail.has_spare_source(awaited.stripe, is_running)
    }

    /// Stays with a bookie that is sending the awaited entry, if trying others has not helped.
    pub(super) fn on_partial(&mut self, stripe: usize) {
        if let Some(awaited) = &mut self.awaited
            && awaited.stripe == stripe
        {
            let now = Instant::now();
            awaited.wait.heard_at = now.into();
            awaited.wait.partial_at = Some(now.into());
            if self.patience[stripe].is_longest() {
                awaited.restart(now);
            }
        }
    }

    /// Notes since when the next entry is awaited. It is not awaited while its stripe has no
    /// credit, because the user has not taken the entries before it.
    pub(super) fn note_awaited(&mut self) {
        let needed_entry = self.tail.awaited_entry();
        let has_credit = |entry: &EntryId| self.stripes[self.tail.stripe_of(*entry)].has_credit();
        let entry = needed_entry.filter(has_credit);
        if self.awaited.map(|awaited| awaited.entry) == entry {
            // Nothing has changed, so any timers keep running.
            return;
        }

        // If the tail no longer needs the entry that was awaited, that entry has arrived.
        if let Some(arrived) = self.awaited
            && Some(arrived.entry) != needed_entry
        {
            // The time that this entry took determines how long the stripe's next entry may take.
            self.patience[arrived.stripe].on_arrival(arrived.since.elapsed());
        }

        let now = Instant::now();
        self.awaited = entry.map(|entry| Awaited {
            entry,
            stripe: self.tail.stripe_of(entry),
            since: now,
            wait: Wait::sent(now.into()),
            check_at: now + self.silence_min(),
        });
    }

    /// Returns the shortest time after which any bookie is late.
    fn silence_min(&self) -> Duration {
        self.reader.connections.read_limits().silence
    }

    /// Gives a busy bookie more time for the awaited entry. Another bookie would have to queue the read again.
    pub(super) fn on_busy(&mut self, stripe: usize) {
        if let Some(awaited) = &mut self.awaited
            && awaited.stripe == stripe
            && awaited.since.elapsed() < self.reader.connections.deadlines().quorum
        {
            awaited.restart(Instant::now());
        }
    }

    /// Notes that a stripe gets another stream from an entry on. Returns how often its bookie has to say that it is busy.
    pub(super) fn on_new_stream(&mut self, from: EntryId) -> u32 {
        let silence_min = self.silence_min();
        if let Some(awaited) = self.awaited.as_mut().filter(|awaited| awaited.entry == from) {
            let now = Instant::now();
            awaited.restart(now);
            awaited.check_at = now + silence_min;
        }
        notice_interval_ms(silence_min)
    }
}

impl Awaited {
    /// Gives the bookie its whole time again.
    fn restart(&mut self, now: Instant) {
        self.wait = Wait { partial_at: self.wait.partial_at, ..Wait::sent(now.into()) };
    }
}
