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
    outcome: Outcome,
}

/// What a check has found.
pub(super) enum Outcome {
    Failed,
    /// Only the daemons were checked, because the first scan has not ended.
    Daemons(Arc<Health>),
    /// The health rests on a scan.
    Complete(Arc<Health>),
}

impl ClusterGauges {
    pub(super) fn new() -> Self {
        Self { latest: None, scanned_at: Instant::now() }
    }

    /// Keeps the result of a check, unless a later check has overtaken it.
    pub(super) fn record(&mut self, began: Instant, outcome: Outcome) {
        if self.latest.as_ref().is_some_and(|latest| latest.began > began) {
            return;
        }
        if let Outcome::Complete(health) = &outcome {
            self.scanned_at = health.scanned_at;
        }
        self.latest = Some(Check { began, ended: Instant::now(), outcome });
    }

    /// Sets the gauges.
    pub(super) fn publish(&self, scan_interval: Duration) {
        gauge!("inkfast_cluster_scan_age_seconds").set(self.scanned_at.elapsed());
        gauge!("inkfast_cluster_scan_interval_seconds").set(scan_interval);
        if let Some(latest) = &self.latest
            && latest.ended.elapsed() <= RESULT_AGE_MAX
        {
            publish_outcome(&latest.outcome);
        }
    }
}

/// Sets the gauges whose values are known. The others are not updated, and so expire.
fn publish_outcome(outcome: &Outcome) {
    match outcome {
        Outcome::Failed => {
            gauge!("inkfast_cluster_problems").set(1.0);
            gauge!("inkfast_cluster_unhealthy").set(1.0);
        }
        Outcome::Daemons(health) => {
            publish_bookies(health);
            // Only a scan can show that the cluster is healthy.
            if !health.is_healthy() {
                publish_findings(health);
            }
        }
        Outcome::Complete(health) => {
            publish_findings(health);
            publish_bookies(health);
            publish_ledgers(health);
        }
    }
}

fn publish_findings(health: &Health) {
    let count_findings =
        |severity| health.findings.iter().filter(|it| it.severity == severity).count() as f64;
    let unhealthy = count_findings(Severity::Unhealthy);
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
