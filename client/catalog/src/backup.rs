//! The settings in a backup of the metastore, for logs that are restored from an archive.
//!
//! The archive has only records. ACLs, options, properties, cursors and policies are copied from the backup, to the ids
//! of the new logs. No setting of a log is replaced, so each step can be repeated.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_metastore::Transaction;
use inkfast_protocol::log::{LogMetadata, VersionedLog};
use inkfast_protocol::{LedgerId, LedgerMetadata};
use uuid::Uuid;

use crate::access::{ClientAccess, Grant};
use crate::cursors::{archive_cursor, is_archive_cursor};
use crate::mirror::Snapshot;
use crate::proto::StoredProperties;
use crate::retention::{LogRetention, log_of};
use crate::settings::{StoredOptions, StoredOrigin};
use crate::store::{at, provided, unchanged};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Cookie, Key, Kind};

/// How many settings of a log are written when it is created. Each takes up to three operations.
const FIRST_SETTINGS_MAX: usize = 200;

/// The catalog in a backup.
#[derive(Debug)]
pub struct Backup {
    /// The id of its cluster.
    pub cluster: Uuid,
    /// The lowest ledger id that the cluster had not given out.
    pub next_ledger: u64,
    /// The latest Unix time in milliseconds at which it shows the cluster in use.
    pub time_ms: u64,
    /// The ids of the archives of which the cluster has got all logs.
    pub restored_archives: Vec<Uuid>,
    /// The logs, except those that were being deleted.
    pub logs: BTreeMap<String, SavedLog>,
    access: BTreeMap<String, ClientAccess>,
}

/// A log in a backup.
#[derive(Clone, Debug)]
pub struct SavedLog {
    /// Its metadata.
    pub metadata: LogMetadata,
    /// Its last ledger, unless that was deleted.
    pub last: Option<LedgerMetadata>,
    /// Its stored options.
    pub options: Option<StoredOptions>,
    /// The log that it was restored from.
    pub origin: Option<StoredOrigin>,
    /// The positions of its consumers. The cursors of archives are left out, because the folder of a restored log does
    /// not have what they have passed.
    pub cursors: BTreeMap<String, u64>,
    /// The highest position of any cursor.
    pub consumed_end: u64,
    /// The positions of the cursors of archives.
    archives: BTreeMap<String, u64>,
    owners: BTreeMap<String, Bytes>,
    properties: Option<Bytes>,
    policy: Option<Bytes>,
}

impl Backup {
    /// Decodes the keys of a backup. `next_ledger` is the state of the sequence [`LEDGER_IDS`](crate::LEDGER_IDS).
    pub fn new(cluster: Uuid, next_ledger: u64, snapshot: &Snapshot) -> Result<Self, CatalogError> {
        let mut logs = BTreeMap::new();
        for (key, value) in snapshot.of_kind(Kind::Log) {
            let log = LogMetadata::decode(value)?;
            if let Key::Log(name) = key
                && !log.deleting
            {
                logs.insert(name.clone(), SavedLog::new(&name, log, snapshot));
            }
        }

        // The latest format of a bookie or creation of a segment shows until when the cluster was in use.
        let cookies =
            snapshot.of_kind(Kind::Cookie).filter_map(|(_, value)| decode::<Cookie>(value));
        let format_times = cookies.map(|cookie| cookie.formatted_at_ms);
        let segment_times = logs.values().map(|log| log.metadata.last().created_at_ms);
        let time_ms = format_times.chain(segment_times).max().unwrap_or(0);

        let archives = snapshot.of_kind(Kind::AllRestored).filter_map(|(key, _)| match key {
            Key::AllRestored(archive) => Some(archive),
            _ => None,
        });
        let restored_archives = archives.collect();
        Ok(Self { cluster, next_ledger, time_ms, restored_archives, logs, access: snapshot.acls() })
    }
}

impl SavedLog {
    /// Collects the last ledger, the settings and the cursors of a log from a backup.
    fn new(name: &str, metadata: LogMetadata, snapshot: &Snapshot) -> Self {
        let id = metadata.id;
        // A setting counts only if its value names this log.
        let setting = |key: Key| {
            snapshot.get(&key).filter(|value| log_of(&key, value).as_deref() == Some(name))
        };
        // The keys of cursors and of their owners end with the cursor's name.
        let by_cursor = |kind: Kind| {
            let prefix = kind.within(&id);
            let keys = snapshot.keys.range(prefix.clone()..);
            keys.map_while(move |(key, value)| Some((key.strip_prefix(&prefix)?.to_owned(), value)))
        };

        // The cursors of archives count towards `consumed_end`, but are not restored: the restored log's folder in an
        // archive lacks the records that they have passed.
        let mut cursors: BTreeMap<_, u64> = by_cursor(Kind::Cursor)
            .filter_map(|(name, value)| Some((name, decode(value)?)))
            .collect();
        let consumed_end = cursors.values().copied().max().unwrap_or(0);
        let archives = cursors.extract_if(.., |name, _| is_archive_cursor(name)).collect();
        Self {
            last: snapshot.get(&Key::Ledger(metadata.last().ledger)).and_then(decode),
            options: setting(Key::Options(id)).and_then(decode),
            origin: setting(Key::Origin(id)).and_then(decode),
            cursors,
            consumed_end,
            archives,
            owners: by_cursor(Kind::CursorOwner)
                .map(|(name, value)| (name, value.clone()))
                .collect(),
            properties: setting(Key::Properties(id)).cloned(),
            policy: setting(Key::Retention(id)).cloned(),
            metadata,
        }
    }

    /// Returns the position after the last record that the backup knows.
    pub fn end(&self) -> u64 {
        let count = self.last.as_ref().and_then(LedgerMetadata::entry_count);
        self.metadata.last().first.saturating_add(count.unwrap_or(0))
    }

    /// Returns its retention policy. The default keeps all records.
    pub fn policy(&self) -> LogRetention {
        self.policy.as_ref().and_then(decode).unwrap_or_default()
    }

    /// Returns its properties.
    pub fn properties(&self) -> BTreeMap<String, Bytes> {
        let stored: StoredProperties =
            self.properties.as_ref().and_then(decode).unwrap_or_default();
        stored.properties.into_iter().map(|it| (it.name, it.value)).collect()
    }

    /// Returns the settings to write in the transaction that creates the restored log. So no consumer finds the log
    /// without its cursor, unless the log has too many cursors for one transaction.
    pub fn first_keys(&self, id: LedgerId) -> Vec<(Key, Bytes)> {
        self.settings(id).take(FIRST_SETTINGS_MAX).flatten().collect()
    }

    /// Fails unless [`first_keys`](Self::first_keys) has all settings.
    pub fn check_fits_one_transaction(&self) -> Result<(), CatalogError> {
        if self.settings(self.metadata.id).count() <= FIRST_SETTINGS_MAX {
            return Ok(());
        }
        Err(CatalogError::Invalid(format!(
            "the log has {} cursors, and at most {} can move to its replacement: delete some with `inkfast log \
             cursors`, or restore the log under another name with --as",
            self.cursors.len(),
            FIRST_SETTINGS_MAX - 2
        )))
    }

    /// Returns the keys of each setting for a log with a new id. A cursor has its owner as a second key.
    fn settings(&self, id: LedgerId) -> impl Iterator<Item = Vec<(Key, Bytes)>> {
        let cursor_keys = move |(name, position): (&String, &u64)| {
            let mut keys = vec![(Key::Cursor(id, name.clone()), encode_number(*position).into())];
            let owner = self.owners.get(name).cloned();
            if let Some(owner) = owner {
                keys.push((Key::CursorOwner(id, name.clone()), owner));
            }
            keys
        };

        let properties = self.properties.clone().map(|value| vec![(Key::Properties(id), value)]);
        let policy = self.policy.clone().map(|value| vec![(Key::Retention(id), value)]);
        properties.into_iter().chain(policy).chain(self.cursors.iter().map(cursor_keys))
    }

    /// Returns whether the log was copied to archives, but not to the one with this id.
    pub fn is_only_archived_elsewhere(&self, archive: Uuid) -> bool {
        let has_passed_a_record = |position: &u64| *position > 0;
        self.archives.values().any(has_passed_a_record)
            && !self.archives.get(&archive_cursor(archive)).is_some_and(has_passed_a_record)
    }

    /// Returns whether the log has cursors of archives, but none of the one with this id.
    pub fn has_only_other_archives(&self, archive: Uuid) -> bool {
        !self.archives.is_empty() && !self.archives.contains_key(&archive_cursor(archive))
    }

    /// Makes the cursors of archives settings too, at position 0. They then hold the records of a restored log until its
    /// archivers have copied them.
    pub fn keep_archives(&mut self) {
        self.cursors.extend(self.archives.keys().map(|name| (name.clone(), 0)));
    }

    /// Returns whether the log has a retention policy.
    pub const fn has_policy(&self) -> bool {
        self.policy.is_some()
    }
}

impl Catalog {
    /// Returns a log of this cluster with its current settings, as a backup would have it.
    pub async fn saved_log(&self, name: &str, log: &LogMetadata) -> Result<SavedLog, CatalogError> {
        let single_keys = [
            Key::Ledger(log.last().ledger),
            Key::Options(log.id),
            Key::Origin(log.id),
            Key::Properties(log.id),
            Key::Retention(log.id),
        ];
        // The cursors come last, because they change most often. A whole key serves as a prefix that matches only itself.
        let cursor_prefixes = [Kind::CursorOwner.within(&log.id), Kind::Cursor.within(&log.id)];
        let mut snapshot = Snapshot::default();
        for prefix in single_keys.map(String::from).into_iter().chain(cursor_prefixes) {
            let (entries, _) = self.all_under(&prefix).await?;
            snapshot.keys.extend(entries.into_iter().map(|entry| (entry.key, entry.value)));
        }
        Ok(SavedLog::new(name, log.clone(), &snapshot))
    }

    /// Adds the grants, blocks and default of another cluster, once: a repeated restore must not undo a later revocation.
    pub async fn restore_access(&self, backup: &Backup) -> Result<(), CatalogError> {
        let done_marker = Key::AccessRestored(backup.cluster);
        if self.get::<()>(done_marker.clone()).await?.is_some() {
            return Ok(());
        }

        for (client, saved) in &backup.access {
            let merge = |access: &mut ClientAccess| {
                access.is_blocked |= saved.is_blocked;
                access.needs_grants |= saved.needs_grants;
                // If the new cluster already has a grant for the same logs, keep that grant: it is newer than the
                // backup.
                let is_new = |grant: &&Grant| {
                    let subject = (&grant.pattern, grant.is_namespace);
                    access
                        .grants
                        .iter()
                        .all(|existing| (&existing.pattern, existing.is_namespace) != subject)
                };
                let added = Vec::from_iter(saved.grants.iter().filter(is_new).cloned());
                access.grants.extend(added);
            };
            self.change_access(client, merge).await?;
        }

        self.commit(Transaction::new().put(done_marker, Bytes::new())).await.map(drop)
    }

    /// Records that the cluster has got all logs of an archive. Those that a later backup lacks were deleted.
    pub async fn note_all_restored(&self, archive: Uuid) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::AllRestored(archive), Bytes::new())).await.map(drop)
    }

    /// Returns whether the cluster has [got all logs](Self::note_all_restored) of an archive.
    pub async fn has_restored_all(&self, archive: Uuid) -> Result<bool, CatalogError> {
        Ok(self.store.get(&Key::AllRestored(archive).to_string()).await?.is_some())
    }

    /// Returns whether the log with this id has a value for each setting of a saved one.
    pub async fn has_settings(&self, id: LedgerId, saved: &SavedLog) -> Result<bool, CatalogError> {
        for keys in Vec::from_iter(saved.settings(id)) {
            let (setting, _) = &keys[0];
            if self.store.get(&setting.to_string()).await?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives a log the cursors, properties and policy of a saved one, except the [first](SavedLog::first_keys) if
    /// `has_first_keys`: those were written with the log. Fails with a conflict if the log has changed.
    pub async fn restore_settings(
        &self,
        (name, log): (&str, &VersionedLog),
        saved: &SavedLog,
        has_first_keys: bool,
    ) -> Result<(), CatalogError> {
        let skipped = if has_first_keys { FIRST_SETTINGS_MAX } else { 0 };
        for keys in Vec::from_iter(saved.settings(log.value.id).skip(skipped)) {
            // The first key is the setting itself, which must still be absent. A second key is a cursor's owner.
            let (first_key, _) = &keys[0];
            let setting_key = first_key.clone();
            let mut transaction = provided([unchanged(name, log), at(setting_key.clone(), None)]);
            for (key, value) in keys {
                transaction = transaction.put(key, value);
            }

            match self.commit(transaction).await {
                Ok(_) => {}
                // The log already has this setting, and keeps it.
                Err(error) if error.conflict() == Some(setting_key) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Stops retention policies from deleting records, until an admin [resumes](Self::resume_retention) that.
    pub async fn pause_retention(&self) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::RetentionPaused, Bytes::new())).await.map(drop)
    }
}

fn decode<V: Value>(value: &Bytes) -> Option<V> {
    V::decode_value(value).ok()
}
