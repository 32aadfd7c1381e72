//! Moves of replicas. Only its holder vouches for a replica:
//! 1. A planner [writes](Catalog::plan_moves) an [`Intent`]. It copies nothing, so it may be paused, duplicated or
//!    killed at any time. Deleting the intent cancels its moves.
//! 2. Each target pulls the entries, and [publishes](Catalog::publish_moves) its name in the place of the source.
//! 3. The source [erases](crate::erasure) its replica.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::try_join;
use inkfast_metastore::limits::TRANSACTION_OPERATIONS_MAX;
use inkfast_metastore::{Change, Condition, KeyValue, Transaction, Version};
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, Versioned, VersionedLedger};
use inkfast_wire::sync::Mutex;
use tokio::sync::{RwLock, RwLockWriteGuard};
use uuid::Uuid;

use crate::coalescer::Coalescer;
use crate::directories::DirectoryState;
use crate::ledgers::replacement;
use crate::roster::Roster;
use crate::store::{at, ledger_in, metadata_version, provided, store_version, unless_conflict};
use crate::subscription::{Subscription, Update};
use crate::value::Value;
use crate::{Catalog, CatalogError, Key, Kind};

pub use intent::{Intent, Move, Outcome};

mod intent;
#[cfg(test)]
mod tests;

/// The intents of all ledgers.
#[derive(Clone, Debug, Default)]
pub struct Intents {
    /// The revision up to which all changes are included.
    pub revision: u64,
    /// The intent of each ledger that has one.
    pub all: BTreeMap<LedgerId, Versioned<Intent>>,
}

/// What the concurrent publications of a catalog share.
#[derive(Default)]
pub(crate) struct Publications {
    /// Each publication holds this for reading, from its read of the directories until its commit has ended.
    gate: RwLock<()>,
    directory_reads: Mutex<BTreeMap<BookieId, DirectoryReads>>,
}

type DirectoryReads = Arc<Coalescer<Vec<(Uuid, Version, DirectoryState)>>>;

impl Intents {
    /// Applies an item of a [subscription](Catalog::subscribe_to_intents).
    pub fn update(&mut self, update: Update<Self, Change>) {
        match update {
            Update::Snapshot(snapshot) => *self = snapshot,
            Update::Changes(changes) => {
                for Change { key, now, revision, .. } in changes {
                    self.revision = revision.get();
                    // `now` is the key's entry after the change, or none if the intent was deleted.
                    self.set(&key, now.as_ref());
                }
            }
        }
    }

    fn set(&mut self, key: &str, found: Option<&KeyValue>) {
        let Ok(ledger) = ledger_in(key) else { return };
        match found.and_then(|found| Intent::versioned(found).ok()) {
            Some(intent) => self.all.insert(ledger, intent),
            None => self.all.remove(&ledger),
        };
    }
}

impl Catalog {
    /// Returns the intent of a ledger, if it has one.
    pub async fn intent(
        &self,
        ledger: LedgerId,
    ) -> Result<Option<Versioned<Intent>>, CatalogError> {
        let found = self.store.get(&Key::Intent(ledger).to_string()).await?;
        found.as_ref().map(Value::versioned).transpose()
    }

    /// Returns all intents.
    pub async fn intents(&self) -> Result<Intents, CatalogError> {
        let mut intents = Intents::default();
        let mut insert = |found: &KeyValue| {
            intents.set(&found.key, Some(found));
            Ok(())
        };
        let revision = self.for_each_under(Kind::Intent.prefix(), &mut insert).await?.get();
        Ok(Intents { revision, ..intents })
    }

    /// Subscribes to all intents.
    pub fn subscribe_to_intents(&self) -> Subscription<Update<Intents, Change>> {
        let read = async |catalog: Self| {
            let intents = catalog.intents().await?;
            let revision = store_version(MetadataVersion(intents.revision));
            Ok((Update::Snapshot(intents), revision))
        };
        let prefixes = vec![Kind::Intent.prefix().to_owned()];
        self.subscribe(prefixes, read, |changes| Some(Update::Changes(changes)))
    }

    /// Writes a planned intent in place of the one with the version `before`, and returns its version. `before` is none
    /// if the ledger has no intent. `known` is the ledger's metadata from which the moves were planned.
    ///
    /// Returns none if the ledger or its intent has changed, or if a target is drained or not in the roster any more.
    ///
    /// # Panics
    /// If a move does not fit the ledger, or if the moves would put two replicas of an entry on one bookie.
    pub async fn plan_moves(
        &self,
        known: &VersionedLedger,
        before: Option<MetadataVersion>,
        intent: &Intent,
        roster: &Roster,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        let ledger = known.value.ledger;
        // Applying an intent removes the moves that fit, so none may be left.
        let mut unapplied = intent.clone();
        unapplied.apply(&known.value, |_| true);
        assert!(unapplied.moves.is_empty(), "{intent:?} would harm {:?}", known.value);

        // The conditions on the targets come first, because the plans of a group commit share them.
        let mut transaction = Transaction::new();
        for target in BTreeSet::from_iter(intent.moves.iter().map(|it| it.target)) {
            let Some(entry) = roster.bookies.get(&target) else { return Ok(None) };
            let cookie_version = store_version(MetadataVersion(entry.cookie_version));
            let exists = at(Key::Cookie(target), Some(cookie_version));
            let not_drained = at(Key::Drain(target), None);
            transaction.conditions.extend([exists, not_drained]);
        }
        transaction.conditions.push(at(Key::Ledger(ledger), Some(store_version(known.version))));
        self.try_commit(with_intent(transaction, ledger, before, intent)).await
    }

    /// Replaces an intent by one that has no other moves. Returns false if it has changed.
    pub async fn replace_intent(
        &self,
        ledger: LedgerId,
        version: MetadataVersion,
        intent: &Intent,
    ) -> Result<bool, CatalogError> {
        let transaction = with_intent(Transaction::new(), ledger, Some(version), intent);
        Ok(self.try_commit(transaction).await?.is_some())
    }

    /// Puts a target in the places of its sources, and removes these moves from the intent. The caller is the target's
    /// process, and has verified its entries since it read the intent.
    ///
    /// Returns false if the ledger, the intent or the target has changed. The transaction may arrive after the target
    /// has got a new disk, so it is conditional on the target's directories.
    ///
    /// `target` is the bookie and the id of its process.
    pub async fn publish_moves(
        &self,
        target: (BookieId, Uuid),
        ledger: &VersionedLedger,
        intent: &Versioned<Intent>,
    ) -> Result<bool, CatalogError> {
        let _in_progress = self.publications.gate.read().await;
        let Some(transaction) = self.publication(target, ledger, intent).await? else {
            return Ok(false);
        };
        // The intent already records all that this target has achieved.
        if transaction.writes.is_empty() {
            return Ok(true);
        }
        Ok(self.try_commit(transaction).await?.is_some())
    }

    /// Waits for the [publications](Self::publish_moves) that this catalog and its clones have begun, and delays
    /// further ones until the result is dropped.
    ///
    /// A bookie calls this before it rewrites the records of its directories, which would make those publications
    /// conflict. Only their progress depends on that, and not their safety.
    pub async fn pause_publications(&self) -> RwLockWriteGuard<'_, ()> {
        self.publications.gate.write().await
    }

    /// Returns the transaction that records a bookie's moves as pulled, and applies all pulled moves that can take
    /// effect. It is empty if nothing would change. Returns `None` if the process is not registered.
    async fn publication(
        &self,
        (bookie, process): (BookieId, Uuid),
        stored_ledger: &VersionedLedger,
        stored_intent: &Versioned<Intent>,
    ) -> Result<Option<Transaction>, CatalogError> {
        let (own_identity, registered) =
            try_join(self.identity(bookie), self.registered(bookie, process)).await?;
        let Some(registered) = registered else { return Ok(None) };

        // A target's identity is a number that rises with each start and each new disk, and the conditions that it
        // stays the same. `Outcome::Pulled` records that number.
        let mut identities = BTreeMap::from([(bookie, own_identity)]);
        let mut intent = stored_intent.value.clone();
        intent.prune(&stored_ledger.value);
        for planned in intent.moves.iter_mut().filter(|it| it.failure().is_none()) {
            let target = planned.target;
            // Another target may have pulled earlier, and be waiting to swap places.
            if planned.outcome.is_some() && !identities.contains_key(&target) {
                identities.insert(target, self.identity(target).await?);
            }
            // A target that has restarted since it pulled has to verify its entries again.
            let pulled =
                identities.get(&target).map(|(incarnations, _)| Outcome::Pulled(*incarnations));
            let is_verified = target == bookie || planned.outcome == pulled;
            planned.outcome = if is_verified { pulled } else { None };
        }

        let new_metadata =
            intent.apply(&stored_ledger.value, |it| matches!(it.outcome, Some(Outcome::Pulled(_))));
        if intent == stored_intent.value {
            return Ok(Some(Transaction::new()));
        }

        let ledger = new_metadata.ledger;
        let mut transaction = if new_metadata == stored_ledger.value {
            // No move takes effect yet, so only the intent changes.
            provided([at(Key::Ledger(ledger), Some(store_version(stored_ledger.version)))])
        } else {
            replacement(stored_ledger, &new_metadata, &BTreeSet::new())?
        };
        // The conditions on the targets come first, because the publications of a group commit share them.
        let mut conditions = vec![registered];
        for (_, unchanged) in identities.into_values() {
            conditions.extend(unchanged);
        }
        conditions.append(&mut transaction.conditions);
        transaction.conditions = conditions;
        Ok(Some(with_intent(transaction, ledger, Some(stored_intent.version), &intent)))
    }

    /// Returns a number that rises with each start of a bookie and each new disk. Also returns the conditions that it
    /// stays the same, and that the bookie is not drained.
    async fn identity(&self, bookie: BookieId) -> Result<(u64, Vec<Condition>), CatalogError> {
        // Concurrent calls for one bookie share a read, which begins after each of them.
        let reads = Arc::clone(self.publications.directory_reads.lock().entry(bookie).or_default());
        let catalog = self.clone();
        let read = move |caller_count| async move {
            Ok(vec![catalog.directories_of(bookie).await?; caller_count])
        };
        let directories = reads.call(read).await?;

        let incarnations = directories.iter().map(|(.., state)| state.incarnation).sum();
        let unchanged = directories
            .iter()
            .map(|(log, version, _)| at(Key::Directory(bookie, *log), Some(*version)));
        Ok((incarnations, unchanged.chain([at(Key::Drain(bookie), None)]).collect()))
    }

    /// Returns a transaction that deletes the intents selected by `is_cancelled`, and has room for the caller's own
    /// writes. If there are too many for that, this call commits the first deletions itself.
    pub(crate) async fn cancellation(
        &self,
        is_cancelled: impl Fn(&Intent) -> bool,
    ) -> Result<Transaction, CatalogError> {
        let mut transaction = Transaction::new();
        for (ledger, intent) in self.intents().await?.all {
            // The other half of the limit is left for the caller.
            if transaction.writes.len() == TRANSACTION_OPERATIONS_MAX / 2 {
                self.commit(std::mem::take(&mut transaction)).await?;
            }
            if is_cancelled(&intent.value) {
                transaction = transaction.delete(Key::Intent(ledger));
            }
        }
        Ok(transaction)
    }

    /// Commits a transaction together with others. Returns none after a conflict.
    pub(crate) async fn try_commit(
        &self,
        transaction: Transaction,
    ) -> Result<Option<MetadataVersion>, CatalogError> {
        Ok(unless_conflict(self.group_commit.commit(transaction).await)?.map(metadata_version))
    }
}

/// Adds the replacement of an intent to a transaction. An intent without moves is deleted.
///
/// `before` is the version that the stored intent must have, or `None` if there must be none.
fn with_intent(
    mut transaction: Transaction,
    ledger: LedgerId,
    before: Option<MetadataVersion>,
    intent: &Intent,
) -> Transaction {
    transaction.conditions.push(at(Key::Intent(ledger), before.map(store_version)));
    if intent.moves.is_empty() {
        transaction.delete(Key::Intent(ledger))
    } else {
        transaction.put(Key::Intent(ledger), intent.encode())
    }
}
