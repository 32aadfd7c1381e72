//! Power losses at any moment: every change that was reported durable survives.

use std::fmt::{self, Debug, Formatter};

use inkfast_disk::{Disk, Disks, Executor, MemoryDisk, Unsynced};
use inkfast_metastore::state::{ChangeFeed, Command};
use inkfast_metastore::{Version, messages::decode_command};
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::{
    RaftLogReader, RaftLogStorage, RaftLogStorageExt, RaftSnapshotBuilder, RaftStateMachine,
};
use proptest::collection::vec;
use proptest::prelude::{Just, Strategy, any, prop_oneof};
use tempfile::TempDir;

use super::log_file::{LogChange, RecoveredLog};
use super::*;
use crate::consensus::state_machine::StateMachine;
use crate::proto::StoredIdentity;
use crate::raft::types::{Data, Entry, NodeId, Vote};
use crate::storage::snapshot::SnapshotData;
use crate::test_support::open_directory;
use crate::test_support::{
    all_rows, block_on, command, entry, log_id, read_file, rows_after, write_file,
};

/// An operation that openraft asks a member for.
#[derive(Clone, Debug)]
enum Step {
    Vote,
    /// Appends entries; with true, in a new term.
    Append(Vec<Command>, bool),
    /// Applies up to this many entries.
    Apply(usize),
    /// Replaces the unapplied entries after this many.
    Conflict(usize, Vec<Command>),
    /// Makes a snapshot, and purges its entries but for this many.
    Snapshot(u64),
    /// Installs a snapshot of another member, which has applied these commands more.
    Install(Vec<Command>),
    /// Closes all files and opens them again.
    Restart,
}

/// The expected contents of a member.
#[derive(Clone, Debug, Default)]
struct Model {
    vote: Option<Vote>,
    term: u64,
    /// All entries from the first on, without those that were replaced.
    entries: Vec<Entry>,
    /// How many of them are applied.
    applied: usize,
    /// How many of the applied ones are durable at least.
    durable: usize,
    /// How many are purged at most.
    purged: usize,
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(192))]

    #[test]
    fn power_loss_reverts_nothing_that_was_reported_durable(
        // In each run, the steps and the disk change during which the power is lost.
        runs in vec((vec(step(), 1..16), 1..200u64), 1..5),
        seed: u64,
    ) {
        block_on(async {
            let mut disk = MemoryDisk::new();
            let mut member = Member::start(&disk).await;
            let id = member.storage.identity.clone();
            let mut model = Model::default();
            for (steps, change) in runs {
                disk.lose_power_at(change);
                let mut possible = model.clone();
                for step in steps {
                    possible = model.clone();
                    if !member.step(step, &disk, &mut model, &mut possible).await {
                        break;
                    }
                }
                disk = disk.copy_after_crash(Unsynced::Sectors { seed });
                member = Member::start(&disk).await;
                assert_eq!(member.storage.identity, id);
                model = member.check(model, possible).await;
            }
        });
    }
}

struct Member {
    storage: Storage,
    machine: StateMachine,
}

impl Member {
    async fn start(disk: &MemoryDisk) -> Self {
        let storage =
            Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster).unwrap();
        let machine = machine(&storage.store);
        Self { storage, machine }
    }

    /// Makes a step, and returns false if the power was lost during it. The member has the contents
    /// of `model` or of `possible` then: those before the step or those after it.
    async fn step(
        &mut self,
        step: Step,
        disk: &MemoryDisk,
        model: &mut Model,
        possible: &mut Model,
    ) -> bool {
        let next = model.entries.len() as u64;
        let done = match step {
            Step::Vote => {
                possible.term += 1;
                let leader_id = LeaderId { term: possible.term, voted_for: NodeId::default() };
                let vote = Vote { leader_id, committed: false };
                possible.vote = Some(vote);
                self.storage.log.save_vote(&vote).await.is_ok()
            }
            Step::Append(commands, new_term) => {
                possible.term += u64::from(new_term);
                let entries = entries(possible.term, next, commands);
                possible.entries.extend(entries.clone());
                self.storage.log.blocking_append(entries).await.is_ok()
            }
            Step::Apply(count) => {
                let end = model.entries.len().min(model.applied + count);
                let entries = model.entries[model.applied..end].to_vec();
                possible.applied = end;
                apply(&mut self.machine, entries).await
            }
            Step::Conflict(kept, commands) => {
                let kept = model.entries.len().min(model.applied.max(model.purged) + kept);
                model.entries.truncate(kept);
                let last = model.entries.last().map(|entry| entry.log_id);
                let mut log = self.storage.log.clone();
                if log.truncate_after(last).await.is_err() {
                    // The replaced entries may still exist.
                    std::mem::swap(&mut model.entries, &mut possible.entries);
                    return false;
                }
                possible.term += 1;
                possible.entries.clone_from(&model.entries);
                possible.entries.extend(entries(possible.term, kept as u64, commands));
                let appended = possible.entries[kept..].to_vec();
                log.blocking_append(appended).await.is_ok()
            }
            Step::Snapshot(left) => self.snapshot(left, model, possible).await,
            Step::Install(commands) => {
                possible.term += 1;
                possible.entries.truncate(model.applied);
                let more = entries(possible.term, model.applied as u64, commands);
                possible.entries.extend(more);
                let end = possible.entries.len();
                possible.applied = end;
                possible.durable = end;
                self.install(model, possible).await
            }
            Step::Restart => {
                self.storage.clone().close().await;
                let reopened =
                    Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster);
                let Ok(storage) = reopened else { return false };
                self.machine = machine(&storage.store);
                self.storage = storage;
                possible.durable = model.applied;
                true
            }
        };
        if done {
            *model = possible.clone();
        }
        done
    }

    async fn snapshot(&mut self, left: u64, model: &mut Model, possible: &mut Model) -> bool {
        let mut builder = self.machine.get_snapshot_builder().await;
        let Ok(snapshot) = builder.build_snapshot().await else { return false };
        let built = snapshot.meta.last_log_id;
        assert_eq!(index_after(built), model.applied);
        model.durable = model.applied;
        *possible = model.clone();
        self.purge(built.and_then(|id| id.index.checked_sub(left)), possible).await
    }

    async fn purge(&mut self, upto: Option<u64>, possible: &mut Model) -> bool {
        let Some(upto) = upto else { return true };
        let Some(entry) = possible.entries.get(usize::try_from(upto).unwrap()) else { return true };
        if usize::try_from(upto).unwrap() < possible.purged {
            return true;
        }
        possible.purged = usize::try_from(upto).unwrap() + 1;
        let purged = self.storage.log.purge(entry.log_id).await.is_ok();
        tokio::task::yield_now().await;
        purged
    }

    async fn install(&mut self, model: &mut Model, possible: &mut Model) -> bool {
        let Some(last) = possible.entries.last().map(|entry| entry.log_id) else { return true };
        if possible.applied == model.applied {
            return true;
        }
        let other =
            Storage::open(Arc::new(MemoryDisk::new()), Executor::Inline, Bootstrap::NewCluster);
        let mut other = machine(&other.unwrap().store);
        assert!(apply(&mut other, possible.entries.clone()).await);
        let snapshot = other.get_current_snapshot().await.unwrap().unwrap();
        assert!(matches!(snapshot.snapshot, SnapshotData::View(_)));
        let kept = model.entries.get(model.applied.wrapping_sub(1)).map(|entry| entry.log_id);
        if self.storage.log.truncate_after(kept).await.is_err() {
            possible.clone_from(model);
            possible.entries.truncate(model.applied);
            return false;
        }
        model.entries.truncate(model.applied);
        if self.machine.install_snapshot(&snapshot.meta, snapshot.snapshot).await.is_err() {
            return false;
        }
        model.clone_from(possible);
        self.purge(Some(last.index), possible).await
    }

    /// Checks that a member has the contents of one of the models, and returns that one.
    async fn check(&mut self, model: Model, possible: Model) -> Model {
        let mut log = self.storage.log.clone();
        let vote = log.read_vote().await.unwrap();
        assert!([model.vote, possible.vote].contains(&vote), "{vote:?}");
        let applied = self.storage.store.applied().await.unwrap().last_log_id;
        let durable = index_after(applied);
        let state = log.get_log_state().await.unwrap();
        let purged = index_after(state.last_purged_log_id);
        let read = log.try_get_log_entries(..).await.unwrap();
        assert!(purged <= durable, "the log begins after the state ends");
        assert!(purged <= possible.purged.max(model.purged));

        let fits = |model: &Model| {
            let logged = model.entries.get(purged..).unwrap_or_default();
            let installed = durable == model.entries.len() && read.len() <= logged.len();
            (model.durable..=model.applied).contains(&durable)
                && (logged == read || installed && logged.starts_with(&read))
        };
        let found = [&possible, &model].into_iter().find(|model| fits(model));
        let found = found.unwrap_or_else(|| {
            let read = read.iter().map(|entry| entry.log_id).collect::<Vec<_>>();
            panic!("purged {purged}, {read:?}, applied {durable}: {model:?} or {possible:?}")
        });
        let commands = found.entries[..durable].iter().map(command_of);
        assert_eq!(all_rows(&self.storage.store).await, rows_after(commands));
        let mut recovered = Model { vote, applied: durable, durable, ..found.clone() };
        if index_after(state.last_log_id) < durable {
            // openraft does the same when it starts.
            log.purge(applied.unwrap()).await.unwrap();
            recovered.purged = durable;
        }
        recovered
    }
}

async fn apply(machine: &mut StateMachine, entries: Vec<Entry>) -> bool {
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures::stream::iter(entries)).await.is_ok()
}

fn machine(store: &StateStore) -> StateMachine {
    StateMachine::new(store.clone(), Arc::default(), ChangeFeed::new(Version::new(0)))
}

fn entries(term: u64, first: u64, commands: Vec<Command>) -> Vec<Entry> {
    (first..).zip(commands).map(|(index, command)| entry(log_id(term, index), command)).collect()
}

fn command_of(entry: &Entry) -> Command {
    match &entry.payload {
        EntryPayload::Normal(Data(data)) => decode_command(data.clone()).unwrap(),
        other => panic!("{other}"),
    }
}

fn index_after(id: Option<LogId>) -> usize {
    id.map_or(0, |id| usize::try_from(id.index).unwrap() + 1)
}

fn step() -> impl Strategy<Value = Step> {
    let commands = || vec(command(), 1..6);
    prop_oneof![
        1 => Just(Step::Vote),
        4 => (commands(), any::<bool>()).prop_map(|(commands, term)| Step::Append(commands, term)),
        4 => (1..8usize).prop_map(Step::Apply),
        1 => (0..4usize, commands()).prop_map(|(kept, commands)| Step::Conflict(kept, commands)),
        2 => (0..4u64).prop_map(Step::Snapshot),
        1 => commands().prop_map(Step::Install),
        1 => Just(Step::Restart),
    ]
}

#[test]
fn interrupted_first_start_is_completed_with_one_identity() {
    let mut completed = 0;
    for change in 0..200 {
        block_on(async {
            let disk = MemoryDisk::new();
            disk.lose_power_at(change);
            let first =
                Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster);
            let disk = disk.copy_after_crash(Unsynced::Sectors { seed: change });
            let again =
                Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster)
                    .unwrap();
            assert!(again.must_found_cluster());
            if let Ok(first) = first {
                assert_eq!(again.identity, first.identity);
                completed += 1;
            }
            let identity = again.identity.clone();
            again.close().await;
            let third =
                Storage::open(Arc::new(disk), Executor::Inline, Bootstrap::NewCluster).unwrap();
            assert_eq!(third.identity, identity);
        });
    }
    assert!((50..195).contains(&completed), "{completed}");
}

#[test]
fn cluster_is_founded_once_and_only_by_its_founder() {
    block_on(async {
        let disk = MemoryDisk::new();
        let mut founder =
            Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster).unwrap();
        let cluster = founder.identity.cluster;
        assert!(founder.must_found_cluster());
        founder.log.blocking_append(entries(1, 0, vec![any_command()])).await.unwrap();
        assert!(!founder.must_found_cluster());
        founder.close().await;
        let bootstrap = Bootstrap::Join { cluster: Uuid::new_v4() };
        let founder = Storage::open(Arc::new(disk), Executor::Inline, bootstrap).unwrap();
        assert_eq!(founder.identity.cluster, cluster, "an existing member keeps its cluster");
        assert!(!founder.must_found_cluster());
        assert!(!founder.must_join());

        let disk = MemoryDisk::new();
        let bootstrap = Bootstrap::Join { cluster };
        let joining = Storage::open(Arc::new(disk.clone()), Executor::Inline, bootstrap).unwrap();
        assert_eq!(joining.identity.cluster, cluster);
        assert!(!joining.must_found_cluster());
        joining.close().await;
        let joining =
            Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster).unwrap();
        assert!(!joining.must_found_cluster());
        assert!(joining.must_join());
        joining.log.note_joined().await.unwrap();
        let identity = joining.identity.clone();
        joining.close().await;
        let joined = Storage::open(Arc::new(disk), Executor::Inline, bootstrap).unwrap();
        assert!(!joined.must_join());
        assert_eq!(joined.identity, identity);
    });
}

#[tokio::test]
async fn closed_member_leaves_its_directory_free() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("new");
    let storage = open_directory(&path);
    let identity = storage.identity.clone();
    let in_use = directory::open(&Disks::Os, &path).map(drop);
    assert!(matches!(in_use, Err(Error::InUse { .. })));
    let clone = storage.clone();
    storage.close().await;
    assert_eq!(open_directory(&path).identity, identity);
    drop(clone);
    let mut names = std::fs::read_dir(&path)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect::<Vec<_>>();
    names.sort();
    assert_eq!(names, [LOG, "metastore.lock", STATE]);
}

#[test]
fn state_older_than_the_log_is_refused() {
    block_on(async {
        let disk = MemoryDisk::new();
        let mut member = Member::start(&disk).await;
        let old = read_file(&disk, STATE);
        let all = entries(1, 0, vec![any_command(); 4]);
        member.storage.log.blocking_append(all.clone()).await.unwrap();
        assert!(apply(&mut member.machine, all).await);
        member.storage.log.purge(log_id(1, 1)).await.unwrap();
        member.storage.close().await;
        assert!(
            Storage::open(Arc::new(disk.copy()), Executor::Inline, Bootstrap::NewCluster).is_ok()
        );
        for lost in [false, true] {
            write_file(&disk, STATE, &old);
            if lost {
                disk.remove(STATE).unwrap();
            }
            let refused =
                Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster);
            let refused = refused.unwrap_err();
            assert!(matches!(refused, Error::NotAMetastore { .. }), "{refused}");
            assert!(refused.to_string().contains("state.redb is missing or outdated"));
        }
    });
}

#[test]
fn missing_state_is_rebuilt_from_a_complete_log() {
    block_on(async {
        let disk = MemoryDisk::new();
        let mut member = Member::start(&disk).await;
        let all = entries(1, 0, vec![any_command(); 4]);
        member.storage.log.blocking_append(all.clone()).await.unwrap();
        assert!(apply(&mut member.machine, all.clone()).await);
        let rows = all_rows(&member.storage.store).await;
        member.storage.close().await;
        disk.remove(STATE).unwrap();
        let mut member = Member::start(&disk).await;
        let (applied, _) = member.machine.applied_state().await.unwrap();
        assert_eq!(applied, None);
        assert!(apply(&mut member.machine, all).await);
        assert_eq!(all_rows(&member.storage.store).await, rows);
    });
}

fn any_command() -> Command {
    crate::test_support::put(Uuid::new_v4(), "key")
}

/// The system keeps pages that a failed sync has lost in its cache, where the next start finds them.
#[test]
fn log_survives_a_failed_sync_with_a_restart_and_a_power_loss() {
    let disk = MemoryDisk::new();
    let identity = MemberIdentity::new(Uuid::nil());
    drop(LogFile::create(&disk, LOG, &StoredIdentity::new(&identity, true), &[]).unwrap());
    disk.sync_names().unwrap();
    let vote = |term| {
        let leader_id = LeaderId { term, voted_for: NodeId(identity.id) };
        LogChange::Vote(Vote { leader_id, committed: false })
    };
    let term = |log: &RecoveredLog| log.vote.map(|vote| vote.leader_id.term);
    for round in 0..10 {
        let (log, _) = LogFile::open(&disk).unwrap();
        log.commit(&[vote(3 * round)]).unwrap();
        disk.fail_next_sync();
        log.commit(&[vote(3 * round + 1)]).unwrap_err();
        drop(log);

        let (log, recovered) = LogFile::open(&disk).unwrap();
        assert_eq!(term(&recovered), Some(3 * round));
        log.commit(&[vote(3 * round + 2)]).unwrap();
        disk.crash(Unsynced::Lost);
        drop(log);
        let (_, recovered) = LogFile::open(&disk).unwrap();
        assert_eq!(term(&recovered), Some(3 * round + 2));
    }
}

/// `unwrap_err` needs this.
impl Debug for Storage {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.debug_struct("Storage").field("identity", &self.identity).finish_non_exhaustive()
    }
}
