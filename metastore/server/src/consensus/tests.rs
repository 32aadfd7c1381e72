//! Members in one process, whose network and disks can be slow.

use std::sync::{Mutex, MutexGuard};

use async_trait::async_trait;
use futures::future::{BoxFuture, FutureExt};
use inkfast_disk::{Executor, MemoryDisk, Unsynced};
use inkfast_metastore::messages::encode_command;
use inkfast_metastore::state::{ChangeFeed, Command, Operation};
use inkfast_metastore::{Transaction, VALUE_BYTES_MAX, Version};
use inkfast_wire::Frame;
use prost::Message;
use tokio::time::sleep;

use super::log_purge::{PURGE_INTERVAL, SNAPSHOT_DEADLINE};
use super::transport::{KIND_APPEND, KIND_SNAPSHOT_CHUNK};
use super::*;
use crate::options::LogLimits;
use crate::proto::SnapshotChunk;
use crate::storage::Bootstrap;
use crate::storage::directory::LOG;
use crate::test_support::disk_delay;
use crate::test_support::{all_rows, block_on, run_while_disk_hangs};

mod other_members;
mod quiet_period;

/// Small, so that members need snapshots.
const LIMITS: LogLimits =
    LogLimits { snapshot_entries: 200, kept_entries: 50, snapshot_bytes: 1 << 20 };

/// Passes requests to members in the same process.
#[derive(Clone, Default)]
struct LocalTransport {
    state: Arc<Mutex<State>>,
    /// The member that sends the requests.
    sender: Uuid,
}

#[derive(Default)]
struct State {
    members: BTreeMap<Uuid, Consensus>,
    /// The member that receives entries with a delay.
    slow: Option<Uuid>,
    /// During how many more snapshots the leader commits many entries.
    busy_snapshots: usize,
    /// How many snapshots were started.
    snapshots: usize,
    /// How many heartbeats and requests with entries were sent.
    appends: usize,
    /// The longest round trip that members are set to when they start.
    timing: Timing,
    /// The round trip between all members.
    round_trip: Duration,
    /// Two members that are the only ones with this round trip.
    distant_pair: Option<[Uuid; 2]>,
}

/// Returns an address that no other member has. The transport does not use it.
fn address_of(id: Uuid) -> String {
    format!("{id}:1")
}

impl LocalTransport {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    async fn start(&self, disk: MemoryDisk, executor: Executor, bootstrap: Bootstrap) -> Storage {
        let mut storage = Storage::open(Arc::new(disk), executor, bootstrap).unwrap();
        storage.log_limits = LIMITS;
        storage.timing = self.state().timing;
        let watches = ChangeFeed::new(Version::new(0));
        let machine = StateMachine::new(storage.store.clone(), Arc::default(), watches);
        let transport = Self { sender: storage.identity.id, ..self.clone() };
        let consensus = Consensus::start(&storage, machine, Arc::new(transport), "here:1");
        let consensus = consensus.await.unwrap();
        self.state().members.insert(storage.identity.id, consensus);
        storage
    }

    /// Starts the first member of a cluster, which leads at once.
    async fn found(&self, disk: MemoryDisk, executor: Executor) -> (Storage, Consensus) {
        let storage = self.start(disk, executor, Bootstrap::NewCluster).await;
        let leader = self.member(storage.identity.id);
        assert!(leader.leading_term().is_some(), "the only voter does not lead");
        (storage, leader)
    }

    /// Starts another member of the leader's cluster, and returns its id.
    async fn join(&self, leader: &Storage) -> Uuid {
        self.follow(leader).await.identity.id
    }

    async fn follow(&self, leader: &Storage) -> Storage {
        let bootstrap = Bootstrap::Join { cluster: leader.identity.cluster };
        self.start(MemoryDisk::new(), Executor::Inline, bootstrap).await
    }

    fn member(&self, id: Uuid) -> Consensus {
        self.state().members[&id].clone()
    }

    fn leader(&self) -> Consensus {
        self.find_leader().unwrap()
    }

    fn find_leader(&self) -> Option<Consensus> {
        let state = self.state();
        state.members.values().find(|member| member.leading_term().is_some()).cloned()
    }

    /// Returns the round trip between the sender and another member.
    fn round_trip(&self, id: Uuid) -> Duration {
        let state = self.state();
        let is_near = |pair: [Uuid; 2]| !pair.contains(&id) || !pair.contains(&self.sender);
        if state.distant_pair.is_some_and(is_near) { Duration::ZERO } else { state.round_trip }
    }

    /// Delays a request to a slow member, and keeps the leader busy during a snapshot.
    async fn delay(&self, id: Uuid, frame: &Frame) {
        let slow = self.state().slow == Some(id);
        if slow && frame.kind == KIND_APPEND && frame.body.len() > 1024 {
            sleep(Duration::from_millis(1500)).await;
        }
        if frame.kind == KIND_SNAPSHOT_CHUNK {
            let number = SnapshotChunk::decode(frame.body.clone()).unwrap().number;
            let is_busy = {
                let mut state = self.state();
                state.snapshots += usize::from(number == 0);
                let is_busy = number == 1 && state.busy_snapshots > 0;
                state.busy_snapshots -= usize::from(is_busy);
                is_busy
            };
            if is_busy {
                for _ in 0..2 * LIMITS.snapshot_entries {
                    self.leader().propose(put("key", 1)).await.unwrap();
                }
            }
        }
    }
}

#[async_trait]
impl PeerTransport for LocalTransport {
    async fn request(
        &self,
        id: Uuid,
        _: &str,
        frame: Frame,
        deadline: Duration,
    ) -> Result<Frame, String> {
        if frame.kind == KIND_APPEND {
            self.state().appends += 1;
        }
        let answer = async {
            sleep(self.round_trip(id) / 2).await;
            self.delay(id, &frame).await;
            let member = self.state().members.get(&id).cloned();
            let answer = member.ok_or("it does not run")?.answer(frame).await;
            sleep(self.round_trip(id) / 2).await;
            Ok(answer)
        };
        timeout(deadline, answer).await.map_err(|_| "timed out")?
    }

    async fn identify(&self, _: &str) -> Result<Uuid, String> {
        Err("not needed".into())
    }
}

#[test]
fn leader_fails_when_its_disk_hangs() {
    block_on(async {
        let network = LocalTransport::default();
        let disk = MemoryDisk::new();
        let (_, leader) = network.found(disk.clone(), Executor::Threads).await;
        leader.propose(put("key", 1)).await.unwrap();
        let hanging = disk.hang_syncs(LOG);
        let proposing = leader.clone();
        let proposed =
            run_while_disk_hangs(async move { proposing.propose(put("key", 1)).await }).await;
        assert!(matches!(proposed, Err(Error::TimedOut { .. })), "{proposed:?}");
        let failed = run_while_disk_hangs(async move { leader.failed().await }).await;
        assert!(failed.to_string().contains("has not responded"), "{failed}");
        drop(hanging);
    });
}

#[test]
fn log_after_a_snapshot_is_kept_for_its_receiver() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        for key in ["one", "two", "three"] {
            leader.propose(put(key, VALUE_BYTES_MAX / 2)).await.unwrap();
        }
        for _ in 0..3 * LIMITS.snapshot_entries {
            leader.propose(put("key", 1)).await.unwrap();
        }
        let purged = leader.0.raft.wait(Some(SNAPSHOT_DEADLINE));
        purged.metrics(|metrics| metrics.purged.is_some(), "a purge").await.unwrap();
        network.state().busy_snapshots = 5;
        let joining = network.join(&storage).await;
        leader.add_member(joining, &address_of(joining)).await.unwrap();
        assert_eq!(network.state().busy_snapshots, 4);
        assert_eq!(network.state().snapshots, 1);
    });
}

#[test]
fn slow_follower_does_not_keep_the_log_from_being_purged() {
    block_on(async {
        const BYTES: usize = 256 << 10;
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let other = network.join(&storage).await;
        let slow = network.join(&storage).await;
        for joining in [other, slow] {
            leader.add_member(joining, &address_of(joining)).await.unwrap();
        }
        assert_eq!(network.state().snapshots, 0);
        network.state().slow = Some(slow);
        let mut most = 0;
        for _ in 0..20 {
            for _ in 0..8 {
                leader.propose(put("key", BYTES)).await.unwrap();
            }
            sleep(Duration::from_secs(1)).await;
            most = most.max(storage.log.grown_bytes());
        }
        assert!(network.state().snapshots > 0);
        // Plus the entries that are written between two checks.
        assert!(most < LIMITS.bytes_max() + 40 * BYTES, "{most} bytes");
        network.state().slow = None;
        let caught_up = || network.member(slow).status().applied >= leader.status().applied;
        while !caught_up() {
            sleep(Duration::from_millis(100)).await;
        }
    });
}

/// Its followers may have entries that it has sent and lost. In its old term, it would use the log
/// ids of those entries again.
#[test]
fn restarted_leader_needs_a_new_term() {
    block_on(async {
        // The delays of the leader's disk come from this generator.
        fastrand::seed(1);
        let network = LocalTransport::default();
        let disk = MemoryDisk::new();
        let (storage, leader) = network.found(disk.clone(), Executor::Delayed(disk_delay)).await;
        let mut others = Vec::new();
        for _ in 0..2 {
            let other = network.follow(&storage).await;
            leader.add_member(other.identity.id, &address_of(other.identity.id)).await.unwrap();
            others.push(other);
        }
        // Until the others have committed an entry that the leader has not synced.
        let is_ahead = async |key| {
            let synced = disk.data_syncs();
            leader.propose(put(key, 1)).await.unwrap();
            disk.data_syncs() == synced
        };
        while !is_ahead("key").await {}
        let left = disk.copy_after_crash(Unsynced::Lost);
        leader.0.raft.shutdown().await.unwrap();

        let restarted = network.start(left, Executor::Inline, Bootstrap::NewCluster).await;
        while network.find_leader().is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        network.leader().propose(put("after", 1)).await.unwrap();
        let applied = async |storage: &Storage| storage.store.applied().await.unwrap().last_log_id;
        others.push(restarted);
        let newest = network.leader().status().applied;
        for member in &others {
            while applied(member).await.map(|id| id.index) < newest {
                sleep(Duration::from_millis(1)).await;
            }
            let rows = all_rows(&member.store).await;
            let first = all_rows(&others[0].store).await;
            assert!(rows == first, "the members have applied different entries");
        }
    });
}

/// Its directory was replaced by a copy from before.
#[test]
fn member_that_has_forgotten_entries_stops_for_good() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let other = network.join(&storage).await;
        let disk = MemoryDisk::new();
        let bootstrap = Bootstrap::Join { cluster: storage.identity.cluster };
        let member = network.start(disk.clone(), Executor::Inline, bootstrap).await;
        let id = member.identity.id;
        for joining in [other, id] {
            leader.add_member(joining, &address_of(joining)).await.unwrap();
        }
        let older = disk.copy();
        leader.propose(put("key", 1)).await.unwrap();
        let has_all = || network.member(id).status().log >= leader.status().log;
        while !has_all() {
            sleep(Duration::from_millis(1)).await;
        }
        // Until the leader knows it.
        leader.propose(put("key", 1)).await.unwrap();
        while !has_all() {
            sleep(Duration::from_millis(1)).await;
        }
        network.member(id).0.raft.shutdown().await.unwrap();

        let restarted = network.start(older.clone(), Executor::Inline, bootstrap).await;
        let failed = timeout(Duration::from_secs(10), network.member(id).failed()).await.unwrap();
        assert!(matches!(failed, crate::Error::RolledBack { .. }), "{failed}");
        leader.propose(put("key", 1)).await.unwrap();
        network.member(id).0.raft.shutdown().await.unwrap();
        restarted.close().await;
        let again = Storage::open(Arc::new(older), Executor::Inline, bootstrap);
        assert!(
            matches!(again, Err(crate::Error::RolledBack { member }) if member == id),
            "{again:?}"
        );
    });
}

/// openraft asserts that its purge point never moves back.
#[test]
fn purge_can_wait_for_a_slow_follower() {
    block_on(async {
        let network = LocalTransport::default();
        let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
        let other = network.join(&storage).await;
        let slow = network.join(&storage).await;
        for joining in [other, slow] {
            leader.add_member(joining, &address_of(joining)).await.unwrap();
        }
        network.state().slow = Some(slow);
        let bytes = 2 * LIMITS.snapshot_bytes / usize::try_from(3 * LIMITS.kept_entries).unwrap();
        for _ in 0..3 * LIMITS.kept_entries {
            leader.propose(put("key", bytes)).await.unwrap();
        }
        for _ in 0..10 {
            sleep(PURGE_INTERVAL / 2).await;
            leader.propose(put("key", bytes)).await.unwrap();
        }
        network.state().slow = None;
        let purged = leader.0.raft.wait(Some(SNAPSHOT_DEADLINE));
        purged.metrics(|metrics| metrics.purged.is_some(), "the purge").await.unwrap();
    });
}

#[test]
fn every_end_of_the_consensus_is_reported() {
    type End = fn(Raft) -> BoxFuture<'static, ()>;
    let ends: [(&str, End); 3] = [
        ("panicked", |raft| {
            async move { drop(raft.with_raft_state(|_| panic!("the core panics")).await) }.boxed()
        }),
        ("panicked", |raft| {
            fn panics(_: &mut StateMachine) -> BoxFuture<'_, ()> {
                async { panic!("the state machine panics") }.boxed()
            }
            async move { drop(raft.with_state_machine(panics).await) }.boxed()
        }),
        ("stopped", |raft| async move { raft.shutdown().await.unwrap() }.boxed()),
    ];
    for (expected, end) in ends {
        block_on(async {
            let (_storage, member) =
                LocalTransport::default().found(MemoryDisk::new(), Executor::Inline).await;
            member.propose(put("key", 1)).await.unwrap();
            assert!(timeout(Duration::from_secs(60), member.failed()).await.is_err());
            end(member.0.raft.clone()).await;
            let failed = timeout(Duration::from_secs(5), member.failed()).await.unwrap();
            assert!(failed.to_string().contains(expected), "{expected}: {failed}");
            for _ in 0..2 {
                let proposed =
                    timeout(Duration::from_secs(10), member.propose(put("key", 1))).await;
                assert!(matches!(proposed, Ok(Err(_))), "{expected}: {proposed:?}");
                let confirmed = timeout(Duration::from_secs(10), member.confirm()).await;
                assert!(matches!(confirmed, Ok(Err(_))), "{expected}: {confirmed:?}");
            }
        });
    }
}

/// Starts three members of one cluster, with no distance between them yet.
async fn start_three(network: &LocalTransport) -> (Vec<Storage>, Consensus) {
    let (storage, leader) = network.found(MemoryDisk::new(), Executor::Inline).await;
    let mut all = vec![storage];
    for _ in 0..2 {
        let other = network.follow(&all[0]).await;
        leader.add_member(other.identity.id, &address_of(other.identity.id)).await.unwrap();
        all.push(other);
    }
    (all, leader)
}

fn put(key: &str, bytes: usize) -> Bytes {
    let transaction = Transaction::new().put(key, vec![7; bytes]);
    let operation = Operation::Commit(transaction);
    encode_command(Command { request: Uuid::new_v4(), time_ms: 0, operation })
}
