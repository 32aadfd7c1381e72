use futures::TryStreamExt;
use inkfast_disk::{Executor, MemoryDisk, Unsynced};
use openraft::EntryPayload;
use openraft::impls::leader_id_std::LeaderId;
use openraft::storage::RaftLogStorageExt;
use openraft::type_config::TypeConfigExt;
use proptest::prelude::any;
use redb::{ReadableTable, TableDefinition};
use tokio::task::JoinSet;
use uuid::Uuid;

use super::in_memory::RECENT_MAX;
use super::*;
use crate::error::Error;
use crate::raft::types::{Data, NodeId};
use crate::storage::directory::{LOG, STATE};
use crate::storage::{Bootstrap, FORMAT, META, Storage, open_database};
use crate::test_support::{
    block_on, entry, log_id, put, read_file, run_while_disk_hangs, write_file,
};

#[test]
fn queued_changes_share_a_sync() {
    block_on(async {
        let disk = MemoryDisk::new();
        let mut log = open(&disk).log;
        let before = disk.data_syncs();
        log.blocking_append(entries(0..1)).await.unwrap();
        assert_eq!(disk.data_syncs(), before + 1, "one sync is enough");
        let mut appended = Vec::new();
        for index in 1..=200 {
            let (flushed, waits) = Types::oneshot();
            log.append(entries(index..index + 1), IOFlushed::signal(flushed)).await.unwrap();
            appended.push(waits);
        }
        let read = log.try_get_log_entries(..).await.unwrap();
        assert_eq!(read, entries(0..201), "entries are readable before they are durable");
        for appended in appended {
            appended.await.unwrap().unwrap();
        }
        // redb also syncs when the file grows.
        let syncs = disk.data_syncs() - before;
        assert!((2..10).contains(&syncs), "{syncs} syncs");
    });
}

#[test]
fn nothing_is_written_after_a_failed_sync() {
    block_on(async {
        let disk = MemoryDisk::new();
        let mut log = open(&disk).log;
        log.blocking_append(entries(0..1)).await.unwrap();
        disk.fail_syncs(LOG, true);
        let refused = log.blocking_append(entries(1..2)).await.unwrap_err();
        assert!(refused.to_string().contains("failed to sync"), "{refused}");
        disk.fail_syncs(LOG, false);
        let refused = log.save_vote(&vote(1)).await.unwrap_err();
        assert!(refused.to_string().contains("failed to sync"), "{refused}");
        log.blocking_append(entries(2..3)).await.unwrap_err();
        let mut left = open(&disk.copy_after_crash(Unsynced::Lost)).log;
        assert_eq!(left.try_get_log_entries(..).await.unwrap(), entries(0..1));
        assert_eq!(left.read_vote().await.unwrap(), None);
    });
}

#[tokio::test(start_paused = true)]
async fn writes_fail_when_the_disk_does_not_answer() {
    let disk = MemoryDisk::new();
    let storage =
        Storage::open(Arc::new(disk.clone()), Executor::Threads, Bootstrap::NewCluster).unwrap();
    let mut log = storage.log.clone();
    log.blocking_append(entries(0..1)).await.unwrap();
    let hanging = disk.hang_syncs(LOG);
    let mut appended = log.clone();
    let appended =
        run_while_disk_hangs(async move { appended.blocking_append(entries(1..2)).await });
    let refused = appended.await.unwrap_err();
    assert!(refused.to_string().contains("has not responded for 10s"), "{refused}");
    log.save_vote(&vote(1)).await.unwrap_err();
    run_while_disk_hangs(async move { log.close().await }).await;
    drop(hanging);
}

#[test]
fn reads_of_purged_entries_do_not_return_later_ones() {
    block_on(async {
        let mut log = open(&MemoryDisk::new()).log;
        log.blocking_append(entries(0..100)).await.unwrap();
        log.purge(log_id(1, 49)).await.unwrap();
        assert_eq!(log.limited_get_log_entries(49, 60).await.unwrap(), []);
        assert_eq!(log.limited_get_log_entries(50, 60).await.unwrap(), entries(50..60));
        for (start, end) in [(49, 60), (0, 10), (49, 50)] {
            let streamed = log.entries_stream(start..end).await.try_collect::<Vec<_>>().await;
            assert!(streamed.is_err(), "{start}..{end}: {streamed:?}");
        }
        let streamed = log.entries_stream(50..60).await.try_collect::<Vec<_>>().await.unwrap();
        assert_eq!(streamed, entries(50..60));
    });
}

#[test]
fn old_entries_are_read_from_the_file_and_recent_ones_from_memory() {
    block_on(async {
        let end = RECENT_MAX as u64 + 1000;
        let disk = MemoryDisk::new();
        let mut log = open(&disk).log;
        for start in (0..end).step_by(500) {
            log.blocking_append(entries(start..end.min(start + 500))).await.unwrap();
        }
        let kept = log.shared.log().recent.len();
        assert!((RECENT_MAX - 500..=RECENT_MAX).contains(&kept), "{kept} are in memory");
        for range in [0..end, 10..20, 990..1010, end - 10..end + 10, end..end + 1, 7..7] {
            let read = log.try_get_log_entries(range.clone()).await.unwrap();
            assert_eq!(read, entries(range.start..range.end.min(end)), "{range:?}");
        }
        let streamed = log.entries_stream(5..end).await.try_collect::<Vec<_>>().await.unwrap();
        assert_eq!(streamed, entries(5..end));

        log.purge(log_id(1, 499)).await.unwrap();
        log.truncate_after(Some(log_id(1, 599))).await.unwrap();
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), entries(500..600));
        log.blocking_append(vec![blank(2, 600)]).await.unwrap();
        assert_eq!(log.try_get_log_entries(599..).await.unwrap()[1], blank(2, 600));
        log.blocking_append(vec![blank(2, 602)]).await.unwrap_err();
    });
}

#[test]
fn reads_for_sending_are_limited_in_bytes_and_have_at_least_one_entry() {
    block_on(async {
        let mut log = open(&MemoryDisk::new()).log;
        let many = (0..40).map(|index| large(index, READ_BYTES_MAX / 4)).collect::<Vec<_>>();
        let huge = large(40, 2 * READ_BYTES_MAX);
        for entry in many.iter().chain([&huge]) {
            log.blocking_append([entry.clone()]).await.unwrap();
        }
        assert!(log.shared.log().recent.len() < 40, "some entries are only in the file");
        for start in [0, 35] {
            let read = log.limited_get_log_entries(start, 41).await.unwrap();
            assert_eq!(read.len(), 3, "from {start}");
            assert_eq!(read[0].log_id.index, start);
        }
        assert_eq!(log.limited_get_log_entries(40, 41).await.unwrap(), [huge]);
        assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 41);
    });
}

#[tokio::test]
async fn entries_that_are_not_durable_stay_in_memory() {
    let disk = MemoryDisk::new();
    let mut log =
        Storage::open(Arc::new(disk), Executor::Threads, Bootstrap::NewCluster).unwrap().log;
    for index in 0..150 {
        log.append([large(index, 200_000)], IOFlushed::noop()).await.unwrap();
        let read = log.try_get_log_entries(index.saturating_sub(60)..).await.unwrap();
        assert_eq!(read.len() as u64, index.min(60) + 1, "at {index}");
    }
}

/// Readers see no gap and no misplaced entry while the log is truncated and purged.
#[tokio::test]
async fn reads_are_consistent_during_truncation_and_purge() {
    let disk = MemoryDisk::new();
    let mut log =
        Storage::open(Arc::new(disk), Executor::Threads, Bootstrap::NewCluster).unwrap().log;
    let mut readers = JoinSet::new();
    for _ in 0..4 {
        let mut log = log.clone();
        readers.spawn(async move {
            loop {
                let read = log.try_get_log_entries(..).await.unwrap();
                let last = read.last().map(|entry| entry.log_id);
                assert!(read.is_sorted_by(|one, next| one.log_id.index + 1 == next.log_id.index));
                assert!(read.is_sorted_by_key(|entry| entry.log_id));
                if last.is_some_and(|last| last.index >= 2000) {
                    return;
                }
                tokio::task::yield_now().await;
            }
        });
    }
    let mut next = 0;
    for term in 1..=100 {
        let entries = (next..next + 30).map(|index| large_of(term, index, 10_000));
        log.blocking_append(entries).await.unwrap();
        next += 21;
        log.truncate_after(Some(log_id(term, next - 1))).await.unwrap();
        if term % 10 == 0 {
            log.purge(log_id(term - 5, next - 106)).await.unwrap();
        }
    }
    while let Some(reader) = readers.join_next().await {
        reader.unwrap();
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(256))]

    /// Every damage is detected, and does not look like the end of the log. Only the last commit before
    /// a crash may count as incomplete.
    #[test]
    fn flipped_bytes_are_detected(
        offset in any::<proptest::sample::Index>(),
        flip in 1..=255u8,
        crashed: bool,
    ) {
        block_on(async {
            let disk = MemoryDisk::new();
            let storage = open(&disk);
            let mut log = storage.log.clone();
            log.save_vote(&vote(1)).await.unwrap();
            for index in 0..20 {
                log.blocking_append(entries(index..index + 1)).await.unwrap();
                if index == 10 {
                    log.purge(log_id(1, 4)).await.unwrap();
                }
            }
            let member = storage.identity.clone();
            let disk = if crashed { disk.copy() } else { disk };
            storage.close().await;
            let mut bytes = read_file(&disk, LOG);
            let offset = offset.index(bytes.len());
            bytes[offset] ^= flip;
            write_file(&disk, LOG, &bytes);
            match Storage::open(Arc::new(disk), Executor::Inline, Bootstrap::NewCluster) {
                Ok(mut storage) => {
                    assert_eq!(storage.identity, member);
                    assert_eq!(storage.log.read_vote().await.unwrap(), Some(vote(1)));
                    let read = storage.log.try_get_log_entries(..).await.unwrap();
                    let is_complete = read == entries(5..20) || crashed && read == entries(5..19);
                    assert!(is_complete, "byte {offset}: {} entries", read.len());
                }
                Err(Error::NotAMetastore { why }) => assert!(why.contains(LOG), "{why}"),
                Err(Error::NewerFormat { .. }) => {}
                Err(error) => panic!("byte {offset}: {error}"),
            }
        });
    }
}

#[test]
fn errors_name_damaged_misplaced_and_missing_entries() {
    const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
    type Change = fn(&mut redb::Table<'_, u64, &'static [u8]>);
    let changes: [(Change, &str); 5] = [
        (|entries| drop(entries.remove(7).unwrap()), "entry 7 is missing"),
        (|entries| drop(entries.remove(0).unwrap()), "entry 0 is missing"),
        (
            |entries| {
                let other = entries.get(8).unwrap().unwrap().value().to_vec();
                entries.insert(7, other.as_slice()).unwrap();
            },
            "entry 7 is corrupt",
        ),
        (
            |entries| {
                let torn = entries.get(9).unwrap().unwrap().value()[..10].to_vec();
                entries.insert(9, torn.as_slice()).unwrap();
            },
            "entry 9 is corrupt",
        ),
        (|entries| drop(entries.insert(9, [].as_slice()).unwrap()), "entry 9 is corrupt"),
    ];
    for (change, words) in changes {
        block_on(async {
            let disk = MemoryDisk::new();
            let mut storage = open(&disk);
            storage.log.blocking_append(entries(0..10)).await.unwrap();
            storage.close().await;
            let database = open_database(&disk, LOG, 1 << 20, true).unwrap();
            let transaction = database.begin_write().unwrap();
            change(&mut transaction.open_table(ENTRIES).unwrap());
            transaction.commit().unwrap();
            drop(database);
            let refused =
                Storage::open(Arc::new(disk), Executor::Inline, Bootstrap::NewCluster).unwrap_err();
            assert!(matches!(refused, Error::NotAMetastore { .. }), "{refused}");
            assert!(refused.to_string().contains(words), "{words}: {refused}");
            assert!(refused.to_string().contains(LOG), "{refused}");
        });
    }
}

#[test]
fn newer_format_and_foreign_file_are_refused() {
    block_on(async {
        for name in [LOG, STATE] {
            let disk = MemoryDisk::new();
            open(&disk).close().await;
            let database = open_database(&disk, name, 1 << 20, true).unwrap();
            let transaction = database.begin_write().unwrap();
            let newer = (FORMAT + 1).to_le_bytes();
            transaction.open_table(META).unwrap().insert("format", &newer[..]).unwrap();
            transaction.commit().unwrap();
            drop(database);
            let refused =
                Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster);
            let refused = refused.unwrap_err();
            assert!(
                matches!(refused, Error::NewerFormat { found } if found == FORMAT + 1),
                "{refused}"
            );
            write_file(&disk, name, &[b'x'; 8192]);
            let refused =
                Storage::open(Arc::new(disk), Executor::Inline, Bootstrap::NewCluster).unwrap_err();
            assert!(matches!(refused, Error::NotAMetastore { .. }), "{refused}");
            assert!(refused.to_string().contains(name), "{refused}");
        }
    });
}

fn open(disk: &MemoryDisk) -> Storage {
    Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster).unwrap()
}

fn entries(range: Range<u64>) -> Vec<Entry> {
    range.map(|index| entry(log_id(1, index), put(Uuid::from_u128(index.into()), "key"))).collect()
}

fn blank(term: u64, index: u64) -> Entry {
    Entry { log_id: log_id(term, index), payload: EntryPayload::Blank }
}

fn large(index: u64, bytes: usize) -> Entry {
    large_of(1, index, bytes)
}

fn large_of(term: u64, index: u64, bytes: usize) -> Entry {
    let payload = EntryPayload::Normal(Data(vec![0; bytes].into()));
    Entry { log_id: log_id(term, index), payload }
}

fn vote(term: u64) -> Vote {
    Vote { leader_id: LeaderId { term, voted_for: NodeId(Uuid::from_u128(1)) }, committed: false }
}
