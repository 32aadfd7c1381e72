//! `inkfast archive restore --all`.

use std::fmt;
use std::path::Path;

use inkfast::Error;
use inkfast_archive::internal::{Outcome, Pattern, RestoreAll, Selection, Summary, folder_id};
use inkfast_control::text::REVIEW;
use inkfast_wire::shell::CommandLine;
use serde::Serialize;

use super::{RestoreArgs, show};
use crate::commands::ReplicationArgs;
use crate::commands::archive::copy::warn_of_wildcards;
use crate::commands::archive::while_listing;
use crate::commands::metastore::sources::settings_in;
use crate::commands::start::StopSignals;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Progress, counted, date, note, table, to_unix_ms};

const FENCED: &str =
    "fenced: another restore has continued this log, or it was deleted; let that restore finish";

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
}

impl RestoreArgs {
    pub(super) async fn restore_all(&self, config: Option<&Path>) -> Result<(), CommandError> {
        let (selection, archive) = (self.selection()?, self.archive.open()?);
        archive.id().await?;
        let client = config::connect(User::Admin, config).await?;
        let (file, backup) = match self.settings.clone() {
            Some(source) => Some(settings_in(source, client.cluster_id()).await?).unzip(),
            None => (None, None),
        };
        if backup.is_none() {
            note(
                "warning: without --settings, no ACLs, options, properties, seals, cursors or policies are restored, \
                 logs that were deleted come back, and logs that were never archived do not",
            );
        }
        let progress = Progress::bar("planning logs");
        let sources = (&client, &archive, backup.as_ref());
        let plan = RestoreAll::plan(sources, &selection, |done, all| progress.set(done, all));
        let mut restore_all = while_listing(&archive, &progress, plan).await?;
        warn_of_wildcards(&selection.patterns);
        if restore_all.outcomes.is_empty() {
            return Err(CommandError::Failed(format!(
                "no log matches; `{command}` shows the archived logs",
                command = CommandLine::new("archive list").arg(&archive)
            )));
        }
        let has_match = |it: &Pattern| restore_all.outcomes.keys().any(|name| it.matches(name));
        for (_, name) in selection.patterns.iter().zip(&self.names).filter(|it| !has_match(it.0)) {
            note(format_args!("warning: no log matches {name:?}"));
        }
        for (name, outcome) in &restore_all.outcomes {
            if let Outcome::Planned(Summary { warnings, .. }) = outcome {
                warnings.iter().for_each(|warning| note(format_args!("warning: {warning}")));
            }
            if let Outcome::Planned(Summary { longer_origin: Some(origin), .. }) = outcome {
                note(format_args!(
                    "warning: log {name} was restored earlier without the last records of its origin, and comes back \
                     without them; for the origin instead, pass the name and --id {}",
                    folder_id(origin)
                ));
            }
            if let Outcome::Planned(Summary { is_cut_by_hole: true, positions, .. }) = outcome {
                note(format_args!(
                    "warning: log {name} begins at position {}, after a hole in the archive; readers with the archive \
                     still get the earlier records",
                    positions.start
                ));
            }
            if let Outcome::Planned(Summary { may_lack_snapshot: true, .. }) = outcome {
                note(format_args!(
                    "warning: the backup is newer than the archived records of log {name}, so the log may begin after \
                     its last complete snapshot; if its program needs one, restore it with an older backup"
                ));
            }
        }
        if !self.dry_run {
            progress.describe("restoring records".to_owned());
            let mut signals = StopSignals::new()?;
            tokio::select! {
                restored = restore_all.run(|done, all| show(&progress, done, all)) => restored?,
                () = signals.received() => return Err(CommandError::Interrupted(
                    "interrupted; the unfinished logs accept no writer: repeat the command to continue".to_owned(),
                )),
            }
        }
        drop(progress);
        let view = RecoveryView {
            settings: file.map(|file| file.display().to_string()),
            dry_run: self.dry_run,
            retention_paused: client.catalog().is_retention_paused().await?,
            logs: restore_all.outcomes.into_iter().map(LogView::new).collect(),
        };
        self.output.print(&view)?;
        view.check()
    }

    fn selection(&self) -> Result<Selection, CommandError> {
        let is_one = matches!(&self.names[..], [name] if !name.ends_with('*'));
        if !is_one && (self.history.id.is_some() || self.before.is_some()) {
            let why = "--id and --before apply to one log: pass its name, and no other";
            return Err(CommandError::Usage(why.to_owned()));
        }
        let patterns = self.names.iter().map(|name| name.parse().map_err(CommandError::Usage));
        Ok(Selection {
            patterns: patterns.collect::<Result<_, _>>()?,
            id: self.history.id.clone(),
            before: self.before,
            until: self.period.until,
            branch: self.history.branch(),
            options: self.replication.as_ref().map(ReplicationArgs::log_options).transpose()?,
        })
    }
}

impl RecoveryView {
    /// Prints what each log lacks, and why it has failed. Fails if one has.
    fn check(&self) -> Result<(), CommandError> {
        for (log, lacks) in self.logs.iter().filter_map(|it| Some((&it.log, it.lacks?))) {
            note(format_args!(
                "warning: log {log} was restored earlier, and lacks {lacks}: unless that is intended or a writer has \
                 used it since, delete it and repeat the command"
            ));
        }
        let failed =
            Vec::from_iter(self.logs.iter().filter_map(|it| Some((&it.log, it.error.as_ref()?))));
        failed.iter().for_each(|(log, error)| note(format_args!("error: log {log}: {error}")));
        match failed.len() {
            0 => Ok(()),
            count => Err(CommandError::Failed(format!(
                "cannot restore {}: keep the writers stopped, fix the cause, and repeat the command",
                counted(count, "log")
            ))),
        }
    }
}

impl LogView {
    fn new((log, outcome): (String, Outcome)) -> Self {
        let lacks = if let Outcome::Present(lacks) = outcome { lacks } else { None };
        let (state, summary, error) = match outcome {
            Outcome::Planned(summary) => ("planned", Some(summary), None),
            Outcome::Restored(summary) => ("restored", Some(summary), None),
            Outcome::Present(_) => ("present", None, None),
            Outcome::Deleted => ("deleted", None, None),
            Outcome::Failed(Error::Fenced(_)) => ("failed", None, Some(FENCED.to_owned())),
            Outcome::Failed(error) => ("failed", None, Some(error.to_string())),
        };
        let records = summary.map(|it: Summary| RecordsView {
            id: folder_id(&it.source),
            first: it.positions.start,
            next: it.positions.end,
            records: it.records,
            until_ms: it.time.map(to_unix_ms),
            settings: it.has_settings,
            sealed: it.is_sealed,
            gap: it.has_gap,
        });
        Self { log, state, records, lacks, error }
    }

    fn row(&self, has_backup: bool) -> [String; 6] {
        let Some(it) = &self.records else {
            let state = match self.state {
                "present" if self.lacks.is_some() => "present, but differs",
                "present" => "present already",
                "deleted" => "deleted before the backup",
                state => state,
            };
            return ["-", "-", "-", "-", state, &self.log].map(str::to_owned);
        };
        let remarks = [
            (true, self.state),
            (it.records == 0 && it.until_ms.is_none(), "not in the archive"),
            (has_backup && !it.settings, "newer than the backup"),
            (it.sealed, "sealed"),
            (it.sealed && it.gap, "with a gap"),
        ];
        let remarks = Vec::from_iter(remarks.iter().filter(|it| it.0).map(|it| it.1));
        let [first, next, records] = [it.first, it.next, it.records].map(|it| it.to_string());
        let until = it.until_ms.map_or_else(|| "-".to_owned(), date);
        [first, next, records, until, remarks.join(", "), self.log.clone()]
    }
}

impl fmt::Display for RecoveryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = Vec::from_iter(self.logs.iter().map(|log| log.row(self.settings.is_some())));
        let heads = ["FIRST", "NEXT", "RECORDS", "BACK UNTIL (UTC)", "STATE", "LOG"];
        f.write_str(&table(heads, 3, &rows))?;
        if let Some(file) = &self.settings {
            write!(f, "\nthe settings are from {file}")?;
        }
        if self.dry_run {
            return write!(f, "\nnothing was changed");
        }
        if self.logs.iter().filter_map(|log| log.records.as_ref()).any(|it| !it.sealed) {
            write!(
                f,
                "\nlater records are lost: the next writer of each log leaves a gap, which reads report"
            )?;
        }
        if self.retention_paused {
            write!(f, "\nretention is paused: start the archiver, {REVIEW}")?;
        }
        Ok(())
    }
}
