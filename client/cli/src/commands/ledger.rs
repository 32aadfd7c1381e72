//! `inkfast ledger`: commands for individual ledgers.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, IsTerminal as _, Write as _};
use std::pin::pin;

use futures::future::ready;
use futures::{Stream, StreamExt, TryStreamExt};
use inkfast::{Client, EntryId, Error, LedgerId, LedgerMetadata, LedgerState};
use inkfast_catalog::CatalogError;
use inkfast_control::audit::audited_bookies;
use inkfast_control::topology::Topology;

use super::bookie;
use super::key_values::KeyValuesView;
use super::records::{check_range, next_or_flush};
use crate::config::User;
use crate::error::{CommandError, ignore_closed_output};
use crate::input::confirm;
use crate::output::{Format, Output, escaped, note, print_line};
use view::LedgerView;

mod loss;
pub(crate) mod view;
mod write;

/// How many ledgers are recovered at once.
const RECOVERIES_MAX: usize = 32;

#[derive(clap::Subcommand)]
pub(crate) enum LedgerCommand {
    /// Writes standard input to a new ledger, one entry per line, including the newline
    ///
    /// Prints `ledger ID` first. Closes the ledger at the end of the input.
    Write(write::WriteArgs),
    /// Prints a ledger's entries, byte for byte
    ///
    /// Does not affect the writer. If part of the range is unconfirmed or beyond the end of the
    /// ledger, the command fails and prints nothing.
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
    /// append fails.
    Recover(RecoverArgs),
    /// Prints a ledger's state, quorums and custom metadata, and the bookies of each fragment
    Show(LedgerArgs),
    /// Lists ledgers
    ///
    /// Skips ledgers whose metadata cannot be decoded, with a warning. With --namespace, also omits
    /// those that the client may not read.
    List(ListArgs),
    /// Deletes a ledger. Prompts for confirmation if standard input is a terminal
    Delete {
        /// The ledger's id
        id: LedgerId,
        /// Skips the confirmation prompt
        #[arg(long)]
        yes: bool,
    },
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

#[derive(clap::Args)]
pub(crate) struct RecoverArgs {
    /// The ledger's id
    #[arg(required_unless_present = "all")]
    id: Option<LedgerId>,
    /// Closes all ledgers that are in recovery, for example after a metastore restore
    #[arg(long, conflicts_with_all = ["id", "accept_loss"])]
    all: bool,
    #[command(flatten)]
    output: Output,
    /// If recovery fails because replicas are permanently lost, closes the ledger after its last
    /// readable entry. This can lose confirmed entries. Shows what is lost, and prompts for confirmation.
    /// In a closed ledger, shows the entries that no bookie has, and gives them up only with --yes
    ///
    /// This reads the whole ledger. In a closed ledger, an entry is given up only if each of its bookies has responded
    /// or is decommissioned. Other unreadable entries cause a warning, but the exit status is 0, so check `inkfast
    /// status` afterwards. `inkfast ledger show` lists the lost ranges.
    ///
    /// If one of the ledger's bookies returns with lost entries, repeat the command to take them back. Other bookies,
    /// such as the source of an earlier move, are not asked. They keep their replicas until the ledger is deleted, and
    /// `inkfast doctor` can dump them.
    #[arg(long)]
    accept_loss: bool,
    /// Skips the confirmation prompt of --accept-loss
    #[arg(long, requires = "accept_loss")]
    yes: bool,
}

/// The ledgers that `list` prints.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum StateFilter {
    /// Open ledgers
    Open,
    /// Ledgers whose recovery has started but not finished
    Recovering,
    /// Ledgers with a bookie that is down, unresponsive or missing entries
    UnderReplicated,
    /// Ledgers that violate their placement rule, or could be spread over more racks
    Misplaced,
}

#[derive(clap::Args)]
pub(crate) struct ListArgs {
    /// Lists only the ledgers of this namespace
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Lists only the ledgers that have this bookie in some fragment: its id, address, name or host
    #[arg(long, value_name = "ID-OR-ADDR")]
    bookie: Option<String>,
    /// Lists only ledgers in this state
    #[arg(long, value_enum)]
    state: Option<StateFilter>,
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
            Self::Recover(RecoverArgs { accept_loss: true, .. }) => User::Admin,
            _ => User::Client,
        }
    }

    pub(crate) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let result = match self {
            // For `write`, a closed output remains an error, because the rest of the input was not written.
            Self::Write(write) => return write.run(client).await,
            Self::Read(read) => read.run(client).await,
            Self::Tail { id, from } => tail(client, id, EntryId::new(from)).await,
            Self::Recover(recover) => recover.run(client).await,
            Self::Show(ledger) => ledger.show(client).await,
            Self::List(list) => list.run(client).await,
            Self::Delete { id, yes } => {
                let metadata = client.ledger_metadata(id).await?;
                let summary = LedgerView::new(&metadata).summary();
                // Scripts written for the first release cannot answer a prompt.
                let skip_prompt = yes || !io::stdin().is_terminal();
                confirm(format_args!("{summary}: it will be permanently deleted"), skip_prompt)?;
                client.delete_ledger(id).await?;
                print_line(format_args!("ledger {id} deleted")).map_err(CommandError::from)
            }
        };
        ignore_closed_output(result)
    }
}

impl RecoverArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        // The id is missing only with `--all`.
        let Self { id: Some(id), output, accept_loss, yes, .. } = self else {
            return recover_all(client).await;
        };
        if accept_loss {
            loss::announce_recovery(client, id).await?;
        }
        let mut is_preview = false;
        let reader = match client.recover_ledger(id).await {
            Err(Error::NotRecovered { why, .. }) if accept_loss => {
                loss::force_close(client, id, &why, yes).await?
            }
            // The ledger is closed, but may still have entries that no bookie has.
            Ok(reader) if accept_loss => match loss::examine(client, &reader).await? {
                Some(remains) if yes => client.accept_losses(&remains).await?,
                // Scripts of earlier releases expect neither a prompt nor a failure here.
                Some(_) => {
                    is_preview = true;
                    reader
                }
                None => reader,
            },
            recovered => recovered?,
        };
        let metadata = reader.metadata();
        let view = LedgerView::new(&metadata);
        match output.format {
            Format::Table => print_line(view.summary())?,
            Format::Json => output.print(&view)?,
        }
        // This comes last, because "ledger 7 closed" reads as if the work were done.
        if is_preview {
            note(
                "warning: this was a preview, and the entries were not given up: add --yes to accept the loss",
            );
        }
        Ok(())
    }
}

/// Lists ledgers. Warns about those whose metadata cannot be decoded, and continues.
fn ledgers(
    client: &Client,
    namespace: Option<&str>,
) -> impl Stream<Item = Result<LedgerMetadata, Error>> {
    client.catalog().ledgers(namespace).filter_map(|listed| {
        ready(match listed {
            Err(error @ CatalogError::Corrupt { .. }) => {
                note(format_args!("warning: skipping a ledger: {error}"));
                None
            }
            listed => Some(listed.map_err(Error::from)),
        })
    })
}

/// Closes all ledgers that are in recovery. Prints those that fail, and continues.
async fn recover_all(client: &Client) -> Result<(), CommandError> {
    let in_recovery = ledgers(client, None)
        .try_filter(|metadata| ready(metadata.state == LedgerState::InRecovery))
        .map_ok(|metadata| metadata.ledger);
    // A failed recovery is wrapped in `Ok`, so that only a failure of the listing ends the loop below.
    let recover = async |ledger| Ok::<_, Error>((ledger, client.recover_ledger(ledger).await));
    let mut recovered = pin!(in_recovery.map_ok(recover).try_buffer_unordered(RECOVERIES_MAX));

    let mut closed = 0;
    let mut failed = 0;
    while let Some((ledger, outcome)) = recovered.try_next().await? {
        match outcome {
            Ok(_) => closed += 1,
            Err(error) => {
                failed += 1;
                print_line(format_args!("ledger {ledger}: {error}"))?;
            }
        }
    }
    print_line(format_args!("{closed} ledgers closed"))?;
    match failed {
        0 => Ok(()),
        failed => Err(CommandError::Failed(format!("{failed} ledgers are still in recovery"))),
    }
}

impl LedgerArgs {
    /// Prints a ledger's metadata, whether it is misplaced, its bookies' addresses and, if it is open, its LAC.
    async fn show(self, client: &Client) -> Result<(), CommandError> {
        let reader = client.open_ledger(self.id).await?;
        let metadata = reader.metadata();
        let mut view = LedgerView::new(&metadata);
        let topology = Topology::expected(&*client.catalog().roster().await?);
        view.misplaced = Some(topology.misplacement(&metadata).is_some());
        view.custom_metadata = Some(KeyValuesView::new(metadata.application_metadata()));
        view.set_addresses(&client.catalog().registrations().await?);
        if metadata.state == LedgerState::Open {
            // If the bookies do not respond, the rest is still worth printing.
            view.last_confirmed =
                reader.last_add_confirmed().await.ok().flatten().map(EntryId::get);
        }
        Ok(self.output.print(&view)?)
    }
}

impl ReadArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let reader = client.open_ledger(self.id).await?;
        let from = EntryId::new(self.from);
        let to = match self.to {
            Some(to) => EntryId::new(to),
            None => match reader.last_to_read().await?.last {
                // Reading an empty ledger from its start is not an error.
                None if from == EntryId::FIRST => return Ok(()),
                // If `from` is beyond the end, the read below fails with the right error.
                None => from,
                Some(last) => last.max(from),
            },
        };

        let mut entries = Box::pin(reader.read(from..=to));
        let mut stdout = BufWriter::new(io::stdout().lock());
        while let Some(entry) = entries.try_next().await? {
            stdout.write_all(&entry.payload())?;
        }
        Ok(stdout.flush()?)
    }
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

impl ListArgs {
    async fn run(self, client: &Client) -> Result<(), CommandError> {
        let bookie = match &self.bookie {
            Some(name) => Some(bookie::resolve(client.catalog(), name).await?),
            None => None,
        };
        // The audit queries the bookies, so it runs only for the filter that needs it.
        let under_replicated = match self.state {
            Some(StateFilter::UnderReplicated) => audited_bookies(client).await?.under_replicated(),
            _ => BTreeMap::new(),
        };
        let topology = Topology::expected(&*client.catalog().roster().await?);
        let mut ledgers = Box::pin(ledgers(client, self.namespace.as_deref()));
        let mut stdout = BufWriter::new(io::stdout().lock());

        let is_json = matches!(self.output.format, Format::Json);
        // Each ledger is printed as it arrives, so the brackets and commas of the JSON array are written here.
        let (header, footer) = if is_json { ("[", "\n]\n") } else { (view::ROW_HEAD, "\n") };
        stdout.write_all(header.as_bytes())?;

        let mut is_first_row = true;
        while let Some(metadata) = ledgers.try_next().await? {
            if bookie.is_some_and(|bookie| !metadata.bookies().contains(&bookie)) {
                continue;
            }
            let is_misplaced = topology.misplacement(&metadata).is_some();
            let is_listed = match self.state {
                None => true,
                Some(StateFilter::Open) => metadata.state == LedgerState::Open,
                Some(StateFilter::Recovering) => metadata.state == LedgerState::InRecovery,
                Some(StateFilter::UnderReplicated) => {
                    under_replicated.contains_key(&metadata.ledger)
                }
                Some(StateFilter::Misplaced) => is_misplaced,
            };
            if !is_listed {
                continue;
            }
            let mut view = LedgerView::new(&metadata);
            view.misplaced = Some(is_misplaced);
            view.custom_metadata = Some(KeyValuesView::new(metadata.application_metadata()));
            if is_json {
                let comma = if is_first_row { "" } else { "," };
                let object = serde_json::to_string(&view).map_err(io::Error::from)?;
                write!(stdout, "{comma}\n  {}", escaped(&object))?;
            } else {
                write!(stdout, "\n{}", escaped(&view.row()))?;
            }
            is_first_row = false;
        }
        stdout.write_all(footer.as_bytes())?;
        Ok(stdout.flush()?)
    }
}
