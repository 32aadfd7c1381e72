//! Decides which rounds scan all ledgers, and which only recheck the daemons.
//!
//! A cluster of 2,000 ledgers with three replicas has 8,000 keys, which earn an interval of 2.4 s. That is less than a
//! round of 15 s, so every round scans. A million ledgers earn 20 minutes, and the rounds in between are rechecks. If
//! one of them finds a bookie down, the next scan begins 2.5 minutes after the last one, or at once if that has passed.

use std::time::Duration;

use inkfast_control::pacer;
use tokio::time::Instant;

use super::round_timer::BACKGROUND_INTERVAL;

/// How much more often an unhealthy cluster is scanned. With a million ledgers, a problem that has resolved then
/// disappears before the five minutes after which its alert fires.
const URGENT_SPEEDUP: u32 = 8;

#[derive(Default)]
pub(super) struct Schedule {
    /// When the last scan began.
    began: Option<Instant>,
    is_scanning: bool,
    /// How many keys the last successful scan has read.
    keys: usize,
    /// Whether a check has failed or found the cluster unhealthy since the last scan began.
    is_urgent: bool,
    /// Whether the last recheck has found blocked logs or unavailable ledgers.
    has_outage: bool,
    /// Whether rechecks have begun to find these since the last scan began.
    needs_confirmation: bool,
}

impl Schedule {
    /// Returns the interval between the scans of a healthy cluster, or `None` if every round scans.
    pub(super) fn interval(&self) -> Option<Duration> {
        let interval = pacer::HEALTH.interval(self.keys);
        if interval > BACKGROUND_INTERVAL { Some(interval) } else { None }
    }

    pub(super) fn is_scan_due(&self) -> bool {
        let (Some(began), Some(mut interval)) = (self.began, self.interval()) else { return true };
        if self.is_urgent {
            interval /= URGENT_SPEEDUP;
        }
        self.needs_confirmation || began.elapsed() >= interval
    }

    /// Returns whether scans are too rare or too slow to notice in time that a daemon is down.
    pub(super) fn needs_rechecks(&self) -> bool {
        let is_overrun = self.began.is_some_and(|began| began.elapsed() >= BACKGROUND_INTERVAL);
        self.interval().is_some() || (self.is_scanning && is_overrun)
    }

    pub(super) const fn on_scan_begun(&mut self, began: Instant) {
        self.began = Some(began);
        self.is_scanning = true;
        self.is_urgent = false;
        self.needs_confirmation = false;
    }

    /// `keys` is `None` if the scan has failed.
    pub(super) const fn on_scan_ended(&mut self, keys: Option<usize>) {
        self.is_scanning = false;
        if let Some(keys) = keys {
            self.keys = keys;
        }
    }

    /// Notes whether a recheck has found blocked logs or unavailable ledgers. Their alerts fire after a minute, and the
    /// ledgers may have moved since the last scan, as in a drain. So the first such recheck makes a scan due at once.
    pub(super) const fn on_recheck(&mut self, has_outage: bool) {
        if has_outage && !self.has_outage {
            self.needs_confirmation = true;
        }
        self.has_outage = has_outage;
    }

    /// Notes that a check has failed, or has found the cluster unhealthy.
    pub(super) const fn on_problem(&mut self) {
        self.is_urgent = true;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    /// Counts the scans and the rechecks in the 240 rounds of an hour.
    async fn count(ledgers: usize, has_problem: fn(usize) -> bool) -> (usize, usize) {
        let mut schedule = Schedule::default();
        let mut scans = 0;
        let mut rechecks = 0;
        for round in 0..240 {
            if schedule.is_scan_due() {
                schedule.on_scan_begun(Instant::now());
                schedule.on_scan_ended(Some(4 * ledgers));
                scans += 1;
            }
            if schedule.needs_rechecks() {
                rechecks += 1;
            }
            if has_problem(round) {
                schedule.on_problem();
            }
            advance(BACKGROUND_INTERVAL).await;
        }
        (scans, rechecks)
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_member_reads_no_more_keys_with_ten_times_the_ledgers() {
        assert_eq!(count(10_000, |_| false).await, (240, 0));
        assert_eq!(count(100_000, |_| false).await, (30, 240));
        assert_eq!(count(1_000_000, |_| false).await, (3, 240));
    }

    #[tokio::test(start_paused = true)]
    async fn a_problem_brings_the_next_scan_forward() {
        assert_eq!(count(1_000_000, |round| round == 1).await, (4, 240));
        assert_eq!(count(1_000_000, |_| true).await, (24, 240));
    }

    #[tokio::test(start_paused = true)]
    async fn newly_blocked_logs_cause_one_scan_at_once() {
        let mut schedule = Schedule::default();
        for (is_blocked, is_due) in [(true, true), (true, false), (false, false), (true, true)] {
            schedule.on_scan_begun(Instant::now());
            schedule.on_scan_ended(Some(4_000_000));
            schedule.on_recheck(is_blocked);
            assert_eq!(schedule.is_scan_due(), is_due);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn daemons_are_rechecked_during_a_slow_scan() {
        let mut schedule = Schedule::default();
        schedule.on_scan_begun(Instant::now());
        assert!(!schedule.needs_rechecks());
        advance(BACKGROUND_INTERVAL).await;
        assert!(schedule.needs_rechecks());
        schedule.on_scan_ended(None);
        assert!(!schedule.needs_rechecks());
    }
}
