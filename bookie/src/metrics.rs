//! The bookie's metrics, per data directory.
//!
//! The `metrics` crate passes the values to the process's recorder, if one is installed. Gauges are set every few
//! seconds even if they have not changed, because the daemon exports only recent values.

use std::collections::BTreeSet;
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use inkfast_disk::Space;
use inkfast_protocol::Run;
use inkfast_protocol::messages::{DirectoryLoad, Load};
use metrics::{
    Counter, Gauge, Histogram, NoopRecorder, Unit, counter, describe_counter, describe_gauge,
    describe_histogram, gauge, histogram, with_local_recorder,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::Error;

use latencies::Latencies;

mod latencies;

/// The label `directory` of directories that belong to the bookie, but are not in its configuration.
const UNSPECIFIED_DIRECTORY: &str = "(not specified)";
/// How often the gauges of unavailable directories are set.
const UNAVAILABLE_INTERVAL: Duration = Duration::from_secs(1);

/// The metrics of one data directory. Clones are the same metrics.
#[derive(Clone)]
pub(crate) struct DirectoryMetrics {
    load: Arc<LoadCounts>,
    /// The path, and the state that was last published.
    state: Arc<Mutex<DirectoryLoad>>,
    add_latencies: Arc<Latencies>,
    journal_latencies: Arc<Latencies>,
    added_entries: Counter,
    added_bytes: Counter,
    add_seconds: Histogram,
    pub(crate) journal_write_seconds: Histogram,
    read_entries: Counter,
    read_bytes: Counter,
    pub(crate) read_seconds: Histogram,
    waiting_bytes: Gauge,
    corrupt_entries: Gauge,
    free_bytes: Gauge,
    capacity_bytes: Gauge,
    reclaimable_bytes: Gauge,
    writable: Gauge,
}

/// The counters that clients can request, even without a recorder.
#[derive(Default)]
struct LoadCounts {
    added_entries: AtomicU64,
    added_bytes: AtomicU64,
    adds: AtomicU64,
    add_micros: AtomicU64,
    read_bytes: AtomicU64,
}

/// The gauges of a directory, which are published every second.
pub(crate) struct DirectoryState {
    pub(crate) waiting_bytes: usize,
    pub(crate) corrupt_entries: u64,
    /// None if the space could not be measured lately.
    pub(crate) space: Option<Space>,
    pub(crate) reclaimable_bytes: u64,
    pub(crate) is_writable: bool,
}

impl DirectoryMetrics {
    /// Registers the metrics of a directory, with its path as their label.
    pub(crate) fn new(directory: &Path) -> Self {
        describe();
        let path = directory.display().to_string();
        let labels = [("directory", path.clone())];
        // `Latencies` wraps an exported histogram, and also keeps counts for the load reports that clients request.
        let add_latencies = Latencies::new(histogram!("inkfast_bookie_add_seconds", &labels));
        let journal_latencies =
            Latencies::new(histogram!("inkfast_bookie_journal_write_seconds", &labels));
        Self {
            load: Arc::default(),
            state: Arc::new(Mutex::new(DirectoryLoad { path, ..DirectoryLoad::default() })),
            added_entries: counter!("inkfast_bookie_added_entries_total", &labels),
            added_bytes: counter!("inkfast_bookie_added_bytes_total", &labels),
            add_seconds: Histogram::from_arc(Arc::<Latencies>::clone(&add_latencies)),
            journal_write_seconds: Histogram::from_arc(Arc::<Latencies>::clone(&journal_latencies)),
            add_latencies,
            journal_latencies,
            read_entries: counter!("inkfast_bookie_read_entries_total", &labels),
            read_bytes: counter!("inkfast_bookie_read_bytes_total", &labels),
            read_seconds: histogram!("inkfast_bookie_read_seconds", &labels),
            waiting_bytes: gauge!("inkfast_bookie_waiting_bytes", &labels),
            corrupt_entries: gauge!("inkfast_bookie_damaged_entries", &labels),
            free_bytes: gauge!("inkfast_bookie_free_bytes", &labels),
            capacity_bytes: gauge!("inkfast_bookie_capacity_bytes", &labels),
            reclaimable_bytes: gauge!("inkfast_bookie_reclaimable_bytes", &labels),
            writable: gauge!("inkfast_bookie_writable", &labels),
        }
    }

    /// Exports nothing: for stores that no bookie serves.
    pub(crate) fn none() -> Self {
        with_local_recorder(&NoopRecorder, || Self::new(Path::new("")))
    }

    /// Counts entries of clients, with the size that they have when they are read.
    pub(crate) fn count_added<'a>(&self, runs: impl Iterator<Item = &'a Run>) {
        let sizes = runs.map(|run| (run.count(), run.unpacked_bytes()));
        let (entries, bytes) = count(&self.added_entries, &self.added_bytes, sizes);
        self.load.added_entries.fetch_add(entries, Relaxed);
        self.load.added_bytes.fetch_add(bytes, Relaxed);
    }

    /// Measures an add until this is dropped.
    pub(crate) fn start_add(&self) -> AddTimer {
        let timer = Timer::start(&self.add_seconds);
        AddTimer { load: Arc::clone(&self.load), timer }
    }

    /// Counts entries that were read for clients, by their lengths.
    pub(crate) fn count_read(&self, parts: impl Iterator<Item = (u16, usize)>) {
        let (_, bytes) = count(&self.read_entries, &self.read_bytes, parts);
        self.load.read_bytes.fetch_add(bytes, Relaxed);
    }

    /// Adds the counters and the state of this directory to a bookie's load report.
    pub(crate) fn add_load(&self, load: &mut Load) {
        load.added_entries += self.load.added_entries.load(Relaxed);
        load.added_bytes += self.load.added_bytes.load(Relaxed);
        load.adds += self.load.adds.load(Relaxed);
        load.add_micros += self.load.add_micros.load(Relaxed);
        load.read_bytes += self.load.read_bytes.load(Relaxed);
        load.directories.push(DirectoryLoad {
            add_histogram: self.add_latencies.counts(),
            journal_histogram: self.journal_latencies.counts(),
            ..self.state.lock().clone()
        });
    }

    /// Sets the gauges, and keeps the state for load reports. If the disk space is unknown, its gauges are not set.
    pub(crate) fn publish(&self, state: &DirectoryState) {
        self.waiting_bytes.set(state.waiting_bytes as f64);
        self.corrupt_entries.set(state.corrupt_entries as f64);
        if let Some(space) = state.space {
            self.free_bytes.set(space.free_bytes as f64);
            self.capacity_bytes.set(space.capacity_bytes as f64);
        }
        self.reclaimable_bytes.set(state.reclaimable_bytes as f64);
        self.writable.set(f64::from(u8::from(state.is_writable)));

        let mut published = self.state.lock();
        published.capacity_bytes = state.space.map(|space| space.capacity_bytes);
        published.free_bytes = state.space.map(|space| space.free_bytes);
        published.is_writable = state.is_writable;
    }
}

/// The directories of a bookie that could not be opened, by their labels.
pub(crate) struct UnavailableDirectories(BTreeSet<String>);

impl UnavailableDirectories {
    /// Finds the directories in the errors.
    pub(crate) fn new(errors: &[Error]) -> Self {
        let label = |error: &Error| match error {
            Error::Directory { dir, .. } => Some(dir.display().to_string()),
            _ => None,
        };
        let mut labels: BTreeSet<_> = errors.iter().filter_map(label).collect();
        // No error has the path of an unavailable directory, so we report it under a placeholder.
        if labels.is_empty() && !errors.is_empty() {
            labels.insert(UNSPECIFIED_DIRECTORY.to_owned());
        }
        Self(labels)
    }

    /// Reports the directories as not writable, until it is dropped.
    pub(crate) async fn publish(self) {
        while !self.0.is_empty() {
            for label in &self.0 {
                gauge!("inkfast_bookie_writable", "directory" => label.clone()).set(0.0);
            }
            sleep(UNAVAILABLE_INTERVAL).await;
        }
        pending().await
    }
}

/// Adds pairs of an entry count and a size to the two counters. Returns the totals of entries and of bytes.
fn count(
    entry_counter: &Counter,
    byte_counter: &Counter,
    sizes: impl Iterator<Item = (u16, usize)>,
) -> (u64, u64) {
    let mut total_entries = 0;
    let mut total_bytes = 0;
    for (part_entries, part_bytes) in sizes {
        total_entries += u64::from(part_entries);
        total_bytes += part_bytes as u64;
    }
    entry_counter.increment(total_entries);
    byte_counter.increment(total_bytes);
    (total_entries, total_bytes)
}

/// Records the time of an add.
pub(crate) struct AddTimer {
    load: Arc<LoadCounts>,
    timer: Timer,
}

impl Drop for AddTimer {
    fn drop(&mut self) {
        let micros = self.timer.since.elapsed().as_micros();
        self.load.add_micros.fetch_add(u64::try_from(micros).unwrap_or(u64::MAX), Relaxed);
        self.load.adds.fetch_add(1, Relaxed);
    }
}

/// Records the time from its creation until it is dropped.
pub(crate) struct Timer {
    histogram: Histogram,
    since: Instant,
}

impl Timer {
    pub(crate) fn start(histogram: &Histogram) -> Self {
        Self { histogram: histogram.clone(), since: Instant::now() }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        self.histogram.record(self.since.elapsed());
    }
}

/// Registers the help text and the unit of each metric with the recorder.
fn describe() {
    describe_counter!("inkfast_bookie_added_entries_total", "Entries received from clients");
    describe_counter!(
        "inkfast_bookie_added_bytes_total",
        Unit::Bytes,
        "Bytes of entries received from clients"
    );
    describe_histogram!(
        "inkfast_bookie_add_seconds",
        Unit::Seconds,
        "Write latency, from the arrival of entries to their acknowledgement"
    );
    describe_histogram!(
        "inkfast_bookie_journal_write_seconds",
        Unit::Seconds,
        "Time to write and fsync one journal batch"
    );
    describe_counter!("inkfast_bookie_read_entries_total", "Entries read for clients");
    describe_counter!(
        "inkfast_bookie_read_bytes_total",
        Unit::Bytes,
        "Bytes of entries read for clients"
    );
    describe_histogram!(
        "inkfast_bookie_read_seconds",
        Unit::Seconds,
        "Read latency for one batch of entries, of up to about 1 MiB"
    );
    describe_gauge!(
        "inkfast_bookie_waiting_bytes",
        Unit::Bytes,
        "Memory budget in use by entries that are not acknowledged yet"
    );
    describe_gauge!("inkfast_bookie_damaged_entries", "Corrupt entries that are not repaired yet");
    describe_gauge!(
        "inkfast_bookie_logs_held_by_cursors",
        "Logs with expired records that a cursor has not passed. Only the bookie that enforces retention counts them"
    );
    describe_counter!(
        "inkfast_bookie_move_conflicts_total",
        "Moves to this bookie whose publication failed because the metadata had changed. They are retried"
    );
    describe_gauge!("inkfast_bookie_free_bytes", Unit::Bytes, "Free space on the file system");
    describe_gauge!("inkfast_bookie_capacity_bytes", Unit::Bytes, "Capacity of the file system");
    describe_gauge!(
        "inkfast_bookie_reclaimable_bytes",
        Unit::Bytes,
        "Space of deleted or moved entries and of padding that compaction could free"
    );
    describe_gauge!(
        "inkfast_bookie_writable",
        "1 if the directory is usable and has enough free space, else 0"
    );
}
