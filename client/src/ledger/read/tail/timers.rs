//! Decides when a tail has waited long enough for a bookie.
//!
//! Once any bookie has reported an entry as confirmed, a source that does not deliver it is late, whether it is dead, has
//! a slow disk or lags behind the writer. If it sends nothing, it is left after the hedging delay of range reads. If the
//! link may be the cause, it gets the [lateness](crate::ledger::read::stripe::StripeFlow::lateness) of its stripe: a second
//! or more.

use inkfast_protocol::EntryId;
use inkfast_wire::StallTimer;
use tokio::time::{Duration, Instant};

use super::{Response, TailDriver};
use crate::bookies::HEDGING_DELAY;
use crate::bookies::push_stream::notice_interval_ms;
use crate::ledger::read::stripe::LATENESS_MAX;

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
    /// When its stripe last received a part of a frame. It is `since` until then.
    partial_at: Instant,
    /// When the wait for the current bookie began, or was last extended.
    asked_at: Instant,
    /// When to check whether that bookie is late.
    late_at: Instant,
    /// When this `quorum` deadline expires, the whole write set is asked once more.
    overdue: StallTimer,
    /// When the responses of the ensemble last waited for the link, as of the last alarm.
    link_progressed_at: Option<Instant>,
}

impl TailDriver {
    /// Returns when the next timer ends.
    pub(super) fn alarm_at(&self) -> Instant {
        let awaited = self.awaited.map(|awaited| awaited.late_at.min(awaited.overdue_at()));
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

        self.note_link_progress();

        // If the entry is late, another bookie is tried. If it is overdue, its whole write set is asked once more.
        if let Some(awaited) = &mut self.awaited {
            if awaited.overdue_at() <= now {
                // Restart both timers, so that the entry does not also count as late: if this process was suspended,
                // the entry may be among the queued events.
                let quorum = self.reader.connections.deadlines().quorum;
                // The next restart must leave each bookie the time to become late.
                awaited.overdue = StallTimer::start(quorum.max(2 * LATENESS_MAX), now);
                awaited.restart(now);
                self.tail.on_overdue();
            } else if awaited.late_at <= now {
                self.change_bookie_if_late(now);
            }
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

    fn change_bookie_if_late(&mut self, now: Instant) {
        let Some(mut awaited) = self.awaited else { return };
        let silence_max = self.silence_max(&awaited, now);
        let stripe = &mut self.stripes[awaited.stripe];
        let is_quick = silence_max < stripe.lateness();

        awaited.late_at = awaited.asked_at + silence_max.min(stripe.lateness());
        if awaited.late_at <= now {
            if is_quick {
                stripe.on_quick_change()
            } else {
                stripe.on_late()
            }
            awaited.restart(now);
            self.tail.on_late();
        }
        self.awaited = Some(awaited);
    }

    /// Returns how long the awaited entry's bookie may send nothing. There is no such limit if the link may be slow, or if
    /// no other bookie is likely to do better.
    fn silence_max(&self, awaited: &Awaited, now: Instant) -> Duration {
        let connections = &self.reader.connections;
        let was_congested =
            connections.any_link_progressed_at().is_some_and(|at| now - at < SLOW_LINK_MEMORY);
        let is_link_slow = awaited.partial_at > awaited.since || was_congested;
        let is_running = |bookie| connections.registry().is_responsive(bookie);
        let source = self.tail.replaceable_source(awaited.stripe, is_running);
        // The transit time is zero until the bookie is connected.
        let transit_time =
            source.map_or(Duration::ZERO, |bookie| connections.read_transit_time(bookie));
        if is_link_slow
            || transit_time.is_zero()
            || !self.stripes[awaited.stripe].may_change_quickly()
        {
            return Duration::MAX;
        }
        HEDGING_DELAY + transit_time
    }

    /// Keeps the awaited entry from becoming overdue, and so unreadable, while it may be waiting for the link.
    fn note_link_progress(&mut self) {
        let Some(awaited) = &mut self.awaited else { return };
        for bookie in &self.reader.metadata().fragment_of(awaited.entry).ensemble {
            let progressed_at = self.reader.connections.link_progressed_at(*bookie);
            awaited.link_progressed_at = awaited.link_progressed_at.max(progressed_at);
        }
        // Each change of the bookie begins the entry again, so its parts are progress only on a full link.
        if let Some(link_progressed_at) = awaited.link_progressed_at {
            awaited.overdue.on_progress(awaited.partial_at.min(link_progressed_at));
        }
    }

    /// Stays with a bookie that is sending the awaited entry, if trying others has not helped.
    ///
    /// An entry of 16 MiB takes 27 s at 5 Mbit/s. The slow link may be the bookie's, so the tail changes bookies after
    /// 1 s, 2 s and 4 s. From then on, it leaves only a bookie that sends nothing for 8 s.
    pub(super) fn on_partial(&mut self, stripe: usize) {
        if let Some(awaited) = &mut self.awaited
            && awaited.stripe == stripe
        {
            awaited.partial_at = Instant::now();
            if self.stripes[stripe].has_longest_lateness() {
                awaited.asked_at = Instant::now();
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
            let lateness_min = self.reader.connections.deadlines().read;
            self.stripes[arrived.stripe].on_arrival(arrived.since.elapsed(), lateness_min);
        }

        let now = Instant::now();
        self.awaited = entry.map(|entry| Awaited {
            entry,
            stripe: self.tail.stripe_of(entry),
            since: now,
            partial_at: now,
            asked_at: now,
            late_at: now + self.silence_min(),
            overdue: StallTimer::start(self.reader.connections.deadlines().quorum, now),
            link_progressed_at: None,
        });
    }

    /// Returns the shortest time after which any bookie is late.
    fn silence_min(&self) -> Duration {
        HEDGING_DELAY.min(self.reader.connections.deadlines().read)
    }

    /// Gives a busy bookie more time for the awaited entry. Another bookie would have to queue the read again.
    pub(super) fn on_busy(&mut self, stripe: usize) {
        if let Some(awaited) = &mut self.awaited
            && awaited.stripe == stripe
            && awaited.since.elapsed() < self.reader.connections.deadlines().quorum
        {
            awaited.asked_at = Instant::now();
        }
    }

    /// Notes that a stripe gets another stream from an entry on. Returns how often its bookie has to say that it is busy.
    pub(super) fn on_new_stream(&mut self, from: EntryId) -> u32 {
        if let Some(awaited) = self.awaited.as_mut().filter(|awaited| awaited.entry == from) {
            awaited.restart(Instant::now());
        }
        notice_interval_ms(self.silence_min())
    }
}

impl Awaited {
    fn overdue_at(&self) -> Instant {
        self.overdue.expires_at(self.link_progressed_at)
    }

    /// Begins the wait for a bookie.
    fn restart(&mut self, now: Instant) {
        self.asked_at = now;
        self.late_at = now + HEDGING_DELAY;
    }
}
