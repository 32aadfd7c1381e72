//! Lets an idle writer notice that it was fenced. A busy one learns that from the bookies.

use std::sync::{Arc, Weak};

use inkfast_catalog::Catalog;
use inkfast_protocol::writer::Writer;
use inkfast_protocol::{LedgerState, MetadataVersion};
use inkfast_wire::sync::Mutex;
use tokio::sync::RwLock;

use super::WriterDriver;

/// Watches the metadata of the writer's ledger, until the writer has failed or is dropped. The owner holds `switching`
/// for writing while it supplies a successor. `created` is the version of a ledger that was just created.
pub(super) async fn watch_fence(
    catalog: Catalog,
    driver: Weak<Mutex<WriterDriver>>,
    switching: Arc<RwLock<()>>,
    mut created: Option<MetadataVersion>,
) {
    // This returns `None` once the writer is dropped.
    let current_ledger = || driver.upgrade().map(|driver| driver.lock().ledger());
    while let Some(watched) = current_ledger() {
        let mut versions = catalog.subscribe_to_ledger_after(watched, created.take());
        loop {
            if versions.next().await.is_ok_and(|update| update.value.state == LedgerState::Open) {
                continue;
            }
            // The owner closes the ledger too, which is not a fence. Wait until a switch in progress has finished.
            let _switching_guard = switching.read().await;
            let Some(driver) = driver.upgrade() else { return };
            let mut driver = driver.lock();
            if driver.failure().is_some() {
                return;
            }
            // After a switch, watch the successor instead.
            if driver.ledger() != watched {
                break;
            }
            // The ledger is no longer open, or the watch has failed. The writer reads the metadata to decide.
            driver.on_event(Writer::check_owner);
        }
    }
}
