//! `inkfast metastore raise-ledger-ids`.

use std::path::Path;
use std::sync::Arc;

use inkfast::internal::unix_time_ms;
use inkfast_catalog::{Catalog, clock_number};

use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::print_line;

/// Parts of Apache Pulsar shift a ledger id left by 28 bits, which overflows from this id on.
const OVERFLOWING_ID: u64 = 1 << 35;

#[derive(clap::Args)]
pub(crate) struct RaiseArgs {
    /// The lowest id that a new ledger may get
    id: u64,
    /// Allows an id of 2^35 or more, at which parts of Apache Pulsar overflow
    #[arg(long)]
    force: bool,
}

impl RaiseArgs {
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let Self { id, force } = self;
        let id_max = clock_number(unix_time_ms());
        if id > id_max {
            return Err(CommandError::Usage(format!(
                "{id} is too high, because a recovery of the metastore could then issue an id again: choose at most \
                 {id_max}, or check this machine's clock"
            )));
        }
        if id >= OVERFLOWING_ID && !force {
            return Err(CommandError::Usage(format!(
                "parts of Apache Pulsar overflow from the id {OVERFLOWING_ID} on, and a raise cannot be undone: choose \
                 a lower id, or add --force"
            )));
        }
        let catalog = Catalog::new(Arc::new(config::metastore(User::Admin, config)?));
        let next = catalog.raise_ledger_ids(id).await?;
        Ok(print_line(format_args!("new ledgers get ids from {next} on"))?)
    }
}
