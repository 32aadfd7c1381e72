//! `inkfast archive list`.

use std::fmt;

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast_archive::Archive;
use inkfast_archive::internal::{Index, folder, folder_id};
use serde::Serialize;

use super::{UrlArg, find};
use crate::error::CommandError;
use crate::output::{Output, Progress, table};

/// How many logs are listed at once.
const LISTINGS_MAX: usize = 16;

#[derive(clap::Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    archive: UrlArg,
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
}

impl ListArgs {
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let indexes = indexes(&self.archive.open()?, self.name.as_deref()).await?;
        Ok(self.output.print(&ListView(indexes.iter().map(LogView::new).collect()))?)
    }
}

/// Lists the objects of the logs that have had a name, or of all logs.
pub(super) async fn indexes(
    archive: &Archive,
    name: Option<&str>,
) -> Result<Vec<Index>, CommandError> {
    let progress = Progress::bar("listing logs");
    let logs = find(archive, name).await?;
    let total = logs.len();
    let indexes =
        stream::iter(logs).map(|log| archive.index(log)).buffered(LISTINGS_MAX).enumerate();
    let counted = indexes.map(|(done, index)| index.inspect(|_| progress.set(done + 1, total)));
    Ok(counted.try_collect().await?)
}

impl LogView {
    fn new(index: &Index) -> Self {
        Self {
            log: index.log.name.clone(),
            id: folder_id(&index.log),
            first: index.positions().start,
            next: index.positions().end,
            holes: index.holes().len(),
            objects: index.objects().len(),
            bytes: index.bytes,
            folder: folder(&index.log),
        }
    }
}

impl fmt::Display for ListView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |it: &LogView| {
            let [first, next, bytes] = [it.first, it.next, it.bytes].map(|it| it.to_string());
            let [holes, objects] = [it.holes, it.objects].map(|it| it.to_string());
            [first, next, holes, objects, bytes, it.id.clone(), it.log.clone()]
        };
        let heads = ["FIRST", "NEXT", "HOLES", "OBJECTS", "BYTES", "ID", "LOG"];
        f.write_str(&table(heads, 5, &self.0.iter().map(row).collect::<Vec<_>>()))
    }
}
