//! The metrics of the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use inkfast_control::health::{Health, Severity};
use metrics::gauge;
use tokio::time::Instant;

/// How long the result of a check is exported. Only a monitor that hangs has no newer one by then.
const RESULT_AGE_MAX: Duration = Duration::from_secs(90);

/// The latest result of a scan or a recheck.
pub(super) struct ClusterGauges {
    latest: Option<Check>,
    /// When the last successful scan began, or else the monitor.
    scanned_at: Instant,
}

struct Check {
    began: Instant,
    ended: Instant,
    /// `None` if the check has failed.
    health: Option<Arc<Health>>,
}

impl ClusterGauges {
    pub(super) fn new() -> Self {
        Self { latest: None, scanned_at: Instant::now() }
    }

    /// Keeps the result of a check, unless a later check has overtaken it. `None` means that the check has failed.
    pub(super) fn record(&mut self, began: Instant, health: Option<Arc<Health>>) {
        if self.latest.as_ref().is_some_and(|latest| latest.began > began) {
            return;
        }
        if let Some(health) = &health {
            self.scanned_at = health.scanned_at;
        }
        self.latest = Some(Check { began, ended: Instant::now(), health });
    }

    /// Sets the gauges.
    pub(super) fn publish(&self, scan_interval: Duration) {
        gauge!("inkfast_cluster_scan_age_seconds").set(self.scanned_at.elapsed());
        gauge!("inkfast_cluster_scan_interval_seconds").set(scan_interval);
        if let Some(latest) = &self.latest
            && latest.ended.elapsed() <= RESULT_AGE_MAX
        {
            publish_health(latest.health.as_deref());
        }
    }
}

fn publish_health(health: Option<&Health>) {
    let Some(health) = health else {
        // Report only the failure. The other gauges are not updated, and so expire.
        gauge!("inkfast_cluster_problems").set(1.0);
        gauge!("inkfast_cluster_unhealthy").set(1.0);
        return;
    };

    let count_findings =
        |severity| health.findings.iter().filter(|it| it.severity == severity).count() as f64;
    let unhealthy = count_findings(Severity::Unhealthy);
    let certificate = count_findings(Severity::Certificate);
    let warning = count_findings(Severity::Warning);

    gauge!("inkfast_cluster_unhealthy").set(unhealthy);
    // A finding about a certificate is a warning. It is a problem too, because it fails `inkfast status`.
    gauge!("inkfast_cluster_warnings").set(certificate + warning);
    gauge!("inkfast_cluster_problems").set(unhealthy + certificate);

    gauge!("inkfast_cluster_bookies").set(health.bookies.in_use().count() as f64);
    gauge!("inkfast_cluster_writable_bookies")
        .set(health.bookies.iter().filter(|it| it.is_writable()).count() as f64);
    gauge!("inkfast_cluster_ledgers_lacking_copies").set(health.under_replicated.len() as f64);
    gauge!("inkfast_cluster_misplaced_ledgers").set(health.misplaced.len() as f64);
    gauge!("inkfast_cluster_blocked_logs").set(health.blocked_logs.len() as f64);
    gauge!("inkfast_cluster_archive_lag_seconds")
        .set(health.archive_lag.as_ref().map_or(0.0, |lag| lag.age.as_secs_f64()));
    gauge!("inkfast_cluster_missing_bytes").set(health.incomplete.values().sum::<u64>() as f64);
}
