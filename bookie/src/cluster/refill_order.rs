//! The order in which a bookie refills its replicas. It reads no key of any other ledger.

use std::cmp::Reverse;

use futures::future::join_all;
use inkfast_catalog::roster::Roster;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_control::repair::{marked_replicas, urgency};
use inkfast_protocol::{BookieId, LedgerId};

/// How many ledgers are read at once. Their reads share requests.
const READS_MAX: usize = 256;

/// Returns the ledgers with those first that have the fewest replicas left besides those of the bookie `own`.
pub(super) async fn by_urgency(
    catalog: &Catalog,
    own: BookieId,
    ledgers: &[LedgerId],
) -> Result<Vec<LedgerId>, CatalogError> {
    let roster = catalog.roster().await?;
    let mut ranked = Vec::with_capacity(ledgers.len());
    for batch in ledgers.chunks(READS_MAX) {
        let reads = batch.iter().map(|ledger| urgency_of(catalog, &roster, own, *ledger));
        for (ledger, outcome) in batch.iter().zip(join_all(reads).await) {
            let urgency = match outcome {
                Ok(urgency) => urgency,
                Err(error) if error.is_metastore_unavailable() => return Err(error),
                // A ledger with unreadable metadata goes last, and its check reports the error.
                Err(_) => 0,
            };
            ranked.push((Reverse(urgency), *ledger));
        }
    }
    ranked.sort_unstable();
    Ok(ranked.into_iter().map(|(_, ledger)| ledger).collect())
}

/// Ranks a ledger as a repair would. One that does not exist goes last.
async fn urgency_of(
    catalog: &Catalog,
    roster: &Roster,
    own: BookieId,
    ledger: LedgerId,
) -> Result<u32, CatalogError> {
    let Some(known) = catalog.existing_ledger(ledger).await? else { return Ok(0) };
    let mut marked = marked_replicas(catalog, roster, &known.value).await?;
    // A restored metastore has forgotten the marks of the replicas that are being refilled.
    marked.insert(own);
    Ok(urgency(roster, &known.value, &marked))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use inkfast_catalog::{Cookie, Registration};
    use inkfast_metastore::{MemoryMetastore, Metastore};
    use inkfast_protocol::{LedgerMetadata, Replication, WriterId};
    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn the_ledgers_with_the_fewest_replicas_are_refilled_first() {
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
        for (last, write_quorum) in [(third, 3), (down, 3), (down, 3), (third, 2)] {
            let ledger = catalog.next_ledger_id().await.unwrap();
            let replication = Replication::new(3, write_quorum, 2).unwrap();
            let writer = WriterId(Uuid::from_u128(5));
            let metadata =
                LedgerMetadata::new(ledger, writer, replication, vec![own, second, last]);
            catalog.create(&metadata).await.unwrap();
            ledgers.push(ledger);
        }
        catalog.mark_replica(second, ledgers[2]).await.unwrap();

        let sorted = by_urgency(&catalog, own, &ledgers).await.unwrap();
        assert_eq!(sorted, [ledgers[2], ledgers[1], ledgers[3], ledgers[0]]);
    }
}
