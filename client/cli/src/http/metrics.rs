//! The metrics recorder of the process, and the metrics of the process itself.

use std::sync::Arc;
use std::time::Duration;

use metrics::{
    Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit,
    describe_gauge, gauge, set_global_recorder,
};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusRecorder};
use tokio::time::{Instant, sleep};

use super::gauges::Gauges;

/// How often the process checks whether it was suspended, on average.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// A check that is later than this has found the process paused.
const PAUSE_MIN: Duration = Duration::from_millis(10);
/// How often recorded latencies are sorted into their buckets, which frees memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The recorder. Clones are the same recorder.
#[derive(Clone)]
pub(super) struct Metrics {
    /// Counters and histograms.
    totals: Arc<PrometheusRecorder>,
    gauges: Arc<Gauges>,
}

impl Metrics {
    /// Installs the recorder of the process. Fails if it already has one.
    pub(super) fn install() -> Result<Self, String> {
        let totals = PrometheusBuilder::new()
            .set_buckets_for_metric(
                Matcher::Suffix("_seconds".to_owned()),
                &inkfast::LATENCY_BUCKETS,
            )
            .map_err(|error| error.to_string())?;
        let metrics = Self { totals: Arc::new(totals.build_recorder()), gauges: Arc::default() };
        set_global_recorder(metrics.clone()).map_err(|error| error.to_string())?;

        describe_cluster();
        describe_process();
        Ok(metrics)
    }

    /// Returns all metrics in the text format of Prometheus.
    pub(super) fn render(&self) -> String {
        gauge!("inkfast_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        self.totals.handle().render() + &self.gauges.render()
    }

    /// Measures how long the process gets no CPU time, and runs the upkeep of the recorder.
    pub(super) async fn maintain(self) {
        let suspended = gauge!("inkfast_suspended_seconds");
        // This publishes the gauge before the first measurement.
        suspended.increment(0.0);

        let mut upkeep_at = Instant::now();
        loop {
            let now = Instant::now();
            if now >= upkeep_at {
                self.totals.handle().run_upkeep();
                upkeep_at = now + UPKEEP_INTERVAL;
            }

            // Randomize the interval. A fixed one could synchronize with the period of a container's CPU limit, and
            // bias the samples.
            let interval = TICK_INTERVAL.mul_f64(0.5 + fastrand::f64());
            let sleep_started_at = Instant::now();
            sleep(interval).await;
            let overslept = sleep_started_at.elapsed().saturating_sub(interval);
            suspended.increment(estimate_pause(interval, overslept));
        }
    }
}

/// Estimates for how long the process was paused during a sleep that ended late. Short pauses fit between two checks, so
/// each check is a sample that stands for its whole interval.
///
/// After a sleep of 100 ms, waking 5 ms late counts as 0, 30 ms late as 130 ms, and 2 s late as 2 s.
fn estimate_pause(interval: Duration, overslept: Duration) -> Duration {
    // A pause longer than a tick is rarely missed, so it counts only with its measured length.
    if overslept > TICK_INTERVAL {
        overslept
    } else if overslept > PAUSE_MIN {
        overslept + interval
    } else {
        Duration::ZERO
    }
}

impl Recorder for Metrics {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.totals.describe_counter(name, unit, help);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, help: SharedString) {
        self.gauges.describe(name, help);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, help: SharedString) {
        self.totals.describe_histogram(name, unit, help);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.totals.register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> Gauge {
        self.gauges.register(key)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.totals.register_histogram(key, metadata)
    }
}

/// Registers the help texts of the gauges about the whole cluster.
fn describe_cluster() {
    describe_gauge!(
        "inkfast_cluster_unhealthy",
        "Findings that make the cluster unhealthy; 1 if the health check fails"
    );
    describe_gauge!(
        "inkfast_cluster_warnings",
        "Findings that need attention, but do not make the cluster unhealthy"
    );
    describe_gauge!(
        "inkfast_cluster_problems",
        "Problems listed in /status; 1 if the status cannot be read"
    );
    describe_gauge!("inkfast_cluster_bookies", "Bookies that are running or still have ledgers");
    describe_gauge!("inkfast_cluster_writable_bookies", "Bookies that accept writes");
    describe_gauge!("inkfast_cluster_ledgers_lacking_copies", "Under-replicated ledgers");
    describe_gauge!(
        "inkfast_cluster_misplaced_ledgers",
        "Ledgers with replicas in the wrong racks or group"
    );
    describe_gauge!(
        "inkfast_cluster_open_ledgers",
        "Ledgers that are open or in recovery, including the segments of logs"
    );
    describe_gauge!(
        "inkfast_cluster_abandoned_ledgers",
        "Open ledgers whose writer is gone, and those in recovery"
    );
    describe_gauge!(
        "inkfast_cluster_unreadable_ledgers",
        "Ledgers with an entry that has no complete replica on a running bookie"
    );
    describe_gauge!(
        "inkfast_cluster_unrecoverable_ledgers",
        "Open ledgers whose recovery may fail now, even with spare bookies"
    );
    describe_gauge!(
        "inkfast_cluster_unwritable_ledgers",
        "Open ledgers whose writer would have no ack quorum, even with spare bookies"
    );
    describe_gauge!("inkfast_cluster_blocked_logs", "Logs that could not be taken over now");
    describe_gauge!(
        "inkfast_cluster_archive_lag_seconds",
        "Age of the oldest record that is not archived, in the logs that have an archive's cursor"
    );
    describe_gauge!(
        "inkfast_cluster_missing_bytes",
        "Upper bound on the bytes that bookies must fetch to catch up, excluding open ledgers"
    );
    describe_gauge!(
        "inkfast_cluster_scan_age_seconds",
        "Age of the check of the health that the cluster metrics rest on; before the first one, the time since the start"
    );
    describe_gauge!(
        "inkfast_cluster_scan_interval_seconds",
        "Interval between checks of the health, which grows with the logs, and the ledgers that are open or have a problem"
    );
}

/// Registers the help texts of the gauges about this process.
fn describe_process() {
    describe_gauge!("inkfast_build_info", "Always 1, with the label version");
    describe_gauge!(
        "inkfast_backup_age_seconds",
        "Age of the newest backup in a member's --backup-dir, or of the process if there is none"
    );
    describe_gauge!("inkfast_backup_interval_seconds", "The member's --backup-interval");
    describe_gauge!("inkfast_ready", "1 if /readyz responds with 200, else 0");
    describe_gauge!(
        "inkfast_certificate_end_timestamp_seconds",
        "Expiry of the daemon's certificate, in Unix time"
    );
    describe_gauge!(
        "inkfast_certificate_renewal_timestamp_seconds",
        "When the daemon's certificate is due for renewal, in Unix time"
    );
    describe_gauge!(
        "inkfast_certificate_rejected",
        "1 while the daemon refuses the certificate files on disk and keeps its previous certificate"
    );
    describe_gauge!(
        "inkfast_suspended_seconds",
        "Total time for which the process was suspended or starved of CPU"
    );
}
