//! Retention policies in the metastore.
//!
//! The key `retention/<id of the log>` is deleted with its log. A client of an earlier release leaves it
//! behind, in which case it no longer applies to any log.

use inkfast_metastore::{Condition, Error as StoreError, KeyValue, Transaction, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::VersionedLog;
use prost::Message;

use super::{Catalog, damaged, log_key};
use crate::CatalogError;
pub use crate::proto::LogRetention;

pub(crate) const PREFIX: &str = "retention/";

impl Catalog {
    /// Returns the retention policy of a log.
    pub async fn retention(&self, log: LedgerId) -> Result<Option<LogRetention>, CatalogError> {
        let key = key(log);
        let Some(found) = self.store.get(&key).await? else { return Ok(None) };
        LogRetention::decode(found.value).map(Some).map_err(|error| damaged(&key, &error))
    }

    /// Sets the retention of a log. Returns false if the log has changed since it was read.
    pub async fn set_retention(
        &self,
        log: &VersionedLog,
        retention: &LogRetention,
    ) -> Result<bool, CatalogError> {
        let mut transaction = Transaction::new().put(key(log.value.id), retention.encode_to_vec());
        let version = Version::new(log.version.0);
        let key = log_key(&retention.log);
        // Or the key would be left of a log that is being deleted.
        transaction.conditions.push(Condition::At { key, version });
        match self.store.commit(transaction).await {
            Ok(_) => Ok(true),
            Err(StoreError::Conflict { .. }) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes the retention policy of a log.
    pub async fn remove_retention(&self, log: LedgerId) -> Result<(), CatalogError> {
        self.store.commit(Transaction::new().delete(key(log))).await?;
        Ok(())
    }

    /// Returns the logs that do not keep their records forever. A corrupt policy is skipped, so that it does
    /// not stop the retention of other logs.
    pub async fn all_retentions(&self) -> Result<Vec<(LedgerId, LogRetention)>, CatalogError> {
        let (found, _) = self.all_under(PREFIX).await?;
        let parse = |found: KeyValue| {
            let policy = log_of(&found.key).zip(LogRetention::decode(found.value).ok());
            if policy.is_none() {
                tracing::warn!(key = found.key, "corrupt retention policy ignored");
            }
            policy
        };
        Ok(found.into_iter().filter_map(parse).collect())
    }
}

/// Returns the id in the key of a policy; none if [`key`] does not produce that key.
pub(crate) fn log_of(found: &str) -> Option<LedgerId> {
    let log = LedgerId::new(found.strip_prefix(PREFIX)?.parse().ok()?)?;
    (key(log) == found).then_some(log)
}

pub(crate) fn key(log: LedgerId) -> String {
    format!("{PREFIX}{:016}", log.get())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::{MemoryMetastore, Metastore};

    use super::*;

    #[tokio::test]
    async fn corrupt_policies_do_not_hide_the_others() {
        let store = Arc::new(MemoryMetastore::new());
        let [corrupt, valid] = [1, 2].map(|id| LedgerId::new(id).unwrap());
        let keys = Transaction::new().put("retention/x", "").put("retention/3", "");
        store.commit(keys.put(key(corrupt), vec![0xff]).put(key(valid), "")).await.unwrap();
        let found = Catalog::new(store).all_retentions().await.unwrap();
        assert_eq!(found, [(valid, LogRetention::default())]);
    }
}
