//! `inkfast archive list`.

use std::collections::BTreeSet;
use std::fmt;

use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;
use inkfast_archive::Archive;
use inkfast_archive::internal::{FolderSummary, Lineage, folder, folder_id};
use serde::Serialize;

use super::{LOGS_MAX, OptionalUrlArg, find, while_listing};
use crate::error::CommandError;
use crate::output::{Output, Progress, counted, date, note, table, to_unix_ms};

#[derive(clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    archive: OptionalUrlArg,
    /// Lists only the logs that have had this name
    name: Option<String>,
    #[command(flatten)]
    output: Output,
}

#[derive(Serialize)]
struct ListView(Vec<LogView>);

/// An archived log. The field names are part of the JSON output.
#[derive(Serialize)]
struct LogView {
    log: String,
    /// The ids of its cluster and of the log, for `--id`.
    id: String,
    /// The position of the oldest record.
    first: u64,
    /// The position after the newest record.
    next: u64,
    holes: usize,
    objects: usize,
    /// The size of the objects, as they are stored.
    bytes: u64,
    /// The path of the objects in the archive.
    folder: String,
    /// The Unix times of the oldest and the newest record in milliseconds. Null if their objects cannot be read.
    first_time_ms: Option<u64>,
    last_time_ms: Option<u64>,
    /// Whether it is the newest log with its name. Null if that is undecided.
    newest: Option<bool>,
    /// The id of the log that it was restored from.
    origin: Option<String>,
}

impl ListArgs {
    /// Prints a row for each archived log, and then warns of the folders that could not be listed.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let archive = &self.archive.open()?;
        let progress = Progress::bar("listing logs");
        let list_all = async {
            let contents = find(archive, self.name.as_deref()).await?;
            let mut views = Vec::new();
            let mut failures = contents.unreadable;

            // Logs that have had the same name are read together, to find out which of them is the newest.
            let logs_by_name = contents.logs.chunk_by(|one, other| one.name == other.name);
            let list_name = async |logs: &[LogIdentity]| {
                (logs[0].name.clone(), LogView::read(archive, logs).await)
            };
            let mut listings = stream::iter(logs_by_name).map(list_name).buffered(LOGS_MAX);
            while let Some((name, listed)) = listings.next().await {
                match listed {
                    Ok(listed) => views.extend(listed),
                    Err(error) => failures.push((format!("log {name}"), error)),
                }
                progress.set(views.len(), contents.logs.len());
            }
            Ok::<_, CommandError>((views, failures))
        };
        let (views, failures) = while_listing(archive, &progress, list_all).await?;
        drop(progress);
        self.output.print(&ListView(views))?;

        for (what, error) in &failures {
            note(format_args!("warning: {what}: {error}"));
        }
        // A folder whose metadata cannot be decoded gets a warning, but does not fail the command.
        let fatal = failures.iter().filter(|(_, error)| !matches!(error, Error::Metadata(_)));
        match fatal.count() {
            0 => Ok(()),
            count => Err(CommandError::Failed(format!("cannot list {}", counted(count, "folder")))),
        }
    }
}

impl LogView {
    /// Returns a view of each of `logs`, which have all had the same name. Their lineage says which was restored from
    /// which.
    async fn read(archive: &Archive, logs: &[LogIdentity]) -> Result<Vec<Self>, Error> {
        let lineage = Lineage::read(archive, logs).await?;
        for warning in lineage.warnings() {
            note(format_args!("warning: {warning}"));
        }

        // A log with objects may be the newest unless another one is known to have replaced it.
        let with_objects =
            BTreeSet::from_iter(logs.iter().filter(|log| lineage.has_objects(log)).cloned());
        let newest_candidates = lineage.newest(&with_objects);
        let mut views = Vec::new();
        for log in logs {
            let FolderSummary { index, objects, bytes, .. } = lineage.folder_summary(log);
            // The time is 0 if it is unknown.
            let last_time_ms = lineage.time_ms(log);
            let may_be_newest = newest_candidates.contains(&log);
            let is_undecided = may_be_newest && newest_candidates.len() > 1;
            views.push(Self {
                log: log.name.clone(),
                id: folder_id(log),
                first: index.positions().start,
                next: index.positions().end,
                holes: index.holes().len(),
                objects: *objects,
                bytes: *bytes,
                folder: folder(log),
                first_time_ms: lineage.first_time(archive, log).await?.map(to_unix_ms),
                last_time_ms: if last_time_ms > 0 { Some(last_time_ms) } else { None },
                newest: if is_undecided { None } else { Some(may_be_newest) },
                origin: lineage.origins(log).next().map(|origin| folder_id(&origin.log)),
            });
        }
        Ok(views)
    }

    fn row(&self) -> [String; 10] {
        let newest = match self.newest {
            Some(true) => "yes",
            Some(false) => "no",
            None => "?",
        };
        [
            self.first.to_string(),
            self.next.to_string(),
            self.holes.to_string(),
            self.objects.to_string(),
            self.bytes.to_string(),
            self.id.clone(),
            self.first_time_ms.map_or_else(|| "?".to_owned(), date),
            self.last_time_ms.map_or_else(|| "?".to_owned(), date),
            newest.to_owned(),
            self.log.clone(),
        ]
    }
}

impl fmt::Display for ListView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = Vec::from_iter(self.0.iter().map(LogView::row));
        let heads = [
            "FIRST",
            "NEXT",
            "HOLES",
            "OBJECTS",
            "BYTES",
            "ID",
            "FROM (UTC)",
            "TO (UTC)",
            "NEWEST",
            "LOG",
        ];
        let numeric_columns = 5;
        f.write_str(&table(heads, numeric_columns, &rows))
    }
}
