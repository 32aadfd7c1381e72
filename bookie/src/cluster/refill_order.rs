//! The order in which a bookie refills its replicas. It reads no key of any other ledger.

use std::cmp::Reverse;

use futures::future::join_all;
use inkfast_catalog::roster::Roster;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::LedgerId;

/// How many ledgers are read at once. Their reads share requests.
const READS_MAX: usize = 256;

/// Returns the ledgers with those first that miss the most replicas.
pub(super) async fn by_urgency(
    catalog: &Catalog,
    ledgers: &[LedgerId],
) -> Result<Vec<LedgerId>, CatalogError> {
    let roster = catalog.roster().await?;
    let mut ranked = Vec::with_capacity(ledgers.len());
    for batch in ledgers.chunks(READS_MAX) {
        let reads = batch.iter().map(|ledger| missing_replicas(catalog, &roster, *ledger));
        for (ledger, outcome) in batch.iter().zip(join_all(reads).await) {
            let missing_count = match outcome {
                Ok(count) => count,
                Err(error) if error.is_metastore_unavailable() => return Err(error),
                // A ledger with unreadable metadata goes last, and its check reports the error.
                Err(_) => 0,
            };
            ranked.push((Reverse(missing_count), *ledger));
        }
    }
    ranked.sort_unstable();
    Ok(ranked.into_iter().map(|(_, ledger)| ledger).collect())
}

/// Counts the replicas of a ledger that are marked as incomplete, or whose bookies are down.
async fn missing_replicas(
    catalog: &Catalog,
    roster: &Roster,
    ledger: LedgerId,
) -> Result<usize, CatalogError> {
    let Some(known) = catalog.existing_ledger(ledger).await? else { return Ok(0) };
    let mut missing_count = 0;
    for bookie in known.value.bookies() {
        let is_running = roster.bookies.get(&bookie).is_some_and(|entry| entry.is_running);
        let record = catalog.replica_record(bookie, ledger).await?;
        let is_marked = record.is_some_and(|record| record.missing.is_some());
        if !is_running || is_marked {
            missing_count += 1;
        }
    }
    Ok(missing_count)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use inkfast_catalog::{Cookie, Registration};
    use inkfast_metastore::{MemoryMetastore, Metastore};
    use inkfast_protocol::{BookieId, LedgerMetadata, Replication, WriterId};
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn marked_replicas_and_bookies_that_are_down_make_a_refill_urgent() {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        let [own, second, third, down] = [1, 2, 3, 4].map(|id| BookieId(Uuid::from_u128(id)));
        let lease = store.grant_lease(Duration::from_secs(3600)).await.unwrap();
        for bookie in [own, second, third] {
            catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
            let addresses = vec![format!("{bookie}:1")];
            let registration = Registration { addresses, ..Default::default() };
            catalog.register(bookie, &registration, lease).await.unwrap();
        }

        let mut ledgers = Vec::new();
        for last in [third, down, down] {
            let ledger = catalog.next_ledger_id().await.unwrap();
            let replication = Replication::new(3, 3, 2).unwrap();
            let writer = WriterId(Uuid::from_u128(5));
            let metadata =
                LedgerMetadata::new(ledger, writer, replication, vec![own, second, last]);
            catalog.create(&metadata).await.unwrap();
            ledgers.push(ledger);
        }
        catalog.mark_replica(second, ledgers[2]).await.unwrap();

        let sorted = by_urgency(&catalog, &ledgers).await.unwrap();
        assert_eq!(sorted, [ledgers[2], ledgers[1], ledgers[0]]);
    }
}
