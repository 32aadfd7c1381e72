//! Decides when a bookie has failed in an add session. Waiting for the link is not the bookie's fault.
//!
//! With an `add` deadline of 3 s, a bookie has failed in each of these cases:
//! - It has not acknowledged an entry 3 s after it received the bytes ahead of that entry.
//! - It lacks an entry that the other bookies have had for 3 s, unless it is receiving that entry in parts.
//! - It owes a receipt, and has sent nothing for 3 s. That ends all sessions of the stream.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::{EntryId, Refusal};
use inkfast_wire::StallTimer;
use tokio::time::{Duration, Instant};

use super::send_window::SendWindow;
use super::sessions::{ActiveSession, Sessions};
use crate::Deadlines;
use crate::bookies::ready_list::ReadyList;
use crate::clock::Clock;

/// The bounds of the time between two checks, which is otherwise a tenth of the deadline.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(300);
/// A bookie gets precedence only if it has sent a receipt within this time. A silent one could not use the link.
const RECEIVING_TIME: Duration = Duration::from_secs(1);
/// The bounds of the time for which receipts are kept, which is otherwise the deadline.
const RECEIPT_AGE_MIN: Duration = Duration::from_secs(3);
const RECEIPT_AGE_MAX: Duration = Duration::from_secs(60);

/// Checks the deadlines of one add stream.
pub(super) struct Watchdog {
    clock: Clock,
    deadlines: Deadlines,
    interval: Duration,
    /// When the next check is due.
    pub(super) check_at: Instant,
    /// When the bookie has last sent a frame.
    pub(super) heard_at: Instant,
    /// When the bookie has last said that new sessions wait for the metastore.
    pub(super) lookup_noticed_at: Option<Instant>,
    /// When a check last found every entry acknowledged.
    settled_at: Instant,
}

/// The result of a check.
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) failed_sessions: Vec<(u32, Refusal)>,
    /// Whether the bookie has stopped reading the stream.
    pub(super) is_stalled: bool,
    /// For how long the bookie has been behind the others with entries that wait for a working link.
    pub(super) lag: Duration,
}

impl Watchdog {
    pub(super) fn new(clock: &Clock, deadlines: &Deadlines) -> Self {
        let now = Instant::now();
        let interval = (deadlines.add / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        Self {
            clock: clock.clone(),
            deadlines: *deadlines,
            interval,
            check_at: now + interval,
            heard_at: now,
            lookup_noticed_at: None,
            settled_at: now,
        }
    }

    /// Checks all deadlines, and schedules the next check. Also tells the writers whose entries wait for the link, and
    /// gives the sessions that are behind the next turns. `used_at` is when the stream last sent something.
    pub(super) fn check(
        &mut self,
        sessions: &mut Sessions,
        window: &mut SendWindow,
        ready: &ReadyList,
        used_at: Instant,
    ) -> Verdict {
        let now = Instant::now();
        self.check_at = now + self.interval;
        let is_receiving = window.progressed_at().is_some_and(|at| now - at < RECEIVING_TIME);

        let mut verdict = Verdict::default();
        let mut behind_for = BTreeMap::new();
        for number in self.waiting_sessions(sessions, ready, used_at, now) {
            let Some(session) = sessions.get_mut(number) else { continue };
            let missing = session.unacknowledged.first().or_else(|| session.queue.first_queued());
            let Some(missing) = missing else { continue };
            session.lag.sample(missing, session.queue.others_have(), now);
            if let Err(refusal) = self.check_session(session, missing, window, now) {
                verdict.failed_sessions.push((number, refusal));
                continue;
            }

            // If the missing entry has arrived, it waits for the bookie, and not for the link.
            if session.unacknowledged.oldest().is_some_and(|sent_at| window.has_arrived(sent_at)) {
                continue;
            }
            if let Some(progressed_at) = window.progressed_at() {
                session.queue.on_link_wait(missing, progressed_at);
            }
            if let Some(since) = session.lag.behind_since(missing) {
                // More frequent samples measure the lag more exactly.
                self.check_at = self.check_at.min(now + self.interval / 3);
                if is_receiving {
                    verdict.lag = verdict.lag.max(now - since);
                }
            }
            if let Some(queued) = session.queue.first_queued()
                && let Some(since) = session.lag.behind_since(queued)
            {
                behind_for.insert(number, now - since);
            }
        }
        if window.is_full() {
            sessions.limit_ready(window.turn_bytes());
        }
        sessions.prefer(&behind_for);

        if let Some(since) = window.awaited_since() {
            let mut timer = StallTimer::start(self.deadlines.add, since);
            timer.on_progress(self.heard_at);
            verdict.is_stalled = self.has_expired(timer, now);
        }
        window.forget_receipts(self.deadlines.add.clamp(RECEIPT_AGE_MIN, RECEIPT_AGE_MAX), now);
        verdict
    }

    /// Returns the sessions that wait for a turn, or have waited noticeably for an acknowledgement.
    fn waiting_sessions(
        &mut self,
        sessions: &mut Sessions,
        ready: &ReadyList,
        used_at: Instant,
        now: Instant,
    ) -> BTreeSet<u32> {
        let mut waiting = sessions.queued(ready);
        // A stream may have many thousands of idle sessions, which need no visit until it sends again.
        if used_at < self.settled_at {
            return waiting;
        }

        let mut is_settled = true;
        for (number, sent_at) in sessions.unacknowledged() {
            is_settled = false;
            if now - sent_at >= self.interval / 3 {
                waiting.insert(number);
            }
        }
        if is_settled {
            self.settled_at = now;
        }
        waiting
    }

    /// Returns why the bookie has failed in a session, if it has. `missing` is the first entry that it lacks.
    fn check_session(
        &mut self,
        session: &ActiveSession,
        missing: EntryId,
        window: &SendWindow,
        now: Instant,
    ) -> Result<(), Refusal> {
        if let Some(sent_at) = session.unacknowledged.oldest() {
            let mut timer = StallTimer::start(self.deadlines.add, sent_at);
            if let Some(received_at) = window.received_ahead_of(sent_at) {
                timer.on_progress(received_at);
            }
            if self.has_expired(self.after_lookup(session, timer), now) {
                return Err(late(self.deadlines.add));
            }
        }

        // Receiving a large entry is progress, so only the entries after it count.
        let due = if session.large_entry == Some(missing) { missing.next() } else { missing };
        if let Some(since) = session.lag.behind_since(due) {
            let timer = StallTimer::start(self.deadlines.add, since);
            if self.has_expired(self.after_lookup(session, timer), now) {
                let deadline = self.deadlines.add;
                return Err(Refusal::Unknown(format!(
                    "more than {deadline:?} behind the other bookies"
                )));
            }
        }
        Ok(())
    }

    /// Restarts the timer of a new session that waits while the bookie asks the metastore, which is not the bookie's
    /// fault. The bookie's last notice counts as progress, but for one metastore timeout at most.
    fn after_lookup(&self, session: &ActiveSession, mut timer: StallTimer) -> StallTimer {
        if session.is_new
            && let Some(noticed_at) = self.lookup_noticed_at
        {
            timer.on_progress(noticed_at.min(timer.running_since(None) + self.deadlines.metastore));
        }
        timer
    }

    /// Returns whether a timer has expired. If it has not, the next check is due by then.
    fn has_expired(&mut self, timer: StallTimer, now: Instant) -> bool {
        let due_at = self.clock.expires_at(timer, None);
        if due_at <= now {
            return true;
        }
        self.check_at = self.check_at.min(due_at);
        false
    }
}

pub(super) fn late(deadline: Duration) -> Refusal {
    Refusal::Unknown(format!("an add was not acknowledged within {deadline:?}"))
}
