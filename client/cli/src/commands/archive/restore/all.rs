//! `inkfast archive restore --all`.

use std::fmt;
use std::path::Path;

use futures::stream::{self, StreamExt};
use inkfast::{Client, Error};
use inkfast_archive::internal::{Outcome, RestoreAll, Selection, Summary, folder_id};
use inkfast_control::text::REVIEW;
use inkfast_text::shell::CommandLine;
use serde::Serialize;

use super::{RestoreArgs, continuation, continues_at, show};
use crate::commands::ReplicationArgs;
use crate::commands::archive::copy::warn_of_wildcards;
use crate::commands::archive::{LOGS_MAX, while_listing};
use crate::commands::metastore::sources::settings_in;
use crate::commands::start::StopSignals;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Progress, counted, date, note, table, to_unix_ms};

const FENCED: &str =
    "fenced: another restore has continued this log, or it was deleted; let that restore finish";
const HAS_LATER_RECORDS: &str =
    "the cluster has this log, with later records: take it back with --replace, in place of --all";

/// The result. The field names are part of the JSON output.
#[derive(Serialize)]
struct RecoveryView {
    /// The backup that has supplied the settings.
    settings: Option<String>,
    dry_run: bool,
    retention_paused: bool,
    logs: Vec<LogView>,
}

#[derive(Serialize)]
struct LogView {
    log: String,
    /// `planned`, `restored`, `present`, `deleted` or `failed`.
    state: &'static str,
    #[serde(flatten)]
    records: Option<RecordsView>,
    /// The position at which the log continues after its last gap.
    #[serde(skip_serializing_if = "Option::is_none")]
    continues_at: Option<u64>,
    /// What a log that is present lacks.
    #[serde(skip_serializing_if = "Option::is_none")]
    lacks: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

#[derive(Serialize)]
struct RecordsView {
    /// The id of the archived log.
    id: String,
    first: u64,
    /// The position after the last record.
    next: u64,
    records: u64,
    /// The Unix time of the last archived record in milliseconds. Null if there is none.
    until_ms: Option<u64>,
    /// Whether the log has its settings from the backup.
    settings: bool,
    sealed: bool,
    gap: bool,
    #[serde(skip)]
    ends_too_early: bool,
    #[serde(skip)]
    is_unarchived: bool,
}

impl RestoreArgs {
    /// Plans the restore of all chosen logs, runs it unless this is a dry run, and prints the outcome for each log.
    pub(super) async fn restore_all(&self, config: Option<&Path>) -> Result<(), CommandError> {
        let selection = self.selection()?;
        self.period.note_times();
        let archive = self.open_archive()?;
        // Reading the id fails early if there is no archive at the URL.
        archive.id().await?;
        let client = config::connect(User::Admin, config).await?;
        let (backup_file, backup) = match self.settings.clone() {
            Some(source) => {
                let (backup_file, backup) = settings_in(source, client.cluster_id()).await?;
                (Some(backup_file), Some(backup))
            }
            None => (None, None),
        };

        let progress = Progress::bar("planning logs");
        let sources = (&client, &archive, backup.as_ref());
        let plan = RestoreAll::plan(sources, &selection, |done, total| progress.set(done, total));
        let mut restore_all = while_listing(&archive, &progress, plan).await?;

        warn_of_wildcards(&selection.patterns);
        if restore_all.outcomes.is_empty() {
            return Err(CommandError::Failed(format!(
                "no log matches; `{command}` shows the archived logs",
                command = CommandLine::new("archive list").arg(&archive)
            )));
        }
        for (pattern, text) in selection.patterns.iter().zip(&self.names) {
            if !restore_all.outcomes.keys().any(|name| pattern.matches(name)) {
                let why = format!("no log matches {text:?}, so nothing was restored");
                return Err(CommandError::Failed(why));
            }
        }
        for (name, outcome) in &restore_all.outcomes {
            if let Outcome::Planned(summary) = outcome {
                warn_of_plan(name, summary);
            }
        }

        if !self.dry_run {
            progress.describe("restoring records".to_owned());
            let mut signals = StopSignals::new()?;
            tokio::select! {
                restored = restore_all.run(|done, total| show(&progress, done, total)) => restored?,
                () = signals.received() => return Err(CommandError::Interrupted(
                    "interrupted; the unfinished logs accept no writer: repeat the command to continue".to_owned(),
                )),
            }
        }
        drop(progress);
        if let Some(warning) = &restore_all.epoch_warning {
            note(format_args!("warning: {warning}"));
        }

        let view = RecoveryView {
            settings: backup_file.as_ref().map(|backup_file| backup_file.display().to_string()),
            dry_run: self.dry_run,
            retention_paused: client.catalog().is_retention_paused().await?,
            logs: stream::iter(restore_all.outcomes.clone())
                .map(|(log, outcome)| LogView::read(&client, log, outcome))
                .buffered(LOGS_MAX)
                .collect()
                .await,
        };
        self.output.print(&view)?;
        if let Some(backup_file) = &backup_file {
            let is_taken = |name: &str| {
                !matches!(restore_all.outcomes[name], Outcome::Deleted | Outcome::Planned(_))
            };
            self.warn_of_namesakes(&restore_all.passed_over, backup_file, config, is_taken).await;
        }
        view.check()
    }

    /// Validates the arguments, and converts them into the choice of logs and records to restore.
    fn selection(&self) -> Result<Selection, CommandError> {
        if self.settings.is_none() && !self.no_settings {
            return Err(CommandError::Usage(
                "without a backup of the metastore, deleted logs come back, and no ACLs, options, properties, seals, \
                 cursors or policies do: pass --settings BACKUP, or --no-settings if you have none"
                    .to_owned(),
            ));
        }
        let names_one_log = matches!(&self.names[..], [name] if !name.ends_with('*'));
        if !names_one_log && (self.history.id.is_some() || self.before.is_some()) {
            let why = "--id and --before apply to one log: pass its name, and no other";
            return Err(CommandError::Usage(why.to_owned()));
        }

        let patterns = self.names.iter().map(|name| name.parse().map_err(CommandError::Usage));
        Ok(Selection {
            patterns: patterns.collect::<Result<_, _>>()?,
            id: self.history.id.clone(),
            before: self.before,
            trims_from_backup: self.trims_from_backup,
            until: self.period.until,
            branch: self.history.branch(),
            options: self.replication.as_ref().map(ReplicationArgs::log_options).transpose()?,
        })
    }
}

/// Warns of the records that a planned log may lack.
fn warn_of_plan(name: &str, summary: &Summary) {
    for warning in &summary.warnings {
        note(format_args!("warning: {warning}"));
    }
    if let Some(origin) = &summary.longer_origin {
        note(format_args!(
            "warning: log {name} was restored earlier without the last records of its origin, and comes back \
             without them; for the origin instead, pass the name and --id {}",
            folder_id(origin)
        ));
    }
    if summary.ends_too_early {
        note(format_args!(
            "warning: log {name} gets no records, because it begins at or after --until or --before: check that \
             option, or restore the log without --all to get records from before a trim"
        ));
    }
    if summary.is_cut_by_hole {
        note(format_args!(
            "warning: log {name} begins at position {}, after a hole in the archive; readers with the archive \
             still get the earlier records",
            summary.positions.start
        ));
    }
    if let Some(trim) = summary.omitted_trim {
        note(format_args!(
            "warning: log {name} begins at position {}, although it was trimmed before {trim} in the backup, because \
             that trim may depend on a snapshot that is not restored; with --trims-from-backup, the log begins at \
             {trim}, and its program may find no complete snapshot",
            summary.positions.start
        ));
    }
    if summary.may_lack_snapshot {
        note(format_args!(
            "warning: the backup is newer than the restored records of log {name}, so the log may begin after its \
             last complete snapshot; if its program needs one, delete the log, and restore it with an older backup, \
             or with a later end provided that `inkfast archive list` shows more records"
        ));
    }
}

impl RecoveryView {
    /// Warns of the logs that an earlier restore has left with something missing, and prints the error of each log that
    /// could not be restored. Fails if there is such an error, or if a log has lost all of its records.
    fn check(&self) -> Result<(), CommandError> {
        for LogView { log, lacks, .. } in &self.logs {
            let Some(lacks) = lacks else { continue };
            note(format_args!(
                "warning: log {log} was restored earlier, and lacks {lacks}: unless that is intended or a writer has \
                 used it since, delete it and repeat the command"
            ));
        }

        let mut failed_logs = 0;
        for LogView { log, error, .. } in &self.logs {
            if let Some(error) = error {
                note(format_args!("error: log {log}: {error}"));
                failed_logs += 1;
            }
        }
        let is_emptied = |log: &&LogView| log.records.as_ref().is_some_and(|it| it.is_unarchived);
        let emptied = Vec::from_iter(self.logs.iter().filter(is_emptied));
        for LogView { log, .. } in &emptied {
            note(format_args!(
                "warning: log {log} is restored as empty, because it is not in the archive"
            ));
        }
        match failed_logs {
            0 if emptied.is_empty() || self.dry_run => Ok(()),
            0 => Err(CommandError::Failed(format!(
                "the archive has no records of {}: to accept that, repeat the command",
                counted(emptied.len(), "log")
            ))),
            count => Err(CommandError::Failed(format!(
                "cannot restore {}: keep the writers stopped, fix the cause, and repeat the command",
                counted(count, "log")
            ))),
        }
    }
}

impl RecordsView {
    fn new(summary: &Summary) -> Self {
        Self {
            id: folder_id(&summary.source),
            first: summary.positions.start,
            next: summary.positions.end,
            records: summary.records,
            until_ms: summary.time.map(to_unix_ms),
            settings: summary.has_settings,
            sealed: summary.is_sealed,
            gap: summary.has_gap,
            ends_too_early: summary.ends_too_early,
            is_unarchived: summary.is_unarchived,
        }
    }
}

impl LogView {
    async fn read(client: &Client, log: String, outcome: Outcome) -> Self {
        let continues_at = match &outcome {
            Outcome::Restored(summary) => continues_at(client, &log, summary.positions.end).await,
            // A repetition of the command prints the positions again.
            Outcome::Present(_) => continues_at(client, &log, 0).await,
            _ => None,
        };
        let with_state =
            |state| Self { log, state, records: None, continues_at, lacks: None, error: None };
        match outcome {
            Outcome::Planned(summary) => {
                Self { records: Some(RecordsView::new(&summary)), ..with_state("planned") }
            }
            Outcome::Restored(summary) => {
                Self { records: Some(RecordsView::new(&summary)), ..with_state("restored") }
            }
            // The cluster already had the log. `lacks` says what it is missing, if anything.
            Outcome::Present(lacks) => Self { lacks, ..with_state("present") },
            Outcome::HasLaterRecords => {
                Self { error: Some(HAS_LATER_RECORDS.to_owned()), ..with_state("present") }
            }
            Outcome::Deleted => with_state("deleted"),
            Outcome::Failed(Error::Fenced(_)) => {
                Self { error: Some(FENCED.to_owned()), ..with_state("failed") }
            }
            Outcome::Failed(error) => {
                Self { error: Some(error.to_string()), ..with_state("failed") }
            }
        }
    }

    fn row(&self, has_backup: bool) -> [String; 6] {
        let Some(view) = &self.records else {
            let state = match self.state {
                "present" if self.lacks.is_some() => "present, but differs",
                "present" if self.error.is_some() => "present, with later records",
                "present" => "present already",
                "deleted" => "deleted before the backup",
                state => state,
            };
            return ["-", "-", "-", "-", state, &self.log].map(str::to_owned);
        };

        let mut remarks = vec![self.state];
        if view.records == 0 && view.until_ms.is_none() && !view.ends_too_early {
            remarks.push("not in the archive");
        }
        if has_backup && !view.settings {
            remarks.push("newer than the backup");
        }
        if view.sealed {
            remarks.push("sealed");
            if view.gap {
                remarks.push("with a gap");
            }
        }
        [
            view.first.to_string(),
            view.next.to_string(),
            view.records.to_string(),
            view.until_ms.map_or_else(|| "-".to_owned(), date),
            remarks.join(", "),
            self.log.clone(),
        ]
    }
}

impl fmt::Display for RecoveryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_backup = self.settings.is_some();
        let rows = Vec::from_iter(self.logs.iter().map(|log| log.row(has_backup)));
        let heads = ["FIRST", "NEXT", "RECORDS", "BACK UNTIL (UTC)", "STATE", "LOG"];
        let numeric_columns = 3;
        f.write_str(&table(heads, numeric_columns, &rows))?;
        if let Some(file) = &self.settings {
            write!(f, "\nthe settings are from {file}")?;
        }
        if self.dry_run {
            return write!(f, "\nnothing was changed");
        }

        // A sealed log has no next writer, so this remark concerns only the others.
        let mut restored = self.logs.iter().filter_map(|log| log.records.as_ref());
        if restored.any(|log| !log.sealed) {
            write!(
                f,
                "\nlater records are lost: the next writer of each log leaves a gap, which reads report"
            )?;
        }
        for LogView { log, continues_at, .. } in &self.logs {
            if let Some(position) = continues_at {
                write!(f, "\n{}", continuation(log, *position))?;
            }
        }
        if self.retention_paused {
            write!(f, "\nretention is paused: start the archiver, {REVIEW}")?;
        }
        Ok(())
    }
}
