//! `inkfast archive check`.

use std::fmt;

use futures::stream::{self, StreamExt};
use inkfast_archive::internal::{Divergence, Index, folder_id};
use serde::Serialize;

use super::UrlArg;
use super::list::indexes;
use crate::error::CommandError;
use crate::output::{Output, Progress, counted, escaped};

/// How many objects are verified at once.
const FETCHES_MAX: usize = 4;

#[derive(clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    archive: UrlArg,
    /// Checks only the logs that have had this name
    name: Option<String>,
    /// Exits with 0 despite holes, such as those that a manual trim leaves
    #[arg(long)]
    allow_holes: bool,
    #[command(flatten)]
    output: Output,
}

/// The result of a check. The field names are part of the JSON output.
#[derive(Serialize)]
struct CheckView {
    logs: usize,
    objects: usize,
    bytes: u64,
    problems: Vec<Problem>,
}

#[derive(Serialize)]
struct Problem {
    log: String,
    id: String,
    /// `hole`, `divergence` or `corrupt`.
    kind: &'static str,
    from: u64,
    /// The position after the last one that is affected.
    to: u64,
    message: String,
}

impl CheckArgs {
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let archive = &self.archive.open()?;
        let indexes = indexes(archive, self.name.as_deref()).await?;
        let mut view = CheckView {
            logs: indexes.len(),
            objects: indexes.iter().map(|index| index.objects().len()).sum(),
            bytes: indexes.iter().map(|index| index.bytes).sum(),
            problems: indexes.iter().flat_map(Problem::of_listing).collect(),
        };
        let objects =
            indexes.iter().flat_map(|index| index.objects().map(move |object| (index, object)));
        let fetches = stream::iter(objects).map(|(index, object)| async move {
            let found = archive.fetch(index.log.clone(), object.clone()).await?.err();
            let problem = |error| {
                Problem::new(index, "corrupt", object.first..object.end, format!("{error}"))
            };
            Ok::<_, CommandError>(found.map(problem))
        });
        let (mut fetches, progress) =
            (fetches.buffered(FETCHES_MAX).enumerate(), Progress::bar("verifying objects"));
        while let Some((done, problem)) = fetches.next().await {
            view.problems.extend(problem?);
            progress.set(done + 1, view.objects);
        }
        drop(progress);
        self.output.print(&view)?;
        match view.problems.iter().filter(|it| it.kind != "hole" || !self.allow_holes).count() {
            0 => Ok(()),
            count => Err(CommandError::Failed(format!(
                "the archive {archive} has {}",
                counted(count, "problem")
            ))),
        }
    }
}

impl Problem {
    fn new(
        index: &Index,
        kind: &'static str,
        positions: std::ops::Range<u64>,
        message: String,
    ) -> Self {
        let (log, id) = (index.log.name.clone(), folder_id(&index.log));
        Self { log, id, kind, from: positions.start, to: positions.end, message }
    }

    fn of_listing(index: &Index) -> impl Iterator<Item = Self> {
        let hole = |hole| Self::new(index, "hole", hole, "no object has these records".to_owned());
        let divergence = |Divergence { positions, epochs: [lower, higher] }: &Divergence| {
            let why = format!("the epochs {lower} and {higher} have different histories");
            Self::new(index, "divergence", positions.clone(), why)
        };
        index.holes().into_iter().map(hole).chain(index.divergences().iter().map(divergence))
    }
}

impl fmt::Display for CheckView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Problem { log, kind, from, to, message, .. } in &self.problems {
            let log = escaped(log);
            writeln!(f, "{kind}: log {log} from position {from} and before {to}: {message}")?;
        }
        let (objects, logs) = (counted(self.objects, "object"), counted(self.logs, "log"));
        write!(
            f,
            "checked {objects} of {logs}, {} bytes: {}",
            self.bytes,
            counted(self.problems.len(), "problem")
        )
    }
}
