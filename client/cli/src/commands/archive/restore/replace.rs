//! `inkfast archive restore --replace`.

use std::fmt;
use std::future::pending;
use std::io::{self, IsTerminal};
use std::path::Path;

use inkfast::{Client, Error};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Bound, Preview, Replacement, Restore, Target};
use inkfast_control::text::REVIEW;
use inkfast_control::writers::Writer;
use inkfast_text::shell::CommandLine;
use serde::Serialize;

use super::{RestoreArgs, continuation, show};
use crate::commands::ReplicationArgs;
use crate::commands::archive::with_advice;
use crate::commands::ledger::writer_of;
use crate::config::{self, User};
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{Progress, note, records};

/// The result. The field names are part of the JSON output.
#[derive(Serialize)]
struct ReplacementView {
    log: String,
    dry_run: bool,
    first: u64,
    /// The position after the last record.
    next: u64,
    records: u64,
    /// How many of these records the log lacked.
    added: u64,
    /// How many of the log's records are now only in the archive.
    removed: u64,
    /// The position at which the log continues after its gap. Null if no gap follows the records, and in a dry run.
    continues_at: Option<u64>,
    retention_paused: bool,
}

impl RestoreArgs {
    /// Replaces a log by a restore. The command may be killed at any point, so it handles no signal.
    pub(super) async fn replace(
        &self,
        name: &str,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        let target = self.target()?;
        if !io::stdin().is_terminal() && !self.yes && !self.dry_run {
            let why = "--replace removes records, and standard input is not a terminal: pass --yes, or --dry-run";
            return Err(CommandError::Failed(why.to_owned()));
        }
        self.period.note_times();
        let archive = self.archive.open()?;
        // Reading the id fails early if there is no archive at the URL.
        archive.id().await?;
        let client = config::connect(User::Admin, config).await?;

        if !self.dry_run
            && let Some(restore) = Replacement::unfinished(&client, &archive, name, &target).await?
        {
            note(format_args!("finishing the replacement of log {name} that has begun earlier"));
            let has_expired = restore.plan.records() == 0;
            copy(restore, &archive).await?;
            if has_expired {
                note(format_args!("log {name} has no record left, and accepts writers again"));
                return Ok(());
            }
        }

        let replacement = Replacement::new(&client, &archive, name, target).await;
        let mut replacement = replacement.map_err(|error| explain(name, error))?;
        check_no_writer(&client, name, &replacement).await?;
        let mut preview = replacement.preview().await.map_err(|error| explain(name, error))?;

        if preview.follows_hole {
            note(format_args!(
                "warning: the archive lacks the records just before position {}, so earlier ones do not come back; \
                 restore those under another name with --as",
                preview.positions.start
            ));
        }

        // A writer that has crashed may have left records that only the recovery of its ledger shows.
        let is_end_known =
            replacement.last_ledger.as_ref().is_none_or(|it| it.entry_count().is_some());
        let may_change = !preview.changes_nothing() || !is_end_known;
        if may_change && !self.dry_run {
            confirm(format_args!("log {name} will have {}", describe(&preview)), self.yes)?;
            // The prompt may have been open for a long time.
            check_no_writer(&client, name, &replacement).await?;

            replacement.begin_at(&preview);
            let progress = Progress::spinner("starting");
            let begun = replacement.begin(|step| progress.describe(step.to_owned())).await;
            drop(progress);
            let restore;
            (preview, restore) = begun.map_err(|error| explain(name, error))?;
            if let Some(restore) = restore {
                copy(restore, &archive).await?;
            }
        }

        let Preview { positions, records, added, removed, .. } = preview;
        let gap_end = if self.dry_run { None } else { client.log(name).gap_end().await? };
        Ok(self.output.print(&ReplacementView {
            log: name.to_owned(),
            dry_run: self.dry_run,
            first: positions.start,
            next: positions.end,
            records,
            added,
            removed,
            continues_at: gap_end.filter(|gap_end| *gap_end > positions.end),
            retention_paused: client.catalog().is_retention_paused().await?,
        })?)
    }

    fn target(&self) -> Result<Target, CommandError> {
        let from = self.from.map(Bound::Position).or_else(|| self.period.since.map(Bound::Time));
        let before =
            self.before.map(Bound::Position).or_else(|| self.period.until.map(Bound::Time));
        Ok(Target {
            id: self.history.id.clone(),
            branch: self.history.branch(),
            from,
            before,
            options: self.replication.as_ref().map(ReplicationArgs::log_options).transpose()?,
        })
    }
}

/// Fails unless the log's writer is known to be gone.
async fn check_no_writer(
    client: &Client,
    name: &str,
    replacement: &Replacement<'_>,
) -> Result<(), CommandError> {
    let Some(last_ledger) = &replacement.last_ledger else { return Ok(()) };
    let why = match writer_of(client, last_ledger).await {
        None | Some(Writer::Gone { .. }) => return Ok(()),
        Some(Writer::Connected) => format!(
            "log {name} has a writer, the client {}: stop its writers and standbys, and repeat the command; one that \
             was killed counts for up to half a minute",
            last_ledger.owner
        ),
        Some(Writer::Unknown) => format!(
            "the bookies cannot tell whether log {name} has a writer: see `inkfast status`, or fence the writer with \
             `{}`",
            CommandLine::new("ledger recover").arg(last_ledger.ledger)
        ),
    };
    Err(CommandError::Failed(why))
}

/// Copies the records into the log that has taken the place of the old one.
async fn copy(mut restore: Restore, archive: &Archive) -> Result<(), CommandError> {
    let progress = Progress::bar("restoring records");
    let total = restore.plan.records();
    let copied = restore.run(archive, |done| show(&progress, done, total), pending::<()>()).await;
    copied.map(drop).map_err(|error| {
        CommandError::Failed(format!(
            "{error}; log {} is incomplete, and accepts no writer: repeat the command to continue",
            restore.name()
        ))
    })
}

fn explain(name: &str, error: Error) -> CommandError {
    match error {
        Error::LogNotFound(_) => CommandError::Failed(format!(
            "there is no log {name} to replace: restore a deleted log with --all and --settings instead"
        )),
        error @ Error::Diverged { .. } => with_advice(error),
        error => error.into(),
    }
}

fn describe(Preview { positions, records: count, added, removed, .. }: &Preview) -> String {
    format!(
        "{}, at positions {} to {}: {added} come back, and {removed} remain only in the archive",
        records(*count),
        positions.start,
        positions.end - 1
    )
}

impl fmt::Display for ReplacementView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { log, first, next, records, added, removed, .. } = self;
        let preview = Preview {
            positions: *first..*next,
            records: *records,
            added: *added,
            removed: *removed,
            follows_hole: false,
        };
        if self.dry_run {
            return write!(f, "log {log} would have {}\nnothing was changed", describe(&preview));
        }

        if preview.changes_nothing() {
            let count = crate::output::records(*records);
            write!(f, "log {log} has {count}, at positions {first} to {}", next - 1)?;
        } else {
            write!(f, "log {log} now has {}", describe(&preview))?;
        }
        if let Some(position) = self.continues_at {
            write!(f, "\n{}", continuation(log, position))?;
            write!(
                f,
                "\nback the metastore up before a writer starts, because earlier backups lack this gap"
            )?;
        }
        if self.retention_paused {
            write!(f, "\nretention is paused: {REVIEW}")?;
        }
        Ok(())
    }
}
