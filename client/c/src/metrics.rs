//! The metrics of all clients of the process.

use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusRecorder};

/// How often the samples are folded into their distributions.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// A latency has both quantiles and buckets, and a recorder computes only one of these.
pub(crate) struct Metrics {
    pub(crate) summaries: PrometheusRecorder,
    pub(crate) histograms: PrometheusRecorder,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        let histograms = PrometheusBuilder::new().set_buckets(&inkfast::LATENCY_BUCKETS);
        Self {
            summaries: PrometheusBuilder::new().build_recorder(),
            histograms: histograms.expect("there are buckets").build_recorder(),
        }
    }

    pub(crate) fn render(&self) -> String {
        let histograms = self.histograms.handle().render();
        let buckets = histograms.split_inclusive('\n').filter(|line| line.contains("_bucket{"));
        self.summaries.handle().render() + &buckets.collect::<String>()
    }

    pub(crate) async fn keep_up(&self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.summaries.handle().run_upkeep();
            self.histograms.handle().run_upkeep();
        }
    }
}
