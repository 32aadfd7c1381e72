//! `inkfast ledger delete`.

use inkfast::Client;
use inkfast::internal::Permissions;
use inkfast::ledger::LedgerId;
use inkfast_catalog::access::{Right, Subject};
use inkfast_catalog::check_deletable;
use inkfast_control::writers::Writer;

use super::writer_lookup::writer_of;
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{note, print_line};
use crate::views::key_values::KeyValuesView;
use crate::views::ledger::LedgerView;

#[derive(clap::Args)]
pub(crate) struct DeleteArgs {
    /// The ledger's id
    id: LedgerId,
    /// Skips the confirmation prompt
    #[arg(long)]
    yes: bool,
}

impl DeleteArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let Self { id, yes } = self;
        let metadata = client.ledger_metadata(id).await?;
        // The command does not announce a deletion that would be refused.
        check_deletable(&metadata)?;
        Permissions::read(client).await?.check_any(&[Right::Delete], &Subject::of(&metadata))?;

        match writer_of(client, &metadata).await {
            Some(Writer::Connected) => note(format_args!(
                "warning: the writer of ledger {id} is connected, or has crashed in the last seconds: the deletion \
                 makes its appends fail"
            )),
            Some(Writer::Unknown) => note(format_args!(
                "warning: the writer of ledger {id} may be connected: its bookies cannot tell"
            )),
            Some(Writer::Gone { .. }) | None => {}
        }

        let summary = LedgerView::new(&metadata).summary();
        let custom_metadata = KeyValuesView::new(metadata.application_metadata());
        let custom_metadata = custom_metadata.lines("  ");
        confirm(format_args!("{summary}: it will be permanently deleted{custom_metadata}"), yes)?;
        client.delete_ledger(id).await?;
        Ok(print_line(format_args!("ledger {id} deleted"))?)
    }
}
