//! `inkfast ledger recover`: its arguments, and the recovery of one ledger.

use std::fmt;

use inkfast::ledger::LedgerId;
use inkfast::{Client, Error};
use inkfast_control::writers::Writer;
use serde::Serialize;

use super::loss;
use super::recover_lost::RecoverLost;
use super::recover_many::{RecoverMany, Selection};
use super::recoverability::{name_silent_bookies, warn_if_unrecoverable};
use super::writer_lookup::writer_of;
use crate::advice::for_advice;
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{Format, Output, note, print_line};
use crate::views::ledger::{LedgerView, WriterView};

#[derive(clap::Args)]
#[command(group(clap::ArgGroup::new("many").conflicts_with("id")))]
pub(crate) struct RecoverArgs {
    /// The ledger's id
    #[arg(required_unless_present = "many")]
    id: Option<LedgerId>,
    /// Recovers all open ledgers whose writers are gone
    ///
    /// This includes the segments of logs, and interrupted recoveries. A writer is gone if each writable bookie of its
    /// ledger states, twice and 10 s apart, that it is not connected. A writer that is frozen or cut off looks dead
    /// too, and is safely fenced.
    #[arg(long, group = "many", conflicts_with = "accept_loss")]
    abandoned: bool,
    /// Closes all ledgers that are in recovery. Leaves open ledgers alone, and fails if one of them may be abandoned
    #[arg(long, group = "many", conflicts_with = "accept_loss")]
    all: bool,
    /// With --accept-loss, gives up the lost entries of all ledgers that `ledger list --state lost` shows
    ///
    /// It lists them and prompts first. Open ones are closed, which fences their writers.
    #[arg(long, group = "many", requires = "accept_loss", help_heading = "Data loss")]
    lost: bool,
    /// Limits --abandoned, --all or --lost to the ledgers of this namespace
    #[arg(long, value_name = "NAME", requires = "many", conflicts_with = "id")]
    namespace: Option<String>,
    /// Only prints the ledgers that would be recovered, and fences no writer
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: Output,
    /// Gives up entries whose replicas are permanently lost
    ///
    /// If recovery fails, the command closes the ledger after its last readable entry. This can lose confirmed entries,
    /// so it shows what is lost, and prompts for confirmation. In a closed ledger, it shows the entries that no bookie
    /// has, and prompts too.
    ///
    /// Check `inkfast status` afterwards. If one of the ledger's bookies returns with lost entries, repeat the command
    /// to take them back.
    #[arg(long, help_heading = "Data loss")]
    pub(super) accept_loss: bool,
    /// Skips the confirmation prompt of --accept-loss
    #[arg(long, requires = "accept_loss", help_heading = "Data loss")]
    yes: bool,
}

/// The result of a dry run for one ledger. The field names are part of the JSON output.
#[derive(Serialize)]
struct Preview<'a> {
    dry_run: bool,
    /// False if the ledger is closed already.
    would_recover: bool,
    #[serde(flatten)]
    ledger: LedgerView<'a>,
}

impl RecoverArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let Self { id, abandoned, namespace, dry_run, output, accept_loss, yes, .. } = self;
        if self.lost {
            return RecoverLost { namespace, dry_run, yes, output }.run(client).await;
        }
        if dry_run && accept_loss {
            let why = "without --yes, --accept-loss only shows what one ledger would lose: omit --dry-run";
            return Err(CommandError::Usage(why.to_owned()));
        }
        let Some(id) = id else {
            let selection = if abandoned { Selection::Abandoned } else { Selection::InRecovery };
            let recovery = RecoverMany { selection, namespace, dry_run, output };
            return recovery.run(client).await;
        };
        if dry_run {
            return preview(client, id, &output).await;
        }
        if accept_loss {
            loss::announce_recovery(client, id).await?;
        }
        let metadata = for_advice(client.ledger_metadata(id)).await;
        if let Some(metadata) = &metadata
            && writer_of(client, metadata).await == Some(Writer::Connected)
        {
            note(format_args!(
                "warning: the writer of ledger {id} is connected, or has crashed in the last seconds: fencing it"
            ));
        }
        let recovered = tokio::select! {
            recovered = client.recover_ledger(id) => recovered,
            never = name_silent_bookies(client, metadata.as_ref()) => match never {},
        };
        let reader = match recovered {
            Err(Error::NotRecovered { why, .. }) if accept_loss => {
                loss::force_close(client, id, &why, yes).await?
            }
            // The ledger is closed, but may still have entries that no bookie has.
            Ok(reader) if accept_loss => match loss::examine(client, &reader).await? {
                Some(remains) => {
                    confirm(format_args!("ledger {id} gives up exactly these entries"), yes)?;
                    client.accept_losses(&remains).await?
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
        Ok(())
    }
}

/// Prints what the recovery of a ledger would do.
async fn preview(client: &Client, id: LedgerId, output: &Output) -> Result<(), CommandError> {
    let metadata = client.ledger_metadata(id).await?;
    let mut ledger = LedgerView::new(&metadata);
    ledger.writer = writer_of(client, &metadata).await.map(WriterView::from);
    warn_if_unrecoverable(client, [&metadata]).await;
    let would_recover = metadata.entry_count().is_none();
    Ok(output.print(&Preview { dry_run: true, would_recover, ledger })?)
}

impl fmt::Display for Preview<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let summary = self.ledger.summary();
        if !self.would_recover {
            return write!(f, "{summary}: nothing to recover");
        }
        let effect = match self.ledger.writer {
            Some(WriterView::Connected) => ", which would fence its connected writer",
            Some(WriterView::Unknown) => ", which would fence a writer that may be connected",
            Some(WriterView::None) => ", and has no writer",
            None => "",
        };
        write!(f, "{summary}: it would be recovered{effect}")
    }
}
