//! The mirror: a copy of the catalog that each bookie keeps up to date, for a restore of the metastore.
//!
//! It is a sequence of batches from a [feed](crate::mirror_feed): all changes since a scan began, and the pages of that
//! scan between the first of them. The keys are consistent after each batch that has a revision.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use inkfast_metastore::{KeyValue, Version};
use inkfast_protocol::{BookieId, LedgerId};

use crate::history::{self, History, with_start};
pub use crate::proto::MirrorBatch;
use crate::proto::{ClientAccess, MirrorRow};
use crate::value::Value;
use crate::{Key, Kind, Registration};

/// Leased keys do not outlive a restore, the bookies verify all replicas again, and moves are planned again.
pub(crate) const SKIPPED: [Kind; 4] = [Kind::Replica, Kind::Intent, Kind::Leader, Kind::Rebalance];

/// Returns the prefixes of the keys that a mirror has.
pub(crate) fn mirrored_prefixes() -> impl Iterator<Item = &'static str> {
    Kind::ALL.iter().filter(|kind| !SKIPPED.contains(kind)).map(|kind| kind.prefix())
}

/// The keys of the catalog at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// The revision, or 0 if the keys are not consistent yet.
    pub revision: u64,
    /// The value of each key.
    pub keys: BTreeMap<String, Bytes>,
    /// The bookies that were registered. The mirrors of release 0.1.3 do not tell.
    pub registered: Option<BTreeSet<BookieId>>,
}

impl MirrorBatch {
    pub(crate) fn new(revision: u64, mut rows: Vec<MirrorRow>) -> Self {
        let registrations =
            rows.extract_if(.., |it| it.key.starts_with(Kind::Registration.prefix()));
        let emptied = |row: MirrorRow| MirrorRow { value: row.value.map(|_| Bytes::new()), ..row };
        Self {
            revision,
            registrations: registrations.map(emptied).collect(),
            rows,
            prefixes: Vec::new(),
        }
    }

    /// Returns the batch that completes a scan.
    pub fn end_of_scan(revision: u64) -> Self {
        Self {
            revision,
            prefixes: mirrored_prefixes().map(str::to_owned).collect(),
            ..Self::default()
        }
    }

    /// Returns whether the batch completes the scan of a release that mirrors the same keys as this one. An older release
    /// has skipped the keys that it did not know.
    pub fn has_all_kinds(&self) -> bool {
        self.prefixes.iter().eq(mirrored_prefixes())
    }

    /// Brings the history of a mirror up to this batch.
    pub fn advance(&self, history: &mut History) {
        history.revision = self.revision;
        for row in &self.rows {
            history.set(&row.key, row.value.as_deref());
        }
    }
}

impl Snapshot {
    /// Returns the snapshot of a backup. Unlike a mirror, it keeps unknown keys. Of the leased keys, it keeps only
    /// which bookies were registered.
    pub fn of_backup(revision: Version, entries: Vec<KeyValue>) -> Self {
        let is_kept = |entry: &KeyValue| match Key::parse(&entry.key) {
            Some(Key::Registration(_)) => true,
            Some(key) if SKIPPED.contains(&key.kind()) => false,
            _ => entry.lease.is_none(),
        };
        // One key lists the eras, and its version is the revision at which the last era started. A row has no version,
        // so `with_start` copies that revision into the value.
        let rows = entries.into_iter().filter(is_kept).map(with_start);
        let rows =
            rows.map(|entry| MirrorRow { key: entry.key, value: Some(entry.value) }).collect();

        let mut snapshot = Self::default();
        snapshot.apply(MirrorBatch::new(revision.get(), rows));
        snapshot
    }

    /// Applies the next batch of a mirror.
    pub fn apply(&mut self, MirrorBatch { revision, rows, registrations, .. }: MirrorBatch) {
        self.revision = revision;
        for MirrorRow { key, value } in rows {
            match value {
                Some(value) => self.keys.insert(key, value),
                None => self.keys.remove(&key),
            };
        }
        for MirrorRow { key, value } in registrations {
            let Some(bookie) = Key::parse(&key).and_then(|key| key.bookie()) else { continue };
            let registered = self.registered.get_or_insert_default();
            match value {
                Some(_) => registered.insert(bookie),
                None => registered.remove(&bookie),
            };
        }
    }

    /// Replaces the keys of the catalog by those of another snapshot.
    pub fn update(&mut self, mut other: Self) {
        self.keys.retain(|key, _| Key::parse(key).is_none());
        self.keys.append(&mut other.keys);
        self.revision = other.revision;
        self.registered = other.registered;
    }

    /// Returns the history of the snapshot.
    pub fn history(&self) -> History {
        let mut history = History::default();
        history.revision = self.revision;
        for (key, value) in self.with_prefix(history::PREFIX) {
            history.set(key, Some(value));
        }
        history
    }

    /// Returns the value of a key.
    pub fn get(&self, key: &Key) -> Option<&Bytes> {
        self.keys.get(&key.to_string())
    }

    /// Returns the ACL of each client that has one. Skips those that cannot be decoded.
    pub fn acls(&self) -> BTreeMap<String, ClientAccess> {
        let acls = self.of_kind(Kind::Access).filter_map(|(key, value)| match key {
            Key::Access(client) => Some((client, ClientAccess::decode_value(value).ok()?)),
            _ => None,
        });
        acls.collect()
    }

    /// Returns the last registration of a bookie.
    pub fn last_registration(&self, bookie: BookieId) -> Option<Registration> {
        Registration::decode_value(self.get(&Key::LastRegistration(bookie))?).ok()
    }

    /// Returns the last known addresses of each bookie.
    pub fn addresses(&self) -> impl Iterator<Item = (BookieId, Vec<String>)> {
        let decode = |value: &Bytes| Registration::decode_value(value).ok();
        self.of_kind(Kind::LastRegistration)
            .filter_map(move |(key, value)| Some((key.bookie()?, decode(value)?.addresses)))
    }

    /// Returns whether a bookie was decommissioned.
    pub fn is_decommissioned(&self, bookie: BookieId) -> bool {
        self.keys.contains_key(&Key::Decommissioned(bookie).to_string())
    }

    /// Returns the lowest ledger id since the last restore, if there was one.
    pub fn first_ledger_since_restore(&self) -> Option<LedgerId> {
        LedgerId::decode_value(self.get(&Key::FirstLedger)?).ok()
    }

    /// Returns the last known address of a bookie.
    pub fn address_of(&self, bookie: BookieId) -> Option<String> {
        self.last_registration(bookie)?.addresses.into_iter().next()
    }

    /// Returns the keys of a kind.
    pub fn of_kind(&self, kind: Kind) -> impl Iterator<Item = (Key, &Bytes)> {
        self.with_prefix(kind.prefix()).filter_map(|(key, value)| Some((Key::parse(key)?, value)))
    }

    fn with_prefix(&self, prefix: &'static str) -> impl Iterator<Item = (&String, &Bytes)> {
        self.keys.range(prefix.to_owned()..).take_while(move |(key, _)| key.starts_with(prefix))
    }
}
