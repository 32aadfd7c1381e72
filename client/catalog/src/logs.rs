//! Logs in the metastore.

use std::collections::BTreeSet;

use inkfast_metastore::{Condition, KeyValue, Scan, Transaction, Version};
use inkfast_protocol::log::{LedgerChange, LogMetadata, LogTransaction, VersionedLog};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId};

use super::away::{self, AwayBookie};
use super::incomplete::mark_incomplete;
use super::leaders::Announcement;
use super::subscription::Subscription;
use super::{
    Catalog, LOG_NAME_END, LOGS, cas_outcome, ledger_key, log_key, metadata_version,
    with_new_ledger, without_ledger,
};
use crate::CatalogError;

/// What belongs to a change of a log beside its transaction.
#[derive(Default)]
pub struct ChangeDetails {
    /// The bookies of the new ledger that are down or read-only.
    pub away: Vec<AwayBookie>,
    /// The bookies that are missing entries of the ledger that is closed.
    pub incomplete: BTreeSet<BookieId>,
    /// What a new writer tells about itself.
    pub announcement: Option<Announcement>,
}

impl Catalog {
    /// Returns a log; none if it does not exist.
    pub async fn log(&self, name: &str) -> Result<Option<VersionedLog>, CatalogError> {
        let Some(found) = self.store.get(&log_key(name)).await? else { return Ok(None) };
        decode(&found).map(Some)
    }

    /// Returns a log; none if it does not exist, or has another writer than the one with this epoch.
    pub async fn log_of_writer(
        &self,
        name: &str,
        epoch: LedgerId,
    ) -> Result<Option<VersionedLog>, CatalogError> {
        Ok(self.log(name).await?.filter(|log| log.value.epoch == epoch))
    }

    /// Returns a log, and the revision to watch it from.
    pub async fn log_at(
        &self,
        name: &str,
    ) -> Result<(Option<VersionedLog>, Version), CatalogError> {
        let page = self.store.scan(Scan { limit: 1, ..Scan::new(log_key(name)) }).await?;
        Ok((page.entries.first().map(decode).transpose()?, page.revision))
    }

    /// Subscribes to a log, which is none while it does not exist.
    pub fn subscribe_to_log(&self, name: &str) -> Subscription<Option<VersionedLog>> {
        let (key, name) = (log_key(name), name.to_owned());
        let read = move |catalog: Self| {
            let name = name.clone();
            async move { catalog.log_at(&name).await }
        };
        self.subscribe(vec![key], read, |_| None)
    }

    /// Returns a page of the logs after `after`, in the order of their names. An empty page is the
    /// end.
    pub async fn logs(
        &self,
        after: Option<&str>,
    ) -> Result<Vec<(String, LogMetadata)>, CatalogError> {
        let scan = Scan { after: after.map(log_key), ..Scan::new(LOGS) };
        let page = self.store.scan(scan).await?;
        let log = |found: &KeyValue| {
            let name = found.key.strip_prefix(LOGS).and_then(|key| key.strip_suffix(LOG_NAME_END));
            let name = name.ok_or_else(|| {
                CatalogError::Invalid(format!("metastore key {} is corrupt", found.key))
            })?;
            Ok((name.to_owned(), LogMetadata::decode(&found.value)?))
        };
        page.entries.iter().map(log).collect()
    }

    /// Changes a log and its ledgers.
    ///
    /// An error means that the transaction can never succeed. With [`CatalogError::BookieLeaving`], one of the
    /// bookies that are down is being drained or was removed.
    pub async fn commit_log(
        &self,
        name: &str,
        change: &LogTransaction,
        details: &ChangeDetails,
    ) -> Result<CasOutcome, CatalogError> {
        let key = log_key(name);
        let condition = match change.version {
            Some(version) => Condition::At { key: key.clone(), version: Version::new(version.0) },
            None => Condition::Absent { key: key.clone() },
        };
        let transaction = Transaction { conditions: vec![condition], writes: Vec::new() };
        let mut transaction = match &change.log {
            Some(log) => transaction.put(key, log.encode()?),
            None => transaction.delete(key),
        };
        for ledger in &change.ledgers {
            transaction = match ledger {
                LedgerChange::Create(metadata) => with_new_ledger(transaction, metadata)?,
                LedgerChange::Close(version, metadata) => {
                    let version = Version::new(version.0);
                    let key = ledger_key(metadata.ledger);
                    let closed = transaction.replace(key, version, metadata.encode()?);
                    mark_incomplete(closed, metadata, &details.incomplete)
                }
                LedgerChange::Delete(version, metadata) => {
                    without_ledger(transaction, *version, metadata)?
                }
            };
        }
        if let (Some(announcement), Some(log)) = (&details.announcement, &change.log) {
            let announced = self.with_announcement(transaction, name, log.epoch, announcement);
            (transaction, _) = announced.await?;
        }
        let committed = self.store.commit(away::require(transaction, &details.away)).await;
        if let Some(violation) = committed.as_ref().err().and_then(away::violation) {
            return Err(violation);
        }
        cas_outcome(committed, format_args!("log {name}"))
    }
}

fn decode(found: &KeyValue) -> Result<VersionedLog, CatalogError> {
    let value = LogMetadata::decode(&found.value)?;
    Ok(VersionedLog { version: metadata_version(found.version), value })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;

    use super::*;
    use crate::test_ledger::create_ledger;

    #[tokio::test]
    async fn a_fenced_writer_has_no_log() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let mut log = LogMetadata::new(&create_ledger(&catalog).await.value);
        let change = |version, log: &LogMetadata| LogTransaction {
            version,
            log: Some(log.clone()),
            ledgers: Vec::new(),
        };
        let created = catalog
            .commit_log("orders", &change(None, &log), &ChangeDetails::default())
            .await
            .unwrap();
        let CasOutcome::Won(version) = created else { panic!("{created:?}") };
        let fenced = log.epoch;
        let found = catalog.log_of_writer("orders", fenced).await.unwrap();
        assert_eq!(found, Some(VersionedLog { version, value: log.clone() }));

        log.epoch = catalog.next_ledger_id().await.unwrap();
        let taken_over = catalog
            .commit_log("orders", &change(Some(version), &log), &ChangeDetails::default())
            .await
            .unwrap();
        assert!(matches!(taken_over, CasOutcome::Won(_)), "{taken_over:?}");
        assert_eq!(catalog.log_of_writer("orders", fenced).await.unwrap(), None);
        assert!(catalog.log_of_writer("orders", log.epoch).await.unwrap().is_some());
    }
}
