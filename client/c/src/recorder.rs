//! The global recorder. A forked child cannot replace it, so it forwards to the metrics of the current process.

use std::sync::Arc;

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, NoopRecorder, Recorder,
    SharedString, Unit,
};

use crate::metrics::Metrics;
use crate::process::process;

struct OfProcess;

struct Both([Histogram; 2]);

/// Records the metrics of the clients that connect from now on.
pub(crate) fn enable() -> &'static Metrics {
    // This library has its own copy of the global recorder, so it fails only if it was done before.
    let _ = metrics::set_global_recorder(OfProcess);
    process().metrics.get_or_init(Metrics::new)
}

fn summaries() -> &'static dyn Recorder {
    process().metrics.get().map_or(&NoopRecorder, |metrics| &metrics.summaries)
}

impl Recorder for OfProcess {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        summaries().describe_counter(key, unit, text);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        summaries().describe_gauge(key, unit, text);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, text: SharedString) {
        summaries().describe_histogram(key, unit, text);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        summaries().register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        summaries().register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let Some(metrics) = process().metrics.get() else { return Histogram::noop() };
        let summary = metrics.summaries.register_histogram(key, metadata);
        let histogram = metrics.histograms.register_histogram(key, metadata);
        Histogram::from_arc(Arc::new(Both([summary, histogram])))
    }
}

impl HistogramFn for Both {
    fn record(&self, value: f64) {
        for histogram in &self.0 {
            histogram.record(value);
        }
    }
}
