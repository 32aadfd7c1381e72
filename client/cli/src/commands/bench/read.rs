//! `inkfast bench read`.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use inkfast::ledger::{EntryId, LedgerId, LedgerReader, LedgerWriter};
use inkfast::{Client, Error};
use inkfast_disk::{evict_from_cache, parse_bytes};
use tokio::task::JoinSet;

use super::schedule::Schedule;
use super::{LoadArgs, Measurement};
use crate::error::CommandError;
use crate::output::note;

/// The default of `--fill`.
const FILL_MIB_DEFAULT: u64 = 64;
/// The maximum number of entries without `--fill`.
const FILL_ENTRIES_MAX: u64 = 65_536;

#[derive(clap::Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    pub(super) load: LoadArgs,
    /// The number of consecutive entries per read, up to the whole ledger
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u64).range(1..))]
    run: u64,
    /// Reads at random positions instead of sequentially
    #[arg(long)]
    random: bool,
    /// Reads this existing ledger and keeps it; can be repeated [default: new ledgers]
    #[arg(long, value_name = "ID", conflicts_with_all = ["ledgers", "fill", "namespace"])]
    pub(super) ledger: Vec<LedgerId>,
    /// The total amount of data to write to the new ledgers or logs first [default: 64, but at most 65536
    /// entries]
    #[arg(long, value_name = "MIB")]
    fill: Option<u64>,
    /// Drops this bookie directory from the page cache before the reads (Linux only); can be
    /// repeated. The bookie may still serve its last 32 MiB from memory
    #[arg(long, value_name = "DIR")]
    drop_caches: Vec<PathBuf>,
    #[command(flatten)]
    pub(super) replay: ReplayArgs,
}

#[derive(clap::Args)]
#[group(multiple = true, requires = "logs")]
#[group(conflicts_with_all = ["ledgers", "ledger", "namespace", "run", "random", "rate", "seconds"])]
pub(crate) struct ReplayArgs {
    /// Writes this many new logs together, and then replays each once, as many at a time as `--window` allows.
    /// Latency is per log
    #[arg(long, value_name = "N")]
    pub(super) logs: Option<usize>,
    /// Replays only this many of the logs [default: all]
    #[arg(long, value_name = "N")]
    pub(super) replayed: Option<usize>,
    /// Makes one record in this many 1 MiB large, like the snapshots in a write-ahead log
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    pub(super) large_every: Option<u64>,
    /// Rolls the logs at this size of a segment
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    pub(super) segment_bytes: Option<u64>,
    /// Appends this many records per second to another log during the replay, one at a time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) append_rate: Option<u32>,
}

/// A ledger to read, and its number of entries.
type FilledLedger = (LedgerReader, u64);

/// The state that the reading tasks share.
struct Reads {
    ledgers: Vec<FilledLedger>,
    /// The number of entries that an operation reads.
    run: u64,
    is_random: bool,
    schedule: Schedule,
    /// The number of operations that were started.
    started: AtomicU64,
}

impl ReadArgs {
    /// Fills new ledgers, closes them, and measures reads of them.
    pub(super) async fn measure_new(
        &self,
        client: &Client,
        writers: Vec<LedgerWriter>,
    ) -> Result<Measurement, CommandError> {
        let entries_per_ledger = self.entries_each(self.load.entry_bytes as u64, writers.len());
        let payload = Bytes::from(vec![b'x'; self.load.entry_bytes]);
        let filling =
            writers.into_iter().map(|writer| fill(client, writer, entries_per_ledger, &payload));
        let readers = try_join_all(filling).await?.into_iter();
        self.measure(readers.map(|reader| (reader, entries_per_ledger)).collect()).await
    }

    /// Returns how many entries of this size each of some new ledgers or logs gets.
    pub(super) fn entries_each(&self, entry_bytes: u64, ledgers: usize) -> u64 {
        let entries = (self.fill.unwrap_or(FILL_MIB_DEFAULT) << 20) / entry_bytes.max(1);
        let entries_max = if self.fill.is_some() { u64::MAX } else { FILL_ENTRIES_MAX };
        (entries.min(entries_max) / ledgers as u64).max(1)
    }

    pub(super) fn drop_caches(&self) -> Result<(), CommandError> {
        for dir in &self.drop_caches {
            drop_caches(dir)?;
        }
        Ok(())
    }

    /// Measures reads of the ledgers given by `--ledger`.
    pub(super) async fn measure_existing(
        &self,
        client: &Client,
    ) -> Result<Measurement, CommandError> {
        let mut ledgers = Vec::new();
        for id in &self.ledger {
            let reader = client.open_ledger(*id).await?;
            let Some(last) = reader.last_add_confirmed().await? else {
                let message = format!("ledger {id} has no entries: choose another ledger");
                return Err(CommandError::Failed(message));
            };
            // Entries are numbered from 0.
            let entry_count = last.get() + 1;
            ledgers.push((reader, entry_count));
        }
        self.measure(ledgers).await
    }

    /// Reads the ledgers with `--window` tasks, each of which has one read in flight.
    async fn measure(&self, ledgers: Vec<FilledLedger>) -> Result<Measurement, CommandError> {
        self.drop_caches()?;

        let start = Instant::now();
        let schedule = Schedule::start(self.load.duration(), self.load.rate);
        let started = AtomicU64::new(0);
        let reads =
            Arc::new(Reads { ledgers, run: self.run, is_random: self.random, schedule, started });
        let mut tasks = JoinSet::new();
        for _ in 0..self.load.window {
            tasks.spawn(Arc::clone(&reads).run());
        }

        let mut totals = Measurement::default();
        while let Some(result) = tasks.join_next().await {
            let measured = result.map_err(|error| CommandError::Failed(error.to_string()))?;
            totals.add(&measured?);
        }
        Ok(Measurement { elapsed: start.elapsed(), ..totals })
    }
}

impl Reads {
    /// Reads ranges of `--run` consecutive entries, one at a time, until the measurement is over.
    async fn run(self: Arc<Self>) -> Result<Measurement, Error> {
        let mut totals = Measurement::default();
        while let Some(due_at) = self.schedule.next().await {
            // All tasks together read the ledgers in turn. With two ledgers A and B of 25 entries and `--run 10`, the
            // operations read A 0-9, B 0-9, A 10-19, B 10-19, and then A 0-9 again.
            let operation = self.started.fetch_add(1, Ordering::Relaxed);
            let ledger_count = self.ledgers.len() as u64;
            let ledger_index = usize::try_from(operation % ledger_count).unwrap_or(0);
            let (reader, entry_count) = &self.ledgers[ledger_index];
            let range_length = self.run.min(*entry_count);
            let turn = if self.is_random { fastrand::u64(..) } else { operation / ledger_count };
            let ranges_in_ledger = entry_count / range_length;
            let first_entry = (turn % ranges_in_ledger) * range_length;

            let range = EntryId::new(first_entry)..=EntryId::new(first_entry + range_length - 1);
            let mut read = Box::pin(reader.read(range));
            while let Some(entry) = read.try_next().await? {
                totals.entries += 1;
                totals.bytes += entry.payload().len() as u64;
            }
            totals.latencies.record_since(due_at);
        }
        Ok(totals)
    }
}

/// Writes a ledger, closes it, and opens it for reading.
async fn fill(
    client: &Client,
    writer: LedgerWriter,
    entries: u64,
    payload: &Bytes,
) -> Result<LedgerReader, Error> {
    for _ in 0..entries {
        // The flush below waits for the confirmations.
        drop(writer.append(payload.clone()).await?);
    }
    writer.flush().await?;
    let ledger = writer.id();
    writer.close().await?;
    client.open_ledger(ledger).await
}

/// Asks the kernel to drop the files of a directory from its page cache, and reports it.
fn drop_caches(dir: &Path) -> Result<(), CommandError> {
    let drop_files = || {
        let mut files = 0;
        let mut bytes = 0;
        for entry in dir.read_dir()? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_file() {
                evict_from_cache(&File::open(entry.path())?)?;
                files += 1;
                bytes += metadata.len();
            }
        }
        Ok((files, bytes))
    };

    let (files, bytes): (u64, u64) = drop_files().map_err(|error: io::Error| {
        CommandError::Failed(format!("cannot drop {} from the page cache: {error}", dir.display()))
    })?;
    note(format_args!(
        "dropped {files} files of {}, {} MB, from the page cache",
        dir.display(),
        bytes / 1_000_000
    ));
    Ok(())
}
