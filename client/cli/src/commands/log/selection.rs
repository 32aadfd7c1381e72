//! The logs that a command changes or lists: one by its name, or several by patterns.

use std::fmt;

use futures::stream::TryStreamExt;
use futures::stream::{self, StreamExt};
use inkfast::Client;
use inkfast_archive::internal::Pattern;
use serde::Serialize;

use crate::commands::archive::warn_of_wildcards;
use crate::error::CommandError;
use crate::output::{Output, counted, note};

/// How many logs are read or changed at once.
const LOGS_MAX: usize = 16;

#[derive(clap::Args)]
pub(super) struct Selection {
    /// The name of the log
    #[arg(required_unless_present = "matching")]
    pub(super) name: Option<String>,
    /// Applies to all logs that match a pattern instead, such as 'orders-*'
    ///
    /// A pattern is a prefix and * in quotes, so '*' matches all logs. Repeat the option for several patterns.
    #[arg(long, value_name = "PATTERN", conflicts_with = "name")]
    matching: Vec<Pattern>,
    /// Prints what the result would be, and changes nothing
    #[arg(long)]
    pub(super) dry_run: bool,
}

#[derive(clap::Args)]
pub(crate) struct Filter {
    /// Lists only the logs that match a pattern: a prefix and * in quotes, such as 'orders-*'. Repeat it for several
    /// patterns
    #[arg(long, value_name = "PATTERN")]
    matching: Vec<Pattern>,
}

/// Works on several logs. The failure of one does not stop the others.
#[derive(Default)]
pub(super) struct Batch {
    failed: usize,
}

#[derive(Serialize)]
struct Views<T>(Vec<T>);

impl Selection {
    /// Returns the names of the logs that match. Fails if a pattern matches none.
    pub(super) async fn matches(&self, client: &Client) -> Result<Vec<String>, CommandError> {
        warn_of_wildcards(&self.matching);
        // A log without a permission must fail the batch, so this is not the list that the ACLs filter.
        client.catalog().check_not_rolled_back().await?;
        let mut names: Vec<String> = client.catalog().log_names().try_collect().await?;
        names.sort();
        for pattern in &self.matching {
            if !names.iter().any(|name| pattern.matches(name)) {
                let why = format!(
                    "no log matches {:?}, so nothing was changed; see `inkfast log list`",
                    pattern.to_string()
                );
                return Err(CommandError::Failed(why));
            }
        }

        names.retain(|name| self.matching.iter().any(|pattern| pattern.matches(name)));
        Ok(names)
    }

    /// Says that a dry run has changed nothing.
    pub(super) fn note_dry_run(&self) {
        if self.dry_run {
            note("this was a dry run: nothing was changed");
        }
    }
}

impl Filter {
    /// Returns whether a log is to be listed. Without a pattern, all logs are.
    pub(super) fn includes(&self, name: &str) -> bool {
        self.matching.is_empty() || self.matching.iter().any(|pattern| pattern.matches(name))
    }

    /// Warns of each pattern that matches none of these logs. An empty list is not a failure.
    pub(super) fn warn_of_unmatched(&self, names: &[&str]) {
        warn_of_wildcards(&self.matching);
        for pattern in &self.matching {
            if !names.iter().any(|name| pattern.matches(name)) {
                let pattern = pattern.to_string();
                let advice = if pattern.contains('*') { "" } else { "; end a prefix with *" };
                note(format_args!("warning: no log matches {pattern:?}{advice}"));
            }
        }
    }
}

impl Batch {
    /// Runs a step for each log, and reports those that fail. Returns the results of the others, in their order.
    /// Each of `steps` is a log's name, and the work on that log.
    pub(super) async fn run<T>(
        &mut self,
        steps: impl IntoIterator<Item = (String, impl Future<Output = Result<T, CommandError>>)>,
    ) -> Vec<T> {
        let steps = stream::iter(steps).map(async |(name, step)| (name, step.await));
        let outcomes = steps.buffered(LOGS_MAX).collect::<Vec<_>>().await;

        let mut results = Vec::new();
        for (name, outcome) in outcomes {
            match outcome {
                Ok(result) => results.push(result),
                Err(error) => {
                    self.failed += 1;
                    note(format_args!("error: log {name}: {error}"));
                }
            }
        }
        results
    }

    /// Prints the results, and fails if a log has failed.
    pub(super) fn finish(
        self,
        output: &Output,
        views: Vec<impl Serialize + fmt::Display>,
    ) -> Result<(), CommandError> {
        // A failed log takes precedence over an error in printing, because a closed pipe would count as success.
        let printed = output.print(&Views(views));
        match self.failed {
            0 => Ok(printed?),
            failed => Err(CommandError::Failed(format!(
                "{} failed; it is safe to repeat the command",
                counted(failed, "log")
            ))),
        }
    }
}

impl<T: fmt::Display> fmt::Display for Views<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(T::to_string)).join("\n\n"))
    }
}
