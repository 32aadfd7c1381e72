//! `inkfast ledger read` and `tail`.

use std::io::{self, BufWriter, StdoutLock, Write as _};

use inkfast::ledger::{Entry, EntryId, LedgerId, LedgerReader};
use inkfast::{Client, Error, Items};
use inkfast_text::shell::CommandLine;

use crate::commands::records::{check_range, next_or_flush};
use crate::error::CommandError;
use crate::output::note;
use crate::views::ledger::ledger_recovery_advice;
use crate::views::record::EntryView;

#[derive(clap::Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The last entry to print [default: the last confirmed entry]
    #[arg(long, value_name = "M", conflicts_with = "last")]
    to: Option<u64>,
}

#[derive(clap::Args)]
pub(crate) struct TailArgs {
    #[command(flatten)]
    source: SourceArgs,
}

/// Where a read of a ledger starts, and how it prints.
#[derive(clap::Args)]
struct SourceArgs {
    /// The ledger's id
    id: LedgerId,
    /// The first entry to print
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// Starts with the last N confirmed entries
    ///
    /// Lost entries between them are only a warning.
    #[arg(long, value_name = "N", conflicts_with = "from")]
    last: Option<u64>,
    /// Prints one JSON object per entry
    ///
    /// The object has the id, the time, and the payload as text, or as base64 if it is not UTF-8.
    #[arg(long)]
    json: bool,
}

struct Printer {
    output: BufWriter<StdoutLock<'static>>,
    is_json: bool,
}

impl ReadArgs {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        check_range(Some(self.source.from), self.to)
    }

    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let SourceArgs { id, from, last: count, json } = self.source;
        let reader = client.open_ledger(id).await?;
        let mut printer = Printer::new(json);
        let from = EntryId::new(from);
        if let Some(to) = self.to {
            let to = EntryId::new(to);
            let printed = printer.print_all(reader.read(from..=to)).await;
            if reader.metadata().entry_count().is_some_and(|count| count <= to.next().get()) {
                warn_of_forced_end(&reader);
            }
            return printed;
        }

        let end = reader.last_to_read().await?;
        let printed = if let Some(count) = count {
            printer.print_last(&reader, EntryId::after(end.last), count).await
        } else if end.last.is_none() && from == EntryId::FIRST {
            // Reading an empty ledger from its start is not an error.
            Ok(())
        } else {
            // If `from` is beyond the end, the read fails with the right error.
            let to = end.last.unwrap_or(from).max(from);
            printer.print_all(reader.read(from..=to)).await
        };
        if end.may_be_incomplete {
            let advice = ledger_recovery_advice(id.get());
            note(format_args!("warning: ledger {id} may have further confirmed entries: {advice}"));
        }
        warn_of_forced_end(&reader);
        printed
    }
}

impl TailArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let SourceArgs { id, from, last: count, json } = self.source;
        let reader = client.open_ledger(id).await?;
        let mut printer = Printer::new(json);
        let mut from = EntryId::new(from);
        if let Some(count) = count {
            from = EntryId::after(reader.last_to_read().await?.last);
            printer.print_last(&reader, from, count).await?;
        }
        printer.print_all(reader.tail(from)).await?;
        warn_of_forced_end(&reader);
        Ok(())
    }
}

impl Printer {
    fn new(is_json: bool) -> Self {
        Self { output: BufWriter::new(io::stdout().lock()), is_json }
    }

    /// Prints entries until there are no more.
    async fn print_all(&mut self, mut entries: Items<Entry>) -> Result<(), CommandError> {
        while let Some(entry) = next_or_flush(&mut entries, &mut self.output).await? {
            self.print(&entry?)?;
        }
        Ok(self.output.flush()?)
    }

    /// Prints the last `count` entries before `end` that are not lost, and warns of the lost ones from there on.
    async fn print_last(
        &mut self,
        reader: &LedgerReader,
        end: EntryId,
        count: u64,
    ) -> Result<(), CommandError> {
        let lost = reader.metadata().lost_entries();
        let mut from = first_of_last(end, count, |entry| lost.contains(entry));
        while from < end {
            match self.print_all(reader.read(from..end)).await {
                Err(CommandError::Client(error @ Error::EntriesLost { to, .. })) => {
                    self.output.flush()?;
                    note(format_args!("warning: {error}"));
                    from = to;
                }
                result => return result,
            }
        }
        Ok(())
    }

    fn print(&mut self, entry: &Entry) -> io::Result<()> {
        let payload = entry.payload();
        if !self.is_json {
            return self.output.write_all(&payload);
        }
        serde_json::to_writer(&mut self.output, &EntryView::new(entry.header(), &payload))?;
        self.output.write_all(b"\n")
    }
}

/// Warns if the ledger was force-closed. Call this after a read to its end.
fn warn_of_forced_end(reader: &LedgerReader) {
    if reader.metadata().forced_end.is_some() {
        let id = reader.id();
        let command = CommandLine::new("ledger show").arg(id);
        note(format_args!(
            "warning: ledger {id} was force-closed, and may have lost confirmed entries at its end: see `{command}`"
        ));
    }
}

/// Returns the first of the last `count` entries before `end` that are not lost.
fn first_of_last(end: EntryId, count: u64, is_lost: impl Fn(EntryId) -> bool) -> EntryId {
    if count >= end.get() {
        return EntryId::FIRST;
    }
    let mut first = end;
    let mut found = 0;
    while found < count
        && let Some(previous) = first.previous()
    {
        first = previous;
        if !is_lost(first) {
            found += 1;
        }
    }
    first
}
