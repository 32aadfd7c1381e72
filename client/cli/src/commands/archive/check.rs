//! `inkfast archive check`.

use std::fmt;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;
use inkfast_archive::Archive;
use inkfast_archive::internal::{Divergence, ObjectName, Outline, folder, folder_id};
use serde::Serialize;
use tokio::sync::Semaphore;

use super::{LOGS_MAX, OptionalUrlArg, find, while_listing};
use crate::error::CommandError;
use crate::output::{Output, Progress, counted, escaped, note};

/// How many objects are verified at once.
const FETCHES_MAX: usize = 4;
/// After this many objects of a log have been refused, the rest of it is not tried.
const REFUSALS_MAX: usize = 100;

#[derive(clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    archive: OptionalUrlArg,
    /// Checks only the logs that have had this name
    name: Option<String>,
    /// Exits with 0 despite holes, such as those that a manual trim leaves
    #[arg(long)]
    allow_holes: bool,
    #[command(flatten)]
    output: Output,
}

/// The result of a check. The field names are part of the JSON output.
#[derive(Default, Serialize)]
struct CheckView {
    logs: usize,
    objects: usize,
    bytes: u64,
    problems: Vec<Problem>,
    /// The number of files that are no objects.
    ignored: usize,
}

#[derive(Serialize)]
struct Problem {
    /// The name of the log, or else the path of the folder.
    log: String,
    id: String,
    /// `hole`, `divergence`, `corrupt` or `unreadable`.
    kind: &'static str,
    from: u64,
    /// The position after the last one that is affected, or 0 if that is unknown.
    to: u64,
    message: String,
}

/// What the checks of all logs share.
struct Check<'a> {
    archive: &'a Archive,
    progress: &'a Progress,
    fetches: Semaphore,
    /// The number of objects that were listed, and of those that were verified.
    listed: AtomicUsize,
    verified: AtomicUsize,
}

impl CheckArgs {
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let (archive, progress) = (&self.archive.open()?, Progress::bar("verifying objects"));
        let mut view = CheckView::default();
        let check = Check {
            archive,
            progress: &progress,
            fetches: Semaphore::new(FETCHES_MAX),
            listed: AtomicUsize::new(0),
            verified: AtomicUsize::new(0),
        };
        let check_all = async {
            let contents = find(archive, self.name.as_deref()).await?;
            let unreadable = contents.unreadable.into_iter();
            view.problems.extend(unreadable.map(|(path, error)| Problem::of_folder(path, &error)));
            let ignored = &contents.ignored;
            view.ignore("logs", ignored.first().map(|path| (ignored.len(), path)));
            let mut logs =
                stream::iter(&contents.logs).map(|log| check.log(log)).buffer_unordered(LOGS_MAX);
            while let Some((outline, problems)) = logs.next().await {
                view.add(outline.as_ref(), problems);
            }
            Ok::<_, CommandError>(())
        };
        while_listing(archive, &progress, check_all).await?;
        drop(progress);
        view.problems.sort_by(|one, other| (&one.log, &one.id).cmp(&(&other.log, &other.id)));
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

impl Check<'_> {
    /// Checks one log. An error becomes a problem of that log, and does not stop the check of the others.
    async fn log(&self, log: &LogIdentity) -> (Option<Outline>, Vec<Problem>) {
        let unreadable = |error: Error| Problem::new(log, "unreadable", 0..0, error.to_string());
        let outline = match self.archive.outline(log).await {
            Ok(outline) => outline,
            Err(error) => return (None, vec![unreadable(error)]),
        };
        self.listed.fetch_add(outline.objects, Ordering::Relaxed);
        let mut problems = Vec::from_iter(Problem::of_listing(&outline));
        let verified = self.verify_all(log, outline.index.positions().end, &mut problems).await;
        problems.extend(verified.err().map(unreadable));
        (Some(outline), problems)
    }

    /// Verifies the objects of a log that begin before a position.
    async fn verify_all(
        &self,
        log: &LogIdentity,
        end: u64,
        problems: &mut Vec<Problem>,
    ) -> Result<(), Error> {
        let objects =
            self.archive.objects(log).try_take_while(|it| std::future::ready(Ok(it.first < end)));
        let mut verified =
            pin!(objects.map_ok(|object| self.verify(log, object)).try_buffered(FETCHES_MAX));
        let mut refusals = 0;
        while let Some(problem) = verified.try_next().await? {
            refusals += usize::from(problem.as_ref().is_some_and(|it| it.kind == "unreadable"));
            problems.extend(problem);
            if refusals == REFUSALS_MAX {
                return Err(Error::Invalid("the further objects were not tried".to_owned()));
            }
        }
        Ok(())
    }

    async fn verify(
        &self,
        log: &LogIdentity,
        object: ObjectName,
    ) -> Result<Option<Problem>, Error> {
        let (_slot, positions) = (self.fetches.acquire().await, object.first..object.end);
        let fetched = self.archive.fetch(log.clone(), object).await;
        let verified = self.verified.fetch_add(1, Ordering::Relaxed) + 1;
        self.progress.set(verified, self.listed.load(Ordering::Relaxed));
        Ok(match fetched {
            Ok(Ok(_)) => None,
            // An object that has vanished since the listing is only a warning: a lifecycle rule may have deleted it.
            Ok(Err(error)) if error.is_retryable() => {
                note(format_args!("warning: {error}"));
                None
            }
            Ok(Err(error)) => Some(Problem::new(log, "corrupt", positions, error.to_string())),
            Err(error) if error.is_retryable() => return Err(error),
            Err(error) => Some(Problem::new(log, "unreadable", positions, error.to_string())),
        })
    }
}

impl CheckView {
    fn add(&mut self, outline: Option<&Outline>, problems: Vec<Problem>) {
        self.logs += 1;
        self.problems.extend(problems);
        if let Some(Outline { index, objects, bytes, ignored, .. }) = outline {
            (self.objects, self.bytes) = (self.objects + objects, self.bytes + bytes);
            self.ignore(&folder(&index.log), ignored.as_ref().map(|(count, name)| (*count, name)));
        }
    }

    /// Counts and reports the files in a folder that are not objects. `files` has their number, and one example.
    fn ignore(&mut self, folder: &str, files: Option<(usize, &String)>) {
        if let Some((count, name)) = files {
            self.ignored += count;
            note(format_args!(
                "warning: {} in {folder} not understood, such as {name}",
                counted(count, "file")
            ));
        }
    }
}

impl Problem {
    fn new(log: &LogIdentity, kind: &'static str, positions: Range<u64>, message: String) -> Self {
        let (log, id) = (log.name.clone(), folder_id(log));
        Self { log, id, kind, from: positions.start, to: positions.end, message }
    }

    fn of_folder(path: String, error: &Error) -> Self {
        let message = error.to_string();
        Self { log: path, id: String::new(), kind: "unreadable", from: 0, to: 0, message }
    }

    fn of_listing(outline: &Outline) -> impl Iterator<Item = Self> {
        let (index, log) = (&outline.index, &outline.index.log);
        let hole = |hole| Self::new(log, "hole", hole, "no object has these records".to_owned());
        let divergence = |Divergence { positions, epochs: [lower, higher] }: &Divergence| {
            let why = format!("the epochs {lower} and {higher} have different histories");
            Self::new(log, "divergence", positions.clone(), why)
        };
        let renamed = outline
            .check_names()
            .err()
            .map(|why| Self::new(log, "unreadable", 0..0, why.to_string()));
        let holes = index.holes().into_iter().map(hole);
        holes.chain(index.divergences().iter().map(divergence)).chain(renamed)
    }
}

impl fmt::Display for CheckView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Problem { log, kind, from, to, message, .. } in &self.problems {
            write!(f, "{kind}: log {}", escaped(log))?;
            if *to > 0 {
                write!(f, " from position {from} and before {to}")?;
            }
            writeln!(f, ": {}", escaped(message))?;
        }
        let (objects, logs) = (counted(self.objects, "object"), counted(self.logs, "log"));
        let problems = counted(self.problems.len(), "problem");
        write!(f, "checked {objects} of {logs}, {} bytes: {problems}", self.bytes)
    }
}
