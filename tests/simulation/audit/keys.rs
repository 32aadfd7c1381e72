//! The auditor's copy of the keys of logs and ledgers.

use std::collections::BTreeMap;

use bytes::Bytes;
use inkfast_catalog::Key;
use inkfast_catalog::retention::LogRetention;
use inkfast_metastore::{Change, KeyValue, Version};
use inkfast_protocol::log::{LogMetadata, VersionedLog};
use inkfast_protocol::{
    LedgerId, LedgerMetadata, LedgerState, MetadataVersion, Versioned, VersionedLedger,
};
use prost::Message;

/// The keys at one revision.
#[derive(Clone, Default)]
pub(crate) struct Keys(BTreeMap<Key, (Version, Bytes)>);

impl Keys {
    pub(super) fn insert(&mut self, entry: KeyValue) {
        let is_needed =
            |key: &Key| !matches!(key, Key::Replica(..) | Key::Namespace(..) | Key::Deleted(_));
        if let Some(key) = Key::parse(&entry.key).filter(is_needed) {
            self.0.insert(key, (entry.version, entry.value));
        }
    }

    pub(super) fn apply(&mut self, changes: &[Change]) {
        for change in changes {
            match &change.now {
                Some(entry) => self.insert(entry.clone()),
                None => drop(Key::parse(&change.key).and_then(|key| self.0.remove(&key))),
            }
        }
    }

    pub(super) fn value(&self, key: &Key) -> Option<&Bytes> {
        self.0.get(key).map(|(_, value)| value)
    }

    fn versioned<T>(&self, key: &Key, decode: fn(&[u8]) -> T) -> Option<Versioned<T>> {
        let (version, value) = self.0.get(key)?;
        Some(Versioned { version: MetadataVersion(version.get()), value: decode(value) })
    }

    /// Returns a log, also while it is being deleted.
    pub(crate) fn log(&self, name: &str) -> Option<VersionedLog> {
        self.versioned(&Key::Log(name.to_owned()), |value| LogMetadata::decode(value).unwrap())
    }

    /// Returns a log unless it is being deleted.
    pub(crate) fn live_log(&self, name: &str) -> Option<LogMetadata> {
        self.log(name).map(|log| log.value).filter(|log| !log.deleting)
    }

    /// Returns the names of all logs.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().filter_map(|key| match key {
            Key::Log(name) => Some(name.as_str()),
            _ => None,
        })
    }

    pub(crate) fn ledger(&self, id: LedgerId) -> Option<VersionedLedger> {
        self.versioned(&Key::Ledger(id), |value| LedgerMetadata::decode(value).unwrap())
    }

    /// Returns the numbers of records and bytes in a closed ledger.
    pub(super) fn size(&self, id: LedgerId) -> Option<(u64, u64)> {
        match self.ledger(id)?.value.state {
            LedgerState::Closed { last, length } => {
                Some((last.map_or(0, |last| last.get() + 1), length))
            }
            LedgerState::Open | LedgerState::InRecovery => None,
        }
    }

    pub(crate) fn policy(&self, log: LedgerId) -> Option<LogRetention> {
        self.value(&Key::Retention(log)).map(|value| LogRetention::decode(&value[..]).unwrap())
    }

    /// Returns the lowest position of a log's cursors.
    pub(super) fn slowest_cursor(&self, log: LedgerId) -> Option<u64> {
        let cursors =
            self.0.iter().filter(|(key, _)| matches!(key, Key::Cursor(id, _) if *id == log));
        cursors.map(|(_, (_, value))| u64::from_le_bytes(value[..].try_into().unwrap())).min()
    }
}
