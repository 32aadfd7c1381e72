use std::path::PathBuf;
use std::time::Duration;

use inkfast_metastore::state::{Command, LEAP, Operation, RowsMut};
use inkfast_metastore::{LeaseId, Transaction};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};
use tempfile::TempDir;

use super::*;
use crate::raft::types::Entry;
use crate::storage::Storage;
use crate::storage::state_store::BatchSize;
use crate::test_support::open_directory;
use crate::test_support::{AllRows, all_rows, entry, log_id, walk};

#[tokio::test]
async fn restored_member_has_the_state_of_the_backup_after_a_leap() {
    let dir = TestDir::new();
    let storage = dir.member("old", 7).await;
    let rows = all_rows(&storage.store).await;
    let file = dir.backup_of(&storage).await;
    let restored = restore(&file, &dir.path("new")).await.unwrap();
    assert_eq!(restored.rows, rows.len() as u64);

    let mut new = dir.open("new");
    assert_eq!(new.identity.id, restored.member);
    assert_eq!(new.identity.cluster, storage.identity.cluster);
    assert_ne!(new.identity.id, storage.identity.id);
    assert_ne!(new.identity.reset_key, storage.identity.reset_key);
    assert!(!new.must_found_cluster());
    let after = all_rows(&new.store).await;
    assert_eq!(after, leapt(rows));
    let revision = new.store.read(state::revision).await.unwrap();
    assert_eq!((revision, revision.get()), (restored.revision, LEAP + 2));

    let meta = new.store.applied().await.unwrap();
    let id = NodeId(new.identity.id);
    assert_eq!(meta.last_log_id, Some(log_id(3, 6)));
    assert_eq!(*meta.last_membership.log_id(), Some(log_id(3, 6)));
    assert_eq!(meta.last_membership.voter_ids().collect::<Vec<_>>(), [id]);
    let state = new.log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (meta.last_log_id, meta.last_log_id));
    let leader_id = LeaderId { term: 3, voted_for: id };
    let vote = new.log.read_vote().await.unwrap();
    assert_eq!(vote, Some(Vote { leader_id, committed: false }));
    new.log.blocking_append([sequence(4, 7)]).await.unwrap();
    new.close().await;
    assert!(dir.open("new").log.try_get_log_entries(..).await.unwrap().len() == 1);
}

#[tokio::test]
async fn backup_of_a_stopped_member_includes_its_whole_log() {
    let dir = TestDir::new();
    let mut storage = dir.member("old", 5).await;
    storage.log.blocking_append((0..7).map(logged)).await.unwrap();
    let known = dir.member("other", 7).await;
    let in_use = backup_directory(&dir.path("old"), &dir.path("file")).await.unwrap_err();
    assert!(matches!(in_use, Error::InUse { .. }), "{in_use}");
    let cluster = storage.identity.cluster;
    storage.close().await;
    for name in ["file", "again"] {
        let summary = backup_directory(&dir.path("old"), &dir.path(name)).await.unwrap();
        let (rows, bytes) =
            all_rows(&known.store).await.iter().fold((0, 0), |(rows, bytes), row| {
                (rows + 1, bytes + row.0.len() as u64 + row.1.len() as u64)
            });
        let revision = known.store.read(state::revision).await.unwrap();
        let expected = BackupSummary { cluster, term: 3, entry: 6, revision, rows, bytes };
        assert_eq!(summary, expected);
    }
    let read = |name| fs::read(dir.path(name)).unwrap();
    assert_eq!(read("file"), read("again"));
    let storage = dir.open("old");
    assert_eq!(storage.store.applied().await.unwrap().last_log_id, Some(log_id(3, 4)));

    restore(&dir.path("file"), &dir.path("new")).await.unwrap();
    assert_eq!(all_rows(&dir.open("new").store).await, leapt(all_rows(&known.store).await));
}

#[tokio::test]
async fn backup_needs_a_member_and_a_new_file() {
    let dir = TestDir::new();
    dir.member("old", 3).await.close().await;
    fs::write(dir.path("file"), "foreign").unwrap();
    let refused = backup_directory(&dir.path("old"), &dir.path("file")).await.unwrap_err();
    assert!(matches!(refused, Error::Backup { .. }), "{refused}");
    assert_eq!(fs::read(dir.path("file")).unwrap(), b"foreign");
    let refused = backup_directory(&dir.path("no"), &dir.path("other")).await.unwrap_err();
    assert!(refused.to_string().contains("no metastore member"), "{refused}");
    assert!(!dir.path("other").exists() && !dir.path("no").exists());

    let empty = dir.open("empty");
    assert!(Backup::start(&empty.store, empty.identity.cluster).await.is_err());
    empty.close().await;
    let refused = backup_directory(&dir.path("empty"), &dir.path("other")).await.unwrap_err();
    assert!(refused.to_string().contains("nothing was ever written"), "{refused}");
    assert!(!dir.path("other").exists());
}

#[tokio::test]
async fn restore_needs_an_empty_directory() {
    let dir = TestDir::new();
    let storage = dir.member("old", 3).await;
    let file = dir.backup_of(&storage).await;
    let rows = all_rows(&storage.store).await;
    storage.close().await;
    let refused = restore(&file, &dir.path("old")).await.unwrap_err();
    assert!(refused.to_string().contains("use an empty directory"), "{refused}");
    assert_eq!(all_rows(&dir.open("old").store).await, rows);

    fs::create_dir(dir.path("other")).unwrap();
    fs::write(dir.path("other").join("notes.txt"), "").unwrap();
    let refused = restore(&file, &dir.path("other")).await.unwrap_err();
    assert!(refused.to_string().contains("notes.txt"), "{refused}");
    assert_eq!(fs::read_dir(dir.path("other")).unwrap().count(), 1);

    let refused = restore(&dir.path("missing"), &dir.path("new")).await.unwrap_err();
    assert!(matches!(refused, Error::Backup { .. }), "{refused}");
    assert!(!dir.path("new").exists());
}

#[tokio::test]
async fn damaged_backup_is_refused() {
    let dir = TestDir::new();
    let storage = dir.member("old", 7).await;
    let bytes = fs::read(dir.backup_of(&storage).await).unwrap();
    let corrupt = dir.path("damaged");
    let mut all = Vec::new();
    for length in (0..bytes.len()).step_by(5) {
        all.push(bytes[..length].to_vec());
        let mut flipped = bytes.clone();
        flipped[length] ^= 1 << (length % 8);
        all.push(flipped);
    }
    all.push([bytes.as_slice(), b"more"].concat());
    let (header, _) = header(Uuid::nil(), &storage.store.applied().await.unwrap()).unwrap();
    all.push([bytes.as_slice(), &bytes[header.len()..]].concat());
    for bytes in all {
        fs::write(&corrupt, &bytes).unwrap();
        let refused = restore(&corrupt, &dir.path("new")).await.unwrap_err();
        assert!(matches!(refused, Error::Backup { .. }), "{refused}");
        assert!(!dir.path("new").join(LOG).exists());
    }
    fs::write(&corrupt, &bytes).unwrap();
    restore(&corrupt, &dir.path("new")).await.unwrap();
}

#[tokio::test]
async fn backup_of_a_newer_version_is_refused_with_that_reason() {
    let dir = TestDir::new();
    let mut bytes = fs::read(dir.backup_of(&dir.member("old", 7).await).await).unwrap();
    let digit = bytes.iter().position(|byte| *byte == b'\n').unwrap() - 2;
    assert_eq!(bytes[digit], b'1');
    bytes[digit] = b'2';
    let newer = dir.path("newer");
    fs::write(&newer, &bytes).unwrap();
    let refused = restore(&newer, &dir.path("new")).await.unwrap_err().to_string();
    assert!(refused.contains("the file has version 2"), "{refused}");
}

#[tokio::test]
async fn restores_of_one_backup_give_out_different_numbers() {
    let dir = TestDir::new();
    let file = dir.backup_of(&dir.member("old", 7).await).await;
    let mut revisions = Vec::new();
    for name in ["first", "second"] {
        let restored = super::restore(&file, &dir.path(name), |_| Ok(())).await.unwrap();
        revisions.push(restored.revision.get());
    }
    assert!(revisions[1] >= revisions[0] + NUMBERS_PER_MS, "{revisions:?}");

    let at = |ms| first_number(UNIX_EPOCH + FIRST_RESTORE + Duration::from_millis(ms));
    assert_eq!(at(3).unwrap(), 3 * NUMBERS_PER_MS);
    let not_set = first_number(UNIX_EPOCH + Duration::from_secs(99));
    assert!(matches!(not_set, Err(Error::Clock)), "{not_set:?}");
}

#[tokio::test]
async fn failed_amendment_leaves_no_member() {
    let dir = TestDir::new();
    let file = dir.backup_of(&dir.member("old", 7).await).await;
    let amend = |rows: &mut StateWriter<'_>| {
        assert_eq!(
            state::revision(rows)?,
            Version::new(LEAP + 2),
            "the numbers have leapt already"
        );
        let put = Operation::Commit(Transaction::new().put("added", "3"));
        state::apply(rows, command(99, put), &mut Vec::new())?.unwrap();
        Ok(())
    };
    let fail = |rows: &mut StateWriter<'_>| {
        amend(rows)?;
        Err(StateError("amendment failed".to_owned()))
    };
    let refused = restore_from(&file, &dir.path("new"), 0, fail).unwrap_err();
    assert!(refused.to_string().contains("amendment failed"), "{refused}");
    assert!(!dir.path("new").join(LOG).exists());
    let restored = restore_from(&file, &dir.path("new"), 0, amend).unwrap();
    let new = dir.open("new");
    let added = new.store.read(|rows| state::get(rows, "added")).await.unwrap().unwrap();
    assert_eq!((added.version, restored.revision), (Version::new(LEAP + 3), added.version));
}

/// Restores a backup with the smallest leap.
async fn restore(file: &Path, dir: &Path) -> Result<RestoreSummary, Error> {
    restore_from(file, dir, 0, |_| Ok(()))
}

struct TestDir(TempDir);

impl TestDir {
    fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn open(&self, name: &str) -> Storage {
        open_directory(&self.path(name))
    }

    /// Makes a member that has applied the first entries of [`logged`].
    async fn member(&self, name: &str, entries: u64) -> Storage {
        let storage = self.open(name);
        let size = BatchSize { entries: 1, bytes: 0 };
        let apply = move |rows: &mut StateWriter<'_>, meta: &mut SnapshotMeta| {
            (0..entries).try_for_each(|index| {
                apply_entry(rows, meta, logged(index), &mut Vec::new()).map(drop)
            })
        };
        storage.store.apply(size, apply).await.unwrap();
        storage
    }

    async fn backup_of(&self, storage: &Storage) -> PathBuf {
        let mut backup = Backup::start(&storage.store, storage.identity.cluster).await.unwrap();
        let mut bytes = Vec::new();
        while let Some(part) = backup.next().await.unwrap() {
            bytes.extend(part);
        }
        let path = self.path("backup");
        fs::write(&path, bytes).unwrap();
        path
    }
}

/// Returns the entry with this index. The entries change leases, sequences and keys.
fn logged(index: u64) -> Entry {
    let operation = match index {
        0 | 3 => Operation::GrantLease { ttl: Duration::from_secs(9) },
        1 => {
            let leased = Transaction::new().put_leased("leased", "1", LeaseId::new(1));
            Operation::Commit(leased.put("key", vec![7; 100]))
        }
        4 => Operation::Commit(Transaction::new().put("other", "2")),
        _ => return sequence(3, index),
    };
    entry(log_id(3, index), command(index, operation))
}

fn sequence(term: u64, index: u64) -> Entry {
    let operation = Operation::NextSequence { name: format!("numbers/{}", index % 2), count: 5 };
    entry(log_id(term, index), command(index, operation))
}

fn command(request: u64, operation: Operation) -> Command {
    Command { request: Uuid::from_u128(request.into()), time_ms: 1000, operation }
}

/// Returns rows after the smallest leap.
fn leapt(rows: AllRows) -> AllRows {
    let mut memory = inkfast_metastore::memory::MemoryRows::default();
    for (row, value) in rows {
        memory.insert(&row, &value).unwrap();
    }
    state::leap(&mut memory, 0).unwrap();
    walk(&memory)
}
