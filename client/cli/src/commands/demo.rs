//! `inkfast demo`: takes over a log after its writer is lost.

use std::fmt::{Arguments, Write as _};
use std::path::{Path, PathBuf};
use std::time::Instant;

use futures::FutureExt;
use inkfast::{Log, PAYLOAD_BYTES_MAX, Record, Records};
use inkfast_testing::{BOOKIES_DEFAULT, Cluster};
use tokio::fs::File;

use crate::error::CommandError;
use crate::input::InputEntries;
use crate::output::print_line;

mod console;
mod workload;

const LOG: &str = "demo";
const SAMPLE_LINES: u64 = 10_000;

#[derive(clap::Args)]
pub(crate) struct DemoArgs {
    /// The file to write [default: a generated sample]
    file: Option<PathBuf>,
    /// Runs a cluster with busy logs and a web console until Ctrl-C, and keeps killing and restarting a bookie and
    /// a writer
    #[arg(long, conflicts_with = "file")]
    console: bool,
    /// The address of that console
    #[arg(long, value_name = "ADDR", requires = "console", default_value = "127.0.0.1:0")]
    http: String,
}

impl DemoArgs {
    pub(crate) async fn run(self) -> Result<(), CommandError> {
        if self.console {
            return console::run(self.http).await;
        }
        if let Some(file) = &self.file {
            // The file is opened only to report a bad one before the cluster starts.
            open(file).await?;
        }
        let since = Instant::now();
        let cluster = Cluster::start(BOOKIES_DEFAULT).await?;
        print_step(since, format_args!("started a metastore and {BOOKIES_DEFAULT} bookies"))?;
        let result = self.show_takeover(&cluster).await;
        cluster.stop().await;
        result
    }

    /// Writes the file to a log, abandons the writer, takes the log over, and checks that no confirmed record is lost.
    async fn show_takeover(self, cluster: &Cluster) -> Result<(), CommandError> {
        let file = match self.file {
            Some(file) => file,
            None => make_sample(cluster.dir())?,
        };
        let confirmed = write_without_closing(&cluster.client().await?.log(LOG), &file).await?;

        let since = Instant::now();
        let log = cluster.client().await?.log(LOG);
        let writer = log.take_over().await?;
        let log_end = writer.ensure_linearizable().await?;
        print_step(
            since,
            format_args!("took over the log with another client: {log_end} records"),
        )?;

        let since = Instant::now();
        let records_read = compare(log.read(..), &file).await?;
        // The takeover may keep unconfirmed records too, so the log may be longer than what was confirmed.
        if records_read != log_end || log_end < confirmed {
            let message =
                format!("{confirmed} records were confirmed, but {records_read} were read");
            return Err(CommandError::Failed(message));
        }
        print_step(since, format_args!("read {records_read} records: identical to the file"))?;
        Ok(print_line(
            "No confirmed record was lost, although the first writer never closed the \
                       log.",
        )?)
    }
}

/// Writes a file to a log, and drops the writer right after its last append. Returns how many records
/// were confirmed, at least half.
async fn write_without_closing(log: &Log, file: &Path) -> Result<u64, CommandError> {
    let since = Instant::now();
    let writer = log.take_over().await?;
    let mut input = open(file).await?;
    let mut appends = Vec::new();
    let mut bytes = 0;
    while let Some(record) = input.next().await.map_err(|error| unreadable(file, &error))? {
        bytes += record.len();
        appends.push(writer.append(record).await?);
    }
    let records = appends.len();

    // Wait for the first half. Records are confirmed in order, so it is enough to await the last one of them.
    let second_half = appends.split_off(records.div_ceil(2));
    if let Some(last) = appends.pop() {
        last.await?;
    }

    // Count the unconfirmed records, from the last one backwards.
    let mut unconfirmed = 0;
    for append in second_half.into_iter().rev() {
        let is_confirmed = matches!(append.now_or_never(), Some(Ok(_)));
        if is_confirmed {
            break;
        }
        unconfirmed += 1;
    }
    drop(writer);

    print_step(since, format_args!("wrote {}: {records} records, {bytes} bytes", file.display()))?;
    let confirmed = records - unconfirmed;
    print_line(format_args!(
        "{:>12}dropped the writer: {confirmed} records confirmed, {unconfirmed} unconfirmed",
        ""
    ))?;
    Ok(confirmed as u64)
}

/// Compares records with the beginning of a file. Returns their number.
async fn compare(mut records: Records, file: &Path) -> Result<u64, CommandError> {
    let mut file_records = open(file).await?;
    let mut count = 0;
    while let Some(record) = records.next().await {
        let Record { position, bytes, .. } = record?;
        let expected = file_records.next().await.map_err(|error| unreadable(file, &error))?;
        if expected != Some(bytes) {
            let message = format!("record {position} of the log differs from the file");
            return Err(CommandError::Failed(message));
        }
        count += 1;
    }
    Ok(count)
}

/// Opens a file as records: its lines, split where they are longer than a record may be.
async fn open(path: &Path) -> Result<InputEntries<File>, CommandError> {
    let file = File::open(path).await.map_err(|error| unreadable(path, &error))?;
    let metadata = file.metadata().await.map_err(|error| unreadable(path, &error))?;
    // The file is read twice, which a pipe does not allow.
    if !metadata.is_file() {
        let message = format!("{} is not a regular file: choose another", path.display());
        return Err(CommandError::Failed(message));
    }
    Ok(InputEntries::lines(file, PAYLOAD_BYTES_MAX))
}

/// Writes a file of fictitious bank transfers into `dir`, and returns its path.
fn make_sample(dir: &Path) -> Result<PathBuf, CommandError> {
    let since = Instant::now();
    let mut text = String::new();
    for line in 0..SAMPLE_LINES {
        // The constants are arbitrary: they only make the lines look random.
        let cents = line * line % 1_000_003;
        let from = line * 7919 % 9973;
        let to = line * 104_729 % 9967;
        // Writing to a string cannot fail.
        let _ =
            writeln!(text, "transfer {line}: {cents} cents from account {from} to account {to}");
    }

    let path = dir.join("sample.txt");
    std::fs::write(&path, text).map_err(|error| CommandError::unwritable(&path, &error))?;
    print_step(since, format_args!("generated a sample of {SAMPLE_LINES} lines"))?;
    Ok(path)
}

fn unreadable(path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read {}: {error}", path.display()))
}

/// Prints a finished step and its duration.
fn print_step(since: Instant, step: Arguments<'_>) -> Result<(), CommandError> {
    Ok(print_line(format_args!("{:>8.3} s  {step}", since.elapsed().as_secs_f64()))?)
}
