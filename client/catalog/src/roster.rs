//! The roster: all bookies, whether they run, and what operators have set for them.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::try_join_all;
use inkfast_metastore::{Change, KeyValue, Version};
use inkfast_protocol::BookieId;

use crate::repair::RepairSettings;
use crate::subscription::{Subscription, Update};
use crate::value::Value;
use crate::{Catalog, CatalogError, Cookie, Key, Kind, Registration};

/// The keys that a roster is made of.
const KINDS: [Kind; 7] = [
    Kind::Cookie,
    Kind::LastRegistration,
    Kind::Registration,
    Kind::Drain,
    Kind::AwaitedDrain,
    Kind::ReadOnly,
    Kind::RepairSettings,
];

/// The bookies of a cluster.
///
/// Its keys are not read at one revision, so a transaction that depends on one of them needs a condition on it.
#[derive(Clone, Debug, Default)]
pub struct Roster {
    /// Every bookie that was formatted, and not decommissioned.
    pub bookies: BTreeMap<BookieId, RosterEntry>,
    /// The settings of re-replication.
    pub repair: RepairSettings,
}

/// What the metastore knows about a bookie.
#[derive(Clone, Debug, Default)]
pub struct RosterEntry {
    /// The bookie's cookie.
    pub cookie: Cookie,
    /// The version of the cookie, or zero if the bookie is only known from an ensemble.
    pub cookie_version: u64,
    /// The current registration, or the last one if the bookie is down. It is empty if there has never been one.
    pub registration: Registration,
    /// Whether the bookie is registered, and no other one has registered at its addresses since.
    pub is_running: bool,
    /// Whether another bookie runs at its addresses. Its own directories are probably lost then.
    pub is_replaced: bool,
    /// Whether an operator drains the bookie.
    pub is_drained: bool,
    /// Whether an operator has asked for a drain while the bookie was down, and it has not registered since. Its ledgers
    /// move without the repair delay. But new segments keep a place for it, so that takeovers work without a spare.
    pub awaits_drain: bool,
    /// Whether an operator has made the bookie read-only.
    pub is_read_only: bool,
}

/// Follows the roster without polling.
pub struct RosterFeed {
    updates: Subscription<Update<Vec<KeyValue>, Change>>,
    keys: BTreeMap<String, KeyValue>,
}

impl Catalog {
    /// Reads the roster. Concurrent callers share their requests.
    pub async fn roster(&self) -> Result<Arc<Roster>, CatalogError> {
        let catalog = self.clone();
        let read = |count: usize| async move {
            let (keys, _) = catalog.roster_keys().await?;
            let roster = Arc::new(Roster::of(keys.iter())?);
            Ok(vec![roster; count])
        };
        self.rosters.call(read).await
    }

    /// Subscribes to the roster.
    pub fn subscribe_to_roster(&self) -> RosterFeed {
        let read = async |catalog: Self| {
            let (keys, revision) = catalog.roster_keys().await?;
            Ok((Update::Snapshot(keys), revision))
        };
        let prefixes = KINDS.map(|kind| kind.prefix().to_owned()).into();
        let updates = self.subscribe(prefixes, read, |changes| Some(Update::Changes(changes)));
        RosterFeed { updates, keys: BTreeMap::new() }
    }

    /// Returns the keys of the roster, and the revision to watch them from.
    async fn roster_keys(&self) -> Result<(Vec<KeyValue>, Version), CatalogError> {
        let scans = try_join_all(KINDS.map(|kind| self.all_under(kind.prefix()))).await?;
        let revision = scans.iter().map(|(_, revision)| *revision).min().expect("there are scans");
        Ok((scans.into_iter().flat_map(|(keys, _)| keys).collect(), revision))
    }
}

impl RosterFeed {
    /// Returns the current roster on the first call. Later calls wait for a change. Dropping the future loses nothing.
    pub async fn next(&mut self) -> Result<Roster, CatalogError> {
        match self.updates.next().await? {
            Update::Snapshot(keys) => {
                self.keys = keys.into_iter().map(|stored| (stored.key.clone(), stored)).collect();
            }
            Update::Changes(changes) => {
                for Change { key, now, revision, .. } in changes {
                    // Skip an outdated change. All watches begin at the revision of the oldest scan, so they may repeat
                    // changes that a later scan has already seen.
                    if self.keys.get(&key).is_some_and(|cached| cached.version > revision) {
                        continue;
                    }
                    match now {
                        Some(written) => self.keys.insert(key, written),
                        None => self.keys.remove(&key),
                    };
                }
            }
        }
        Roster::of(self.keys.values())
    }
}

impl Roster {
    /// Builds the roster from the keys of all `KINDS`, in any order.
    fn of<'a>(keys: impl Iterator<Item = &'a KeyValue>) -> Result<Self, CatalogError> {
        let mut roster = Self::default();
        let mut registered = Vec::new();
        // The version of each bookie's last registration: now, and when an operator asked for its drain.
        let mut last_versions = BTreeMap::new();
        let mut versions_at_drain = BTreeMap::new();
        for stored in keys {
            let key = Key::of(stored)?;
            let Some(bookie) = key.bookie() else {
                // The repair settings are the only one of these keys that belongs to no bookie.
                roster.repair = Value::of(stored)?;
                continue;
            };
            let entry = roster.bookies.entry(bookie).or_default();
            match key.kind() {
                Kind::Cookie => {
                    entry.cookie = Value::of(stored)?;
                    entry.cookie_version = stored.version.get();
                }
                Kind::Registration => registered.push((stored, bookie)),
                Kind::LastRegistration => {
                    entry.registration = Value::of(stored)?;
                    last_versions.insert(bookie, stored.version.get());
                }
                Kind::AwaitedDrain => {
                    versions_at_drain.insert(bookie, u64::of(stored)?);
                }
                Kind::Drain => entry.is_drained = true,
                Kind::ReadOnly => entry.is_read_only = true,
                _ => {}
            }
        }

        // If several bookies are registered at the same addresses, the one that registered last occupies them.
        registered.sort_unstable_by_key(|(stored, _)| stored.version);
        let mut occupants = BTreeMap::new();
        for (stored, bookie) in registered {
            let registration = Registration::of(stored)?;
            occupants.insert(registration.addresses.clone(), bookie);
            roster.bookies.entry(bookie).or_default().registration = registration;
        }

        // Only a bookie with a cookie belongs to the cluster. Without one, the version is still 0.
        roster.bookies.retain(|_, entry| entry.cookie_version > 0);
        for (bookie, entry) in &mut roster.bookies {
            let occupant = occupants.get(&entry.registration.addresses);
            entry.is_running = occupant == Some(bookie);
            entry.is_replaced = occupant.is_some() && !entry.is_running;

            // A request for a drain lapses when the bookie registers again, which rewrites its last registration.
            let has_current_request = versions_at_drain
                .get(bookie)
                .is_some_and(|version| last_versions.get(bookie) == Some(version));
            entry.awaits_drain = !entry.is_running && has_current_request;
        }
        Ok(roster)
    }

    /// Returns whether a bookie is running.
    pub fn is_running(&self, bookie: BookieId) -> bool {
        self.bookies.get(&bookie).is_some_and(|entry| entry.is_running)
    }

    /// Returns the bookies whose entries meet a condition, in the order of their ids.
    pub fn select(
        &self,
        is_selected: impl Fn(&RosterEntry) -> bool,
    ) -> impl Iterator<Item = BookieId> {
        self.bookies.iter().filter(move |(_, entry)| is_selected(entry)).map(|(bookie, _)| *bookie)
    }

    /// Returns the roster as it would be after a change of each entry.
    #[must_use]
    pub fn with(&self, change: impl Fn(BookieId, &mut RosterEntry)) -> Self {
        let mut changed = self.clone();
        for (bookie, entry) in &mut changed.bookies {
            change(*bookie, entry);
        }
        changed
    }
}

impl RosterEntry {
    /// Returns whether an operator drains the bookie, or has made it read-only.
    pub const fn is_withdrawn(&self) -> bool {
        self.is_drained || self.is_read_only
    }

    /// Returns whether the bookie can be chosen for new entries.
    pub const fn is_writable(&self) -> bool {
        self.is_running && self.registration.read_only.is_none() && !self.is_withdrawn()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use inkfast_metastore::MemoryMetastore;
    use tokio::time::timeout;
    use uuid::Uuid;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_watched_roster_equals_a_read_one_after_each_change() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let [old, new] = [1, 2].map(|number| BookieId(Uuid::from_u128(number)));
        let mut feed = catalog.subscribe_to_roster();
        let mut settle = async || {
            let mut watched = None;
            while let Ok(roster) = timeout(Duration::from_secs(1), feed.next()).await {
                watched = Some(roster.unwrap());
            }
            let read = catalog.roster().await.unwrap();
            assert_eq!(format!("{:?}", watched.unwrap()), format!("{read:?}"));
            read
        };
        assert!(settle().await.bookies.is_empty());
        let lease = catalog.store.grant_lease(Duration::from_secs(600)).await.unwrap();
        let registration = Registration {
            addresses: vec!["a:1".to_owned()],
            rack: Some(" ".to_owned()),
            ..Registration::default()
        };
        for bookie in [old, new] {
            catalog.add_cookie(bookie, &Cookie::default()).await.unwrap();
            catalog.register_process(bookie, &registration, lease, &[]).await.unwrap();
            assert_eq!(Vec::from_iter(settle().await.select(|it| it.is_running)), [bookie]);
        }
        catalog.set_drained(new, true).await.unwrap();
        let roster = settle().await;
        assert!(roster.bookies[&old].is_replaced && !roster.bookies[&new].is_writable());
        assert_eq!(roster.bookies[&new].registration.rack, None);
        catalog.await_drain(old).await.unwrap();
        catalog.store.end_lease(lease).await.unwrap();
        let roster = settle().await;
        assert_eq!(roster.select(|it| it.is_running).count(), 0);
        assert_eq!(Vec::from_iter(roster.select(|it| it.awaits_drain)), [old]);
        let lease = catalog.store.grant_lease(Duration::from_secs(600)).await.unwrap();
        catalog.register_process(old, &registration, lease, &[]).await.unwrap();
        catalog.store.end_lease(lease).await.unwrap();
        assert!(!settle().await.bookies[&old].awaits_drain, "the bookie has returned in between");
        catalog.remove_bookie(old).await.unwrap();
        assert_eq!(Vec::from_iter(settle().await.select(|_| true)), [new]);
    }
}
