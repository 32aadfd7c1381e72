use inkfast_disk::{Disk, Executor, MemoryDisk, Unsynced};
use inkfast_metastore::Version;
use inkfast_metastore::memory::MemoryRows;
use inkfast_metastore::state::{self, apply};
use uuid::Uuid;

use super::*;
use crate::proto::SnapshotChunk;
use crate::raft::codec::Coded;
use crate::raft::types::{NodeId, Vote};
use crate::storage::directory::STATE;
use crate::storage::state_store::BatchSize;
use crate::storage::state_table::StateWriter;
use crate::storage::{Bootstrap, Storage};
use crate::test_support::{all_rows, block_on, log_id, put, walk};

#[test]
fn snapshot_has_the_state_of_its_start() {
    block_on(async {
        let (_, store) = filled(10_000).await;
        let (meta, mut view) = store.view().await.unwrap();
        let then = all_rows(&store).await;
        let (disk, other) = filled(7).await;
        let mut incoming = other.receive().await.unwrap();
        let mut chunks = 0;
        while let Some(chunk) = view.next().await.unwrap() {
            assert!(chunk.len() <= CHUNK_BYTES + OVERHEAD_BYTES_MAX, "{} bytes", chunk.len());
            incoming.add(chunk).await.unwrap();
            chunks += 1;
            write(&store, 10_000 + chunks, "written during the snapshot").await;
        }
        assert!(chunks > 1);
        assert_eq!(view.next().await, Ok(None));
        let received = incoming.finish().await.unwrap();
        write(&other, 8, "written before the installation").await;
        let (_, mut old) = other.view().await.unwrap();
        let old_rows = all_rows(&other).await;
        other.install(received, meta.clone()).await.unwrap();
        assert_eq!(all_rows(&other).await, then);
        assert_eq!(other.applied().await.unwrap(), meta);
        assert_eq!(disk.list().unwrap(), ["log.redb", "state.redb"]);

        // A view of the replaced state can still be read.
        let (_, third) = filled(0).await;
        third.install(copy(&mut old, &third).await, meta.clone()).await.unwrap();
        assert_eq!(all_rows(&third).await, old_rows);
        write(&other, 10_001, "written after the installation").await;
        let left = open(&disk.copy_after_crash(Unsynced::Lost));
        assert_eq!(all_rows(&left).await, then);
        assert_eq!(left.applied().await.unwrap(), meta);
    });
}

#[test]
fn every_chunk_fits_a_frame_for_all_row_sizes() {
    let large = vec![7; ROW_BYTES_MAX - 40];
    for left in (0..40).chain([500, CHUNK_BYTES / 2]) {
        let mut rows = MemoryRows::default();
        rows.insert(b"a", &vec![1; CHUNK_BYTES - left - 20]).unwrap();
        rows.insert(b"b", &large).unwrap();
        rows.insert(b"c", b"small").unwrap();
        rows.insert(b"d", &large).unwrap();
        let chunks = chunks(&rows);
        assert_eq!(chunks, [1, 1, 1, 1], "a gap of {left} bytes");
    }
    let mut rows = MemoryRows::default();
    for number in 0..300_000u32 {
        rows.insert(&number.to_be_bytes(), b"").unwrap();
    }
    assert_eq!(chunks(&rows).len(), 3, "the encoding of the rows counts too");
    assert_eq!(chunks(&MemoryRows::default()), [0]);
}

/// Encodes rows, checks all chunks, and returns how many rows each has.
fn chunks(rows: &MemoryRows) -> Vec<usize> {
    let mut chunks = ChunkEncoder::default();
    let mut found = Vec::new();
    let mut counts = Vec::new();
    while let Some(data) = chunks.next(rows).unwrap() {
        let message = SnapshotChunk {
            vote: Some(Vote::new_committed(u64::MAX, NodeId(Uuid::max())).to_message()),
            snapshot: Bytes::copy_from_slice(Uuid::max().as_bytes()),
            number: u64::MAX,
            data: data.clone(),
            ..SnapshotChunk::default()
        };
        assert!(message.encoded_len() <= FRAME_BYTES_MAX, "{} bytes", message.encoded_len());
        let chunk = Chunk::decode(data).unwrap();
        counts.push(chunk.rows.len());
        found.extend(chunk.rows.into_iter().map(|Row { key, value }| (key.to_vec(), value)));
    }
    assert!(found == walk(rows), "the chunks have all rows");
    counts
}

#[test]
fn log_is_kept_for_a_snapshot_until_it_has_grown_too_much() {
    block_on(async {
        let (_, store) = filled(1).await;
        let view = || async { store.view().await.unwrap().1 };
        let mut one = view().await;
        let mut other = view().await;
        let _unsent = view().await;
        assert!(!store.must_keep_log());
        one.keep_log();
        one.keep_log();
        other.keep_log();
        drop(one);
        assert!(store.must_keep_log());
        let grow = |entries, bytes| store.apply(BatchSize { entries, bytes }, |_, _| Ok(()));
        for (entries, bytes) in [(2000, 0), (0, 1 << 30)] {
            grow(entries, bytes).await.unwrap();
            assert!(!store.must_keep_log());
            store.reset_log_growth();
            assert!(store.must_keep_log());
        }
        drop(other);
        assert!(!store.must_keep_log());
    });
}

#[test]
fn damaged_or_incomplete_snapshot_is_refused() {
    block_on(async {
        let (_, store) = filled(30_000).await;
        let (_, mut view) = store.view().await.unwrap();
        let mut chunks = Vec::new();
        while let Some(chunk) = view.next().await.unwrap() {
            chunks.push(chunk);
        }
        assert!(chunks.len() >= 3, "{} chunks", chunks.len());
        let last = chunks.len() - 1;
        let without = |left_out: usize| {
            let mut chunks = chunks.clone();
            chunks.remove(left_out);
            chunks
        };
        let swapped = {
            let mut chunks = chunks.clone();
            chunks.swap(0, 1);
            chunks
        };
        let flipped = {
            let mut bytes = chunks[1].to_vec();
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
            let mut chunks = chunks.clone();
            chunks[1] = bytes.into();
            chunks
        };
        let twice = [chunks.as_slice(), &chunks[last..]].concat();
        let all = [without(0), without(1), without(last), swapped, flipped, twice, Vec::new()];
        for (number, corrupt) in all.into_iter().enumerate() {
            let (disk, other) = filled(3).await;
            let before = all_rows(&other).await;
            assert!(receive(&other, corrupt).await.is_err(), "damage {number}");
            assert_eq!(disk.list().unwrap(), ["log.redb", "state.redb"]);
            assert_eq!(all_rows(&other).await, before);
        }
        let (_, other) = filled(3).await;
        assert!(receive(&other, chunks).await.is_ok());
    });
}

#[test]
fn one_snapshot_is_received_at_a_time() {
    block_on(async {
        let (disk, store) = filled(1).await;
        let incoming = store.receive().await.unwrap();
        assert!(disk.list().unwrap().contains(&INCOMING.into()));
        assert!(store.receive().await.is_err());
        drop(incoming);
        assert!(!disk.list().unwrap().contains(&INCOMING.into()));
        let incoming = store.receive().await.unwrap();
        store.close().await;
        drop(incoming);
        assert!(store.view().await.is_err());
    });
}

#[test]
fn power_loss_leaves_the_old_state_or_the_snapshot() {
    let mut reached = [0; 2];
    for change in 0.. {
        let (before, after, found, done) = block_on(async {
            let (disk, store) = filled(5).await;
            let before = all_rows(&store).await;
            let (_, other) = filled(40).await;
            let (meta, mut view) = other.view().await.unwrap();
            disk.lose_power_at(change);
            let receive = async {
                let mut incoming = store.receive().await?;
                while let Some(chunk) = view.next().await? {
                    incoming.add(chunk).await?;
                }
                store.install(incoming.finish().await?, meta).await
            };
            let done = receive.await.is_ok();
            let left = disk.copy_after_crash(Unsynced::Sectors { seed: change });
            let found = all_rows(&open(&left)).await;
            assert_eq!(left.list().unwrap(), ["log.redb", "state.redb"]);
            (before, all_rows(&other).await, found, done)
        });
        assert!(found == before || found == after, "power lost at change {change}");
        assert!(!done || found == after, "power lost at change {change}");
        reached[usize::from(found == after)] += 1;
        if done {
            break;
        }
    }
    assert!(reached[0] > 3, "{reached:?}");
}

/// Makes a store with this many changes.
async fn filled(changes: u64) -> (MemoryDisk, StateStore) {
    let disk = MemoryDisk::new();
    let store = open(&disk);
    let size = BatchSize { entries: 1, bytes: 0 };
    if changes > 0 {
        let fill = move |rows: &mut StateWriter<'_>, meta: &mut SnapshotMeta| {
            for number in 1..=changes {
                let command =
                    put(Uuid::from_u128(number.into()), &format!("{changes}/{number:0200}"));
                apply(rows, command, &mut Vec::new())?.unwrap();
            }
            meta.last_log_id = Some(log_id(1, changes));
            assert_eq!(state::revision(rows)?, Version::new(changes));
            Ok(())
        };
        store.apply(size, fill).await.unwrap();
        store.view().await.unwrap();
    }
    (disk, store)
}

fn open(disk: &MemoryDisk) -> StateStore {
    let store = Storage::open(Arc::new(disk.clone()), Executor::Inline, Bootstrap::NewCluster)
        .unwrap()
        .store;
    assert!(disk.list().unwrap().contains(&STATE.into()));
    store
}

async fn write(store: &StateStore, index: u64, key: &'static str) {
    let size = BatchSize { entries: 1, bytes: 0 };
    let change = move |rows: &mut StateWriter<'_>, meta: &mut SnapshotMeta| {
        meta.last_log_id = Some(log_id(1, index));
        apply(rows, put(Uuid::new_v4(), key), &mut Vec::new())?.unwrap();
        Ok(())
    };
    store.apply(size, change).await.unwrap();
}

async fn receive(store: &StateStore, chunks: Vec<Bytes>) -> Result<(), StateError> {
    let mut incoming = store.receive().await?;
    for chunk in chunks {
        incoming.add(chunk).await?;
    }
    incoming.finish().await.map(drop)
}

async fn copy(view: &mut SnapshotView, store: &StateStore) -> ReceivedSnapshot {
    let mut incoming = store.receive().await.unwrap();
    while let Some(chunk) = view.next().await.unwrap() {
        incoming.add(chunk).await.unwrap();
    }
    incoming.finish().await.unwrap()
}
