//! The metrics of the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use inkfast_control::health::{Health, Severity};
use metrics::gauge;
use tokio::time::Instant;

/// How long the result of a check is exported after the next one was due.
const OVERDUE_MAX: Duration = Duration::from_secs(75);

/// The result of the latest check.
pub(super) struct ClusterGauges {
    latest: Option<Check>,
    /// When the last successful check began, or else the monitor.
    checked_at: Instant,
}

struct Check {
    ended: Instant,
    /// This is `None` if the check has failed.
    health: Option<Arc<Health>>,
}

impl ClusterGauges {
    pub(super) fn new() -> Self {
        Self { latest: None, checked_at: Instant::now() }
    }

    /// Keeps the result of a check. `None` means that the check has failed.
    pub(super) fn record(&mut self, health: Option<Arc<Health>>) {
        if let Some(health) = &health {
            self.checked_at = health.began;
        }
        self.latest = Some(Check { ended: Instant::now(), health });
    }

    /// Sets the gauges whose values are known. The others are not updated, and so expire. `outage_count` daemons have
    /// failed since the check.
    pub(super) fn publish(&self, interval: Duration, outage_count: usize) {
        gauge!("inkfast_cluster_scan_age_seconds").set(self.checked_at.elapsed());
        gauge!("inkfast_cluster_scan_interval_seconds").set(interval);
        let current =
            self.latest.as_ref().filter(|check| check.ended.elapsed() <= interval + OVERDUE_MAX);
        if let Some(Check { health: Some(health), .. }) = current {
            publish_findings(health, outage_count);
            publish_bookies(health);
            publish_ledgers(health);
        } else if current.is_some() || outage_count > 0 {
            gauge!("inkfast_cluster_problems").set(1.0);
            gauge!("inkfast_cluster_unhealthy").set(1.0);
        }
    }
}

fn publish_findings(health: &Health, outage_count: usize) {
    let count_findings =
        |severity| health.findings.iter().filter(|it| it.severity == severity).count() as f64;
    let unhealthy = count_findings(Severity::Unhealthy) + outage_count as f64;
    let certificate = count_findings(Severity::Certificate);
    let warning = count_findings(Severity::Warning);

    gauge!("inkfast_cluster_unhealthy").set(unhealthy);
    // A finding about a certificate is a warning. It is a problem too, because it fails `inkfast status`.
    gauge!("inkfast_cluster_warnings").set(certificate + warning);
    gauge!("inkfast_cluster_problems").set(unhealthy + certificate);
}

fn publish_bookies(health: &Health) {
    gauge!("inkfast_cluster_bookies").set(health.bookies.in_use().count() as f64);
    gauge!("inkfast_cluster_writable_bookies")
        .set(health.bookies.iter().filter(|it| it.is_writable()).count() as f64);
}

fn publish_ledgers(health: &Health) {
    gauge!("inkfast_cluster_ledgers_lacking_copies").set(health.under_replicated.len() as f64);
    gauge!("inkfast_cluster_misplaced_ledgers").set(health.misplaced.len() as f64);
    gauge!("inkfast_cluster_open_ledgers").set(health.open.count() as f64);
    gauge!("inkfast_cluster_abandoned_ledgers").set(health.open.abandoned().count() as f64);
    gauge!("inkfast_cluster_unreadable_ledgers").set(health.unavailable.unreadable.len() as f64);
    gauge!("inkfast_cluster_unrecoverable_ledgers")
        .set(health.unavailable.unrecoverable.len() as f64);
    gauge!("inkfast_cluster_unwritable_ledgers").set(health.unavailable.unwritable.len() as f64);
    gauge!("inkfast_cluster_blocked_logs").set(health.blocked_logs.len() as f64);
    gauge!("inkfast_cluster_archive_lag_seconds")
        .set(health.archive_lag.as_ref().map_or(0.0, |lag| lag.age.as_secs_f64()));
    gauge!("inkfast_cluster_missing_bytes").set(health.incomplete.values().sum::<u64>() as f64);
}
