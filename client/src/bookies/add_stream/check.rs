//! The periodic check of an add stream, which visits only the sessions that wait.
//!
//! It lets the [`Watchdog`] judge them. Those that wait for the link, and not for the bookie, then go to
//! [`link_waits`](super::link_waits).

use std::collections::BTreeSet;

use inkfast_protocol::{EntryId, Refusal};
use tokio::time::{Duration, Instant};

use super::deadlines::{Judgement, Watchdog};
use super::link_waits::LinkWait;
use super::send_window::SendWindow;
use super::sessions::{ActiveSession, Sessions};
use crate::Deadlines;
use crate::bookies::ready_list::ReadyList;
use crate::clock::Clock;

/// The bounds of the time between two checks, which is otherwise a tenth of the deadline.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_millis(300);
/// The bounds of the time for which receipts are kept, which is otherwise the deadline.
const RECEIPT_AGE_MIN: Duration = Duration::from_secs(3);
const RECEIPT_AGE_MAX: Duration = Duration::from_secs(60);

/// The schedule of one stream's checks.
pub(super) struct PeriodicCheck {
    pub(super) watchdog: Watchdog,
    /// When the next check is due.
    pub(super) due_at: Instant,
    /// For how long the watchdog needs a receipt.
    pub(super) receipt_age_max: Duration,
    interval: Duration,
    /// When a check last found every entry acknowledged.
    settled_at: Instant,
}

/// The result of a check.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) failed_sessions: Vec<(u32, Refusal)>,
    /// Why all sessions have failed, if the bookie has stopped reading the stream.
    pub(super) stream_failure: Option<Refusal>,
    pub(super) link_waits: Vec<LinkWait>,
}

impl PeriodicCheck {
    pub(super) fn new(clock: &Clock, deadlines: &Deadlines) -> Self {
        let now = Instant::now();
        let interval = (deadlines.add / 10).clamp(INTERVAL_MIN, INTERVAL_MAX);
        Self {
            watchdog: Watchdog::new(clock, deadlines, now),
            due_at: now + interval,
            receipt_age_max: deadlines.add.clamp(RECEIPT_AGE_MIN, RECEIPT_AGE_MAX),
            interval,
            settled_at: now,
        }
    }

    /// Checks all deadlines, and schedules the next check. `used_at` is when the stream last sent something.
    pub(super) fn run(
        &mut self,
        sessions: &mut Sessions,
        window: &SendWindow,
        ready: &ReadyList,
        used_at: Instant,
    ) -> Findings {
        let now = Instant::now();
        self.due_at = now + self.interval;

        let mut findings = Findings::default();
        for number in self.waiting_sessions(sessions, ready, used_at, now) {
            let Some(session) = sessions.get_mut(number) else { continue };
            let missing = session.unacknowledged.first().or_else(|| session.queue.first_queued());
            let Some(missing) = missing else { continue };
            session.lag.sample(missing, session.queue.others_have(), now);
            if let Err(refusal) = self.check_session(session, missing, window, now) {
                findings.failed_sessions.push((number, refusal));
                continue;
            }

            // If the missing entry has arrived, it waits for the bookie, and not for the link.
            if session.unacknowledged.oldest().is_some_and(|sent_at| window.has_arrived(sent_at)) {
                continue;
            }
            if session.lag.behind_since(missing).is_some() {
                // More frequent samples measure the lag more exactly.
                self.due_at = self.due_at.min(now + self.interval / 3);
            }
            findings.link_waits.push(LinkWait { session: number, missing });
        }
        findings.stream_failure = self.schedule(self.watchdog.judge_receipt(window, now)).err();
        findings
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

    /// Returns why the bookie has failed in a session, if it has.
    fn check_session(
        &mut self,
        session: &ActiveSession,
        missing: EntryId,
        window: &SendWindow,
        now: Instant,
    ) -> Result<(), Refusal> {
        self.schedule(self.watchdog.judge_acknowledgement(session, window, now))?;
        self.schedule(self.watchdog.judge_lag(session, missing, now))
    }

    /// Makes the next check due when a running timer expires, or returns the failure.
    fn schedule(&mut self, judgement: Judgement) -> Result<(), Refusal> {
        if let Some(expires_at) = judgement? {
            self.due_at = self.due_at.min(expires_at);
        }
        Ok(())
    }
}
