//! Cursors: the stored positions of a log's consumers.
//!
//! The [guard](crate::guard) completes each change of a cursor. It records the cursor's owner, and gives the log's
//! retention policy a new version if the change needs a closed segment that the cursor did not need before.

use std::collections::BTreeMap;

use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{KeyValue, Version};
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::VersionedLog;

use crate::proto::CursorOwner;
use crate::store::{at, provided, unchanged};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind};

impl Catalog {
    /// Returns the version and position of a log's cursor; none if it does not exist.
    pub async fn cursor(
        &self,
        log: LedgerId,
        name: &str,
    ) -> Result<Option<(Version, u64)>, CatalogError> {
        self.get_versioned(Key::Cursor(log, name.to_owned())).await
    }

    /// Moves a cursor that has this version, creates it if `version` is none, or deletes it if `position` is none.
    ///
    /// A [conflict](CatalogError::Conflict) may also be due to a change of the log, of its policy, or of another
    /// cursor.
    pub async fn change_cursor(
        &self,
        (log_name, log): (&str, &VersionedLog),
        name: &str,
        version: Option<Version>,
        position: Option<u64>,
    ) -> Result<Version, CatalogError> {
        let key = Key::Cursor(log.value.id, name.to_owned());
        let mut transaction = provided([at(key.clone(), version)]);
        if version.is_none() {
            // Otherwise the cursor could outlive a log that is being deleted.
            transaction.conditions.push(unchanged(log_name, log));
        }
        self.commit(match position {
            Some(position) => transaction.put(key, encode_number(position)),
            None => transaction.delete(key),
        })
        .await
    }

    /// Returns the positions of all cursors of a log, by their names.
    pub async fn cursors(&self, log: LedgerId) -> Result<BTreeMap<String, u64>, CatalogError> {
        self.entries(Kind::Cursor.within(&log)).map(|found| of_cursor(&found?)).try_collect().await
    }

    /// Returns the position of the slowest cursor of each log that has one, by the id of the log.
    pub async fn slowest_cursors(&self) -> Result<BTreeMap<LedgerId, u64>, CatalogError> {
        let mut slowest = BTreeMap::new();
        let mut visit = |found: &KeyValue| {
            if let Key::Cursor(log, _) = Key::of(found)? {
                let position = u64::of(found)?;
                let known = slowest.entry(log).or_insert(position);
                *known = position.min(*known);
            }
            Ok(())
        };
        self.for_each_under(Kind::Cursor.prefix(), &mut visit).await?;
        Ok(slowest)
    }

    /// Returns the clients that own the cursors of a log, by the names of the cursors. A cursor has no owner until
    /// a client has moved it.
    pub async fn cursor_owners(
        &self,
        log: LedgerId,
    ) -> Result<BTreeMap<String, String>, CatalogError> {
        let owners = self.entries(Kind::CursorOwner.within(&log)).map(|found| of_cursor(&found?));
        owners.map_ok(|(name, owner): (_, CursorOwner)| (name, owner.client)).try_collect().await
    }
}

/// Decodes an entry whose key names a cursor.
fn of_cursor<V: Value>(found: &KeyValue) -> Result<(String, V), CatalogError> {
    match Key::of(found)? {
        Key::Cursor(_, name) | Key::CursorOwner(_, name) => Ok((name, V::of(found)?)),
        _ => Err(CatalogError::corrupt(&found.key, "expected the key of a cursor")),
    }
}
