//! Follows the operator's decision whether the bookie accepts writes.

use std::time::Duration;

use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use tokio::time::sleep;

use crate::directories::LedgerDirectories;

/// Follows the operator for as long as the bookie runs. After an error, the last known state stays.
pub(crate) async fn run(catalog: Catalog, bookie: BookieId, directories: LedgerDirectories) {
    loop {
        let _ = follow_operator(&catalog, bookie, &directories).await;
        sleep(Duration::from_secs(2)).await;
    }
}

/// Makes the bookie read-only if an operator drains it or has made it read-only, and otherwise writable.
pub(crate) async fn follow_operator(
    catalog: &Catalog,
    bookie: BookieId,
    directories: &LedgerDirectories,
) -> Result<(), Error> {
    let (drained, read_only) =
        (catalog.drained_bookies().await?, catalog.read_only_bookies().await?);
    directories.set_read_only(drained.contains(&bookie) || read_only.contains(&bookie));
    Ok(())
}
