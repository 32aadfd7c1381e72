//! The settings of a log: the options for its writers, the application's properties, and its origin.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_metastore::Version;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::{LogMetadata, VersionedLog};
use prost::Message;

pub use crate::proto::{PlannedEnd, StoredOptions, StoredOrigin};
use crate::proto::{Property, StoredProperties};
use crate::store::{at, provided, unchanged};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key};
use inkfast_metastore::Condition;

impl Catalog {
    /// Returns the options of a log; none if none were stored.
    pub async fn options(
        &self,
        name: &str,
        log: &LogMetadata,
    ) -> Result<Option<StoredOptions>, CatalogError> {
        let stored: Option<StoredOptions> = if log.is_locked() {
            // A log is locked during its restore from an archive. A member of 0.1.8 then defers a plain read of this key.
            self.get_unguarded(Key::Options(log.id)).await?
        } else {
            self.get(Key::Options(log.id)).await?
        };

        // Check the name, because the writer of another log can reuse the id once the id's ledger is forgotten.
        Ok(stored.filter(|options| options.log == name))
    }

    /// Returns the origin of the log with this name and id; none unless it was restored from an archive.
    pub async fn origin(
        &self,
        name: &str,
        log: LedgerId,
    ) -> Result<Option<StoredOrigin>, CatalogError> {
        let stored: Option<StoredOrigin> = self.get(Key::Origin(log)).await?;
        Ok(stored.filter(|origin| origin.log == name))
    }

    /// Reads a key with a scan, which the guard does not check.
    async fn get_unguarded<V: Value>(&self, key: Key) -> Result<Option<V>, CatalogError> {
        let (found, _) = self.get_at(key).await?;
        found.as_ref().map(V::of).transpose()
    }

    /// Returns a condition that holds until the options of the log with this id are stored again.
    pub async fn options_unchanged(&self, log_id: LedgerId) -> Result<Condition, CatalogError> {
        let (found, _) = self.get_at(Key::Options(log_id)).await?;
        Ok(at(Key::Options(log_id), found.map(|found| found.version)))
    }

    /// Stores the options of a log. Fails with a conflict if the log or its options have changed since they were read.
    pub async fn set_options(
        &self,
        log: &VersionedLog,
        options_unchanged: Condition,
        options: &StoredOptions,
    ) -> Result<(), CatalogError> {
        let transaction = provided([unchanged(&options.log, log), options_unchanged]);
        self.commit(transaction.put(Key::Options(log.value.id), options.encode_to_vec()))
            .await
            .map(drop)
    }

    /// Returns the properties of the log with this name and id, with their version unless they were never set.
    pub async fn properties(
        &self,
        name: &str,
        log_id: LedgerId,
    ) -> Result<(Option<Version>, BTreeMap<String, Bytes>), CatalogError> {
        let (version, stored) =
            self.get_versioned::<StoredProperties>(Key::Properties(log_id)).await?.unzip();

        // Properties that another log has stored under the same id count as empty.
        let stored = stored.filter(|stored| stored.log == name);
        let properties = stored.unwrap_or_default().properties.into_iter();
        Ok((version, properties.map(|Property { name, value }| (name, value)).collect()))
    }

    /// Replaces the properties of a log, and returns their new version. Fails with a conflict if the log has changed,
    /// or unless they have `expected_version`, where `None` expects that they were never set.
    pub async fn set_properties(
        &self,
        (name, log): (&str, &VersionedLog),
        expected_version: Option<Version>,
        properties: &BTreeMap<String, Bytes>,
    ) -> Result<Version, CatalogError> {
        let key = Key::Properties(log.value.id);
        let properties =
            properties.clone().into_iter().map(|(name, value)| Property { name, value });
        let stored = StoredProperties { log: name.to_owned(), properties: properties.collect() };

        let transaction = provided([at(key.clone(), expected_version), unchanged(name, log)]);
        self.commit(transaction.put(key, stored.encode_to_vec())).await
    }
}
