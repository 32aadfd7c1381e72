//! Gauges that expire. A gauge is exported only if it was set recently, so a task that hangs, or cannot read its
//! source, never leaves a stale value behind.
//!
//! The exporter's idle timeout is no substitute: a gauge that it has removed stays removed for those who hold its
//! handle.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use metrics::{Gauge, GaugeFn, Key, KeyName, Level, Metadata, Recorder, SharedString};
use metrics_exporter_prometheus::PrometheusBuilder;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a value is exported. Every gauge must be set more often, even if it has not changed.
const AGE_MAX: Duration = Duration::from_secs(30);

/// The gauges of the process.
#[derive(Default)]
pub(super) struct Gauges {
    help: Mutex<HashMap<KeyName, SharedString>>,
    values: Mutex<HashMap<Key, Arc<Value>>>,
}

/// The last value of a gauge, and when it was set.
#[derive(Default)]
struct Value(Mutex<Option<(f64, Instant)>>);

impl Gauges {
    pub(super) fn describe(&self, name: KeyName, help: SharedString) {
        self.help.lock().insert(name, help);
    }

    pub(super) fn register(&self, key: &Key) -> Gauge {
        Gauge::from_arc(Arc::<Value>::clone(self.values.lock().entry(key.clone()).or_default()))
    }

    /// Returns the recent values in the text format of Prometheus.
    pub(super) fn render(&self) -> String {
        // A temporary recorder does the formatting. It gets only the values that have not expired.
        let recorder = PrometheusBuilder::new().build_recorder();
        for (name, help) in &*self.help.lock() {
            recorder.describe_gauge(name.clone(), None, help.clone());
        }

        // `register_gauge` requires this argument, which does not appear in the output.
        let metadata = Metadata::new(module_path!(), Level::INFO, None);
        for (key, value) in &*self.values.lock() {
            if let Some(value) = value.recent() {
                recorder.register_gauge(key, &metadata).set(value);
            }
        }
        recorder.handle().render()
    }
}

impl Value {
    fn recent(&self) -> Option<f64> {
        self.0.lock().filter(|(_, set_at)| set_at.elapsed() <= AGE_MAX).map(|(value, _)| value)
    }
}

impl GaugeFn for Value {
    fn increment(&self, by: f64) {
        let mut last = self.0.lock();
        *last = Some((last.map_or(0.0, |(value, _)| value) + by, Instant::now()));
    }

    fn decrement(&self, by: f64) {
        self.increment(-by);
    }

    fn set(&self, value: f64) {
        *self.0.lock() = Some((value, Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_gauge_is_exported_only_while_it_is_refreshed() {
        let gauges = Gauges::default();
        gauges.describe("frozen".into(), "Its help".into());
        let [frozen, refreshed] =
            ["frozen", "refreshed"].map(|name| gauges.register(&Key::from_name(name)));
        assert_eq!(gauges.render(), "");
        frozen.set(1.0);
        refreshed.set(2.0);
        advance(AGE_MAX).await;
        assert!(
            gauges.render().contains("# HELP frozen Its help\n# TYPE frozen gauge\nfrozen 1\n")
        );
        refreshed.increment(0.0);
        advance(Duration::from_secs(1)).await;
        assert_eq!(gauges.render().trim_end(), "# TYPE refreshed gauge\nrefreshed 2");
        frozen.set(3.0);
        assert!(gauges.render().contains("\nfrozen 3\n"));
    }
}
