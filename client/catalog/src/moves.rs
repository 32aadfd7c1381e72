//! Moves of replicas. Only its holder vouches for a replica:
//! 1. A planner [writes](Catalog::plan_moves) an [`Intent`]. It copies nothing, so it may be paused, duplicated or
//!    killed at any time. Deleting the intent cancels its moves.
//! 2. Each target pulls the entries, and [publishes](Catalog::publish_moves) its name in the place of the source.
//! 3. The source [erases](crate::erasure) its replica.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::try_join;
use inkfast_metastore::limits::TRANSACTION_OPERATIONS_MAX;
use inkfast_metastore::{Change, Condition, KeyValue, Transaction};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::{BookieId, LedgerId, MetadataVersion, Versioned};
use uuid::Uuid;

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

impl Intents {
    /// Applies an item of a [subscription](Catalog::subscribe_to_intents).
    pub fn update(&mut self, update: Update<Self, Change>) {
        match update {
            Update::Snapshot(snapshot) => *self = snapshot,
            Update::Changes(changes) => {
                for Change { key, now, revision, .. } in changes {
                    self.revision = revision.get();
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

    /// Writes a planned intent in place of the one with the version `before`, and returns its version.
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

        let mut transaction =
            provided([at(Key::Ledger(ledger), Some(store_version(known.version)))]);
        for target in BTreeSet::from_iter(intent.moves.iter().map(|it| it.target)) {
            let Some(entry) = roster.bookies.get(&target) else { return Ok(None) };
            let cookie = store_version(MetadataVersion(entry.cookie_version));
            let exists = at(Key::Cookie(target), Some(cookie));
            transaction.conditions.extend([exists, at(Key::Drain(target), None)]);
        }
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
    pub async fn publish_moves(
        &self,
        target: (BookieId, Uuid),
        known: &VersionedLedger,
        intent: &Versioned<Intent>,
    ) -> Result<bool, CatalogError> {
        let Some(transaction) = self.publication(target, known, intent).await? else {
            return Ok(false);
        };
        if transaction.writes.is_empty() {
            return Ok(true);
        }
        Ok(self.try_commit(transaction).await?.is_some())
    }

    /// Returns the transaction that records a bookie's moves as pulled, and applies all pulled moves that can take
    /// effect. It is empty if nothing would change. Returns `None` if the process is not registered.
    async fn publication(
        &self,
        (bookie, process): (BookieId, Uuid),
        known: &VersionedLedger,
        before: &Versioned<Intent>,
    ) -> Result<Option<Transaction>, CatalogError> {
        let (own, registered) =
            try_join(self.identity(bookie), self.registered(bookie, process)).await?;
        let Some(registered) = registered else { return Ok(None) };

        let mut identities = BTreeMap::from([(bookie, own)]);
        let mut intent = before.value.clone();
        intent.prune(&known.value);
        for planned in intent.moves.iter_mut().filter(|it| it.failure().is_none()) {
            let target = planned.target;
            if planned.outcome.is_some() && !identities.contains_key(&target) {
                identities.insert(target, self.identity(target).await?);
            }
            // A target that has restarted since it pulled has to verify its entries again.
            let pulled =
                identities.get(&target).map(|(incarnations, _)| Outcome::Pulled(*incarnations));
            let is_verified = target == bookie || planned.outcome == pulled;
            planned.outcome = if is_verified { pulled } else { None };
        }

        let after = intent.apply(&known.value, |it| matches!(it.outcome, Some(Outcome::Pulled(_))));
        if intent == before.value {
            return Ok(Some(Transaction::new()));
        }
        let ledger = after.ledger;
        let mut transaction = if after == known.value {
            provided([at(Key::Ledger(ledger), Some(store_version(known.version)))])
        } else {
            replacement(known, &after, &BTreeSet::new())?
        };
        transaction.conditions.push(registered);
        for (_, unchanged) in identities.into_values() {
            transaction.conditions.extend(unchanged);
        }
        Ok(Some(with_intent(transaction, ledger, Some(before.version), &intent)))
    }

    /// Returns a number that rises with each start of a bookie and each new disk. Also returns the conditions that it
    /// stays the same, and that the bookie is not drained.
    async fn identity(&self, bookie: BookieId) -> Result<(u64, Vec<Condition>), CatalogError> {
        let directories = self.directories_of(bookie).await?;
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
