//! Compares many replicas with the indexes at once.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt};
use inkfast_protocol::LedgerIdentity;
use inkfast_protocol::replica::{Progress, Replica};
use tokio::time::Instant;

use super::LedgerDirectories;
use crate::store::Store;

/// How many ledgers share a query for their statuses. Their commands must leave room for adds in a store's queue.
const BATCH_LEDGERS: usize = 128;
/// How many other lookups are in flight. A read may have to wait behind them.
const LOOKUPS_IN_FLIGHT: usize = 8;

impl LedgerDirectories {
    /// Returns the [progress](Store::progress) of each replica, in the same order. It is `None` if the replica cannot
    /// be compared, for example because the bookie has another ledger with its id.
    pub(crate) async fn compare(
        &self,
        replicas: &[(LedgerIdentity, Replica)],
        deadline: Instant,
    ) -> Vec<Option<Progress>> {
        let mut searches = Vec::new();
        for (ledger, _) in replicas {
            searches.push(self.find_by_id(ledger.id));
        }
        let stores: Vec<_> = stream::iter(searches).buffered(LOOKUPS_IN_FLIGHT).collect().await;

        let mut positions_by_store = BTreeMap::<usize, Vec<usize>>::new();
        for (position, store) in stores.iter().enumerate() {
            if let Ok(store) = store {
                positions_by_store.entry(store.number()).or_default().push(position);
            }
        }

        let mut results = vec![None; replicas.len()];
        for (number, positions) in positions_by_store {
            for batch in positions.chunks(BATCH_LEDGERS) {
                let selected = Vec::from_iter(batch.iter().map(|position| &replicas[*position]));
                let compared = compare_in(&self.store(number), &selected, deadline).await;
                for (position, progress) in batch.iter().zip(compared) {
                    results[*position] = progress;
                }
            }
        }
        results
    }
}

async fn compare_in(
    store: &Store,
    replicas: &[&(LedgerIdentity, Replica)],
    deadline: Instant,
) -> Vec<Option<Progress>> {
    let ids = Vec::from_iter(replicas.iter().map(|(ledger, _)| ledger.id));
    let Ok(statuses) = store.statuses(&ids).await else { return vec![None; replicas.len()] };

    let mut comparisons = Vec::new();
    for ((ledger, replica), status) in replicas.iter().zip(statuses) {
        comparisons.push(async move {
            if let Ok(status) = &status {
                ledger.check(status.writer).ok()?;
            }
            store.progress_from(status, replica, deadline).await.ok()
        });
    }
    stream::iter(comparisons).buffered(LOOKUPS_IN_FLIGHT).collect().await
}
