//! Group commit: metadata changes that are requested while a transaction is in flight share the
//! next one.
//!
//! When a bookie fails, a client changes the ensembles of all its open ledgers at the same moment.
//! A transaction for each would be thousands of entries in the metastore's log.
//!
//! The *turn* is the lock that is held while a group's transaction is in flight.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, join_all};
use futures::stream::{StreamExt, iter};
use inkfast_metastore::limits::TRANSACTION_OPERATIONS_MAX;
use inkfast_metastore::{Condition, Error, Metastore, Transaction, Version};
use inkfast_wire::sync::Mutex;
use tokio::sync::oneshot;

/// How many transactions are in flight when the transactions of a group are committed singly.
const SINGLES_IN_FLIGHT_MAX: usize = 64;

/// Commits transactions in groups. Clones share the queue.
#[derive(Clone)]
pub(crate) struct GroupCommit(Arc<Shared>);

struct Shared {
    store: Arc<dyn Metastore>,
    /// Bounded by the number of open ledgers and recoveries, since each waits for its change.
    queue: Mutex<VecDeque<Pending>>,
    /// Held while a group is in flight.
    group_turn: tokio::sync::Mutex<()>,
}

struct Pending {
    transaction: Transaction,
    outcome: oneshot::Sender<Result<Version, Error>>,
}

impl GroupCommit {
    pub(crate) fn new(store: Arc<dyn Metastore>) -> Self {
        let group_turn = tokio::sync::Mutex::default();
        Self(Arc::new(Shared { store, queue: Mutex::default(), group_turn }))
    }

    /// Commits a transaction, perhaps together with others. The outcome is the same as if it were
    /// committed alone.
    pub(crate) async fn commit(&self, transaction: Transaction) -> Result<Version, Error> {
        let (outcome, committed) = oneshot::channel();
        self.0.queue.lock().push_back(Pending { transaction, outcome });
        // In a task of its own: if this future is dropped, the changes of others continue.
        tokio::spawn(self.clone().commit_next_group());
        committed.await.unwrap_or_else(|_| Err(Error::unavailable("the client is shutting down")))
    }

    /// Commits the first transactions of the queue, as many as fit into one. The queue may be
    /// empty, since an earlier group may have taken them all.
    async fn commit_next_group(self) {
        let _turn = self.0.group_turn.lock().await;
        self.commit_group(self.take_group()).await;
    }

    /// Commits a group as one transaction, and reports the outcome to each caller. If a single transaction has caused a
    /// failure, the group is retried in smaller parts, so that the others succeed.
    async fn commit_group(&self, mut group: Vec<Pending>) {
        let merged = match group.as_mut_slice() {
            [] => return,
            [single] => mem::take(&mut single.transaction),
            several => merge(several),
        };
        match self.0.store.commit(merged).await {
            // One transaction is at fault, and the metastore has written nothing of the others
            // either.
            Err(Error::Conflict { key, found: actual_version }) if group.len() > 1 => {
                let (failed, mut undecided) = split_by_conflict(group, &key, actual_version);
                for pending in failed {
                    pending.end(Err(Error::Conflict { key: key.clone(), found: actual_version }));
                }

                // The metastore names only the first conflict. Bisecting the group finds the others in few rounds.
                let second_half = undecided.split_off(undecided.len() / 2);
                let first_half = undecided;
                join_all([self.commit_part(second_half), self.commit_part(first_half)]).await;
            }
            // These errors do not say which transaction is at fault.
            Err(Error::BadRequest { .. } | Error::LeaseNotFound) if group.len() > 1 => {
                self.commit_singly(group).await;
            }
            outcome => {
                // The queued transactions fail too, or each later group would wait for a deadline of its own.
                if let Err(Error::Unavailable { why } | Error::TimedOut { why, .. }) = &outcome {
                    self.fail_queued(why);
                }
                for pending in group {
                    pending.end(outcome.clone());
                }
            }
        }
    }

    fn commit_part(&self, part: Vec<Pending>) -> BoxFuture<'_, ()> {
        self.commit_group(part).boxed()
    }

    /// Fails the queued transactions too. The last of thousands would otherwise learn that the
    /// metastore is unavailable only after one deadline for each group.
    fn fail_queued(&self, why: &str) {
        let queued = mem::take(&mut *self.0.queue.lock());
        for pending in queued {
            pending.end(Err(Error::unavailable(why)));
        }
    }

    async fn commit_singly(&self, group: Vec<Pending>) {
        let commit = async |mut pending: Pending| {
            let outcome = self.0.store.commit(mem::take(&mut pending.transaction)).await;
            pending.end(outcome);
        };
        iter(group).for_each_concurrent(SINGLES_IN_FLIGHT_MAX, commit).await;
    }

    /// Removes the first transactions from the queue, as many as fit into one.
    fn take_group(&self) -> Vec<Pending> {
        let mut queue = self.0.queue.lock();
        // A caller that has dropped its future no longer expects the change.
        queue.retain(|pending| !pending.outcome.is_closed());

        let mut count = 0;
        let mut operations = 0;
        for Pending { transaction, .. } in queue.iter() {
            operations += transaction.conditions.len() + transaction.writes.len();
            // A transaction that is too large alone is sent too: the metastore returns the error.
            if count > 0 && operations > TRANSACTION_OPERATIONS_MAX {
                break;
            }
            count += 1;
        }
        queue.drain(..count).collect()
    }
}

impl Pending {
    fn end(self, outcome: Result<Version, Error>) {
        // The caller may have dropped its future.
        let _ = self.outcome.send(outcome);
    }
}

/// Splits a group into the transactions that would have had its conflict alone too, and the others.
///
/// The metastore names the first condition that fails, and callers infer that the conditions before it hold. For
/// example, three transactions have the conditions (A, B, X), (A, B, Y) and (Z, B), and B has failed. So A holds, and
/// the first two fail. The third is undecided, because it may have to fail on Z. A caller therefore puts the
/// conditions first that its transactions share.
fn split_by_conflict(
    group: Vec<Pending>,
    key: &str,
    actual_version: Option<Version>,
) -> (Vec<Pending>, Vec<Pending>) {
    let is_violated = |condition: &Condition| {
        if condition.key() != key {
            return false;
        }
        match condition {
            Condition::Absent { .. } => actual_version.is_some(),
            Condition::At { version, .. } => actual_version != Some(*version),
        }
    };
    let merged = group.iter().flat_map(|pending| &pending.transaction.conditions);
    let held: Vec<_> = merged.take_while(|condition| condition.key() != key).cloned().collect();

    group.into_iter().partition(|pending| {
        let conditions = &pending.transaction.conditions;
        let Some(index) = conditions.iter().position(is_violated) else { return false };
        conditions[..index].iter().all(|earlier| held.contains(earlier))
    })
}

/// Merges the transactions of a group. They are copied, since they may have to be committed singly.
fn merge(group: &[Pending]) -> Transaction {
    let each = || group.iter().map(|pending| &pending.transaction);
    Transaction {
        conditions: each().flat_map(|transaction| transaction.conditions.clone()).collect(),
        writes: each().flat_map(|transaction| transaction.writes.clone()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::{MemoryMetastore, Scan};

    use super::*;

    /// Returns a metastore that has 500 keys, and their version.
    async fn filled() -> (Arc<MemoryMetastore>, Version) {
        let store = Arc::new(MemoryMetastore::new());
        let keys = (0..500).fold(Transaction::new(), |keys, n| keys.put(format!("{n}"), "old"));
        let version = store.commit(keys).await.unwrap();
        (store, version)
    }

    fn replace(key: usize, version: Version) -> Transaction {
        Transaction::new().replace(format!("{key}"), version, "new")
    }

    #[tokio::test]
    async fn concurrent_changes_share_transactions() {
        let (store, version) = filled().await;
        let group = GroupCommit::new(store.clone());
        let all = (0..500).map(|key| group.commit(replace(key, version)));
        assert!(join_all(all).await.iter().all(Result::is_ok));
        // 500 changes of two operations each.
        let revision = store.scan(Scan::new("")).await.unwrap().revision;
        assert_eq!(revision, Version::new(version.get() + 1));
    }

    #[tokio::test]
    async fn a_change_that_conflicts_fails_alone() {
        let (store, version) = filled().await;
        let changed = store.commit(Transaction::new().put("7", "newer")).await.unwrap();
        let group = GroupCommit::new(store.clone());
        // Key 3 is changed twice: only one of them can win.
        let keys = (0..10).chain([3]);
        let all = join_all(keys.map(|key| group.commit(replace(key, version)))).await;
        let conflict = |key: usize, found: Version| {
            Err(Error::Conflict { key: format!("{key}"), found: Some(found) })
        };
        assert_eq!(all[7], conflict(7, changed));
        assert_eq!(all[10], conflict(3, *all[3].as_ref().unwrap()));
        for key in (0..10).filter(|key| *key != 7) {
            let found = store.get(&format!("{key}")).await.unwrap().unwrap();
            assert_eq!((&found.value[..], Ok(found.version)), (&b"new"[..], all[key].clone()));
        }
    }

    #[tokio::test]
    async fn a_few_conflicts_cost_a_few_transactions() {
        let (store, version) = filled().await;
        let changed = store.commit(Transaction::new().delete("7").delete("300")).await.unwrap();
        let group = GroupCommit::new(store.clone());
        let all = join_all((0..500).map(|key| group.commit(replace(key, version)))).await;
        assert_eq!(Vec::from_iter((0..500).filter(|key| all[*key].is_err())), [7, 300]);
        let revision = store.scan(Scan::new("")).await.unwrap().revision;
        assert_eq!(revision, Version::new(changed.get() + 3));
    }

    #[tokio::test]
    async fn a_conflict_names_the_first_condition_of_its_own_transaction() {
        let (store, version) = filled().await;
        let changed = store.commit(Transaction::new().put("1", "").put("9", "")).await.unwrap();
        let group = GroupCommit::new(store);
        let all = (0..2).map(|key| {
            let mut transaction = replace(key, version);
            transaction.conditions.push(Condition::At { key: "9".into(), version });
            group.commit(transaction)
        });
        let conflict = |key: &str| Err(Error::Conflict { key: key.into(), found: Some(changed) });
        assert_eq!(join_all(all).await, [conflict("9"), conflict("1")]);
    }

    #[test]
    fn a_conflict_of_any_shared_condition_fails_the_group_at_once() {
        let group = [["a", "b", "x"], ["a", "b", "y"], ["z", "b", "a"]].map(|keys| {
            let conditions = keys.map(|key| Condition::Absent { key: key.into() }).into();
            let (outcome, _) = oneshot::channel();
            Pending { transaction: Transaction { conditions, writes: Vec::new() }, outcome }
        });
        let (failed, undecided) = split_by_conflict(group.into(), "b", Some(Version::new(1)));
        assert_eq!(failed.len(), 2);
        assert_eq!(undecided[0].transaction.conditions[0].key(), "z");
    }

    #[tokio::test]
    async fn dropping_a_commit_cancels_only_its_own_change() {
        let (store, version) = filled().await;
        let group = GroupCommit::new(store.clone());
        let turn = group.0.group_turn.lock().await;
        let mut dropped = Box::pin(group.commit(replace(0, version)));
        assert!(futures::poll!(&mut dropped).is_pending());
        let mut other = Box::pin(group.commit(replace(1, version)));
        assert!(futures::poll!(&mut other).is_pending());
        drop((dropped, turn));
        let committed = other.await;
        assert!(committed.is_ok(), "{committed:?}");
        let key = store.get("0").await.unwrap().unwrap();
        assert_eq!(key.version, version, "a dropped change was committed");
    }
}
