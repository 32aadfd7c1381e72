//! `inkfast log retain`.

use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast::{Client, Retention};
use inkfast_disk::parse_bytes;

use crate::error::CommandError;
use crate::output::print_line;

#[derive(clap::Args)]
pub(crate) struct RetainArgs {
    /// The name of the log
    name: String,
    /// Deletes records older than this, such as 12h or 7d
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    age: Option<Duration>,
    /// Deletes the oldest segments as long as at least this many bytes remain, such as 100GiB
    #[arg(long, value_name = "BYTES", value_parser = parse_bytes)]
    bytes: Option<u64>,
    /// Deletes records even if a cursor has not passed them
    #[arg(long, conflicts_with = "forever")]
    ignore_cursors: bool,
    /// Removes the retention policy, so that all records are kept
    #[arg(long, conflicts_with_all = ["age", "bytes"])]
    forever: bool,
}

impl RetainArgs {
    pub(super) async fn run(&self, client: &Client) -> Result<(), CommandError> {
        let log = client.log(&self.name);
        let has_limit = self.age.is_some() || self.bytes.is_some();
        if self.ignore_cursors && !has_limit {
            let why = "--ignore-cursors requires --age or --bytes";
            return Err(CommandError::Usage(why.to_owned()));
        }
        if self.forever || has_limit {
            let retention = Retention::default().with_ignored_cursors(self.ignore_cursors);
            let retention = self.age.map_or(retention, |age| retention.with_age(age));
            let retention = self.bytes.map_or(retention, |bytes| retention.with_bytes(bytes));
            log.set_retention(retention).await?;
        }
        Ok(print_line(describe(&self.name, log.retention().await?))?)
    }
}

fn describe(name: &str, retention: Retention) -> String {
    let age = retention.age.map(|age| format!("for {}", duration(age)));
    let bytes = retention.bytes.map(|bytes| format!("up to about {bytes} bytes"));
    let limits: Vec<_> = age.into_iter().chain(bytes).collect();
    match (limits.is_empty(), retention.ignores_cursors) {
        (true, _) => format!("log {name} keeps its records forever"),
        (false, true) => format!("log {name} keeps its records {}", limits.join(" and ")),
        (false, false) => {
            format!(
                "log {name} keeps its records {}, and until all cursors have passed them",
                limits.join(" and ")
            )
        }
    }
}

/// Formats a duration in the largest unit that fits, as `--age` takes it.
fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [(24 * 3600, "d"), (3600, "h"), (60, "m"), (1, "s")];
    let fits = |(unit, _): &&(u64, &str)| seconds >= *unit && seconds.is_multiple_of(*unit);
    let exact = duration.subsec_nanos() == 0;
    let found = units.iter().find(fits).filter(|_| exact);
    found
        .map_or_else(|| format!("{duration:?}"), |(unit, name)| format!("{}{name}", seconds / unit))
}
