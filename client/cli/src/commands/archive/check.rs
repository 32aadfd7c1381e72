//! `inkfast archive check`.

use std::fmt;
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast::internal::LogIdentity;
use inkfast_archive::Archive;
use inkfast_archive::internal::{Divergence, FolderSummary, ObjectName, folder, folder_id};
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
    /// Checks the chosen logs, and prints the result. Fails if there is a problem, except for holes with
    /// `--allow-holes`.
    pub(super) async fn run(self) -> Result<(), CommandError> {
        let archive = &self.archive.open()?;
        let progress = Progress::bar("verifying objects");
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
            for (path, error) in contents.unreadable {
                view.problems.push(Problem::of_folder(path, &error));
            }
            if let Some(example) = contents.ignored.first() {
                view.ignore("logs", contents.ignored.len(), example);
            }

            let mut logs =
                stream::iter(&contents.logs).map(|log| check.log(log)).buffer_unordered(LOGS_MAX);
            while let Some((summary, problems)) = logs.next().await {
                view.add(summary.as_ref(), problems);
            }
            Ok::<_, CommandError>(())
        };
        while_listing(archive, &progress, check_all).await?;
        drop(progress);

        view.problems.sort_by(|one, other| (&one.log, &one.id).cmp(&(&other.log, &other.id)));
        self.output.print(&view)?;

        let is_allowed = |problem: &Problem| self.allow_holes && problem.kind == "hole";
        match view.problems.iter().filter(|problem| !is_allowed(problem)).count() {
            0 => Ok(()),
            count => Err(CommandError::Failed(format!(
                "the archive {archive} has {}",
                counted(count, "problem")
            ))),
        }
    }
}

impl Check<'_> {
    /// Checks one log, and returns the summary of its folder and its problems. The summary is
    /// `None` if the listing fails. An error becomes a problem, so that it does not stop the check of other logs.
    async fn log(&self, log: &LogIdentity) -> (Option<FolderSummary>, Vec<Problem>) {
        // The range `0..0` means that the affected positions are unknown.
        let unreadable = |error: Error| Problem::new(log, "unreadable", 0..0, error.to_string());
        let summary = match self.archive.folder_summary(log).await {
            Ok(summary) => summary,
            Err(error) => return (None, vec![unreadable(error)]),
        };
        self.listed.fetch_add(summary.objects, Ordering::Relaxed);

        let mut problems = Problem::of_listing(&summary);
        let verified = self.verify_all(log, summary.index.positions().end, &mut problems).await;
        if let Err(error) = verified {
            problems.push(unreadable(error));
        }
        (Some(summary), problems)
    }

    /// Verifies the objects of a log that begin before the position `end`, and adds to `problems`. Gives up with an
    /// error once too many are unreadable.
    async fn verify_all(
        &self,
        log: &LogIdentity,
        end: u64,
        problems: &mut Vec<Problem>,
    ) -> Result<(), Error> {
        // This lists the folder again. `end` excludes the objects that an archiver has appended since the first
        // listing.
        let objects = self
            .archive
            .objects(log)
            .try_take_while(|object| std::future::ready(Ok(object.first < end)));
        let mut outcomes =
            pin!(objects.map_ok(|object| self.verify(log, object)).try_buffered(FETCHES_MAX));

        let mut unreadable_objects = 0;
        while let Some(problem) = outcomes.try_next().await? {
            let Some(problem) = problem else { continue };
            if problem.kind == "unreadable" {
                unreadable_objects += 1;
            }
            problems.push(problem);
            if unreadable_objects == REFUSALS_MAX {
                return Err(Error::Invalid("the further objects were not tried".to_owned()));
            }
        }
        Ok(())
    }

    /// Fetches and decodes one object, and returns its problem if it has one. Fails only with a retryable error.
    async fn verify(
        &self,
        log: &LogIdentity,
        object: ObjectName,
    ) -> Result<Option<Problem>, Error> {
        let _slot = self.fetches.acquire().await;
        let positions = object.first..object.end;
        let fetched = self.archive.fetch(log.clone(), object).await;

        // `fetch_add` returns the count without this object.
        let verified_count = self.verified.fetch_add(1, Ordering::Relaxed) + 1;
        self.progress.set(verified_count, self.listed.load(Ordering::Relaxed));

        // The outer error means that the request has failed, and the inner one that the object is missing or corrupt.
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
    /// Adds the result of one log. `summary` is `None` if the log's folder could not be listed.
    fn add(&mut self, summary: Option<&FolderSummary>, problems: Vec<Problem>) {
        self.logs += 1;
        self.problems.extend(problems);

        let Some(summary) = summary else { return };
        self.objects += summary.objects;
        self.bytes += summary.bytes;
        if let Some((count, example)) = &summary.ignored {
            self.ignore(&folder(&summary.index.log), *count, example);
        }
    }

    /// Counts and reports the files in a folder that are not objects.
    fn ignore(&mut self, folder: &str, count: usize, example: &str) {
        self.ignored += count;
        let files = counted(count, "file");
        note(format_args!("warning: {files} in {folder} not understood, such as {example}"));
    }
}

impl Problem {
    /// Describes a problem of a log. `positions` is `0..0` if the affected positions are unknown.
    fn new(log: &LogIdentity, kind: &'static str, positions: Range<u64>, message: String) -> Self {
        Self {
            log: log.name.clone(),
            id: folder_id(log),
            kind,
            from: positions.start,
            to: positions.end,
            message,
        }
    }

    fn of_folder(path: String, error: &Error) -> Self {
        let message = error.to_string();
        Self { log: path, id: String::new(), kind: "unreadable", from: 0, to: 0, message }
    }

    /// Returns the problems that the names in a folder show, without fetching any object.
    fn of_listing(summary: &FolderSummary) -> Vec<Self> {
        let log = &summary.index.log;
        let mut problems = Vec::new();
        for hole in summary.index.holes() {
            problems.push(Self::new(log, "hole", hole, "no object has these records".to_owned()));
        }
        for Divergence { positions, epochs: [lower, higher] } in summary.index.divergences() {
            let why = format!("the epochs {lower} and {higher} have different histories");
            problems.push(Self::new(log, "divergence", positions.clone(), why));
        }
        // This fails if the folder's objects all seem to have been renamed. Their positions are unknown, hence `0..0`.
        if let Err(why) = summary.check_names() {
            problems.push(Self::new(log, "unreadable", 0..0, why.to_string()));
        }
        problems
    }
}

impl fmt::Display for CheckView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Problem { log, kind, from, to, message, .. } in &self.problems {
            write!(f, "{kind}: log {}", escaped(log))?;
            // An end of 0 means that the affected positions are unknown.
            if *to > 0 {
                write!(f, " from position {from} and before {to}")?;
            }
            writeln!(f, ": {}", escaped(message))?;
        }

        let objects = counted(self.objects, "object");
        let logs = counted(self.logs, "log");
        let problems = counted(self.problems.len(), "problem");
        write!(f, "checked {objects} of {logs}, {} bytes: {problems}", self.bytes)
    }
}
