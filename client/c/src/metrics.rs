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

    /// Returns the summaries in the text format of Prometheus, followed by the buckets of the histograms.
    pub(crate) fn render(&self) -> String {
        let mut text = self.summaries.handle().render();
        for line in self.histograms.handle().render().split_inclusive('\n') {
            // Both recorders have each latency. The summary has supplied its name, sum and count, so only the
            // histogram's buckets are kept, as a metric `<name>_bucket` with its own heading.
            match line.strip_prefix("# TYPE ").and_then(|it| it.strip_suffix(" histogram\n")) {
                Some(name) => text += &format!("# HELP {name}_bucket The buckets of {name}\n"),
                None if line.contains("_bucket{") => text += line,
                None => {}
            }
        }
        text
    }

    pub(crate) async fn keep_up(&self) {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            self.summaries.handle().run_upkeep();
            self.histograms.handle().run_upkeep();
        }
    }
}
