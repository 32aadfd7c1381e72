//! Refuses changes that need more space while a disk is nearly full.
//!
//! Reads, keep-alives, lease revocations, deletions and membership changes still work. So do the
//! writes that keep the cluster running: registrations of known bookies, and small changes to
//! existing keys. The reserve is for these.
//!
//! A roll ends its segment, and a takeover fences a writer, before they commit. So they must learn of a shortage earlier:
//! their request for a ledger id is refused. The commits of those that already have an id are still admitted.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_disk::SpaceLevel;
use inkfast_metastore::limits::OPERATION_BYTES;
use inkfast_metastore::state::{self, Operation, Rows, StateError};
use inkfast_metastore::{Condition, Error, Transaction, Write};
use inkfast_wire::Role;
use parking_lot::Mutex;
use tokio::time::sleep;

use super::MetastoreService;

/// How often the free space is measured.
const INTERVAL: Duration = Duration::from_secs(1);
/// How much a transaction may grow the state while the space is low, if it creates nothing new. A log
/// that continues in its next ledger needs less.
const LOW_GROWTH_BYTES_MAX: usize = 4096;
/// How much a change of an existing key may grow the state when the disk is nearly full. The end of a closed
/// ledger needs less.
const FULL_GROWTH_BYTES_MAX: usize = 256;
/// The largest value with a lease that does not count: it goes with the lease.
const LEASED_BYTES_MAX: usize = 4096;
/// The most rolls and takeovers that may finish after a disk has become nearly full. They grow the state by 1 MiB.
const PROMISES_MAX: u64 = 256;

/// The number of recent ledger ids whose commits may still arrive.
#[derive(Default)]
pub(super) struct Promises(Mutex<u64>);

impl Promises {
    fn add(&self, count: u64) {
        let mut open = self.0.lock();
        *open = open.saturating_add(count).min(PROMISES_MAX);
    }

    /// Uses up a promise. Returns false if there is none.
    fn redeem(&self) -> bool {
        let mut open = self.0.lock();
        let Some(remaining) = open.checked_sub(1) else { return false };
        *open = remaining;
        true
    }
}

impl MetastoreService {
    /// Measures the free space of this member in an endless loop, for `check_space` and the metrics.
    pub(crate) async fn measure_free_space(self) {
        loop {
            match self.store.measure_space().await {
                Ok(space) => {
                    self.store.space().set(space);
                    self.metrics.publish_space(space);
                }
                Err(error) => tracing::warn!(%error, "cannot measure free disk space"),
            }
            sleep(INTERVAL).await;
        }
    }

    /// Fails if an operation needs more space than the members may still use.
    pub(super) async fn check_space(&self, operation: &Operation) -> Result<(), Error> {
        // Only transactions are limited. Leases and sequences pass, apart from the ids that `promise_space` has refused.
        let Operation::Commit(transaction) = operation else { return Ok(()) };
        let Some((level, why)) = self.consensus.space_shortage() else {
            // There is plenty of space. The bytes count as used until the next measurement, so that fast writers cannot
            // use up the reserve before it.
            self.store.space().count(written_bytes(transaction));
            return Ok(());
        };

        let is_admitted_at = |level| {
            let transaction = transaction.clone();
            self.store.read(move |rows: &_| is_admitted(level, rows, &transaction))
        };
        if is_admitted_at(level).await? {
            return Ok(());
        }
        if is_admitted_at(SpaceLevel::Low).await? && self.space_promises.redeem() {
            return Ok(());
        }
        Err(Error::out_of_space(&why))
    }

    /// Fails if there is no room for the ledgers whose ids a caller requests, and otherwise promises that room.
    pub(super) fn promise_space(&self, caller: Role, id_count: u64) -> Result<(), Error> {
        // A bookie needs an id to start, and creates no ledger with it.
        if caller == Role::Bookie {
            return Ok(());
        }
        if let Some((SpaceLevel::Full, why)) = self.consensus.space_shortage() {
            return Err(Error::out_of_space(&why));
        }
        self.space_promises.add(id_count);
        Ok(())
    }
}

fn written_bytes(transaction: &Transaction) -> usize {
    let bytes = |write: &Write| match write {
        Write::Put { key, value, .. } => key.len() + value.len(),
        Write::Delete { key } => key.len(),
    };
    transaction.writes.iter().map(|write| bytes(write) + OPERATION_BYTES).sum()
}

/// Returns whether a transaction grows the state by no more than is allowed at this level of free space. Its conditions
/// show what it does: it changes an existing key if it requires a version, and it creates a key if it writes one that
/// must be absent. Small values with a lease do not count.
fn is_admitted(
    level: SpaceLevel,
    rows: &impl Rows,
    transaction: &Transaction,
) -> Result<bool, StateError> {
    let mut absent_keys = BTreeSet::new();
    let mut changes_existing = false;
    for condition in &transaction.conditions {
        match condition {
            Condition::Absent { key } => {
                absent_keys.insert(key);
            }
            Condition::At { .. } => changes_existing = true,
        }
    }

    let mut creates_key = false;
    let mut added_bytes = 0;
    let mut removed_bytes = 0;
    for write in &transaction.writes {
        let (Write::Put { key, .. } | Write::Delete { key }) = write;
        // Both a put and a delete free the key's old value. `OPERATION_BYTES` stands for the overhead of a key.
        if let Some(old_entry) = state::get(rows, key)? {
            removed_bytes += key.len() + old_entry.value.len() + OPERATION_BYTES;
        }
        match write {
            Write::Put { value, lease: Some(_), .. } if value.len() <= LEASED_BYTES_MAX => {}
            Write::Put { key, value, .. } => {
                added_bytes += key.len() + value.len() + OPERATION_BYTES;
                creates_key |= absent_keys.contains(key);
            }
            Write::Delete { .. } => {}
        }
    }

    // At `Low`, a log can still roll, which creates a ledger but also changes the log's existing key. At `Full`, a
    // ledger can still be closed. A transaction that only creates keys must not grow the state at either level.
    let growth_max = match level {
        SpaceLevel::Plenty => return Ok(true),
        SpaceLevel::Low if changes_existing || !creates_key => LOW_GROWTH_BYTES_MAX,
        SpaceLevel::Full if changes_existing => FULL_GROWTH_BYTES_MAX,
        SpaceLevel::Low | SpaceLevel::Full => 0,
    };
    Ok(added_bytes <= removed_bytes + growth_max)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use async_trait::async_trait;
    use inkfast_disk::{Executor, MemoryDisk, MinFree, Space};
    use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
    use inkfast_metastore::messages::Request;
    use inkfast_metastore::state::Answer;
    use inkfast_metastore::{LeaseId, Version};
    use inkfast_wire::{Frame, PeerName};
    use uuid::Uuid;

    use super::*;
    use crate::consensus::transport::PeerTransport;
    use crate::service::authorization::Caller;
    use crate::storage::identity::LocalMember;
    use crate::storage::{Bootstrap, Storage};
    use crate::test_support::block_on;

    const MIN_FREE: u64 = 100 << 20;
    const METADATA: [u8; 200] = [7; 200];

    /// A transport without other members.
    struct Nowhere;

    #[async_trait]
    impl PeerTransport for Nowhere {
        async fn request(&self, _: Uuid, _: &str, _: Frame, _: Duration) -> Result<Frame, String> {
            Err("there is no other member".into())
        }

        async fn identify(&self, _: &str) -> Result<Uuid, String> {
            Err("there is no other member".into())
        }
    }

    /// Allows everything, and has one sequence of ledger ids.
    #[derive(Debug)]
    struct Ledgers;

    impl Guard for Ledgers {
        fn judge(
            &self,
            _: &PeerName,
            _: &Transaction,
            _: &ReadKey<'_>,
        ) -> Result<Verdict, StateError> {
            Ok(Verdict::Allowed)
        }

        fn judge_sequence(&self, _: &PeerName, _: &str) -> Verdict {
            Verdict::Allowed
        }

        fn announces_commits(&self, sequence: &str) -> bool {
            sequence == "ledgers"
        }
    }

    async fn start() -> MetastoreService {
        let disk = Arc::new(MemoryDisk::new());
        let storage = Storage::open(disk, Executor::Inline, Bootstrap::NewCluster).unwrap();
        storage.store.space().set_min_free(Some(MinFree::Bytes(MIN_FREE)));
        let identity = storage.identity.clone();
        let local = LocalMember {
            identity,
            address: "here:1".into(),
            process: Uuid::nil(),
            certificate: None,
        };
        MetastoreService::start(local, &storage, Arc::new(Nowhere)).await.unwrap().0
    }

    fn set_free(service: &MetastoreService, free_bytes: u64) {
        service.store.space().set(Space { device: 1, capacity_bytes: 1 << 40, free_bytes });
    }

    async fn change(service: &MetastoreService, operation: Operation) -> Result<Answer, Error> {
        service
            .answer(
                &Caller::with_role(Role::Admin),
                Ok(Request::Change { request: Uuid::new_v4(), operation }),
            )
            .await
    }

    async fn commit(service: &MetastoreService, changes: Transaction) -> Result<Version, Error> {
        change(service, Operation::Commit(changes)).await?.committed()
    }

    fn new_ledger(changes: Transaction, number: u64) -> Transaction {
        let changes = changes.create(format!("ledgers/{number}"), METADATA.to_vec());
        changes.put(format!("holdings/{number}"), "")
    }

    async fn keep_registered(service: &MetastoreService, lease: LeaseId, known: Version) {
        let kept =
            service.answer(&Caller::with_role(Role::Admin), Ok(Request::KeepAlive(lease))).await;
        assert_eq!(kept, Ok(Answer::Done));
        let ttl = Duration::from_secs(10);
        let granted = change(service, Operation::GrantLease { ttl }).await;
        let lease = granted.unwrap().granted().unwrap();
        let mut registration = Transaction::new()
            .put_leased("registrations/1", METADATA.to_vec(), lease)
            .put("places/1", METADATA.to_vec());
        let key = "directories/1".to_owned();
        registration.conditions.push(Condition::At { key, version: known });
        commit(service, registration).await.unwrap();
        change(service, Operation::EndLease(lease)).await.unwrap();
    }

    #[test]
    fn nearly_full_disk_admits_what_the_cluster_needs() {
        block_on(async {
            let service = start().await;
            set_free(&service, 10 * MIN_FREE);
            let first = commit(&service, new_ledger(Transaction::new(), 1)).await.unwrap();
            let log = commit(&service, Transaction::new().create("logs/1", "")).await.unwrap();
            let places = Transaction::new().put("places/1", "").put("directories/1", "");
            let known = commit(&service, places).await.unwrap();
            let ttl = Duration::from_secs(10);
            let lease = change(&service, Operation::GrantLease { ttl }).await.unwrap();
            let lease = lease.granted().unwrap();

            set_free(&service, MIN_FREE - 1);
            let large = Transaction::new().put("any", vec![0; 1 << 20]);
            for refused in [new_ledger(Transaction::new(), 2), large] {
                let error = commit(&service, refused).await.unwrap_err();
                assert!(matches!(error, Error::BadRequest { .. }), "no client retries it: {error}");
                let error = error.to_string();
                let expected = ["here:1", "nearly full (104 MB free)", "delete logs"];
                assert!(expected.iter().all(|words| error.contains(words)), "{error}");
            }
            keep_registered(&service, lease, known).await;
            // The next ledger of a log.
            let next = Transaction::new().replace("logs/1", log, vec![1; 50]);
            let log = commit(&service, new_ledger(next, 3)).await.unwrap();

            set_free(&service, MIN_FREE / 4 - 1);
            let next = Transaction::new().replace("logs/1", log, vec![1; 100]);
            assert!(commit(&service, new_ledger(next, 4)).await.is_err());
            keep_registered(&service, lease, known).await;
            let closed = [METADATA.to_vec(), vec![0; 20]].concat();
            let closed = Transaction::new().replace("ledgers/1", first, closed);
            let closed = commit(&service, closed).await.unwrap();
            let deleted = Transaction::new().remove("ledgers/1", closed).delete("holdings/1");
            commit(&service, deleted.put("deleted/1", METADATA.to_vec())).await.unwrap();
            let read = Request::Get { key: "ledgers/1".into(), stale: false };
            assert_eq!(
                service.answer(&Caller::with_role(Role::Admin), Ok(read)).await,
                Ok(Answer::Value(None))
            );

            set_free(&service, 2 * MIN_FREE);
            commit(&service, new_ledger(Transaction::new(), 5)).await.unwrap();
        });
    }

    #[test]
    fn a_roll_is_refused_at_its_ledger_id_and_not_at_its_commit() {
        block_on(async {
            let mut service = start().await;
            service.guard = Some(&Ledgers);
            set_free(&service, 10 * MIN_FREE);
            let log = commit(&service, Transaction::new().create("logs/1", "")).await.unwrap();
            let next_id = Operation::NextSequence { name: "ledgers".to_owned(), count: 1 };
            change(&service, next_id.clone()).await.unwrap();

            set_free(&service, MIN_FREE / 4 - 1);
            assert!(change(&service, next_id).await.unwrap_err().is_out_of_space());
            let other = Operation::NextSequence { name: "tickets".to_owned(), count: 1 };
            change(&service, other).await.unwrap();
            assert_eq!(service.promise_space(Role::Bookie, 1), Ok(()));
            let roll = |log, id| new_ledger(Transaction::new().replace("logs/1", log, ""), id);
            let log = commit(&service, roll(log, 1)).await.unwrap();
            assert!(commit(&service, roll(log, 2)).await.unwrap_err().is_out_of_space());
        });
    }

    /// The space is measured only once a second.
    #[test]
    fn writes_count_until_the_next_measurement() {
        block_on(async {
            let service = start().await;
            set_free(&service, 2 * MIN_FREE);
            let large = |key| Transaction::new().put(format!("{key}"), vec![0; 1 << 20]);
            let mut written = 0;
            while commit(&service, large(written)).await.is_ok() {
                written += 1;
                assert!(written < 100, "it has written {written} MiB of 100");
            }
            assert!(written > 10, "it has written {written} MiB of 100");
        });
    }
}
