//! Loads a block of a segment into the page cache if the readers of several ledgers want records from it.
//!
//! For example, 64 logs of 1 KiB records were written together, and are now replayed. A block of 256 KiB has about 240
//! records, which would take 240 accesses. The whole block costs a cloud volume as much as six. But a log that is read
//! alone has only four records there. So we load a block only for several ledgers, and only once their accesses would
//! cost as much as the block. If nobody else comes, that at most doubles the cost.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use inkfast_protocol::LedgerId;
use tokio::sync::OnceCell;
use tokio::time::{Duration, Instant};

use super::{Reader, SKIPPED_BYTES_MAX, access_bytes, accesses};
use crate::journal::position::{RecordLocation, SegmentNumber};
use crate::journal::read_throttle::ReadKind;

/// The size of a block. Cloud volumes count up to this much as one operation.
const SHARED_BLOCK_BYTES: u32 = 256 << 10;
/// A block is loaded once it would take this many accesses.
const ACCESSES_PER_BLOCK: u32 = 6;
/// Longer accesses are efficient on their own.
const SMALL_ACCESS_BYTES_MAX: u32 = 16 << 10;
/// The most blocks that are tracked. They cover 2 GiB, and take about 1.5 MiB.
const BLOCKS_MAX: usize = 8192;
/// A block is forgotten after this time, because the page cache may have evicted it.
const BLOCK_AGE_MAX: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Block {
    segment: SegmentNumber,
    start: u32,
}

/// The recent accesses to one block.
struct Demand {
    first_ledger: LedgerId,
    has_other_ledgers: bool,
    accesses: u32,
    /// One reader loads the block, and the others wait for it.
    loaded: Arc<OnceCell<()>>,
}

/// The blocks that were accessed recently.
#[derive(Default)]
pub(super) struct SharedBlocks {
    demands: BTreeMap<Block, Demand>,
    /// The same blocks, in the order of their first access.
    by_age: VecDeque<(Instant, Block)>,
}

impl SharedBlocks {
    /// Counts an access, and returns the demand for its block.
    fn note_access(&mut self, ledger: LedgerId, block: Block, now: Instant) -> &Demand {
        while let Some(&(accessed_at, oldest)) = self.by_age.front()
            && (self.by_age.len() >= BLOCKS_MAX || now - accessed_at > BLOCK_AGE_MAX)
        {
            self.by_age.pop_front();
            self.demands.remove(&oldest);
        }

        let demand = self.demands.entry(block).or_insert_with(|| Demand {
            first_ledger: ledger,
            has_other_ledgers: false,
            accesses: 0,
            loaded: Arc::default(),
        });
        if demand.accesses == 0 {
            self.by_age.push_back((now, block));
        }
        demand.accesses = demand.accesses.saturating_add(1);
        demand.has_other_ledgers |= ledger != demand.first_ledger;
        demand
    }
}

impl Reader {
    /// Prepares a read of these records: loads the blocks that readers of other ledgers want too.
    pub(crate) async fn load_shared_blocks(&self, ledger: LedgerId, locations: &[RecordLocation]) {
        for (block, loaded) in self.blocks_to_load(ledger, locations) {
            loaded.get_or_init(|| self.load_block(block)).await;
        }
    }

    /// Counts the accesses that these records need, and returns the blocks that are worth loading.
    fn blocks_to_load(
        &self,
        ledger: LedgerId,
        locations: &[RecordLocation],
    ) -> BTreeMap<Block, Arc<OnceCell<()>>> {
        let now = Instant::now();
        let mut wanted = BTreeMap::new();
        for access in accesses(locations, SKIPPED_BYTES_MAX) {
            let is_cached = self.tail_cache.read().find(access[0]).is_some();
            if is_cached || access_bytes(access) > SMALL_ACCESS_BYTES_MAX {
                continue;
            }
            let RecordLocation { segment, offset, .. } = access[0];
            let block = Block { segment, start: offset - offset % SHARED_BLOCK_BYTES };
            let mut blocks = self.shared_blocks.lock();
            let demand = blocks.note_access(ledger, block, now);
            let is_worth = demand.has_other_ledgers && demand.accesses >= ACCESSES_PER_BLOCK;
            if is_worth && !demand.loaded.initialized() {
                wanted.insert(block, Arc::clone(&demand.loaded));
            }
        }
        wanted
    }

    /// Reads a block through the page cache, in as many parts as the throttle requires.
    async fn load_block(&self, block: Block) {
        let mut loaded_bytes = 0;
        while loaded_bytes < SHARED_BLOCK_BYTES {
            let remaining_bytes = SHARED_BLOCK_BYTES - loaded_bytes;
            let admission = self.throttle.admit(ReadKind::Long, remaining_bytes).await;
            let offset = block.start + loaded_bytes;
            loaded_bytes += admission.bytes();

            let segments = Arc::clone(&self.segments);
            let job = move || {
                // The file may end within the block. Any other error is reported by the read of the records.
                if let Ok(segment) = segments.get(block.segment) {
                    let mut discarded = vec![0; admission.bytes() as usize];
                    let _ = segment.file.read_at(offset.into(), &mut discarded);
                }
                admission
            };
            self.executor.run(job).await;
        }
    }
}
