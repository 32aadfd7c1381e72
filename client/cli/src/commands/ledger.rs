//! `inkfast ledger`: commands for individual ledgers.

use std::time::Duration;

use inkfast::Client;
use inkfast::ledger::LedgerId;

use crate::config::User;
use crate::error::{CommandError, ignore_closed_output};
use crate::output::Output;
use crate::views::key_values::KeyValuesView;
use crate::views::ledger::LedgerView;

pub(super) use writer_lookup::writer_of;

mod delete;
mod list;
mod loss;
mod read;
mod recover;
mod recover_lost;
mod recover_many;
mod recoverability;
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
    /// the ledger is recovered: then the command fails, after it has printed the others. So it does at the end of a ledger
    /// that was force-closed.
    Read(read::ReadArgs),
    /// Prints the entries of a ledger as they are confirmed, until the ledger is closed
    Tail(read::TailArgs),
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
    /// Skips ledgers whose metadata cannot be decoded, with a warning. --namespace needs a permission on that
    /// namespace, and adds the custom metadata to the JSON.
    List(list::ListArgs),
    /// Deletes a ledger. Prompts for confirmation
    ///
    /// The prompt shows the ledger's custom metadata, and warns if its writer is connected.
    Delete(delete::DeleteArgs),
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
            Self::Read(read) => read.check(),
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

    pub(crate) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let result = match self {
            // For `write`, a closed output remains an error, because the rest of the input was not written.
            Self::Write(write) => return write.run(client).await,
            Self::Read(read) => read.run(client).await,
            Self::Tail(tail) => tail.run(client).await,
            Self::Recover(recover) => recover.run(client).await,
            Self::Show(ledger) => ledger.show(client).await,
            Self::List(list) => list.run(client).await,
            Self::Delete(delete) => delete.run(client).await,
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
