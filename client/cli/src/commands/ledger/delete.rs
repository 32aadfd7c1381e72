//! `inkfast ledger delete`.

use inkfast::Client;
use inkfast::ledger::LedgerId;
use inkfast_control::writers::Writer;

use super::writer_lookup::writer_of;
use crate::error::CommandError;
use crate::guards::Guards;
use crate::output::{note, print_line};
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
    pub(super) async fn run(self, client: &Client, guards: Guards) -> Result<(), CommandError> {
        let Self { id, yes } = self;
        let metadata = client.ledger_metadata(id).await?;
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
        let skips_prompt = yes || !guards.apply();
        guards.confirm(format_args!("{summary}: it will be permanently deleted"), skips_prompt)?;
        client.delete_ledger(id).await?;
        Ok(print_line(format_args!("ledger {id} deleted"))?)
    }
}
