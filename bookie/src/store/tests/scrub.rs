//! The scrub: when journal files are due, and the damage that it finds.

use std::num::NonZeroU64;

use tokio::time::{Instant, advance, sleep};

use super::*;
use crate::index::JournalFileInfo;
use crate::journal::JournalFileNumber;
use crate::store::maintenance::corruption::CorruptEntries;
use crate::store::maintenance::scrub::Scrub;

/// A moment in 2026, in Unix milliseconds.
const NOW_MS: u64 = 1_790_000_000_000;
const DAY: Duration = Duration::from_secs(24 * 3600);
const BYTES_PER_SECOND: u64 = 10_000;

impl World {
    /// Has several ended journal files with entries of two ledgers, and all of them in the index.
    async fn with_files() -> Self {
        let world = Self::new().await;
        world.fill([1, 2]).await;
        assert!(world.all_files().await.len() >= 4);
        world
    }

    async fn fill(&self, ledgers: [u64; 2]) {
        let payload = "x".repeat(2000);
        for id in 0..50 {
            for ledger in ledgers {
                self.add(&writer(1), &entry(ledger, id, &payload)).await.unwrap();
            }
        }
        self.store.checkpoint().await.unwrap();
    }

    async fn all_files(&self) -> BTreeMap<JournalFileNumber, JournalFileInfo> {
        self.store.journal_files().await.unwrap().unwrap().0
    }

    fn scrub(&self, now_ms: u64) -> Scrub {
        Scrub::new(self.store.clone(), NonZeroU64::new(BYTES_PER_SECOND).unwrap(), now_ms)
    }

    /// Verifies all journal files that are due, and returns their number.
    async fn verify(&self, scrub: &mut Scrub) -> usize {
        let mut count = 0;
        while scrub.verify_next().await.unwrap() {
            count += 1;
        }
        self.store.checkpoint().await.unwrap();
        count
    }

    /// Returns when each journal file was last found sound.
    async fn verified_at(&self) -> Vec<Option<u64>> {
        self.all_files().await.values().map(|info| info.verified_at_ms).collect()
    }

    async fn corruption(&self, ledger: u64, id: u64) {
        let location = self.location(ledger, id).await;
        self.disk.flip_bit(&location.file.to_string(), location.offset as usize + 500, 3);
    }
}

#[tokio::test(start_paused = true)]
async fn journal_files_are_read_at_the_configured_rate_and_again_after_a_week() {
    let world = World::with_files().await;
    let journal_files = world.all_files().await;
    let bytes: u64 = journal_files.values().map(|info| u64::from(info.bytes)).sum();
    let mut scrub = world.scrub(NOW_MS);
    let began = Instant::now();
    assert_eq!(world.verify(&mut scrub).await, journal_files.len());
    let took = began.elapsed();
    let expected = Duration::from_millis(bytes * 1000 / BYTES_PER_SECOND - 100);
    let is_at_rate = expected <= took && took < expected + Duration::from_secs(1);
    assert!(is_at_rate, "{took:?} for {bytes} bytes");
    let verified = world.verified_at().await;
    assert!(verified.iter().all(|at| at.is_some_and(|at| at > NOW_MS)), "{verified:?}");
    assert!(verified.is_sorted());
    assert_eq!(world.store.corrupt_entries(), CorruptEntries::default());

    advance(6 * DAY).await;
    assert_eq!(world.verify(&mut scrub).await, 0);
    advance(DAY).await;
    assert_eq!(world.verify(&mut scrub).await, journal_files.len());
    for (before, after) in verified.iter().zip(world.verified_at().await) {
        assert!(after > *before);
    }
}

#[tokio::test(start_paused = true)]
async fn journal_files_written_by_this_process_are_due_after_a_week() {
    let world = World::with_files().await;
    let before = world.all_files().await.len();
    let mut scrub = world.scrub(NOW_MS);
    assert_eq!(world.verify(&mut scrub).await, before);
    world.fill([3, 4]).await;
    let all = world.all_files().await.len();
    assert!(all > before + 2);
    assert_eq!(world.verify(&mut scrub).await, 0);
    advance(6 * DAY).await;
    assert_eq!(world.verify(&mut scrub).await, 0);
    advance(DAY).await;
    assert_eq!(world.verify(&mut scrub).await, all);

    // The next process verifies them at once.
    world.fill([5, 6]).await;
    let written = world.all_files().await.len() - all;
    assert_eq!(world.verify(&mut world.scrub(NOW_MS + 9 * 86_400_000)).await, written);
}

#[tokio::test(start_paused = true)]
async fn scrub_continues_after_a_restart_with_the_journal_file_that_waits_longest() {
    let world = World::with_files().await;
    let count = world.all_files().await.len();
    assert!(world.scrub(NOW_MS).verify_next().await.unwrap());
    world.store.checkpoint().await.unwrap();
    let first = world.verified_at().await[0].unwrap();
    let world = world.crash().await;
    let after = NOW_MS + 3_600_000;
    assert_eq!(world.verify(&mut world.scrub(after)).await, count - 1);
    let verified = world.verified_at().await;
    assert_eq!(verified[0], Some(first));
    assert!(verified[1..].iter().all(|at| at.is_some_and(|at| at >= after)), "{verified:?}");
    // With a clock that is behind, all of these times are in the future, and ignored.
    assert_eq!(world.verify(&mut world.scrub(NOW_MS - 1)).await, count);
}

#[tokio::test(start_paused = true)]
async fn damaged_entries_are_found_by_name() {
    let world = World::with_files().await;
    let count = world.all_files().await.len();
    let corrupt = [(1, 2), (1, 20), (2, 2), (2, 21), (2, 22)];
    for (ledger, id) in corrupt {
        world.corruption(ledger, id).await;
    }
    let mut scrub = world.scrub(NOW_MS);
    assert_eq!(world.verify(&mut scrub).await, count);
    let CorruptEntries { entries, unnamed } = world.store.corrupt_entries();
    let mut found: Vec<_> = entries.iter().map(|(l, e)| (l.get(), e.get())).collect();
    found.sort_unstable();
    assert_eq!((found.as_slice(), unnamed), (corrupt.as_slice(), 0));
    let mut journal_files = BTreeSet::new();
    for (ledger, id) in corrupt {
        journal_files.insert(world.location(ledger, id).await.file);
    }
    assert!(journal_files.len() >= 2, "{journal_files:?}");
    for (number, info) in world.all_files().await {
        assert_eq!(info.verified_at_ms.is_none(), journal_files.contains(&number), "{number}");
    }
    // An entry that is repaired is sound in the next round.
    world.corruption(2, 21).await;
    advance(7 * DAY).await;
    assert_eq!(world.verify(&mut scrub).await, count);
    assert_eq!(world.store.corrupt_entries().entries.len(), corrupt.len() - 1);
}

#[tokio::test(start_paused = true)]
async fn a_quiet_bookie_finds_corruption_in_the_journal_file_that_it_still_writes() {
    let world = World::new().await;
    let mut scrub = world.scrub(NOW_MS);
    world.add(&writer(1), &entry(1, 0, &"x".repeat(2000))).await.unwrap();
    world.corruption(1, 0).await;
    for _ in 0..7 {
        advance(DAY).await;
        while scrub.verify_next().await.unwrap() {}
    }
    assert_eq!(world.store.corrupt_entries().entries, [(ledger(1), EntryId::FIRST)]);
    world.add(&writer(1), &entry(1, 1, "next")).await.unwrap();
    assert!(world.location(1, 1).await.file > world.location(1, 0).await.file);
}

#[tokio::test(start_paused = true)]
async fn corruption_that_a_read_found_after_the_last_checkpoint_is_not_forgotten() {
    let world = World::new().await;
    let payload = "x".repeat(2000);
    world.add(&writer(1), &entry(1, 0, &payload)).await.unwrap();
    world.store.checkpoint().await.unwrap();
    world.add(&writer(1), &entry(1, 1, &payload)).await.unwrap();
    world.corruption(1, 1).await;
    world.store.corruption.add(world.location(1, 1).await.file, (ledger(1), EntryId::new(1)));
    assert!(world.scrub(NOW_MS).verify_next().await.unwrap());
    assert_eq!(world.store.corrupt_entries().entries, [(ledger(1), EntryId::new(1))]);
}

#[tokio::test(start_paused = true)]
async fn a_file_in_which_a_read_finds_corruption_is_verified_until_its_entries_are_repaired() {
    let world = World::with_files().await;
    let mut scrub = world.scrub(NOW_MS);
    world.verify(&mut scrub).await;
    advance(DAY / 2).await;
    for id in [2, 5] {
        world.corruption(1, id).await;
    }
    assert!(matches!(world.read(1, 2).await, Err(Refusal::Corrupt(_))));
    assert_eq!(world.verify(&mut scrub).await, 1);
    let corrupt = [2, 5].map(|id| (ledger(1), EntryId::new(id)));
    assert_eq!(world.store.corrupt_entries().entries, corrupt);
    for expected_count in [1, 0, 1] {
        advance(Duration::from_secs(300)).await;
        assert_eq!(world.verify(&mut scrub).await, expected_count);
    }

    for id in [2, 5] {
        world.add(&recovery(), &entry(1, id, &"x".repeat(2000))).await.unwrap();
    }
    for expected_count in [1, 0] {
        advance(Duration::from_secs(1200)).await;
        assert_eq!(world.verify(&mut scrub).await, expected_count);
        assert_eq!(world.store.corrupt_entries(), CorruptEntries::default());
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_the_start_finds_missing_is_verified_at_once() {
    let world = World::with_files().await;
    world.verify(&mut world.scrub(NOW_MS)).await;
    let file = world.location(1, 0).await.file;
    let disk = world.abort().await;
    disk.crash(Unsynced::Lost);
    disk.remove(&file.to_string()).unwrap();

    let world = World::open(disk).await;
    let suspects = &world.store.suspect_files;
    assert!(!suspects.is_empty() && suspects.scrubbed().is_empty());
    assert_eq!(world.verify(&mut world.scrub(NOW_MS + 60_000)).await, 1);
    assert!(world.store.corrupt_entries().entries.contains(&(ledger(1), EntryId::FIRST)));
    assert_eq!(suspects.scrubbed(), [file].into());
}

#[tokio::test(start_paused = true)]
async fn lost_journal_file_damages_all_its_entries_and_some_are_only_counted() {
    let world = World::with_files().await;
    let file = world.location(1, 0).await.file;
    world.disk.flip_bit(&file.to_string(), 30, 1);
    world.verify(&mut world.scrub(NOW_MS)).await;
    let mut expected = 0;
    for ledger in [1, 2] {
        for id in 0..50 {
            expected += u64::from(world.location(ledger, id).await.file == file);
        }
    }
    let CorruptEntries { entries, unnamed } = world.store.corrupt_entries();
    assert_eq!(entries.len() as u64 + unnamed, expected);
    let unreadable = world.all_files().await.into_keys().nth(1).unwrap();
    world.disk.fail_reads(&unreadable.to_string(), true);
    world.verify(&mut world.scrub(NOW_MS)).await;
    let corrupt = world.store.corrupt_entries();
    assert_eq!(corrupt.entries.len(), 20);
    assert!(corrupt.unnamed > unnamed, "{corrupt:?}");

    // A repair of the named entries must not end the bookie's fault.
    let suspects = &world.store.suspect_files;
    suspects.remove(&suspects.scrubbed());
    assert!(!suspects.is_empty());
}

#[tokio::test(start_paused = true)]
async fn scrub_reads_the_disk_and_not_the_page_cache() {
    let world = World::with_files().await;
    for number in world.all_files().await.into_keys() {
        world.disk.corrupt_cache(&number.to_string(), 6000..6100);
    }
    world.verify(&mut world.scrub(NOW_MS)).await;
    assert_eq!(world.store.corrupt_entries(), CorruptEntries::default());
}

#[tokio::test(start_paused = true)]
async fn journal_file_that_is_dropped_while_it_is_read_is_not_reported() {
    let world = World::with_files().await;
    let names = |world: &World| world.disk.list().unwrap();
    let before = names(&world);
    let mut scrub = world.scrub(NOW_MS);
    let scrubbing = tokio::spawn(async move { scrub.verify_next().await.map(|_| scrub) });
    // At the configured rate it is in the middle of the first journal file now.
    sleep(Duration::from_secs(3)).await;
    for id in [1, 2] {
        world.store.delete(ledger(id)).await.unwrap();
    }
    world.store.checkpoint().await.unwrap();
    // These entries reuse the dropped journal files.
    for id in 0..100 {
        world.add(&writer(1), &entry(3, id, &"y".repeat(2000))).await.unwrap();
    }
    assert!(!names(&world).contains(&before[1]), "{before:?} {:?}", names(&world));
    scrubbing.await.unwrap().unwrap();
    assert!(world.store.corruption.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn damage_is_forgotten_when_its_journal_file_is_dropped() {
    let world = World::with_files().await;
    world.corruption(1, 2).await;
    let mut scrub = world.scrub(NOW_MS);
    world.verify(&mut scrub).await;
    assert_eq!(world.store.corrupt_entries().entries.len(), 1);
    for id in [1, 2] {
        world.store.delete(ledger(id)).await.unwrap();
    }
    world.store.checkpoint().await.unwrap();
    world.verify(&mut scrub).await;
    assert_eq!(world.store.corrupt_entries(), CorruptEntries::default());
}

#[tokio::test(start_paused = true)]
async fn failed_journal_is_not_scrubbed() {
    let world = World::with_files().await;
    world.disk.fail_next_sync();
    world.add(&writer(1), &entry(7, 0, "a")).await.unwrap_err();
    let reads = world.disk.reads();
    assert!(!world.scrub(NOW_MS).verify_next().await.unwrap());
    assert_eq!(world.disk.reads(), reads);
}

#[tokio::test(start_paused = true)]
async fn damage_that_a_read_finds_is_reported_once() {
    let world = World::with_files().await;
    world.corruption(1, 20).await;
    for _ in 0..2 {
        assert!(matches!(world.read(1, 20).await, Err(Refusal::Corrupt(_))));
    }
    let corrupt = vec![(ledger(1), EntryId::new(20))];
    assert_eq!(world.store.corrupt_entries(), CorruptEntries { entries: corrupt, unnamed: 0 });
}
