//! `inkfast log`: commands for named logs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::config::parse_duration;
use inkfast::{Client, Error, Log, Record};

use crate::error::CommandError;
use crate::input::confirm;
use crate::output::{Format, Output, note, print_line};
use print::Printer;
use trim::Before;
use view::{LogOrder, LogView, log_table};

pub(crate) mod print;
mod retain;
mod trim;
pub(crate) mod view;
mod write;

/// How many logs are asked at once for what `list` prints.
const INFOS_MAX: usize = 16;

#[derive(clap::Subcommand)]
pub(crate) enum LogCommand {
    /// Takes over a log and appends standard input, one record per line, including the newline
    ///
    /// Prints `log NAME epoch EPOCH position POSITION` first. Creates the log if it does not exist.
    /// Fails if another writer takes over the log.
    Write(write::WriteArgs),
    /// Prints a log's records, byte for byte
    Read(ReadArgs),
    /// Prints a log's records as they are confirmed, across writer failovers, until interrupted
    Tail(TailArgs),
    /// Deletes the records before a position, in whole segments
    Trim {
        /// The name of the log
        name: String,
        /// The first position to keep, or an age such as 7d to delete older records
        #[arg(long, value_name = "POSITION|AGE", value_parser = trim::parse_before)]
        before: Before,
    },
    /// Sets or prints a log's retention policy, by age or size
    ///
    /// Only whole segments are deleted, and never the last one.
    Retain(retain::RetainArgs),
    /// Lists logs
    List {
        /// The sort order
        #[arg(long, value_enum, default_value_t = LogOrder::Name)]
        sort: LogOrder,
        #[command(flatten)]
        output: Output,
    },
    /// Prints the size and the last writer of a log
    Show {
        /// The name of the log
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Deletes a log and all its records. Prompts for confirmation
    Delete {
        /// The name of the log
        name: String,
        /// Skips the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
}

#[derive(clap::Args)]
pub(crate) struct ReadArgs {
    /// The name of the log
    name: String,
    /// The first position to print [default: the oldest retained record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// The last position to print [default: the last confirmed record]
    #[arg(long, value_name = "M")]
    to: Option<u64>,
    /// The maximum number of records to print
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Args)]
pub(crate) struct TailArgs {
    /// The name of the log
    name: String,
    /// The first position to print [default: the next record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    #[command(flatten)]
    format: FormatArgs,
}

#[derive(clap::Args)]
pub(crate) struct FormatArgs {
    /// Starts this long ago, such as 90s, 5m or 2h. A number without a unit means seconds
    #[arg(long, value_name = "DURATION", value_parser = parse_since, conflicts_with = "from")]
    since: Option<Duration>,
    /// Prints the position, epoch and timestamp (Unix time in milliseconds) before each record
    #[arg(long)]
    headers: bool,
    /// Prints one JSON object per record: position, epoch, time, and the payload as text, or as
    /// base64 if it is not UTF-8
    #[arg(long, conflicts_with = "headers")]
    json: bool,
}

impl LogCommand {
    /// Rejects invalid arguments, before the command connects to the cluster.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Write(write) => write.check(),
            Self::Read(ReadArgs { from: Some(from), to: Some(to), .. }) if from > to => Err(
                CommandError::Usage(format!("--from {from} is greater than --to {to}: swap them")),
            ),
            _ => Ok(()),
        }
    }

    pub(crate) async fn run(self, client: &Client) -> Result<(), CommandError> {
        match self {
            Self::Write(write) => write.run(client).await,
            Self::Read(read) => read.run(client).await,
            Self::Tail(tail) => tail.run(client).await,
            Self::Retain(args) => args.run(client).await,
            Self::Trim { name, before } => before.trim(&client.log(&name)).await,
            Self::List { sort, output } => list(client, sort, &output).await,
            Self::Show { name, output } => {
                let info = client.log(&name).info().await?;
                Ok(output.print(&LogView::new(&name, &info))?)
            }
            Self::Delete { name, yes } => {
                let info = client.log(&name).info().await?;
                let summary = LogView::new(&name, &info).summary();
                confirm(format_args!("{summary}: it will be permanently deleted"), yes)?;
                client.log(&name).delete().await?;
                Ok(print_line(format_args!("log {name} deleted"))?)
            }
        }
    }
}

impl ReadArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let log = client.log(&self.name);
        let from = self.format.first(&log, self.from).await?;
        let to = self.to.unwrap_or(u64::MAX - 1);
        let mut records = match from {
            Some(from) => log.read(from..=to),
            None => log.read(..=to),
        };
        let mut printer = Printer::new(&self.format);
        let mut printed = 0;
        while self.limit.is_none_or(|limit| printed < limit)
            && let Some(record) = records.next().await
        {
            printer.print(&record?)?;
            printed += 1;
        }
        printer.flush()?;
        if printed == 0 && self.limit != Some(0) {
            let end = log.end().await?;
            if from.is_some_and(|from| from > end) {
                note(format_args!("log {} ends before position {end}", self.name));
            }
        }
        Ok(())
    }
}

impl TailArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let log = client.log(&self.name);
        let from = match self.format.first(&log, self.from).await? {
            Some(from) => from,
            None => log.info().await?.end,
        };
        let mut printer = Printer::new(&self.format);
        printer.print_all(log.tail(from)).await
    }
}

impl FormatArgs {
    /// Returns the position to begin with; none if none was given.
    async fn first(&self, log: &Log, from: Option<u64>) -> Result<Option<u64>, Error> {
        let Some(since) = self.since else { return Ok(from) };
        let time = SystemTime::now().checked_sub(since);
        log.position_at(time.unwrap_or(UNIX_EPOCH)).await.map(Some)
    }
}

async fn list(client: &Client, order: LogOrder, output: &Output) -> Result<(), CommandError> {
    let names = client.list_logs().await?;
    let infos = names.into_iter().map(|name| view(client.log(&name)));
    let views: Vec<_> = stream::iter(infos).buffered(INFOS_MAX).try_collect().await?;
    let mut views: Vec<_> = views.into_iter().flatten().collect();
    order.sort(&mut views);
    let text = match output.format {
        Format::Json => serde_json::to_string_pretty(&views).map_err(std::io::Error::from)?,
        Format::Table => log_table(&views),
    };
    Ok(print_line(text)?)
}

/// Returns what is printed of a log; none if it was deleted meanwhile.
async fn view(log: Log) -> Result<Option<LogView>, Error> {
    match log.info().await {
        Ok(info) => Ok(Some(LogView::new(log.name(), &info))),
        Err(Error::LogNotFound(_) | Error::LedgerDeleted(_)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Parses a duration. A number of seconds may be of any size.
fn parse_since(text: &str) -> Result<Duration, String> {
    text.parse().map(Duration::from_secs).or_else(|_| parse_duration(text))
}

/// Returns a record's timestamp as Unix time in milliseconds.
fn time_ms(record: &Record) -> u128 {
    record.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis()
}
