//! `inkfast ledger read` and `tail`.

use std::io::{self, BufWriter, StdoutLock, Write as _};

use inkfast::internal::UNKNOWN_END;
use inkfast::ledger::{Entry, EntryId, LedgerId, LedgerReader};
use inkfast::{Client, Error, Items};

use crate::commands::omissions::AllowIncomplete;
use crate::commands::records::{JsonLines, check_range, next_or_flush};
use crate::error::CommandError;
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
    #[arg(long, value_name = "N", conflicts_with = "from")]
    last: Option<u64>,
    #[command(flatten)]
    incomplete: AllowIncomplete,
    #[command(flatten)]
    json: JsonLines,
}

struct Printer {
    output: BufWriter<StdoutLock<'static>>,
    is_json: bool,
    /// The descriptions of the entries that may be missing from the output.
    omissions: Vec<String>,
}

impl ReadArgs {
    pub(super) fn check(&self) -> Result<(), CommandError> {
        check_range(Some(self.source.from), self.to)
    }

    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let SourceArgs { id, from, last: count, incomplete, json } = self.source;
        let reader = client.open_ledger(id).await?;
        let mut printer = Printer::new(json);
        let from = EntryId::new(from);
        if let Some(to) = self.to {
            return printer.print_all(reader.read(from..=EntryId::new(to))).await;
        }

        let end = reader.last_to_read().await?;
        let omission = reader.check_complete(from, end).err();
        if let Some(count) = count {
            printer.print_last(&reader, EntryId::after(end.last), count).await?;
        } else if let Some(last) = end.last.filter(|last| from <= *last) {
            printer.print_all(reader.read(from..=last)).await?;
        } else if from != EntryId::FIRST && omission.is_none() {
            // `from` is beyond the end, so this read fails with the right error.
            printer.print_all(reader.read(from..=from)).await?;
        }
        printer.omissions.extend(omission.map(|error| error.to_string()));
        incomplete.check(&printer.omissions)
    }
}

impl TailArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let SourceArgs { id, from, last: count, incomplete, json } = self.source;
        let reader = client.open_ledger(id).await?;
        let mut printer = Printer::new(json);
        let mut from = EntryId::new(from);
        if let Some(count) = count {
            from = EntryId::after(reader.read_end().await?.last);
            printer.print_last(&reader, from, count).await?;
            incomplete.check(&printer.omissions)?;
        }
        match printer.print_all(reader.tail(from)).await {
            Err(CommandError::Client(error @ Error::EntriesLost { to: UNKNOWN_END, .. })) => {
                printer.output.flush()?;
                incomplete.check(&[error.to_string()])
            }
            printed => printed,
        }
    }
}

impl Printer {
    fn new(json: JsonLines) -> Self {
        let output = BufWriter::new(io::stdout().lock());
        Self { output, is_json: json.is_set(), omissions: Vec::new() }
    }

    /// Prints entries until there are no more.
    async fn print_all(&mut self, mut entries: Items<Entry>) -> Result<(), CommandError> {
        while let Some(entry) = next_or_flush(&mut entries, &mut self.output).await? {
            self.print(&entry?)?;
        }
        Ok(self.output.flush()?)
    }

    /// Prints the last `count` entries before `end` that are not lost, and notes the lost ones from there on.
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
                    self.omissions.push(error.to_string());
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
