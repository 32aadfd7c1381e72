//! The report on a bookie's directories, as JSON and as text.
//!
//! The JSON output calls a journal a `log`, and its files `segments`. A *torn tail* is an incomplete write at the
//! end of the journal.

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use inkfast_bookie::doctor::{IndexReport, JournalFileReport, Problem, Report};
use inkfast_bookie::journal::JournalPosition;
use serde::Serialize;

use crate::output::or_dash;

/// The printed report. The field names are part of the JSON output.
#[derive(Serialize)]
pub(super) struct ReportView {
    sound: bool,
    directories: Vec<DirectoryView>,
}

#[derive(Serialize)]
struct DirectoryView {
    dir: String,
    bookie: String,
    cluster: String,
    name: String,
    log: String,
    other_logs: Vec<String>,
    segments: Vec<JournalFileView>,
    spares: usize,
    entries: u64,
    unindexed_records: u64,
    index: String,
    /// Null if the journal ends with a complete record.
    torn_tail: Option<String>,
    #[serde(rename = "troubles")]
    problems: Vec<ProblemView>,
}

#[derive(Serialize)]
struct JournalFileView {
    file: String,
    bytes: u32,
    /// Null if the index has no such number.
    live_bytes: Option<u32>,
    /// Null if the file was never verified.
    verified_at_ms: Option<u64>,
    whole: bool,
}

#[derive(Serialize)]
struct ProblemView {
    #[serde(rename = "what")]
    description: String,
    in_log: bool,
    /// The first of the affected entries, each as `ledger/entry`.
    entries: Vec<String>,
    /// The number of affected entries that are not in `entries`.
    entries_beyond: u64,
}

impl ReportView {
    pub(super) fn new(reports: &[(&Path, Report)]) -> Self {
        let sound = reports.iter().all(|(_, report)| report.problems.is_empty());
        let view = |(dir, report): &(&Path, Report)| DirectoryView::new(dir, report);
        Self { sound, directories: reports.iter().map(view).collect() }
    }
}

impl DirectoryView {
    fn new(dir: &Path, report: &Report) -> Self {
        let file_view = |(number, file): (_, &JournalFileReport)| JournalFileView {
            file: format!("{number}"),
            bytes: file.bytes,
            live_bytes: file.live_bytes,
            verified_at_ms: file.verified_at_ms,
            whole: file.is_whole,
        };
        Self {
            dir: dir.display().to_string(),
            bookie: report.bookie.to_string(),
            cluster: report.cluster.to_string(),
            name: report.name.clone(),
            log: report.journal.to_string(),
            other_logs: report.other_journals.iter().map(ToString::to_string).collect(),
            segments: report.journal_files.iter().map(file_view).collect(),
            spares: report.spares,
            entries: report.entries,
            unindexed_records: report.unindexed,
            index: match &report.index {
                IndexReport::Sound(None) => "sound, new".to_owned(),
                IndexReport::Sound(Some(JournalPosition { file, offset, .. })) => {
                    format!("sound, up to {file} at offset {offset}")
                }
                IndexReport::Missing => "missing".to_owned(),
                IndexReport::Corrupt(_) => "unreadable".to_owned(),
            },
            torn_tail: report.torn_tail.map(|tail| {
                format!("{} bytes of {} from offset {} on", tail.bytes, tail.file, tail.offset)
            }),
            problems: report.problems.iter().map(ProblemView::new).collect(),
        }
    }
}

impl ProblemView {
    fn new(problem: &Problem) -> Self {
        let entries = problem.entries.iter().map(|(ledger, entry)| format!("{ledger}/{entry}"));
        Self {
            description: problem.description.clone(),
            in_log: problem.in_journal,
            entries: entries.collect(),
            entries_beyond: problem.more_entries,
        }
    }
}

impl fmt::Display for ReportView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for directory in &self.directories {
            writeln!(f, "{directory}")?;
        }
        f.write_str(if self.sound { "sound" } else { "NOT SOUND" })
    }
}

impl fmt::Display for DirectoryView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { dir, bookie, cluster, name, log, index, spares, entries, .. } = self;
        writeln!(f, "directory  {dir}")?;
        writeln!(f, "bookie     {bookie}, named '{name}', of cluster {cluster}")?;
        writeln!(f, "journal    {log}")?;
        for other_journal in &self.other_logs {
            writeln!(f, "other      {other_journal}, in another directory of the bookie")?;
        }

        writeln!(
            f,
            "  {:<20}  {:>10}  {:>10}  {:<16}",
            "JOURNAL FILE", "BYTES", "LIVE", "VERIFIED"
        )?;
        for file in &self.segments {
            writeln!(f, "{file}")?;
        }

        writeln!(f, "spares     {spares}")?;
        writeln!(f, "entries    {entries}")?;
        writeln!(f, "index      {index}")?;
        if self.unindexed_records > 0 {
            let records = self.unindexed_records;
            writeln!(f, "unindexed  {records} records, which are indexed at the next startup")?;
        }
        if let Some(torn_tail) = &self.torn_tail {
            writeln!(f, "torn tail  {torn_tail}; none of its entries was acknowledged")?;
        }
        for problem in &self.problems {
            writeln!(f, "PROBLEM    {problem}")?;
        }
        Ok(())
    }
}

impl fmt::Display for JournalFileView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let live = or_dash(self.live_bytes);
        let verified = self.verified_at_ms.map_or_else(|| "never".to_owned(), time_since);
        let state = if self.whole { "whole" } else { "DAMAGED" };
        write!(f, "  {:<20}  {:>10}  {live:>10}  {verified:<16}  {state}", self.file, self.bytes)
    }
}

impl fmt::Display for ProblemView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)?;
        if !self.entries.is_empty() {
            write!(f, ": entries (ledger/entry) {}", self.entries.join(", "))?;
        }
        match self.entries_beyond {
            0 => Ok(()),
            more => write!(f, ", and {more} more"),
        }
    }
}

fn time_since(at_ms: u64) -> String {
    let at = SystemTime::UNIX_EPOCH + Duration::from_millis(at_ms);
    let hours = at.elapsed().unwrap_or_default().as_secs() / 3600;
    if hours < 48 { format!("{hours} hours ago") } else { format!("{} days ago", hours / 24) }
}
