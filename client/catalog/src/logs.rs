//! Logs in the metastore.

use std::collections::BTreeSet;

use bytes::Bytes;
use inkfast_metastore::{Condition, Version};
use inkfast_protocol::log::{LedgerChange, LogTransaction, VersionedLog};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{BookieId, LedgerId, VersionedLedger};
use prost::Message;

use crate::incomplete::mark_incomplete;
use crate::leaders::Announcement;
use crate::ledgers::{with_new_ledger, without_ledger};
use crate::settings::{StoredOptions, StoredOrigin};
use crate::store::{at, cas_outcome, provided, store_version, unless_premise_failed};
use crate::subscription::Subscription;
use crate::unwritable::{self, UnwritableBookie};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

/// With this many segments, a writer starts the next one only if its ledger has failed.
pub const ROLLED_SEGMENTS_MAX: usize = 10_000;
/// With this many segments, the log's writer and `inkfast status` warn of that limit.
pub const WARNING_SEGMENTS: usize = 5_000;
/// How many cursors one transaction deletes. The guard adds their owners.
const CURSORS_MAX: usize = 256;

/// What belongs to a change of a log beside its transaction.
#[derive(Default)]
pub struct ChangeDetails {
    /// The bookies of the new ledger that are down or read-only.
    pub unwritable: Vec<UnwritableBookie>,
    /// The bookies that are missing entries of the ledger that is closed.
    pub incomplete: BTreeSet<BookieId>,
    /// What a new writer tells about itself.
    pub announcement: Option<Announcement>,
    /// The options that a new writer stores with the log.
    pub options: Option<StoredOptions>,
    /// Holds while the options from which these were derived are still stored. Otherwise the change loses, like one of a
    /// log that has changed.
    pub options_unchanged: Option<Condition>,
    /// The origin that a restore from an archive stores with the log.
    pub origin: Option<StoredOrigin>,
    /// The further keys that it writes, such as the settings from a [backup](crate::backup).
    pub settings: Vec<(Key, Bytes)>,
    /// What else the change was decided from. It fails with [`CatalogError::Conflict`] if that has changed.
    pub premise: Option<Condition>,
}

impl ChangeDetails {
    /// Returns the details of a change that was decided from a ledger's metadata.
    pub fn based_on(ledger: &VersionedLedger) -> Self {
        let premise = at(Key::Ledger(ledger.value.ledger), Some(store_version(ledger.version)));
        Self { premise: Some(premise), ..Self::default() }
    }
}

impl Catalog {
    /// Returns a log; none if it does not exist.
    pub async fn log(&self, name: &str) -> Result<Option<VersionedLog>, CatalogError> {
        let found = self.store.get(&Key::Log(name.to_owned()).to_string()).await?;
        found.as_ref().map(Value::versioned).transpose()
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
        let (found, revision) = self.get_at(Key::Log(name.to_owned())).await?;
        Ok((found.as_ref().map(Value::versioned).transpose()?, revision))
    }

    /// Subscribes to a log, which is none while it does not exist.
    pub fn subscribe_to_log(&self, name: &str) -> Subscription<Option<VersionedLog>> {
        let key = Key::Log(name.to_owned()).into();
        let name = name.to_owned();
        let read = move |catalog: Self| {
            let name = name.clone();
            async move { catalog.log_at(&name).await }
        };
        self.subscribe(vec![key], read, |_| None)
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
        let key = Key::Log(name.to_owned());
        let log_unchanged = at(key.clone(), change.version.map(store_version));
        let transaction = provided([log_unchanged].into_iter().chain(details.premise.clone()));
        let mut transaction = match &change.log {
            Some(log) => transaction.put(key.clone(), log.encode()?),
            None => transaction.delete(key.clone()),
        };

        for ledger in &change.ledgers {
            transaction = match ledger {
                LedgerChange::Create(metadata) => with_new_ledger(transaction, metadata)?,
                LedgerChange::Close(version, metadata) => {
                    let ledger_key = Key::Ledger(metadata.ledger);
                    let closed = transaction.replace(
                        ledger_key,
                        store_version(*version),
                        metadata.encode()?,
                    );
                    mark_incomplete(closed, metadata, &details.incomplete)
                }
                LedgerChange::Delete(version, metadata) => {
                    without_ledger(transaction, *version, metadata)?
                }
            };
        }

        if let Some(log) = &change.log {
            if let Some(announcement) = &details.announcement {
                transaction = announcement.add_to(transaction, name, log.epoch);
            }
            if let Some(options) = &details.options {
                transaction.conditions.extend(details.options_unchanged.clone());
                transaction = transaction.put(Key::Options(log.id), options.encode_to_vec());
            }
            if let Some(origin) = &details.origin {
                transaction = transaction.put(Key::Origin(log.id), origin.encode_to_vec());
            }
        }
        for (key, value) in details.settings.iter().cloned() {
            transaction = transaction.put(key, value);
        }
        // The new ledger's unwritable bookies must still exist and not be drained. These conditions must come last.
        let transaction = unwritable::require(transaction, &details.unwritable);

        // Takeovers use the group commit, because a process may create or take over thousands of logs at once. Only a
        // takeover creates the ledger whose id is the log's epoch.
        let is_takeover = change.ledgers.iter().any(|ledger| match (ledger, &change.log) {
            (LedgerChange::Create(created), Some(log)) => created.ledger == log.epoch,
            _ => false,
        });
        let committed = if is_takeover {
            self.group_commit.commit(transaction).await.map_err(Into::into)
        } else {
            self.commit(transaction).await
        };

        // A conflict on the premise is an error, whereas one on the log or a ledger is the outcome `Lost`.
        let committed = unless_premise_failed(committed, details.premise.as_ref())?;
        cas_outcome(committed.map_err(unwritable::explain), &key)
    }

    /// Deletes the keys that depend on a log whose deletion has begun or is complete: its cursors, retention
    /// policy, origin, settings, close times and roll request. Does nothing while the log with this name and id exists.
    pub async fn delete_dependents(&self, name: &str, id: LedgerId) -> Result<(), CatalogError> {
        let key_constructors = [
            Key::Options,
            Key::Properties,
            Key::Retention,
            Key::CloseTimes,
            Key::Roll,
            Key::Origin,
        ];
        // A whole key serves as a prefix that matches only itself, so one loop handles all keys.
        let single_keys = key_constructors.map(|key_of| key_of(id).to_string());
        let cursor_prefixes = [Kind::Cursor.within(&id), Kind::CursorOwner.within(&id)];

        // Delete the cursors first. If this call is interrupted, the other keys are needed to find the remaining
        // cursors.
        for prefix in cursor_prefixes.into_iter().chain(single_keys) {
            loop {
                let remaining = self.page(&*prefix, None).await?.entries;
                if remaining.is_empty() {
                    break;
                }

                let log = self.log(name).await?;
                if log.as_ref().is_some_and(|log| log.value.id == id && !log.value.deleting) {
                    return Ok(());
                }

                // The condition tells the guard the name of the log.
                let version = log.map(|log| store_version(log.version));
                let mut transaction = provided([at(Key::Log(name.to_owned()), version)]);
                for entry in remaining.into_iter().take(CURSORS_MAX) {
                    transaction = transaction.delete(entry.key);
                }
                match self.commit(transaction).await {
                    // The next round lists what is left, and reads the log again.
                    Ok(_) | Err(CatalogError::Conflict { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;
    use inkfast_protocol::log::LogMetadata;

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
