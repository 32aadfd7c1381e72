//! `inkfast archive`: the backup of logs in a directory or in S3.

use std::path::Path;

use futures::stream::TryStreamExt;
use inkfast::internal::LogIdentity;
use inkfast::{Client, Error};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Lineage, folder_id, has_id, read};
use serde::Serialize;

use super::log::print::{FormatArgs, Printer};
use crate::error::{CommandError, ignore_closed_output};
use crate::output::{Output, note};

mod check;
pub(crate) mod copy;
mod list;
mod restore;

#[derive(clap::Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Creates an archive in a directory, or in an existing bucket. It is safe to repeat
    Init {
        #[command(flatten)]
        archive: UrlArg,
        #[command(flatten)]
        output: Output,
    },
    /// Copies the new records of logs to an archive, once or continuously
    ///
    /// Needs the permission to read the logs, and deletes nothing. A log that fails does not stop the others, but a
    /// single pass then exits with 1.
    Copy(copy::CopyArgs),
    /// Lists the logs in an archive. Needs no cluster
    List(list::ListArgs),
    /// Prints the archived records of a log, byte for byte. Needs no cluster
    Read(ReadArgs),
    /// Verifies every object of an archive. Needs no cluster
    ///
    /// Exits with 1 if an object is corrupt, if records are missing between two others, or if a log has two histories.
    Check(check::CheckArgs),
    /// Creates a log, or all logs, from the archived records, at their positions. Requires an admin certificate
    ///
    /// The log gets a new id, new epochs and new timestamps, and accepts no writer until it is complete. If the command
    /// is killed or fails, repeat it: it continues. A single restore ends at the first hole, and then exits with 1.
    Restore(restore::RestoreArgs),
}

#[derive(clap::Args)]
pub(crate) struct UrlArg {
    /// The archive: s3://BUCKET/PREFIX, file:///PATH, or a path that begins with / or ./
    url: String,
}

/// The archive of a command that reads a log from the cluster.
#[derive(clap::Args)]
pub(crate) struct ArchiveOption {
    /// Takes trimmed positions from this archive [default: the variable INKFAST_ARCHIVE]
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
}

/// Which history of a name counts.
#[derive(clap::Args)]
struct HistoryArgs {
    /// Chooses among several logs that have had the name, as `archive list` shows them
    #[arg(long)]
    id: Option<String>,
    /// Takes the records of the latest writer, if a restore of the metastore has left two histories
    #[arg(long)]
    newest: bool,
}

#[derive(clap::Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    archive: UrlArg,
    /// The name of the log
    name: String,
    #[command(flatten)]
    history: HistoryArgs,
    /// The first position to print [default: the oldest archived record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// The last position to print [default: the newest archived record]
    #[arg(long, value_name = "M")]
    to: Option<u64>,
    /// The maximum number of records to print
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<u64>,
    #[command(flatten)]
    format: FormatArgs,
}

/// The result of `init`. The field names are part of the JSON output.
#[derive(Serialize)]
struct InitView {
    url: String,
    id: String,
    created: bool,
}

impl ArchiveCommand {
    /// Returns whether the command runs until it is stopped.
    pub(crate) const fn is_daemon(&self) -> bool {
        matches!(self, Self::Copy(args) if args.every.is_some())
    }

    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        match self {
            Self::Init { archive, output } => {
                let archive = archive.open()?;
                let (id, created) = archive.init().await?;
                Ok(output.print(&InitView {
                    url: archive.to_string(),
                    id: id.to_string(),
                    created,
                })?)
            }
            Self::Copy(args) => args.run(config).await,
            Self::List(args) => args.run().await,
            Self::Read(args) => ignore_closed_output(args.run().await),
            Self::Check(args) => args.run().await,
            Self::Restore(args) => args.run(config).await,
        }
    }
}

impl UrlArg {
    fn open(&self) -> Result<Archive, CommandError> {
        Archive::open(&self.url).map_err(|error| CommandError::Usage(error.to_string()))
    }
}

impl ArchiveOption {
    /// Returns the client with the archive, if there is one.
    pub(crate) fn attach(&self, client: &Client) -> Result<Client, CommandError> {
        let archive = match self.archive.as_deref() {
            Some("") => Ok(None),
            Some(url) => Archive::open(url).map(Some),
            None => Archive::from_env(),
        };
        let archive = archive.map_err(|error| CommandError::Usage(error.to_string()))?;
        Ok(archive.into_iter().fold(client.clone(), Client::with_archive))
    }
}

impl HistoryArgs {
    /// Returns the logs that have had a name, and the one with the id or else the one that descends from all others.
    async fn choose(
        &self,
        archive: &Archive,
        name: &str,
    ) -> Result<(Lineage, LogIdentity), CommandError> {
        let all = find(archive, Some(name)).await?;
        let lineage = Lineage::read(archive, &all).await?;
        let is_replaced = |log: &LogIdentity| {
            let replaces = |it| !lineage.has_objects(log) || lineage.descends_from(it, log);
            all.iter().filter(|it| lineage.has_objects(it)).any(replaces)
        };
        let is_chosen = |log: &&LogIdentity| {
            self.id.as_ref().map_or_else(|| !is_replaced(log), |id| has_id(log, id))
        };
        let [log] = all.iter().filter(is_chosen).collect::<Vec<_>>()[..] else {
            let ids: Vec<_> = all.iter().map(folder_id).collect();
            return Err(CommandError::Failed(format!(
                "choose one of the logs that have had the name {name} with --id: {}; `inkfast archive list` shows \
                 their positions",
                ids.join(", ")
            )));
        };
        Ok((lineage, log.clone()))
    }
}

impl ReadArgs {
    async fn run(self) -> Result<(), CommandError> {
        super::log::check_range(self.from, self.to)?;
        let archive = self.archive.open()?;
        let (lineage, log) = self.history.choose(&archive, &self.name).await?;
        let index = lineage.index(&log, self.history.newest);
        let (all, end) = (index.positions(), self.to.map_or(u64::MAX, |to| to.saturating_add(1)));
        let from = self.from.unwrap_or_else(|| lineage.own_index(&log).positions().start);
        if from > all.end || end <= from {
            let (name, first, end) = (&self.name, all.start, all.end);
            note(format_args!("the archive has log {name} from position {first} and before {end}"));
        }
        let end = end.min(all.end).min(from.saturating_add(self.limit.unwrap_or(u64::MAX)));
        let (mut batches, mut printer) =
            (read(&archive, index, from..end), Printer::new(&self.format));
        while let Some(batch) = batches.try_next().await.map_err(with_advice)? {
            batch.iter().try_for_each(|record| printer.print(record))?;
        }
        Ok(printer.flush()?)
    }
}

/// Returns the logs that have had a name, or all logs. Fails if the name is unknown.
async fn find(archive: &Archive, name: Option<&str>) -> Result<Vec<LogIdentity>, CommandError> {
    name.map(inkfast_protocol::log::check_name).transpose().map_err(CommandError::Usage)?;
    let logs = archive.logs(name).await?;
    match name.filter(|_| logs.is_empty()) {
        Some(name) => Err(CommandError::Failed(format!(
            "the archive {archive} has no log {name}; `inkfast archive list` shows its logs{}",
            if name.ends_with('*') {
                ", and `restore` takes a pattern only with --all"
            } else {
                ""
            }
        ))),
        None => Ok(logs),
    }
}

/// Words the errors of a read for an archive without a cluster.
fn with_advice(error: Error) -> CommandError {
    CommandError::Failed(match error {
        Error::Trimmed { log, first } => {
            format!(
                "the archive has no record of log {log} before position {first}: pass a higher --from"
            )
        }
        Error::Lost { log, from, to } => {
            format!(
                "the archive has no record of log {log} from position {from} and before {to}: continue with --from {to}"
            )
        }
        Error::Diverged { .. } => format!("{error}: pass --newest to take the later one"),
        error => return error.into(),
    })
}

impl std::fmt::Display for InitView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = if self.created { "created" } else { "exists already" };
        write!(f, "archive {} {state}, with the id {}", self.url, self.id)
    }
}
