//! During ordinary events, the status gives no destructive advice, and no critical alert fires.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast_control::health::Health;

use super::critical_alerts::{self, Alert, Scrape};
use crate::world::elapsed;

const DESTRUCTIVE_ADVICE: [&str; 5] =
    ["--accept-loss", "no complete replica", "--rejoin-empty", "remove-member", "decommission"];
/// A member exports a result until its next check, so Prometheus may see a condition for this much longer.
const CHECK_INTERVAL: Duration = Duration::from_secs(15);
/// A member exports no result that is older.
const RESULT_AGE_MAX: Duration = Duration::from_secs(90);
/// How long a condition may hold during an event of [`Length::Unbounded`].
pub(crate) const TRANSIENT_MAX: Duration = Duration::from_secs(15);

/// How long an event takes in production.
#[derive(Clone, Copy)]
pub(crate) enum Length {
    AsSimulated,
    /// It takes hours with enough data, so a condition that lasts would outlast the `for` of any alert.
    Unbounded,
}

/// The judge of all samples of a run.
pub(crate) struct Alarms {
    alerts: Vec<Alert>,
    event: &'static str,
    length: Length,
    /// When the latest sample began.
    sampled_at: Duration,
    /// Its result, or `None` if it has failed.
    health: Option<Health>,
    /// Since when the condition of each pending alert has held.
    pending: BTreeMap<&'static str, Duration>,
    /// The first violation for each event, and each advice or alert.
    violations: BTreeMap<(&'static str, &'static str), String>,
}

impl Alarms {
    pub(crate) fn new() -> Self {
        Self {
            alerts: critical_alerts::shipped(),
            event: "the start",
            length: Length::AsSimulated,
            sampled_at: Duration::ZERO,
            health: None,
            pending: BTreeMap::new(),
            violations: BTreeMap::new(),
        }
    }

    pub(crate) fn begin_event(&mut self, event: &'static str, length: Length) {
        println!("{:?}: {event}", elapsed());
        self.event = event;
        self.length = length;
    }

    pub(crate) fn check_advice(&mut self, health: &Health) {
        for finding in &health.findings {
            tracing::info!(target: "fault", event = self.event, finding.text, "the status says");
            for advice in DESTRUCTIVE_ADVICE {
                if finding.text.contains(advice) {
                    let violation =
                        format!("at {:?}, the status says: {}", elapsed(), finding.text);
                    self.violations.entry((self.event, advice)).or_insert(violation);
                }
            }
        }
    }

    /// Keeps a sample for the alerts, unless a later one has overtaken it.
    pub(crate) fn record(&mut self, began: Duration, health: Option<Health>) {
        if began >= self.sampled_at {
            self.sampled_at = began;
            self.health = health;
        }
    }

    /// Evaluates the alerts, as Prometheus does after a scrape.
    pub(crate) fn check_alerts(&mut self, is_server_down: bool) {
        let now = elapsed();
        let is_expired = now - self.sampled_at > RESULT_AGE_MAX;
        let scrape = Scrape { is_server_down, is_expired, health: self.health.as_ref() };
        for alert in &self.alerts {
            if !(alert.condition)(&scrape) {
                if let Some(since) = self.pending.remove(alert.name) {
                    let held = now - since;
                    tracing::info!(target: "fault", event = self.event, alert.name, ?held, "no longer pending");
                }
                continue;
            }
            let since = *self.pending.entry(alert.name).or_insert(now);
            let mut limit = alert.delay.saturating_sub(CHECK_INTERVAL);
            if matches!(self.length, Length::Unbounded) {
                limit = limit.min(TRANSIENT_MAX);
            }
            if now - since >= limit {
                let findings = scrape.health.map(|health| &health.findings);
                self.violations.entry((self.event, alert.name)).or_insert_with(|| {
                    format!("{} is pending from {since:?} to {now:?}: {findings:?}", alert.name)
                });
            }
        }
    }

    /// Returns the latest sample, if it began after `time` and no alert is pending.
    pub(crate) fn calm_since(&self, time: Duration) -> Option<&Health> {
        self.health.as_ref().filter(|_| self.sampled_at > time && self.pending.is_empty())
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.violations.iter().map(|((event, _), text)| format!("during {event}, {text}")).collect()
    }
}
