//! Removes the replicas of ledgers that were moved to other bookies.
//!
//! This happens only at startup, before the bookie serves requests. Later, a repair may be copying
//! entries here that the metadata does not list yet. [`Catalog::renounce_copies`] prevents a repair
//! that did so before the restart from committing them.
//!
//! Ledgers from before a metastore restore are kept: the restored metadata may list bookies that no
//! longer store them.

use std::time::Duration;

use futures::future::ready;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_protocol::{BookieId, LedgerId};
use tokio::time::Instant;

use crate::directories::LedgerDirectories;
use crate::store::Store;

/// How long the start may be delayed. The next start continues with the rest.
const TIME_MAX: Duration = Duration::from_secs(20);
/// How many requests to the metastore are in flight.
const REQUESTS_MAX: usize = 64;

/// Removes entries that other bookies have instead of this one. An error only leaves them where they are.
pub(crate) async fn remove(catalog: &Catalog, bookie: BookieId, directories: &LedgerDirectories) {
    let began = Instant::now();
    let known = async {
        let first = catalog.first_ledger_since_restore().await?;
        Ok::<_, Error>((first, catalog.all_ledgers_of(bookie).await?))
    };
    let (first, needed) = match known.await {
        Ok(known) => known,
        Err(error) => return tracing::warn!(%error, "cannot determine obsolete replicas"),
    };
    let is_unneeded =
        |ledger: &LedgerId| Some(*ledger) >= first && needed.binary_search(ledger).is_err();
    for store in directories.stores() {
        if let Err(why) = remove_from(store, catalog, bookie, is_unneeded, began).await {
            tracing::warn!(why, "cannot remove obsolete replicas");
        }
    }
}

async fn remove_from(
    store: &Store,
    catalog: &Catalog,
    bookie: BookieId,
    is_unneeded: impl Fn(&LedgerId) -> bool,
    began: Instant,
) -> Result<(), String> {
    // The index may lack what was written last.
    store.checkpoint().await.map_err(|refusal| refusal.to_string())?;
    let mut after = None;
    while began.elapsed() < TIME_MAX {
        let page = store.ledgers_with_entries(after).await;
        let (found, last) = page.map_err(|refusal| refusal.to_string())?;
        if last.is_none() {
            return Ok(());
        }
        after = last;
        let moved = found.into_iter().filter(&is_unneeded);
        let renounced = stream::iter(moved).map(|ledger| async move {
            Ok::<_, Error>(catalog.renounce_copies(ledger, bookie).await?.then_some(ledger))
        });
        let renounced = renounced.buffer_unordered(REQUESTS_MAX).try_filter_map(|it| ready(Ok(it)));
        let ledgers: Vec<_> = renounced.try_collect().await.map_err(|error| error.to_string())?;
        let count = ledgers.len();
        if count > 0 {
            store.remove_entries(ledgers).await.map_err(|refusal| refusal.to_string())?;
            tracing::info!(ledgers = count, "removed replicas that were moved to other bookies");
        }
    }
    Ok(())
}
