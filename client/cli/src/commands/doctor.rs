//! `inkfast doctor`: checks the data directories of a stopped bookie.
//!
//! A *record* is an item in a journal file, such as an entry or a fence.

use std::fs;
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use inkfast::ledger::{EntryId, LedgerId};
use inkfast_bookie::doctor::{self, ListedRecord, RebuildReport, RecordContent};

use crate::error::{CommandError, ignore_closed_output};
use crate::output::{Format, Output, Progress, counted, print_line};
use view::ReportView;

mod view;

#[derive(clap::Subcommand)]
pub(crate) enum DoctorCommand {
    /// Verifies all data of a stopped bookie without changing it. Exits with 0 if no problem is
    /// found
    Bookie(BookieArgs),
}

#[derive(clap::Args)]
pub(crate) struct BookieArgs {
    /// A data directory of the bookie. Repeat it for each directory
    #[arg(long, required = true, value_name = "DIR")]
    dir: Vec<PathBuf>,
    #[command(flatten)]
    output: Output,
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand)]
enum Task {
    /// Lists the journal's records in order: file, offset, kind, ledger, entry, payload bytes
    Records {
        /// Lists only the records of this journal file
        #[arg(long, value_name = "N")]
        segment: Option<u32>,
        /// Lists only the records of this ledger
        #[arg(long, value_name = "ID")]
        ledger: Option<LedgerId>,
    },
    /// Prints the payload of an entry
    Dump {
        /// The ledger's id
        ledger: LedgerId,
        /// The entry's number
        entry: u64,
        /// Writes the payload to this file instead
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// Rebuilds the index from the journal
    ///
    /// This is the only subcommand that modifies the data directory. A bookie does the same at
    /// startup if its index is missing or unreadable.
    RebuildIndex,
}

impl DoctorCommand {
    pub(crate) async fn run(self) -> Result<(), CommandError> {
        let Self::Bookie(BookieArgs { dir, output, task }) = self;
        if task.is_some() && matches!(output.format, Format::Json) {
            return Err(CommandError::Usage(
                "the subcommands of `doctor bookie` have no JSON output: omit -o json".to_owned(),
            ));
        }

        let result = match task {
            None => examine(&dir, &output),
            Some(Task::Records { segment: file, ledger }) => list_records(&dir, file, ledger),
            Some(Task::Dump { ledger, entry, out }) => {
                dump(&dir, ledger, EntryId::new(entry), out.as_deref())
            }
            Some(Task::RebuildIndex) => rebuild_index(&dir).await,
        };
        // A reader that closes the pipe early, such as `head`, is not an error.
        ignore_closed_output(result)
    }
}

/// Checks each directory and prints the report. If there are problems, fails with advice for the worst kind.
fn examine(dirs: &[PathBuf], output: &Output) -> Result<(), CommandError> {
    let mut reports = Vec::new();
    for dir in dirs {
        let _progress = Progress::spinner(format!("checking {}", dir.display()));
        reports.push((dir.as_path(), doctor::examine(dir)?));
    }
    output.print(&ReportView::new(&reports))?;

    if reports.iter().any(|(_, report)| report.refused) {
        let message = "this release cannot use all of the files, so it cannot tell whether \
                       entries are lost. Leave the directories unchanged, and start the bookie \
                       with the release that wrote them";
        return Err(CommandError::Failed(message.to_owned()));
    }

    let mut problems = reports.iter().flat_map(|(_, report)| &report.problems).peekable();
    if problems.peek().is_none() {
        return Ok(());
    }
    let message = if problems.any(|problem| problem.in_journal) {
        "the journal is corrupt: the lost entries remain only on other bookies. You can still \
         start this bookie: it serves the other entries, accepts new ledgers, and fetches the lost entries. If \
         `inkfast status` keeps reporting it, replace the disk"
    } else {
        "the journal is intact, so no entry is lost. To repair the index, run `inkfast doctor \
         bookie --dir DIR rebuild-index`"
    };
    Err(CommandError::Failed(message.to_owned()))
}

/// Prints a line for each of the journal's records. `file` and `ledger` are filters, if given.
fn list_records(
    dirs: &[PathBuf],
    file: Option<u32>,
    ledger: Option<LedgerId>,
) -> Result<(), CommandError> {
    let mut stdout = BufWriter::new(io::stdout().lock());
    for dir in dirs {
        // The callback cannot return an error, so it stores the error here and ends the scan.
        let mut write_result = Ok(());
        doctor::records(dir, file, ledger, &mut |record| {
            write_result = writeln!(stdout, "{}", record_line(&record));
            if write_result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        write_result?;
    }
    Ok(stdout.flush()?)
}

fn record_line(ListedRecord { file, offset, bytes, content }: &ListedRecord) -> String {
    let record = match content {
        RecordContent::Entry(ledger, entry) => format!("entry      {ledger:>8} {entry:>10}"),
        RecordContent::Fence(ledger) => format!("fence      {ledger:>8}          -"),
        RecordContent::Writer(ledger) => format!("writer     {ledger:>8}          -"),
        RecordContent::Tombstone(ledger) => format!("tombstone  {ledger:>8}          -"),
        RecordContent::Dropped => "dropped           -          -".to_owned(),
        RecordContent::Unknown(kind) => format!("unknown {kind:>3}       -          -"),
        RecordContent::Corruption => "DAMAGE            -          -".to_owned(),
    };
    format!("{file} {offset:>10}  {record} {bytes:>10}")
}

/// Writes an entry's payload to `out_file` or to standard output, from the first directory that has the entry.
fn dump(
    dirs: &[PathBuf],
    ledger: LedgerId,
    entry: EntryId,
    out_file: Option<&Path>,
) -> Result<(), CommandError> {
    for dir in dirs {
        let Some(payload) = doctor::dump(dir, ledger, entry)? else { continue };
        let Some(out_file) = out_file else {
            let mut stdout = io::stdout().lock();
            stdout.write_all(&payload)?;
            return Ok(stdout.flush()?);
        };
        return fs::write(out_file, &payload)
            .map_err(|error| CommandError::unwritable(out_file, &error));
    }
    let message = format!("entry {entry} of ledger {ledger} is missing or corrupt");
    Err(CommandError::Failed(message))
}

async fn rebuild_index(dirs: &[PathBuf]) -> Result<(), CommandError> {
    for dir in dirs {
        let _progress = Progress::spinner(format!("rebuilding the index of {}", dir.display()));
        let RebuildReport { ledgers, entries, corruptions } = doctor::rebuild_index(dir).await?;
        let corruption_note = match corruptions {
            0 => String::new(),
            _ => format!("; the journal is corrupt ({})", counted(corruptions, "problem")),
        };
        let dir = dir.display();
        print_line(format_args!(
            "{dir}: rebuilt the index with {entries} entries in {ledgers} ledgers{corruption_note}"
        ))?;
    }
    Ok(())
}
