//! Judges every revision of the metastore: who has sent it, when, and what it has changed.
//!
//! The [`guard`] adds the sender and the true time to each transaction, and the auditor watches all keys. The rules
//! in [`deletions`] and [`permissions`] are written from the manuals. They share only the encoding of keys and
//! values with the product.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::Key;
use inkfast_metastore::{Change, Error, Metastore, RemoteMetastore, Scan, Version};
use inkfast_protocol::LedgerId;
use inkfast_wire::Role;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::sleep;

use crate::oracle::Oracle;
use crate::workloads::RETRY_PAUSE;
use crate::world::elapsed;

mod deletions;
pub(crate) mod guard;
mod keys;
mod permissions;

pub(crate) use deletions::Removal;
pub(crate) use keys::Keys;
pub(crate) use permissions::Rights;

use guard::Sender;

/// The auditor's knowledge. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Audit(Arc<Mutex<History>>);

#[derive(Default)]
pub(crate) struct History {
    /// The keys after the last revision that the auditor has seen.
    pub(crate) keys: Keys,
    /// The permissions by the names of a client and a log.
    pub(crate) rights: BTreeMap<(String, String), Rights>,
    /// The calls of `trim` and `delete`.
    pub(crate) removals: Vec<Removal>,
    /// When each record was confirmed, by its epoch and position.
    pub(crate) confirmed: BTreeMap<(u64, u64), Duration>,
    /// When the close of each ledger was proposed, or an earlier time if the auditor has missed that.
    closed_at: BTreeMap<LedgerId, Duration>,
    /// The clients that have created the cursors.
    owners: BTreeMap<Key, String>,
}

/// One transaction.
struct Revision<'a> {
    sender: &'a Sender,
    before: &'a Keys,
    after: &'a Keys,
    changed: &'a [Key],
}

impl Audit {
    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.0.lock()
    }

    /// Judges the revisions from now on. Never returns.
    pub(crate) async fn run(self, store: RemoteMetastore, oracle: Oracle) {
        loop {
            // A leader that has just restarted cannot continue a watch. Its missed revisions are not judged.
            let Err(error) = self.follow(&store, &oracle).await;
            tracing::info!(%error, "audit interrupted");
            oracle.count("audits interrupted");
            sleep(RETRY_PAUSE).await;
        }
    }

    async fn follow(
        &self,
        store: &RemoteMetastore,
        oracle: &Oracle,
    ) -> Result<std::convert::Infallible, Error> {
        let (keys, first, last) = scan(store).await?;
        self.history().keys = keys;
        self.history().owners.clear();
        let mut watch = store.watch("", first).await?;
        loop {
            let changes = match watch.next().await {
                Err(Error::Unavailable { .. } | Error::TimedOut { .. }) => {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                changes => changes?,
            };
            for changes in changes.chunk_by(|one, next| one.revision == next.revision) {
                match changes[0].revision > last {
                    true => self.history().judge(changes, oracle),
                    false => self.history().keys.apply(changes),
                }
            }
        }
    }
}

impl History {
    fn judge(&mut self, changes: &[Change], oracle: &Oracle) {
        let before = self.keys.clone();
        self.keys.apply(changes);
        // Without a sender, a lease has ended.
        let Some(sender) = changes.iter().find_map(Sender::of) else { return };
        let changed: Vec<_> = changes.iter().filter_map(|it| Key::parse(&it.key)).collect();
        let after = self.keys.clone();
        let revision =
            Revision { sender: &sender, before: &before, after: &after, changed: &changed };
        tracing::debug!(?sender, ?changed, "revision");
        self.note(&revision);
        if sender.role == Role::Admin {
            return;
        }
        let judged = self.check_permissions(&revision);
        if let Err(why) = judged.and_then(|()| self.check_deletions(&revision, oracle)) {
            let Sender { name, at, .. } = &sender;
            oracle.violation(format!("{name} at {at:?} has {why}"));
        }
    }

    fn note(&mut self, Revision { sender, before, after, changed }: &Revision<'_>) {
        for key in *changed {
            match key {
                Key::Ledger(id) if after.size(*id).is_some() && before.size(*id).is_none() => {
                    self.closed_at.insert(*id, sender.at);
                }
                Key::Cursor(..) if before.value(key).is_none() => {
                    self.owners.insert(key.clone(), sender.name.clone());
                }
                _ => {}
            }
        }
    }

    /// Notes the confirmation of a record.
    pub(crate) fn confirm(&mut self, epoch: u64, position: u64) {
        self.confirmed.insert((epoch, position), elapsed());
    }
}

/// Reads all keys. Returns them with the revisions of the first and the last page.
async fn scan(store: &RemoteMetastore) -> Result<(Keys, Version, Version), Error> {
    let (mut keys, mut scan, mut first) = (Keys::default(), Scan::new(""), None);
    loop {
        let page = store.scan(scan.clone()).await?;
        let first = *first.get_or_insert(page.revision);
        scan.after = page.entries.last().map(|last| last.key.clone());
        page.entries.into_iter().for_each(|entry| keys.insert(entry));
        if !page.more {
            return Ok((keys, first, page.revision));
        }
    }
}
