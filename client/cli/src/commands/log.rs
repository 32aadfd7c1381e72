//! `inkfast log`: commands for named logs.

use std::path::Path;
use std::time::{Duration, SystemTime};

use inkfast::{Client, Error, Log};
use inkfast_archive::internal::folder;
use inkfast_catalog::access::Right;
use inkfast_protocol::log::Positions;
use inkfast_text::shell::CommandLine;
use tokio::time::timeout;

use super::archive::ArchiveOption;
use super::omissions::AllowIncomplete;
use super::records::{FormatArgs, Printer, check_range};
use crate::advice::for_advice;
use crate::config::{self, User};
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{Format, Output, note, print_line, records, say_if_long};
use crate::times::{note_time, parse_time};
use crate::views::log::{LogOrder, LogView, all_logs, figure, log_recovery_advice, log_table};
use crate::views::takeovers::TakeoversView;
use cursors::archived_before;
use selection::Filter;

mod cursors;
pub(crate) mod options;
pub(crate) mod properties;
mod restored_times;
mod retain;
mod selection;
mod since;
mod stats;
mod trim;
mod write;

/// How long `delete` waits for the end of a log, which it prints before the prompt.
const END_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(clap::Subcommand)]
pub(crate) enum LogCommand {
    /// Takes over a log and appends standard input, one record per line, including the newline
    ///
    /// Prints `log NAME epoch EPOCH position POSITION` first. Creates the log if it does not exist.
    /// Fails if another writer takes over the log. The options are stored with the log, like those of
    /// `log options`.
    Write(write::WriteArgs),
    /// Prints a log's records, byte for byte
    ///
    /// Does not affect the writer. If the writer has crashed, its last records may be missing until the next takeover:
    /// then the command fails, after it has printed the others.
    Read(ReadArgs),
    /// Prints a log's records as they are confirmed, across writer failovers, until interrupted or the log is sealed
    Tail(TailArgs),
    /// Deletes the records before a position or a time, in whole segments
    ///
    /// Keeps the records that a cursor or the archiver still needs, and says which. Never deletes the current segment:
    /// end that with `roll` first.
    Trim(trim::TrimArgs),
    /// Sets or prints the retention policy of logs, by age or size
    ///
    /// Settings that are not given keep their stored values. Prints the resulting policy and what it deletes now. Prompts
    /// for confirmation if that is any record, or if the policy stops waiting for its archiver or for the cursors.
    Retain(retain::RetainArgs),
    /// Lists the cursors of a log or of all logs with their lag in records, and moves or deletes one
    Cursors(cursors::CursorsArgs),
    /// Ends a log's current segment, so that it can be trimmed. Does not fence a live writer
    ///
    /// If the writer has crashed, waits at least 10 s for a bookie to recover the segment.
    Roll {
        /// The name of the log
        name: String,
    },
    /// Sets or prints the options for the writers of logs, and their properties
    ///
    /// Options that are not given keep their stored values. The ensemble size and the quorums follow only as far as
    /// the given ones require. A change applies from the next takeover on.
    Options(options::OptionsArgs),
    /// Ends a log permanently. Prompts for confirmation
    ///
    /// The writer is fenced, tails end, and takeovers are refused. The log can still be read, trimmed and deleted.
    Seal {
        /// The name of the log
        name: String,
        /// Also seals a log that was restored and has had no writer since. The log then ends in its gap
        #[arg(long)]
        accept_gap: bool,
        /// Skips the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
    /// Prints the position at which a log continues after its last gap, for applications that accept the gap
    ///
    /// After a restore or a recovery, this works before the next writer has started. Exits with 1 if the log has no gap.
    Gap {
        /// The name of the log
        name: String,
    },
    /// Lists logs
    ///
    /// It has the logs on which the client has a permission. One that is unreachable is listed with question marks, and the reason goes to standard error.
    List {
        #[command(flatten)]
        filter: Filter,
        /// The sort order
        #[arg(long, value_enum, default_value_t = LogOrder::Name)]
        sort: LogOrder,
        #[command(flatten)]
        output: Output,
    },
    /// Prints the size, the gaps, the retention policy and the last writer of a log
    Show {
        /// The name of the log
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Lists logs with their write rate, their cursor lag and the health of their replicas, as the web console does
    ///
    /// Scans all ledgers twice. A question mark is a figure that no bookie has reported.
    Stats(stats::StatsArgs),
    /// Lists the takeovers of a log, as far as its segments are retained
    Takeovers {
        /// The name of the log
        name: String,
        #[command(flatten)]
        output: Output,
    },
    /// Deletes a log and all its records. Prompts for confirmation
    ///
    /// Repeat the command to finish a deletion that was interrupted.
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
    #[arg(long, value_name = "M", conflicts_with = "last")]
    to: Option<u64>,
    /// The maximum number of records to print
    #[arg(short = 'n', long, value_name = "N", conflicts_with = "last")]
    limit: Option<u64>,
    #[command(flatten)]
    source: SourceArgs,
}

#[derive(clap::Args)]
pub(crate) struct TailArgs {
    /// The name of the log
    name: String,
    /// The first position to print [default: the next record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    #[command(flatten)]
    source: SourceArgs,
}

/// Where a read of a log starts, and how it prints.
#[derive(clap::Args)]
struct SourceArgs {
    /// Starts at this time, such as 2h or '2026-12-30 21:55'
    ///
    /// Pass an age, a date, or a date and time, in UTC unless an offset follows.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "from")]
    since: Option<SystemTime>,
    /// Starts with the last N records that the bookies have
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "since"])]
    last: Option<u64>,
    #[command(flatten)]
    incomplete: AllowIncomplete,
    #[command(flatten)]
    format: FormatArgs,
    #[command(flatten)]
    archive: ArchiveOption,
}

impl LogCommand {
    /// Rejects invalid arguments, before the command connects to the cluster.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Write(write) => write.check(),
            Self::Cursors(cursors) => cursors.target().map(drop),
            Self::Trim(trim) => trim.check(),
            Self::Read(read) => check_range(read.from, read.to),
            _ => Ok(()),
        }
    }

    pub(crate) async fn run(
        self,
        client: &Client,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        match self {
            Self::Write(write) => write.run(client).await,
            Self::Read(read) => read.run(client).await,
            Self::Tail(tail) => tail.run(client).await,
            Self::Retain(args) => args.run(client).await,
            Self::Trim(args) => args.run(client).await,
            Self::List { filter, sort, output } => list(client, &filter, sort, &output).await,
            Self::Cursors(args) => args.run(client, config).await,
            Self::Options(args) => args.run(client).await,
            Self::Seal { name, accept_gap, yes } => {
                let log = client.log(&name);
                // Read the options only to fail before the prompt if the log does not exist.
                // If access is denied, the error names the permission that the command needs.
                log.with_permission_hint(&[Right::Write], log.options()).await?;
                confirm(format_args!("log {name}: it will never accept another record"), yes)?;
                if accept_gap && log.info_of_metadata().await?.is_restored {
                    // Only a takeover leaves the gap, which tells the readers that records may be missing.
                    log.take_over().only_existing().await?.close().await?;
                }
                let end = say_if_long("waiting to recover the last segment", log.seal()).await?;
                Ok(print_line(format_args!("log {name} sealed before position {end}"))?)
            }
            Self::Gap { name } => match client.log(&name).gap_end().await? {
                Some(position) => Ok(print_line(position)?),
                None => Err(CommandError::Failed(format!("log {name} has no gap"))),
            },
            Self::Roll { name } => {
                let waiting = "waiting for the writer, or for a bookie to find that it is gone";
                let first = say_if_long(waiting, client.log(&name).roll()).await?;
                Ok(print_line(format_args!(
                    "the last segment of log {name} begins at position {first}"
                ))?)
            }
            Self::Show { name, output } => {
                let view = LogView::read(client, &client.log(&name), Duration::MAX).await?;
                output.print(&view)?;
                if let Some(error) = view.error {
                    let why = format!("the end and the size of log {name} are unknown: {error}");
                    return Err(CommandError::Failed(why));
                }
                Ok(())
            }
            Self::Stats(args) => args.run(client, config).await,
            Self::Takeovers { name, output } => {
                Ok(output.print(&TakeoversView::new(&client.log(&name).segments().await?))?)
            }
            Self::Delete { name, yes } => delete(client, &name, config, yes).await,
        }
    }
}

impl ReadArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let log = self.source.archive.attach(client)?.log(&self.name);
        let mut printer = Printer::new(&self.source.format);
        let mut omissions = Vec::new();
        if let Some(count) = self.source.last {
            client.catalog().check_not_rolled_back().await?;
            let mut info = log.info().await?;
            if info.may_be_incomplete {
                // Unlike `info`, `end` waits for a writer that is connected.
                match log.end().await {
                    Ok(_) => info = log.info().await?,
                    Err(Error::Incomplete(why)) => omissions.push(why),
                    Err(error) => return Err(error.into()),
                }
            }
            printer.print_last(&log, &info, count, &mut omissions).await?;
            return self.source.incomplete.check(&omissions);
        }

        // `from` is `None` for a read from the oldest retained record.
        let from = self.source.start_position(client, &log, self.from, &mut omissions).await?;
        // `to` is inclusive, so its default leaves room for the exclusive end `to + 1`.
        let to = self.to.unwrap_or(u64::MAX - 1);
        let mut records = match from {
            // If `--since` is later than `--to`, the range is empty.
            Some(from) => log.read(from..from.max(to.saturating_add(1))),
            None => log.read(..=to),
        };

        let mut printed = 0;
        while self.limit.is_none_or(|limit| printed < limit)
            && let Some(record) = records.next().await
        {
            if let Err(Error::Incomplete(why)) = record {
                omissions.push(why);
                break;
            }
            printer.print(&record?)?;
            printed += 1;
        }
        printer.flush()?;
        if !omissions.is_empty() {
            return self.source.incomplete.check(&omissions);
        }

        // Explain an empty result if the read began beyond the end of the log.
        let found_nothing = printed == 0 && self.limit != Some(0);
        if found_nothing
            && let Some(from) = from
            && let Some(end) = for_advice(log.end()).await
            && from > end
        {
            note(format_args!("log {} ends before position {end}", self.name));
        }
        Ok(())
    }
}

impl TailArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let log = self.source.archive.attach(client)?.log(&self.name);
        let mut printer = Printer::new(&self.source.format);
        let mut omissions = Vec::new();
        let from = self.source.start_position(client, &log, self.from, &mut omissions).await?;
        let records = if let Some(from) = from {
            log.tail(from)
        } else if let Some(count) = self.source.last {
            let info = log.info().await?;
            printer.print_last(&log, &info, count, &mut omissions).await?;
            log.tail(info.end)
        } else {
            // The command fails for a missing log, for which `tail_new` would wait.
            log.first().await?;
            log.tail_new()
        };
        self.source.incomplete.check(&omissions)?;
        printer.print_all(records).await
    }
}

impl SourceArgs {
    /// Returns the position that `--since` stands for, or else `from`. Returns `None` if neither was given. Adds to
    /// `omissions` if records of the period may have been trimmed.
    async fn start_position(
        &self,
        client: &Client,
        log: &Log,
        from: Option<u64>,
        omissions: &mut Vec<String>,
    ) -> Result<Option<u64>, CommandError> {
        let Some(time) = self.since else { return Ok(from) };
        note_time("--since", time);
        let first = log.position_at(time).await?;
        if let Some(origin) =
            for_advice(restored_times::copied_from(client, log, first)).await.flatten()
        {
            let advice = "`inkfast archive read` finds them by their original times";
            restored_times::warn(log, &origin, advice);
        }
        // The archive is needed only for a message, so it is opened to fail fast.
        let archive = self.archive.open_without_patience()?;
        omissions.extend(since::describe_trimmed(client, archive, log.name(), time, first).await?);
        Ok(Some(first))
    }
}

async fn list(
    client: &Client,
    filter: &Filter,
    order: LogOrder,
    output: &Output,
) -> Result<(), CommandError> {
    let mut views = all_logs(client, |name| filter.includes(name), output.format).await?;
    filter.warn_of_unmatched(&Vec::from_iter(views.iter().map(|view| view.name())));
    for view in &views {
        if let Some(error) = view.error() {
            note(format_args!("warning: cannot read log {}: {error}", view.name()));
        } else if view.may_be_incomplete() {
            let (name, advice) = (view.name(), log_recovery_advice(view.name()));
            note(format_args!("warning: log {name} may have further confirmed records: {advice}"));
        }
    }
    order.sort(&mut views);
    let text = match output.format {
        Format::Json => serde_json::to_string_pretty(&views).map_err(std::io::Error::from)?,
        Format::Table => log_table(&views),
    };
    // The process exits now, and freeing a long list would take a tenth of its time.
    std::mem::forget(views);
    Ok(print_line(text)?)
}

/// Deletes a log, after a prompt that says how many records it has and how many of them are not archived.
async fn delete(
    client: &Client,
    name: &str,
    config: Option<&Path>,
    yes: bool,
) -> Result<(), CommandError> {
    let log = client.log(name);
    let read_metadata =
        async || Ok::<_, Error>(client.catalog().log(name).await?.map(|log| log.value));

    let mut archive_folder = None;
    // If there is no log, skip the prompt. The deletion below then reports the error.
    // A deletion that has begun already is finished without a prompt too.
    if let Some(metadata) = log.with_permission_hint(&[Right::Delete], read_metadata()).await?
        && !metadata.deleting
    {
        let (mut size, positions) = describe_size(&log, metadata.first()).await;
        // The state of the archive only adds to the messages, so a failure to read it is ignored.
        if let Ok(Some(archived_end)) = archived_before(client, name, metadata.id).await {
            let unarchived = positions.map(|positions| positions.records_from(archived_end));
            if unarchived == Some(0) {
                // A cursor does not show whether objects have expired or become corrupt since.
                size += ", which the archiver has passed (`inkfast archive list` and `check` show what it still has)";
            } else {
                size += &format!(", of which {} are not archived", figure(unarchived));
            }
            let identity = log.identity(metadata.id)?;
            if archived_end > 0 {
                archive_folder = Some(folder(&identity));
            }
        }

        confirm(format_args!("log {name}, {size}: it will be permanently deleted"), yes)?;
        // The answer to the prompt applies only to the log that it described.
        if read_metadata().await?.is_some_and(|current| current.id != metadata.id) {
            let why = format!(
                "log {name} was deleted and created again meanwhile, so nothing was changed"
            );
            return Err(CommandError::Failed(why));
        }
        if metadata.restoring.is_some() && log.planned_end(metadata.id).await?.is_some() {
            // A replacement that was killed may have left its old log, which nothing else would find afterwards. Only an
            // admin can see that log.
            let admin = config::connect(User::Admin, config).await.map_err(|error| {
                CommandError::Failed(format!(
                    "log {name} is being replaced, so only an admin can delete it: {error}"
                ))
            })?;
            admin.log(name).delete_replaced(metadata.id).await?;
        }
    }

    log.delete().await?;
    if let Some(folder) = archive_folder {
        note(format_args!("its archived records are in {folder}/"));
    }
    Ok(print_line(format_args!("log {name} deleted"))?)
}

/// Describes the size of a log for the prompt of `delete`, and returns its positions if they are known. Leaves out what
/// cannot be read in time, so that the deletion proceeds anyway.
async fn describe_size(log: &Log, first_position: u64) -> (String, Option<Positions>) {
    let (end, info) = tokio::join!(
        timeout(END_TIMEOUT, log.end_and_unconfirmed()),
        timeout(END_TIMEOUT, log.info_of_metadata())
    );
    let Ok(Ok((end, has_unconfirmed))) = end else {
        return (format!("positions from {first_position}"), None);
    };
    if has_unconfirmed {
        note(format_args!(
            "warning: the bookies have further records, probably of a writer that has crashed; they are neither \
             counted nor archived until `{command}` recovers them",
            command = CommandLine::new("log roll").arg(log.name())
        ));
    }

    let range = if first_position < end {
        format!("positions {first_position} to {}", end - 1)
    } else {
        format!("positions from {first_position}")
    };
    let Ok(Ok(info)) = info else { return (range, None) };
    // `info` comes from the metadata alone, which does not know where an open segment ends.
    let positions = Positions { end, ..info.positions };
    (format!("{range}, {}", records(positions.records())), Some(positions))
}
