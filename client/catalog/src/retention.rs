//! Retention policies, and the close times from which the age of records counts.
//!
//! [`expiry`] decides which records have expired. The transaction that deletes them is conditional on the versions
//! of the log and of the policy. The policy's version also stands for the cursors, because the
//! [guard](crate::guard) rewrites the policy whenever a cursor is created or moved back in a way that could hold back
//! a trim.
//!
//! In a *visit*, a bookie reads one log and enforces its policy.

use std::collections::BTreeSet;

use futures::stream::TryStreamExt;
use inkfast_metastore::{Condition, KeyValue, Transaction, Version};
use inkfast_protocol::log::{LogMetadata, VersionedLog};
use inkfast_protocol::{LedgerId, LedgerMetadata};
use prost::Message;

pub use crate::proto::{CloseTime, CloseTimes, LogRetention};
use crate::proto::{RollRequest, StoredOptions, StoredOrigin, StoredProperties};
use crate::store::{at, provided, unchanged, unless_conflict};
use crate::subscription::{Subscription, Update};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind};
pub use limits::{Limits, SegmentLimits};

pub mod expiry;
mod limits;

/// The names of logs whose policy, close times or roll request may need attention. A snapshot stands for all logs.
pub type LogChanges = Update<(), String>;

/// How often a write of close times is tried while the log keeps changing. Without a limit, one busy log could delay
/// the retention of all others.
const CLOSE_TIMES_TRIES_MAX: usize = 16;

/// The outcome of [`Catalog::set_close_times`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseTimesOutcome {
    /// The close times were stored.
    Stored,
    /// Nothing was stored, because the log was deleted or is being deleted.
    LogDeleted,
    /// Nothing was stored, because the log changed during every try.
    LogBusy,
}

/// A retention policy as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredPolicy {
    /// The policy.
    pub policy: LogRetention,
    /// Holds until the policy changes, or a cursor of the log needs a closed segment that it did not need before.
    pub unchanged: Condition,
}

impl Catalog {
    /// Returns the retention policy of the log with this name and id.
    pub async fn retention(
        &self,
        name: &str,
        log_id: LedgerId,
    ) -> Result<Option<StoredPolicy>, CatalogError> {
        let stored = self.get_versioned::<LogRetention>(Key::Retention(log_id)).await?;
        // Ignore a policy that names another log, which any client could store under release 0.1.2.
        let stored = stored.filter(|(_, policy)| policy.log == name);
        let unchanged = |version| at(Key::Retention(log_id), Some(version));
        Ok(stored.map(|(version, policy)| StoredPolicy { policy, unchanged: unchanged(version) }))
    }

    /// Like [`retention`](Self::retention), but a log without a policy gets one without limits. Also returns a
    /// transaction condition that holds until the policy's key is created, rewritten or deleted.
    pub async fn retention_or_default(
        &self,
        name: &str,
        log_id: LedgerId,
    ) -> Result<(LogRetention, Condition), CatalogError> {
        let stored = self.get_versioned::<LogRetention>(Key::Retention(log_id)).await?;
        let (version, policy) = stored.unzip();
        // A policy that names another log is ignored, as in `retention`.
        let policy = policy.filter(|policy| policy.log == name).unwrap_or_default();
        Ok((policy, at(Key::Retention(log_id), version)))
    }

    /// Sets the retention policy of a log, or removes it if it has no limit and no archiver. Fails with a conflict if
    /// the log or its policy has changed since it was read.
    pub async fn set_retention(
        &self,
        log: &VersionedLog,
        policy_unchanged: Condition,
        policy: &LogRetention,
    ) -> Result<(), CatalogError> {
        let Limits { age_ms, bytes, archiver, .. } = policy.limits();
        let is_empty = age_ms.is_none() && bytes.is_none() && archiver.is_none();

        let key = Key::Retention(log.value.id);
        let transaction = provided([unchanged(&policy.log, log), policy_unchanged]);
        let transaction = if is_empty {
            transaction.delete(key)
        } else {
            transaction.put(key, policy.encode_to_vec())
        };
        self.commit(transaction).await?;
        Ok(())
    }

    /// Returns the name and id of the log in each key of a kind whose values name their log, such as
    /// [`Kind::Retention`]. The log may be gone: see
    /// [`remove_orphans`](Self::remove_orphans). Corrupt keys are skipped, so that they do not stop the retention of other logs.
    pub async fn logs_with(
        &self,
        kind: Kind,
    ) -> Result<BTreeSet<(String, LedgerId)>, CatalogError> {
        let parse = async |stored: KeyValue| {
            let key = Key::parse(&stored.key);
            let name_and_id = key.and_then(|key| log_of(&key, &stored.value).zip(key.log_id()));
            if name_and_id.is_none() {
                tracing::warn!(key = stored.key, "corrupt key ignored");
            }
            Ok(name_and_id)
        };
        self.entries(kind.prefix()).try_filter_map(parse).try_collect().await
    }

    /// Removes the keys of logs that no longer exist. The stored data of early releases has such keys.
    pub async fn remove_orphans(&self) -> Result<(), CatalogError> {
        // Bookies write the close times, so the name in them is certain to belong to the id. If that log is gone, all
        // keys of the id can be deleted.
        for (name, id) in self.logs_with(Kind::CloseTimes).await? {
            if !self.has_log(&name, id).await? {
                self.delete_dependents(&name, id).await?;
            }
        }

        // Clients write the other kinds, and may pair the id of an existing log with a wrong name. So such a key
        // justifies only its own removal.
        self.remove_orphans_of(Kind::Retention, Key::Retention).await?;
        self.remove_orphans_of(Kind::Roll, Key::Roll).await?;
        self.remove_orphans_of(Kind::Options, Key::Options).await?;
        self.remove_orphans_of(Kind::Properties, Key::Properties).await?;
        self.remove_orphans_of(Kind::Origin, Key::Origin).await
    }

    /// Removes the keys of one kind whose log does not exist. `key_of` returns that key for a log's id.
    async fn remove_orphans_of(
        &self,
        kind: Kind,
        key_of: fn(LedgerId) -> Key,
    ) -> Result<(), CatalogError> {
        for (name, id) in self.logs_with(kind).await? {
            // The listing has no versions, so the key is read again. It may have been deleted since, or overwritten:
            // the key holds only the id, and the name is in its value, which a client can replace.
            let key = key_of(id);
            let Some(stored) = self.store.get(&key.to_string()).await? else { continue };

            let names_same_log = log_of(&key, &stored.value).as_ref() == Some(&name);
            if names_same_log && !self.has_log(&name, id).await? {
                let removal = Transaction::new().remove(key, stored.version);
                // A conflict means that the key has changed again, so it may no longer be an orphan.
                unless_conflict(self.commit(removal).await)?;
            }
        }
        Ok(())
    }

    /// Returns whether the log with this name has this id. If its metadata cannot be decoded, it is assumed to.
    async fn has_log(&self, name: &str, id: LedgerId) -> Result<bool, CatalogError> {
        match self.log(name).await {
            Err(CatalogError::Metadata(_)) => Ok(true),
            log => Ok(log?.is_some_and(|log| log.value.id == id)),
        }
    }

    /// Returns the close times of a log, with their version unless there are none.
    pub async fn close_times(
        &self,
        log: LedgerId,
    ) -> Result<(Option<Version>, Vec<CloseTime>), CatalogError> {
        let (version, times) =
            self.get_versioned::<CloseTimes>(Key::CloseTimes(log)).await?.unzip();
        Ok((version, times.unwrap_or_default().times))
    }

    /// Replaces the close times of a log. Fails with a conflict unless they have `expected_version`, where `None`
    /// expects that none are stored.
    ///
    /// The guard denies close times for a deleted log, so the write is conditional on the log's version. If the log has
    /// changed in another way, such as by a roll, the write is retried with its new version.
    pub async fn set_close_times(
        &self,
        log: &VersionedLog,
        expected_version: Option<Version>,
        times: &CloseTimes,
    ) -> Result<CloseTimesOutcome, CatalogError> {
        if log.value.deleting {
            return Ok(CloseTimesOutcome::LogDeleted);
        }
        let name = &times.log;
        let key = Key::CloseTimes(log.value.id);

        let mut log_unchanged = unchanged(name, log);
        for tries in 1..=CLOSE_TIMES_TRIES_MAX {
            // A deletion can fail both conditions. The log's comes first, so that the conflict names the log.
            let transaction = provided([log_unchanged, at(key.clone(), expected_version)]);
            let transaction = transaction.put(key.clone(), times.encode_to_vec());
            // A retry does not wait for a group, because that would give a busy log more time to change again.
            let committed = if tries == 1 {
                self.group_commit.commit(transaction).await.map_err(CatalogError::from)
            } else {
                self.commit(transaction).await
            };
            let Err(error) = committed else { return Ok(CloseTimesOutcome::Stored) };
            let has_log_changed = matches!(error.conflict(), Some(Key::Log(_)));
            if !has_log_changed {
                return Err(error);
            }

            match self.log(name).await? {
                Some(current) if current.value.id == log.value.id && !current.value.deleting => {
                    log_unchanged = unchanged(name, &current);
                }
                _ => return Ok(CloseTimesOutcome::LogDeleted),
            }
        }
        Ok(CloseTimesOutcome::LogBusy)
    }

    /// Returns the first ledger id since bookies have recorded close times; none if they have not begun.
    pub async fn close_times_from(&self) -> Result<Option<LedgerId>, CatalogError> {
        self.get(Key::CloseTimesFrom).await
    }

    /// Returns the first ledger id for which bookies record close times. If none is stored yet, stores the next unused
    /// id, or 0 in a cluster without logs.
    pub async fn begin_close_times(&self) -> Result<LedgerId, CatalogError> {
        loop {
            if let Some(first_ledger) = self.close_times_from().await? {
                return Ok(first_ledger);
            }

            // Without logs, no segment can have been closed unrecorded, so the close times cover all ledgers.
            let has_no_logs = self.page(Kind::Log.prefix(), None).await?.entries.is_empty();
            let first_ledger = if has_no_logs {
                LedgerId::new(0).expect("0 is a valid id")
            } else {
                self.next_ledger_id().await?
            };
            let transaction =
                Transaction::new().create(Key::CloseTimesFrom, encode_number(first_ledger.get()));
            // A conflict means that another caller has stored an id first. Either way, the next round reads it.
            unless_conflict(self.commit(transaction).await)?;
        }
    }

    /// Subscribes to the changes that retention reacts to: of logs, their closed ledgers, their policies and their
    /// roll requests.
    pub fn subscribe_to_log_changes(&self) -> Subscription<LogChanges> {
        let read = |catalog: Self| async move {
            // The key is read only to get a current revision, from which the watches start.
            let (_, revision) = catalog.get_at(Key::CloseTimesFrom).await?;
            Ok((Update::Snapshot(()), revision))
        };

        let prefixes = WATCHED.map(|kind| kind.prefix().to_owned());
        self.subscribe(prefixes.into(), read, |changes| {
            // A deleted key has no value in `now`, and is skipped.
            let logs = changes.iter().filter_map(|change| log_to_visit(change.now.as_ref()?));
            Some(Update::Changes(logs.collect()))
        })
    }

    /// Returns the names of all logs, including those whose metadata is corrupt. It reads no ledger, because there may
    /// be a hundred for each log, and a visit reads the last one anyway.
    pub async fn logs_to_visit(&self) -> Result<BTreeSet<String>, CatalogError> {
        let mut logs = BTreeSet::new();
        let mut pages = self.pages(Kind::Log.prefix());
        while let Some(page) = pages.try_next().await? {
            for entry in &page.entries {
                if let Some(Key::Log(name)) = Key::parse(&entry.key) {
                    logs.insert(name);
                }
            }
        }
        Ok(logs)
    }
}

/// The keys that retention reacts to.
const WATCHED: [Kind; 4] = [Kind::Log, Kind::Ledger, Kind::Retention, Kind::Roll];

/// Returns the log that a key concerns, if it may need housekeeping.
fn log_to_visit(found: &KeyValue) -> Option<String> {
    let key = Key::parse(&found.key)?;
    if key.kind() == Kind::Log && LogMetadata::of(found).is_ok_and(|log| is_new(&log)) {
        return None;
    }
    log_of(&key, &found.value)
}

/// Returns whether a log has only its first segment, and so needs no housekeeping before that is closed.
fn is_new(log: &LogMetadata) -> bool {
    log.last().ledger == log.id && !log.deleting
}

/// Returns the name of the log that a key or its value names. Returns `None` for a corrupt value, for other kinds of
/// keys, and for a ledger that is not closed, because retention deletes only closed segments.
pub(crate) fn log_of(key: &Key, value: &[u8]) -> Option<String> {
    match key {
        Key::Log(name) => Some(name.clone()),
        Key::Ledger(_) => {
            let ledger = LedgerMetadata::decode_value(value).ok()?;
            let is_closed = ledger.entry_count().is_some();
            if is_closed { ledger.log } else { None }
        }
        Key::Retention(_) => LogRetention::decode_value(value).ok().map(|it| it.log),
        Key::CloseTimes(_) => CloseTimes::decode_value(value).ok().map(|it| it.log),
        Key::Roll(_) => RollRequest::decode_value(value).ok().map(|it| it.log),
        Key::Options(_) => StoredOptions::decode_value(value).ok().map(|it| it.log),
        Key::Properties(_) => StoredProperties::decode_value(value).ok().map(|it| it.log),
        Key::Origin(_) => StoredOrigin::decode_value(value).ok().map(|it| it.log),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::{MemoryMetastore, Metastore};

    use super::*;
    use crate::test_ledger::open_ledger;

    #[tokio::test]
    async fn logs_to_visit_are_found_without_their_ledgers() {
        let store = Arc::new(MemoryMetastore::new());
        let new_log = LogMetadata::new(&open_ledger(LedgerId::new(1).unwrap()));
        let keys = Transaction::new()
            .put(Key::Log("corrupt".into()), vec![0xff])
            .put(Key::Log("new".into()), new_log.encode().unwrap());
        store.commit(keys).await.unwrap();
        let found = Catalog::new(store).logs_to_visit().await.unwrap();
        assert_eq!(Vec::from_iter(found), ["corrupt", "new"]);
    }

    #[tokio::test]
    async fn corrupt_policies_do_not_hide_the_others() {
        let store = Arc::new(MemoryMetastore::new());
        let [corrupt, valid] = [1, 2].map(|id| LedgerId::new(id).unwrap());
        let keys = Transaction::new().put("retention/x", "").put("retention/3", "");
        let keys = keys.put(Key::Retention(corrupt), vec![0xff]).put(Key::Retention(valid), "");
        store.commit(keys).await.unwrap();
        let found = Catalog::new(store).logs_with(Kind::Retention).await.unwrap();
        assert_eq!(found, [(String::new(), valid)].into());
    }
}
