//! An operator sets how soon the ledgers of lost bookies are repaired, so that this happens within a run.

use std::sync::Arc;

use inkfast_catalog::Catalog;
use inkfast_catalog::repair::RepairSettings;
use tokio::time::sleep;

use super::{RETRY_PAUSE, Session};

pub(crate) async fn run(session: Session) {
    let catalog = Catalog::new(Arc::new(session.metastore()));
    let delay_ms = Some(fastrand::u64(..10_000));
    let settings = RepairSettings { delay_ms, ..RepairSettings::default() };
    while let Err(error) = catalog.set_repair_settings(&settings).await
        && !session.oracle.is_over()
    {
        tracing::info!(%error, "repair delay not set");
        sleep(RETRY_PAUSE).await;
    }
}
