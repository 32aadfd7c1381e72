//! Parts of the messages for operators.

use std::time::Duration;

use inkfast_protocol::LedgerId;

/// What an operator does while retention is paused.
pub const REVIEW: &str = "review `inkfast log retain --matching '*'` and `inkfast log cursors`, then run `inkfast metastore \
                          resume-retention`";
/// What an operator does about open ledgers without a writer.
pub const RECOVER_ABANDONED: &str = "run `inkfast ledger recover --abandoned`";
/// What an operator does if ledgers or logs need one more bookie.
pub const ADD_SPARE: &str = "start another bookie with the same rack and group";
/// How many logs or ledgers a message names.
pub(crate) const NAMED_MAX: usize = 3;

/// Formats a count with a noun that has a regular plural, such as `1 ledger` or `2 ledgers`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Describes an age in its largest unit, such as `3 hours`.
pub fn age(age: Duration) -> String {
    let seconds = usize::try_from(age.as_secs()).unwrap_or(usize::MAX);
    let units = [(86_400, "day"), (3600, "hour"), (60, "minute")];
    let (length, unit) =
        units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    counted(seconds / length, unit)
}

/// Describes a number of bytes in MiB, rounded up so that it is 0 only if nothing is left.
pub fn mebibytes(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

/// Describes an upper bound of missing bytes, to follow other text. Open ledgers have none.
pub fn up_to(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { format!(", up to {}", mebibytes(bytes)) }
}

/// Some logs or ledgers: their number, and the names of the first ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sample {
    pub(crate) count: usize,
    names: Vec<String>,
    /// The logs that the names mention.
    pub(crate) logs: Vec<String>,
}

impl Sample {
    pub(crate) fn add_log(&mut self, log: &str) {
        self.add(|| log.to_owned(), Some(log));
    }

    pub(crate) fn add_ledger(&mut self, ledger: LedgerId, log: Option<&str>) {
        let of_log = || log.map(|log| format!(" of log {log}")).unwrap_or_default();
        self.add(|| format!("ledger {ledger}{}", of_log()), log);
    }

    fn add(&mut self, name: impl FnOnce() -> String, log: Option<&str>) {
        self.count += 1;
        if self.names.len() < NAMED_MAX {
            self.names.push(name());
            self.logs.extend(log.map(str::to_owned));
        }
    }

    /// Describes the sample, as in `4 logs (a, b, c, ...)`, unless it is empty.
    pub(crate) fn describe(&self, noun: &str) -> Option<String> {
        let more = if self.count > self.names.len() { ", ..." } else { "" };
        (self.count > 0)
            .then(|| format!("{} ({}{more})", counted(self.count, noun), self.names.join(", ")))
    }
}

/// Names some things with a verb, as in `bookie a is` or `bookies a, b are`.
pub(crate) fn subject(noun: &str, names: &[String]) -> String {
    match names {
        [name] => format!("{noun} {name} is"),
        names => format!("{noun}s {} are", names.join(", ")),
    }
}
