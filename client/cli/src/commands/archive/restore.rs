//! `inkfast archive restore`.

use std::fmt;
use std::path::Path;

use inkfast::Error;
use inkfast_archive::internal::Restore;
use serde::Serialize;

use super::{LogArgs, with_advice};
use crate::commands::ReplicationArgs;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, Progress, note};

#[derive(clap::Args)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    source: LogArgs,
    /// The name of the new log, which must not exist [default: that in the archive]
    #[arg(long = "as", value_name = "NAME")]
    target: Option<String>,
    /// The first position to restore [default: the oldest archived record]
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// The first position not to restore [default: the end of the archived records]
    #[arg(long, value_name = "M")]
    before: Option<u64>,
    /// Lets the next writer continue at the next position. By default it leaves a gap, so that no position that the
    /// original log may have used gets another record
    #[arg(long)]
    no_gap: bool,
    #[command(flatten)]
    replication: ReplicationArgs,
    #[command(flatten)]
    output: Output,
}

/// The restored log. The field names are part of the JSON output.
#[derive(Serialize)]
struct RestoreView {
    log: String,
    first: u64,
    /// The position after the last record.
    next: u64,
    /// Whether the next writer leaves a gap.
    gap: bool,
    /// Where the archive continues, if the restore has ended at a hole.
    hole_end: Option<u64>,
}

impl RestoreArgs {
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let options = self.replication.log_options()?;
        let (archive, index) = self.source.index().await?;
        let restore = Restore::plan(index, self.from, self.before).map_err(with_advice)?;
        let name = self.target.unwrap_or(self.source.name);
        let (first, next, hole_end) =
            (restore.positions.start, restore.positions.end, restore.hole_end);

        let client = config::connect(User::Admin, config).await?;
        let log = client.log(&name).with_options(options);
        let exists = || {
            CommandError::Failed(format!(
                "log {name} exists: delete it first, or choose another name with --as"
            ))
        };
        let writer = match log.take_over().after(None).await {
            Err(Error::Fenced(_)) => return Err(exists()),
            writer => writer?,
        };
        let progress = Progress::bar("restoring records");
        let size = |count| usize::try_from(count).unwrap_or(usize::MAX);
        let report = |count| progress.set(size(count), size(next - first));
        let restored = restore.run((&client, &log, writer), &archive, !self.no_gap, report).await;
        drop(progress);
        restored.map_err(|error| {
            CommandError::Failed(format!(
                "{error}; log {name} is incomplete: delete it before you repeat the restore"
            ))
        })?;
        if let Some(end) = hole_end {
            note(format_args!(
                "warning: the restore has ended at a hole; to restore the later records, pass --from {end} and \
                 another name with --as"
            ));
        }
        Ok(self.output.print(&RestoreView {
            log: name,
            first,
            next,
            gap: !self.no_gap,
            hole_end,
        })?)
    }
}

impl fmt::Display for RestoreView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, first, next, .. } = self;
        write!(
            f,
            "log {log} restored: {} records, at the positions {first} to {}",
            next - first,
            next - 1
        )?;
        match self.gap {
            true => {
                write!(f, "\nthe next writer leaves a gap, and reads report it at position {next}")
            }
            false => Ok(()),
        }
    }
}
