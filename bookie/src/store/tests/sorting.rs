//! Sorting of journal files by ledger.

use tokio::time::sleep;

use super::*;
use crate::store::maintenance::compaction::{self, FreeSpace};

const MINUTE: Duration = Duration::from_secs(60);
const LEDGERS: Range<u64> = 1..8;
const ENTRIES: Range<u64> = 0..60;

fn payload() -> String {
    "x".repeat(1200)
}

impl World {
    /// Adds an entry to each ledger in turn, and starts compaction.
    async fn with_interleaved_ledgers(free: FreeSpace) -> (Self, watch::Sender<FreeSpace>) {
        let world = Self::new().await;
        for id in ENTRIES {
            let mut adds = Vec::new();
            for ledger in LEDGERS {
                adds.push(world.start_add(&writer(1), &entry(ledger, id, &payload())).await);
            }
            for outcomes in adds {
                all(outcomes).await;
            }
        }
        let free_space = watch::Sender::new(free);
        tokio::spawn(compaction::run(world.store.clone(), free_space.subscribe()));
        (world, free_space)
    }

    /// Leaves out the first and the last journal file, which are sparse.
    async fn locations(&self, ledger: u64) -> Vec<RecordLocation> {
        let mut locations = Vec::new();
        for id in 10..51 {
            locations.push(self.location(ledger, id).await);
        }
        locations
    }

    /// Reads a whole ledger, and returns how many of its entries are far from the previous one.
    async fn jumps(&self, ledger: u64) -> usize {
        for id in ENTRIES {
            assert_eq!(self.read(ledger, id).await, Ok(entry(ledger, id, &payload())));
        }
        let is_near = |[one, next]: &[RecordLocation; 2]| {
            one.file == next.file && (one.offset..one.offset + 4096).contains(&next.offset)
        };
        self.locations(ledger).await.array_windows().filter(|pair| !is_near(pair)).count()
    }
}

#[tokio::test(start_paused = true)]
async fn interleaved_ledgers_are_sorted_once_after_ten_minutes() {
    let (world, _free_space) = World::with_interleaved_ledgers(FreeSpace::PLENTY).await;
    let written = world.locations(3).await;
    assert_eq!(world.jumps(3).await, 40);
    sleep(9 * MINUTE).await;
    assert_eq!(world.locations(3).await, written);

    sleep(3 * MINUTE).await;
    let jumps = world.jumps(3).await;
    assert!(jumps <= 15, "{jumps}");
    let sorted = world.locations(3).await;
    sleep(60 * MINUTE).await;
    assert_eq!(world.locations(3).await, sorted);
    assert_eq!(world.crash().await.jumps(3).await, jumps);
}

#[tokio::test(start_paused = true)]
async fn sorting_waits_for_room() {
    let little = FreeSpace { room_bytes: 50_000, ..FreeSpace::PLENTY };
    let (world, free_space) = World::with_interleaved_ledgers(little).await;
    sleep(30 * MINUTE).await;
    assert_eq!(world.jumps(3).await, 40);
    free_space.send_replace(FreeSpace::PLENTY);
    sleep(MINUTE).await;
    assert!(world.jumps(3).await <= 15);
}

#[tokio::test(start_paused = true)]
async fn long_runs_are_written_once() {
    let world = World::new().await;
    for ids in [0..30, 30..60] {
        for ledger in LEDGERS {
            world.add_many(&writer(1), ledger, ids.clone(), &payload()).await;
        }
    }
    let (_free_space, free_space) = watch::channel(FreeSpace::PLENTY);
    tokio::spawn(compaction::run(world.store.clone(), free_space));
    let written = world.locations(3).await;
    sleep(30 * MINUTE).await;
    assert_eq!(world.locations(3).await, written);
}
