//! Cursors: the stored positions of a log's consumers.
//!
//! The [guard](crate::guard) completes each change of a cursor. It records the cursor's owner, and gives the log's
//! retention policy a new version if the change needs a closed segment that the cursor did not need before.

use std::collections::BTreeMap;

use futures::stream::{StreamExt, TryStreamExt};
use inkfast_metastore::{KeyValue, Transaction, Version};
use inkfast_protocol::log::VersionedLog;
use inkfast_protocol::{LedgerId, Versioned};
use uuid::Uuid;

use crate::proto::CursorOwner;
use crate::store::{at, provided, store_version, unchanged};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind};

/// The start of the name of an archive's cursor. The archive's id follows.
const ARCHIVE_PREFIX: &str = "archive-";
/// Stands for the cursor of an archiver that has not created one yet.
pub const ANY_ARCHIVE: &str = "archive-*";

/// The cursors of a log.
#[derive(Clone, Debug, Default)]
pub struct Cursors {
    /// The position of each cursor.
    pub positions: BTreeMap<String, u64>,
    /// The client that owns each cursor. They must have been read after the positions.
    pub owners: BTreeMap<String, String>,
}

/// Returns the name of the cursor before which an archive has the records of a log.
pub fn archive_cursor(archive: Uuid) -> String {
    format!("{ARCHIVE_PREFIX}{archive}")
}

/// Returns whether a cursor has the name of an archive's. A consumer's `archive-2024` has not.
pub fn is_archive_cursor(name: &str) -> bool {
    let id = name.strip_prefix(ARCHIVE_PREFIX).and_then(|id| id.parse().ok());
    id.is_some_and(|id| archive_cursor(id) == name)
}

impl Cursors {
    /// Returns the name and the position of the slowest cursor.
    pub fn slowest(&self) -> Option<(&str, u64)> {
        self.slowest_of(|_| true)
    }

    /// Returns the slowest cursor of an archive that this client owns. Any reader can create one with such a name.
    pub fn archived_by(&self, client: &str) -> Option<(&str, u64)> {
        let is_owned = |name: &str| self.owners.get(name).is_some_and(|owner| owner == client);
        self.slowest_of(|name| is_archive_cursor(name) && is_owned(name))
    }

    /// Returns the cursor that needs the oldest records. An archiver that has none needs all of them.
    pub fn first_needed(&self, archiver: Option<&str>) -> Option<(&str, u64)> {
        let is_absent = archiver.is_some_and(|archiver| self.archived_by(archiver).is_none());
        let needed = if is_absent { Some((ANY_ARCHIVE, 0)) } else { self.slowest() };
        let is_kept = |position: &u64| needed.is_some_and(|(_, first)| first <= *position);
        assert!(self.positions.values().all(is_kept), "a cursor needs earlier records");
        needed
    }

    fn slowest_of(&self, counts: impl Fn(&str) -> bool) -> Option<(&str, u64)> {
        let cursors = self.positions.iter().map(|(name, position)| (name.as_str(), *position));
        cursors.filter(|(name, _)| counts(name)).min_by_key(|(_, position)| *position)
    }
}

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
            // Create a cursor only if the log is unchanged, or the cursor could outlive a log that is being deleted.
            transaction.conditions.push(unchanged(log_name, log));
        }
        let transaction = match position {
            Some(position) => transaction.put(key, encode_number(position)),
            None => transaction.delete(key),
        };
        self.commit(transaction).await
    }

    /// Moves a cursor that has this version, if its log has not changed since it was read. So the caller need not read
    /// the log again to know that it still exists.
    pub async fn move_cursor_of_unchanged_log(
        &self,
        (log_name, log): (&str, &Versioned<LedgerId>),
        name: &str,
        version: Version,
        position: u64,
    ) -> Result<Version, CatalogError> {
        let key = Key::Cursor(log.value, name.to_owned());
        let log_is_unchanged = at(Key::Log(log_name.to_owned()), Some(store_version(log.version)));
        let transaction = provided([at(key.clone(), Some(version)), log_is_unchanged]);
        self.commit(transaction.put(key, encode_number(position))).await
    }

    /// Moves the cursors of a log's archives back to `position_max`. An earlier cursor keeps its position, but gets a
    /// new version too, so that its archiver cannot advance it on the basis of an earlier read.
    pub async fn rewind_archives(
        &self,
        log: LedgerId,
        position_max: u64,
    ) -> Result<(), CatalogError> {
        for name in self.cursors(log).await?.into_keys().filter(|name| is_archive_cursor(name)) {
            while let Some((version, position)) = self.cursor(log, &name).await? {
                let key = Key::Cursor(log, name.clone());
                let rewind = Transaction::new().replace(
                    key,
                    version,
                    encode_number(position.min(position_max)),
                );
                match self.commit(rewind).await {
                    // Read the cursor again, and retry.
                    Err(CatalogError::Conflict { .. }) => {}
                    Ok(_) => break,
                    Err(error) => return Err(error),
                }
            }
        }
        Ok(())
    }

    /// Returns the positions of all cursors of a log, by their names.
    pub async fn cursors(&self, log: LedgerId) -> Result<BTreeMap<String, u64>, CatalogError> {
        self.entries(Kind::Cursor.within(&log))
            .map(|found| with_cursor_name(&found?))
            .try_collect()
            .await
    }

    /// Returns the cursors of a log. Their owners are read only if `archiver` is set. That is the client whose archive
    /// the log's retention policy waits for, and the owners tell which cursors are really that client's.
    pub async fn cursors_for(
        &self,
        log: LedgerId,
        archiver: Option<&str>,
    ) -> Result<Cursors, CatalogError> {
        let mut cursors = Cursors { positions: self.cursors(log).await?, ..Cursors::default() };
        if archiver.is_some() {
            // The two reads need not be atomic. If the archiver takes over another client's cursor between them, the
            // policy gets a new version, and a trim that is based on this result fails.
            cursors.owners = self.cursor_owners(log).await?;
        }
        Ok(cursors)
    }

    /// Returns the names and positions of all cursors, by the id of their log.
    pub async fn all_cursors(
        &self,
    ) -> Result<BTreeMap<LedgerId, Vec<(String, u64)>>, CatalogError> {
        let mut by_log = BTreeMap::<_, Vec<_>>::new();
        let mut visit = |entry: &KeyValue| {
            // Skip a corrupt cursor instead of failing, so that the cluster's health can still be reported.
            if let (Some(Key::Cursor(log, name)), Ok(position)) =
                (Key::parse(&entry.key), u64::of(entry))
            {
                by_log.entry(log).or_default().push((name, position));
            }
            Ok(())
        };
        self.for_each_under(Kind::Cursor.prefix(), &mut visit).await?;
        Ok(by_log)
    }

    /// Returns the clients that own the cursors of a log, by the names of the cursors. A cursor has no owner until
    /// a client has moved it.
    pub async fn cursor_owners(
        &self,
        log: LedgerId,
    ) -> Result<BTreeMap<String, String>, CatalogError> {
        let owners =
            self.entries(Kind::CursorOwner.within(&log)).map(|found| with_cursor_name(&found?));
        owners.map_ok(|(name, owner): (_, CursorOwner)| (name, owner.client)).try_collect().await
    }
}

/// Decodes an entry whose key names a cursor.
fn with_cursor_name<V: Value>(found: &KeyValue) -> Result<(String, V), CatalogError> {
    match Key::of(found)? {
        Key::Cursor(_, name) | Key::CursorOwner(_, name) => Ok((name, V::of(found)?)),
        _ => Err(CatalogError::corrupt(&found.key, "expected the key of a cursor")),
    }
}
