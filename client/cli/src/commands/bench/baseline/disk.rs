//! Measures the disk with the access pattern of a bookie's journal.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use inkfast_bookie::journal::{
    self, Append, Appender, Completions, JOURNAL_FILE_BYTES_MAX, JournalSettings,
};
use inkfast_disk::{Disk, Executor, OsDisk};
use serde::Serialize;
use tempfile::TempDir;
use uuid::Uuid;

use super::super::{Latencies, Quantiles};
use crate::error::CommandError;

/// Payloads whose records take 4 and 256 KiB in the journal: header and padding fill the last block.
const SMALL_BYTES: usize = 4000;
const LARGE_BYTES: usize = (256 << 10) - 96;
/// The size of each read.
const READ_BYTES: usize = 1 << 20;

/// The field names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct DiskFigures {
    /// Appends to a bookie's journal, each durable before the next starts.
    pub(super) append_4_kib_us: Quantiles,
    pub(super) append_256_kib_us: Quantiles,
    /// Sequential reads of the records just written, from a cold page cache on Linux.
    pub(super) disk_read_megabytes_per_second: f64,
}

/// Measures the file system of an existing directory, in a temporary directory inside it.
pub(super) async fn measure(dir: &Path, duration: Duration) -> Result<DiskFigures, CommandError> {
    measure_in(dir, duration).await.map_err(|error| {
        CommandError::Failed(format!("cannot measure the disk of {}: {error}", dir.display()))
    })
}

/// Creates a temporary journal, appends small and then large records to it, and reads its files.
async fn measure_in(
    dir: &Path,
    duration: Duration,
) -> Result<DiskFigures, Box<dyn Error + Send + Sync>> {
    let temporary = TempDir::with_prefix_in("inkfast-baseline-", dir)?;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk::open(temporary.path())?);
    let journal_disk = Arc::clone(&disk);
    let opening = Executor::Threads.run(move || {
        let settings =
            JournalSettings { journal: Uuid::new_v4(), file_bytes_max: JOURNAL_FILE_BYTES_MAX };
        journal::create(&*journal_disk, settings.journal)?;
        // A new journal has no records to replay, so it needs no start position, and the visitor does nothing.
        journal::open(journal_disk, settings, None, &mut |_, _, _| Ok(()))
    });
    let (journal, ..) = opening.await?;

    let (appender, mut completions) = journal.start(Executor::Threads);
    let append_4_kib_us = append(&appender, &mut completions, SMALL_BYTES, duration).await?;
    let append_256_kib_us = append(&appender, &mut completions, LARGE_BYTES, duration).await?;

    // The journal must close before its directory is removed. Dropping the appender closes it, which ends the loop.
    drop(appender);
    while completions.next().await?.is_some() {}

    let disk_read_megabytes_per_second =
        Executor::Threads.run(move || read(&*disk, duration)).await? / 1e6;
    Ok(DiskFigures { append_4_kib_us, append_256_kib_us, disk_read_megabytes_per_second })
}

/// Appends one record at a time for `duration`, and returns the quantiles of the time until each was durable.
async fn append(
    appender: &Appender<()>,
    completions: &mut Completions<()>,
    payload_bytes: usize,
    duration: Duration,
) -> Result<Quantiles, journal::JournalFailed> {
    let payload = Bytes::from(vec![b'x'; payload_bytes]);
    let mut latencies = Latencies::default();
    let start = Instant::now();
    while start.elapsed() < duration {
        let append_start = Instant::now();
        appender.ready().await?;
        // Any kind will do, because the journal does not interpret it. A single append in flight needs no token.
        appender.push(Append { kind: 1, payloads: [payload.clone()].into(), token: () });
        completions.next().await?;
        latencies.record_since(append_start);
    }
    Ok(latencies.quantiles())
}

/// Reads the journal once, or until the time is up. Returns bytes per second. Blocks.
fn read(disk: &dyn Disk, duration: Duration) -> io::Result<f64> {
    let mut buffer = vec![0; READ_BYTES];
    let mut bytes_read = 0;
    let files = disk.list()?.iter().map(|name| disk.open(name)).collect::<io::Result<Vec<_>>>()?;
    for file in &files {
        // Without direct I/O, the appends have filled the page cache. Evicting the file makes the reads hit the disk.
        file.forget(0, file.len_bytes()?);
    }

    let start = Instant::now();
    for file in files {
        let file_bytes = file.len_bytes()?;
        for offset in (0..file_bytes).step_by(READ_BYTES) {
            let length = READ_BYTES.min(usize::try_from(file_bytes - offset).unwrap_or(READ_BYTES));
            file.read_at(offset, &mut buffer[..length])?;
            bytes_read += length;
            if start.elapsed() > duration {
                return Ok(bytes_read as f64 / start.elapsed().as_secs_f64());
            }
        }
    }
    Ok(bytes_read as f64 / start.elapsed().as_secs_f64())
}
