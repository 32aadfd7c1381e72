//! Watches the metadata of one ledger in a background task.

use inkfast_catalog::Catalog;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::{LedgerId, MetadataVersion};
use tokio::sync::mpsc;

use crate::Error;

/// Reports newer metadata of a ledger. Dropping it ends the task behind it.
pub(crate) struct MetadataWatch {
    ledger: LedgerId,
    changes: mpsc::Receiver<Result<VersionedLedger, Error>>,
}

impl MetadataWatch {
    /// Follows a ledger whose metadata is known up to a version.
    pub(crate) fn start(catalog: Catalog, ledger: LedgerId, known: MetadataVersion) -> Self {
        let (change, changes) = mpsc::channel(1);
        tokio::spawn(async move {
            tokio::select! {
                () = run(&catalog, ledger, known, &change) => {}
                () = change.closed() => {}
            }
        });
        Self { ledger, changes }
    }

    /// Waits for newer metadata, and while the metastore is unavailable. Dropping the future loses
    /// nothing.
    ///
    /// Nothing follows an error. [`Error::LedgerDeleted`] means that the ledger was deleted.
    pub(crate) async fn next(&mut self) -> Result<VersionedLedger, Error> {
        self.changes.recv().await.unwrap_or(Err(Error::Closed(format!("ledger {}", self.ledger))))
    }
}

/// Reports newer metadata until a read fails, or the watch is dropped.
async fn run(
    catalog: &Catalog,
    ledger: LedgerId,
    mut known: MetadataVersion,
    change: &mpsc::Sender<Result<VersionedLedger, Error>>,
) {
    let mut versions = catalog.subscribe_to_ledger(ledger);
    loop {
        let found = versions.next().await.map_err(Error::from);
        match &found {
            Ok(found) if found.version <= known => continue,
            Ok(found) => known = found.version,
            Err(_) => {}
        }
        let is_last = found.is_err();
        if change.send(found).await.is_err() || is_last {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::state::RECENT_BYTES_MAX;
    use inkfast_metastore::{MemoryMetastore, Metastore, Transaction, VALUE_BYTES_MAX};
    use inkfast_protocol::writer::CasOutcome;
    use tokio::time::{Duration, timeout};

    use super::*;
    use crate::test_ledger;

    /// How long a test waits for a change.
    const PATIENCE: Duration = Duration::from_secs(10);

    #[tokio::test]
    async fn a_change_is_reported_that_the_metastore_can_no_longer_watch() {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(store.clone());
        let mut known = test_ledger::create_ledger(&catalog).await;
        let VersionedLedger { version: created, value: metadata } = known.clone();
        let ledger = metadata.ledger;
        let replaced = catalog.replace(&mut known, created, metadata.clone()).await.unwrap();
        let CasOutcome::Won(changed) = replaced else { panic!("{replaced:?}") };
        for _ in 0..=RECENT_BYTES_MAX / VALUE_BYTES_MAX {
            let other = Transaction::new().put("other", vec![0; VALUE_BYTES_MAX]);
            store.commit(other).await.unwrap();
        }

        let mut watch = MetadataWatch::start(catalog.clone(), ledger, created);
        let found = timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
        assert_eq!(found, VersionedLedger { version: changed, value: metadata.clone() });

        let replaced = catalog.replace(&mut known, changed, metadata).await.unwrap();
        let CasOutcome::Won(changed) = replaced else { panic!("{replaced:?}") };
        let found = timeout(PATIENCE, watch.next()).await.unwrap().unwrap();
        assert_eq!(found.version, changed);
        catalog.delete(ledger).await.unwrap();
        let found = timeout(PATIENCE, watch.next()).await.unwrap();
        assert!(matches!(found, Err(Error::LedgerDeleted(_))), "{found:?}");
    }
}
