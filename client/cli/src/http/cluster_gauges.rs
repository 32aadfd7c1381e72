//! The metrics of the whole cluster.

use inkfast_control::health::{Health, Severity};
use metrics::gauge;

/// Sets the gauges. `None` means that the health check itself has failed.
pub(super) fn publish(health: Option<&Health>) {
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
