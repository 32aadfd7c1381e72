//! Entries that share a record.

use inkfast_protocol::messages::RUN_COUNT_BYTES;
use inkfast_protocol::{Run, RunBuilder};

use inkfast_protocol::Stripes;

use super::*;
use crate::store::maintenance::compaction::FreeSpace;

/// Returns an entry that can be packed with its neighbours.
pub(super) fn small(ledger: u64, id: u64) -> Entry {
    let (last_add_confirmed, length) = (None, (id + 1) * 100);
    let header = EntryHeader { last_add_confirmed, length, ..*entry(ledger, id, "").header() };
    Entry::encode(header, format!("{id:100}").as_bytes())
}

impl World {
    pub(super) async fn add_run(&self, source: &Arc<AddSource>, ledger: u64, ids: Range<u64>) {
        let mut builder = RunBuilder::default();
        ids.clone().for_each(|id| builder.push_entry(small(ledger, id), |_| panic!("too long")));
        let (outcomes, received) = mpsc::unbounded_channel();
        let request = AddRequest::first(source, builder.finish().unwrap());
        self.store.add(&mut vec![request], &outcomes).await.unwrap();
        drop(outcomes);
        let written = all(received).await.into_iter().flat_map(|it| it.first.get()..=it.last.get());
        assert_eq!(written.collect::<BTreeSet<_>>(), ids.collect());
    }

    /// Reads entries of ledger 7 with one request.
    async fn read_small(&self, ids: &[u64]) -> Vec<Result<bool, Refusal>> {
        let entries = ids.iter().copied().map(EntryId::new).collect();
        let located = self.store.locate(ledger(7), entries).await.unwrap();
        let read = self.store.read(ledger(7), located).await.into_iter().zip(ids);
        read.map(|(read, id)| Ok(decode(read?) == small(7, *id))).collect()
    }

    async fn assert_small(&self, ids: Range<u64>) {
        let ids: Vec<_> = ids.collect();
        assert_eq!(self.read_small(&ids).await, vec![Ok(true); ids.len()]);
    }

    fn index_format(&self) -> u8 {
        let mut header = [0; 16];
        self.disk.open("index.redb").unwrap().read_at(0, &mut header).unwrap();
        header[12]
    }
}

#[tokio::test]
async fn a_run_is_returned_as_it_is_stored_unless_few_of_its_entries_are_requested() {
    let world = World::new().await;
    world.add_run(&writer(1), 7, 0..10).await;
    world.add_run(&writer(1), 7, 10..30).await;
    let ids = (2..12).chain([40]).map(EntryId::new).collect();
    let located = world.store.locate(ledger(7), ids).await.unwrap();
    let options = ReadOptions { keeps_runs: true, ..ReadOptions::default() };
    let runs = into_runs(located);
    let parts = futures::StreamExt::concat(world.store.read_runs(ledger(7), &runs, options)).await;
    let parts = parts.into_iter().map(|part| {
        let headroom = FRAME_HEADER_BYTES + RUN_COUNT_BYTES;
        let run = part.bytes.map(|it| Run::decode(it.freeze().slice(headroom..)).unwrap());
        (part.count, run.map(|run| run.first().get()..=run.last().get()))
    });
    let expected = [(8, Ok(0..=9)), (1, Ok(10..=10)), (1, Ok(11..=11)), (1, Err(Refusal::Absent))];
    assert_eq!(Vec::from_iter(parts), expected);
}

#[tokio::test]
async fn a_range_is_located_as_each_of_its_entries_is() {
    let world = World::new().await;
    for ids in [2..10, 10..11, 14..30, 50..60] {
        world.add_run(&writer(1), 7, ids).await;
    }
    world.store.checkpoint().await.unwrap();
    // These are only in memory: before, between and after the entries of the index.
    for ids in [0..1, 12..14, 35..45, 60..70] {
        world.add_run(&recovery(), 7, ids).await;
    }
    let locate_range = async |(first, stripes): (u64, Stripes), bytes| {
        let mut found = Vec::<(EntryId, _)>::new();
        while let next @ ..=80 =
            found.last().map_or(first, |(entry, _)| stripes.first_from(entry.get() + 1))
        {
            let search = RangeSearch::new(next, 80, stripes, bytes);
            let runs = world.store.locate_range(ledger(7), search).await.unwrap();
            assert!(bytes > 1 || runs.len() == 1, "the search ends with its bytes: {runs:?}");
            found
                .extend(runs.iter().flat_map(|run| run.ids().map(|it| (it, run.location.clone()))));
        }
        found
    };
    for is_deleted in [false, true] {
        if is_deleted {
            world.store.delete(ledger(7)).await.unwrap();
        }
        for (first, period, mask) in
            [(0, 1, 1), (5, 1, 1), (1, 3, 0b10), (3, 5, 0b1000), (3, 5, 0b11001), (80, 1, 1)]
        {
            let stripe @ (_, stripes) = (first, Stripes::new(period, mask).unwrap());
            let ids = (first..=80).filter(|it| stripes.contains(*it)).map(EntryId::new);
            let each = world.store.locate(ledger(7), ids.collect()).await.unwrap();
            for bytes in [1, 3000, u64::MAX] {
                assert_eq!(locate_range(stripe, bytes).await, each, "{stripe:?}, {bytes} bytes");
            }
        }
    }
}

#[tokio::test]
async fn entries_of_runs_are_read_in_any_order_from_memory_the_index_and_a_rebuilt_one() {
    let mut world = World::new().await;
    world.add(&writer(1), &small(7, 0)).await.unwrap();
    world.store.checkpoint().await.unwrap();
    assert_eq!(world.index_format(), 1, "only a run needs the second format");
    world.add_run(&writer(1), 7, 1..10).await;
    world.add_run(&writer(1), 7, 11..30).await;
    for round in 0..4 {
        let read = world.read_small(&[3, 3, 2, 9, 10, 11, 0, 29, 30, 12]).await;
        let mut expected = vec![Ok(true); 10];
        (expected[4], expected[8]) = (Err(Refusal::Absent), Err(Refusal::Absent));
        assert_eq!(read, expected, "round {round}");
        let end = world
            .store
            .ends(vec![LedgerIdentity { id: ledger(7), creation: WriterId(Uuid::from_u128(1)) }])
            .await
            .unwrap()
            .remove(0);
        assert_eq!((end.stored, end.length), (30, Some(3000)));
        if round == 1 {
            world.store.checkpoint().await.unwrap();
            assert_eq!(world.index_format(), 2);
        }
        world = if round < 2 { world.crash().await } else { world.rebuild().await };
    }
}

#[tokio::test]
async fn repeated_entries_are_compared_whichever_runs_they_come_in() {
    let world = World::new().await;
    world.add_run(&writer(1), 7, 0..10).await;
    let location = world.location(7, 5).await;
    world.add_run(&writer(1), 7, 5..15).await;
    assert_eq!(world.add(&recovery(), &small(7, 4)).await, Ok(()));
    assert_eq!(world.add(&recovery(), &entry(7, 4, "other")).await, Err(Refusal::Conflict));
    assert_eq!(world.location(7, 5).await, location);
    world.assert_small(0..15).await;
}

#[tokio::test]
async fn every_entry_of_a_corrupt_run_is_reported_and_can_be_repaired() {
    let world = World::new().await;
    world.add_run(&writer(1), 7, 0..5).await;
    world.add_run(&writer(1), 7, 5..10).await;
    world.store.checkpoint().await.unwrap();
    let world = world.crash().await;
    let location = world.location(7, 0).await;
    world.disk.flip_bit(&location.file.to_string(), location.offset as usize + 300, 3);
    let read = world.read_small(&[1, 2]).await;
    assert!(read.iter().all(|it| matches!(it, Err(Refusal::Corrupt(_)))), "{read:?}");
    assert_eq!(world.store.corrupt_entries().entries.len(), 5);
    world.add_run(&recovery(), 7, 0..10).await;
    world.assert_small(0..10).await;
}

#[tokio::test(start_paused = true)]
async fn compaction_moves_whole_runs_and_the_live_part_of_others() {
    let world = World::new().await;
    world.add_run(&writer(1), 7, 0..20).await;
    // A second copy of a run's first entry, as a repair during a rebuild of the index leaves it.
    world.remove_entries(&[7]).await;
    world.add(&recovery(), &small(7, 0)).await.unwrap();
    let world = world.rebuild().await;
    let other = world.create_ledger();
    for first in (20..400).step_by(20) {
        world.add_run(&recovery(), 7, first..first + 20).await;
        world.add_run(&writer(1), other, first * 5..first * 5 + 100).await;
    }
    let before = world.location(7, 1).await;
    assert_ne!(world.location(7, 0).await, before);
    world.store.delete(ledger(other)).await.unwrap();
    assert!(world.compact(FreeSpace::PLENTY).await > 0);
    let world = world.crash().await;
    assert!(!world.journal_file_names().contains(&before.file.to_string()));
    world.assert_small(0..400).await;
    assert_eq!(world.location(7, 20).await, world.location(7, 39).await);

    world.store.delete(ledger(7)).await.unwrap();
    world.store.checkpoint().await.unwrap();
    let (journal_files, _) = world.store.journal_files().await.unwrap().unwrap();
    assert!(journal_files.values().all(|info| info.live_bytes == 0), "{journal_files:?}");
}

#[tokio::test]
async fn a_journal_file_holds_a_bounded_number_of_entries() {
    let world = World::new().await;
    let empty = |id| EntryHeader { length: 0, ..*small(7, id).header() };
    for first in (0..8000).step_by(500) {
        let (mut builder, (outcomes, received)) =
            (RunBuilder::default(), mpsc::unbounded_channel());
        (first..first + 500).for_each(|id| builder.push(empty(id), b"", |_| panic!("too long")));
        let request = AddRequest::first(&writer(1), builder.finish().unwrap());
        world.store.add(&mut vec![request], &{ outcomes }).await.unwrap();
        all(received).await;
    }
    let first = world.location(7, 0).await.file;
    assert_eq!(world.location(7, 4999).await.file, first);
    assert!(world.location(7, 5000).await.file > first);
}
