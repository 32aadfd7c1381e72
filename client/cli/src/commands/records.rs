//! What the commands that read records have in common: their range and their output.

use std::io::{self, BufWriter, StdoutLock, Write};

use futures::{FutureExt, Stream, StreamExt};
use inkfast::{Log, LogInfo, Record, Records};

use crate::error::CommandError;
use crate::output::to_unix_ms;
use crate::views::record::RecordView;

/// The capacity of a pipe.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, clap::Args)]
pub(crate) struct FormatArgs {
    /// Prints the position, epoch and timestamp before each record
    ///
    /// The timestamp is the Unix time in milliseconds.
    #[arg(long, conflicts_with = "json")]
    headers: bool,
    #[command(flatten)]
    json: JsonLines,
    /// Unpacks the records of a batch writer, and prints one command per line
    ///
    /// Headers and JSON objects also have the command's index in the record.
    #[arg(long)]
    commands: bool,
}

/// The two ways to ask for one JSON object per line.
#[derive(Clone, Copy, clap::Args)]
pub(crate) struct JsonLines {
    /// The output format
    ///
    /// With json, each record is one object on a line. It has the record's position or id, its time, and its payload as
    /// text, or as base64 if that is not UTF-8.
    #[arg(short = 'o', long, value_enum, value_name = "FORMAT", default_value_t = LineFormat::Raw)]
    output: LineFormat,
    /// The same as -o json
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum LineFormat {
    /// The payloads, byte for byte
    Raw,
    /// One JSON object per line
    Json,
}

impl JsonLines {
    pub(crate) fn is_set(self) -> bool {
        self.json || self.output == LineFormat::Json
    }
}

pub(crate) struct Printer {
    output: BufWriter<StdoutLock<'static>>,
    format: FormatArgs,
}

impl Printer {
    pub(crate) fn new(&format: &FormatArgs) -> Self {
        Self { output: BufWriter::with_capacity(BUFFER_BYTES, io::stdout().lock()), format }
    }

    /// Prints a record. With `--commands`, prints each command that a batch writer has packed into it on its own line.
    pub(crate) fn print(&mut self, record: &Record) -> Result<(), CommandError> {
        if !self.format.commands {
            return Ok(self.print_payload(record, None, &record.bytes)?);
        }

        for (index, command) in record.commands()?.iter().enumerate() {
            self.print_payload(record, Some(index), command)?;
            // `print_payload` ends the line only for JSON.
            if !self.format.json.is_set() && !command.ends_with(b"\n") {
                self.output.write_all(b"\n")?;
            }
        }
        Ok(())
    }

    /// Prints `bytes`, which are the whole record, or else its command with the number `index`.
    fn print_payload(
        &mut self,
        record: &Record,
        index: Option<usize>,
        bytes: &[u8],
    ) -> io::Result<()> {
        if self.format.json.is_set() {
            serde_json::to_writer(&mut self.output, &RecordView::of(record, index, bytes))?;
            return self.output.write_all(b"\n");
        }

        if self.format.headers {
            let Record { position, epoch, .. } = record;
            write!(self.output, "{position}\t{epoch}\t{}\t", to_unix_ms(record.time))?;
            if let Some(index) = index {
                write!(self.output, "{index}\t")?;
            }
        }
        self.output.write_all(bytes)
    }

    /// Prints the last records of a log, up to the end in `info`. Adds the gaps among them to `omissions`.
    pub(super) async fn print_last(
        &mut self,
        log: &Log,
        info: &LogInfo,
        count: u64,
        omissions: &mut Vec<String>,
    ) -> Result<(), CommandError> {
        let positions = &info.positions;
        let mut ranges = positions.last(count).into_iter().peekable();
        while let Some(range) = ranges.next() {
            // Each range has consecutive records. After 5..8, a next range of 20..22 means a gap from 8 to 20.
            let gap_start = range.end;
            let gap_end = ranges.peek().map_or(positions.end, |next| next.start);
            self.print_all(log.read(range)).await?;
            if gap_start < gap_end {
                let lost = inkfast::Error::Lost {
                    log: log.name().to_owned(),
                    from: gap_start,
                    to: gap_end,
                };
                omissions.push(lost.to_string());
            }
        }
        Ok(())
    }

    /// Prints records until there are no more.
    pub(super) async fn print_all(&mut self, mut records: Records) -> Result<(), CommandError> {
        while let Some(record) = next_or_flush(&mut records, &mut self.output).await? {
            self.print(&record?)?;
        }
        Ok(self.flush()?)
    }

    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Returns the next item. Flushes the output only if none is ready, so that a fast stream is printed in batches.
pub(super) async fn next_or_flush<T>(
    items: &mut (impl Stream<Item = T> + Unpin),
    output: &mut impl Write,
) -> io::Result<Option<T>> {
    if let Some(ready) = items.next().now_or_never() {
        return Ok(ready);
    }
    output.flush()?;
    Ok(items.next().await)
}

/// Rejects a first position after the last one.
pub(crate) fn check_range(from: Option<u64>, to: Option<u64>) -> Result<(), CommandError> {
    if let Some(from) = from
        && let Some(to) = to
        && from > to
    {
        return Err(CommandError::Usage(format!(
            "--from {from} is greater than --to {to}: swap them"
        )));
    }
    Ok(())
}
