//! The cursors of logs in the metastore.

use std::collections::BTreeMap;

use inkfast_metastore::{Condition, Error as StoreError, KeyValue, Scan, Transaction, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::VersionedLog;

use super::{Catalog, log_key};
use crate::CatalogError;

impl Catalog {
    /// Returns the position and version of a log's cursor; none if it does not exist.
    pub async fn cursor(
        &self,
        log: LedgerId,
        name: &str,
    ) -> Result<Option<(u64, Version)>, CatalogError> {
        let Some(found) = self.store.get(&cursor_key(log, name)).await? else { return Ok(None) };
        Ok(Some((position_in(&found)?, found.version)))
    }

    /// Moves a cursor that has this version, or creates it if there is none. `log` is the log and the
    /// version at which it was read. Returns none if another client has moved the cursor, or if the log has
    /// changed before the cursor was created.
    pub async fn move_cursor(
        &self,
        (log_name, log): (&str, &VersionedLog),
        name: &str,
        version: Option<Version>,
        position: u64,
    ) -> Result<Option<Version>, CatalogError> {
        let key = cursor_key(log.value.id, name);
        let value = position.to_le_bytes().to_vec();
        let transaction = match version {
            Some(version) => Transaction::new().replace(key, version, value),
            None => {
                let mut transaction = Transaction::new().create(key, value);
                let version = Version::new(log.version.0);
                // Or the cursor would be left of a log that is being deleted.
                transaction.conditions.push(Condition::At { key: log_key(log_name), version });
                transaction
            }
        };
        match self.store.commit(transaction).await {
            Ok(version) => Ok(Some(version)),
            Err(StoreError::Conflict { .. }) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the positions of all cursors of a log, by their names.
    pub async fn cursors(&self, log: LedgerId) -> Result<BTreeMap<String, u64>, CatalogError> {
        let prefix = cursor_key(log, "");
        let mut cursors = BTreeMap::new();
        let mut scan = Scan::new(prefix.clone());
        loop {
            let page = self.store.scan(scan.clone()).await?;
            for found in &page.entries {
                let name = found.key.strip_prefix(&prefix).unwrap_or(&found.key);
                cursors.insert(name.to_owned(), position_in(found)?);
            }
            if !page.more {
                return Ok(cursors);
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
    }

    /// Deletes a cursor, if it exists.
    pub async fn delete_cursor(&self, log: LedgerId, name: &str) -> Result<(), CatalogError> {
        self.store.commit(Transaction::new().delete(cursor_key(log, name))).await?;
        Ok(())
    }

    /// Deletes all cursors of a log.
    pub async fn delete_cursors(&self, log: LedgerId) -> Result<(), CatalogError> {
        loop {
            let page = self.store.scan(Scan::new(cursor_key(log, ""))).await?;
            let keys = page.entries.into_iter().map(|found| found.key);
            let deletion = keys.fold(Transaction::new(), Transaction::delete);
            if !deletion.writes.is_empty() {
                self.store.commit(deletion).await?;
            }
            if !page.more {
                return Ok(());
            }
        }
    }
}

fn cursor_key(log: LedgerId, name: &str) -> String {
    format!("cursors/{:016}/{name}", log.get())
}

fn position_in(found: &KeyValue) -> Result<u64, CatalogError> {
    let position = found.value.as_ref().try_into().map(u64::from_le_bytes);
    position.map_err(|_| CatalogError::Invalid(format!("metastore key {} is corrupt", found.key)))
}
