//! `inkfast ledger`: commands for individual ledgers.

use std::io::{self, BufWriter, Write as _};
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::{Client, EntryId, LedgerId, LedgerReader};

use super::records::{check_range, next_or_flush};
use crate::config::User;
use crate::error::{CommandError, ignore_closed_output};
use crate::guards::Guards;
use crate::output::{Output, note};
use crate::views::key_values::KeyValuesView;
use crate::views::ledger::{LedgerView, ledger_recovery_advice};

mod delete;
mod list;
mod loss;
mod recover;
mod recover_many;
mod scan;
mod write;
mod writer_lookup;

#[derive(clap::Subcommand)]
pub(crate) enum LedgerCommand {
    /// Writes standard input to a new ledger, one entry per line, including the newline
    ///
    /// Prints `ledger ID` first. Closes the ledger at the end of the input.
    Write(write::WriteArgs),
    /// Prints a ledger's entries, byte for byte
    ///
    /// Does not affect the writer. If part of the range is unconfirmed or beyond the end of the
    /// ledger, the command fails and prints nothing. If the writer has crashed, its last entries may be missing until
    /// the ledger is recovered: then the command warns.
    Read(ReadArgs),
    /// Prints the entries of a ledger as they are confirmed, until the ledger is closed
    Tail {
        /// The ledger's id
        id: LedgerId,
        /// The first entry to print
        #[arg(long, value_name = "N", default_value_t = 0)]
        from: u64,
    },
    /// Recovers and closes a ledger whose writer has crashed, and prints the number of its last
    /// entry
    ///
    /// The ledger keeps all confirmed entries. If the writer is still alive, it is fenced: its next
    /// append fails, and the command warns. With --abandoned, it recovers all ledgers whose writers are gone.
    Recover(recover::RecoverArgs),
    /// Prints a ledger's state, writer, quorums and custom metadata, and the bookies of each fragment
    Show(LedgerArgs),
    /// Lists ledgers
    ///
    /// The writer of an open ledger is `connected`, `none`, or `unknown` if one of its bookies has not responded.
    /// Skips ledgers whose metadata cannot be decoded, with a warning. With --namespace, also omits
    /// those that the client may not read, and the JSON has their custom metadata.
    List(list::ListArgs),
    /// Deletes a ledger. Prompts for confirmation if standard input is a terminal
    ///
    /// A script needs --yes only if the configuration has `guard_scripts = true`. The command always warns if the
    /// ledger's writer is connected.
    Delete(delete::DeleteArgs),
}

#[derive(clap::Args)]
pub(crate) struct ReadArgs {
    /// The ledger's id
    id: LedgerId,
    /// The first entry to print
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// The last entry to print [default: the last confirmed entry]
    #[arg(long, value_name = "M")]
    to: Option<u64>,
}

#[derive(clap::Args)]
pub(crate) struct LedgerArgs {
    /// The ledger's id
    id: LedgerId,
    #[command(flatten)]
    output: Output,
}

impl LedgerCommand {
    /// Rejects invalid arguments, before the command connects to the cluster.
    pub(crate) fn check(&self) -> Result<(), CommandError> {
        match self {
            Self::Write(write) => write.check(),
            Self::Read(read) => check_range(Some(read.from), read.to),
            _ => Ok(()),
        }
    }

    /// Returns who may run the command: only an admin closes a ledger by force.
    pub(crate) const fn user(&self) -> User {
        match self {
            Self::Recover(recover) if recover.accept_loss => User::Admin,
            _ => User::Client,
        }
    }

    pub(crate) async fn run(self, client: &Client, guards: Guards) -> Result<(), CommandError> {
        let result = match self {
            // For `write`, a closed output remains an error, because the rest of the input was not written.
            Self::Write(write) => return write.run(client).await,
            Self::Read(read) => read.run(client).await,
            Self::Tail { id, from } => tail(client, id, EntryId::new(from)).await,
            Self::Recover(recover) => recover.run(client, guards).await,
            Self::Show(ledger) => ledger.show(client).await,
            Self::List(list) => list.run(client).await,
            Self::Delete(delete) => delete.run(client, guards).await,
        };
        ignore_closed_output(result)
    }
}

impl LedgerArgs {
    async fn show(self, client: &Client) -> Result<(), CommandError> {
        let reader = client.open_ledger(self.id).await?;
        let metadata = reader.metadata();
        let mut view = LedgerView::read(client, &reader, &metadata, Duration::MAX).await?;
        view.custom_metadata = Some(KeyValuesView::new(metadata.application_metadata()));
        Ok(self.output.print(&view)?)
    }
}

impl ReadArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let reader = client.open_ledger(self.id).await?;
        let from = EntryId::new(self.from);
        if let Some(to) = self.to {
            return print_entries(&reader, from, EntryId::new(to)).await;
        }

        let end = reader.last_to_read().await?;
        let printed = match end.last {
            // Reading an empty ledger from its start is not an error.
            None if from == EntryId::FIRST => Ok(()),
            // If `from` is beyond the end, the read fails with the right error.
            last => print_entries(&reader, from, last.unwrap_or(from).max(from)).await,
        };
        if end.may_be_incomplete {
            let Self { id, .. } = self;
            let advice = ledger_recovery_advice(id.get());
            note(format_args!("warning: ledger {id} may have further confirmed entries: {advice}"));
        }
        printed
    }
}

async fn print_entries(
    reader: &LedgerReader,
    from: EntryId,
    to: EntryId,
) -> Result<(), CommandError> {
    let mut entries = reader.read(from..=to);
    let mut stdout = BufWriter::new(io::stdout().lock());
    while let Some(entry) = entries.try_next().await? {
        stdout.write_all(&entry.payload())?;
    }
    Ok(stdout.flush()?)
}

async fn tail(client: &Client, id: LedgerId, from: EntryId) -> Result<(), CommandError> {
    let reader = client.open_ledger(id).await?;
    let mut entries = Box::pin(reader.tail(from));
    let mut stdout = BufWriter::new(io::stdout().lock());
    while let Some(entry) = next_or_flush(&mut entries, &mut stdout).await? {
        stdout.write_all(&entry?.payload())?;
    }
    Ok(stdout.flush()?)
}
