//! Raises the cluster's next ledger id, by allocating and discarding the lower ones.

use futures::future::try_join_all;
use inkfast_metastore::limits::SEQUENCE_BLOCK_MAX;
use inkfast_metastore::state::{FIRST_RESTORE, NUMBERS_PER_MS};

use crate::{Catalog, CatalogError, LEDGER_IDS};

/// A distance up to this one is covered in one round.
const STEP_MIN: u64 = 1 << 20;
/// How many blocks of ids are allocated at once.
const BLOCKS_MAX: u64 = 64;
/// How many raises can run at once, and at the same speed, without going far beyond their floor.
const RAISES_MAX: u64 = 16;

/// Returns the number at which a metastore continues if it is restored at a Unix time in milliseconds. A restore relies
/// on all earlier ledger ids being lower.
pub const fn clock_number(time_ms: u64) -> u64 {
    time_ms.saturating_sub(FIRST_RESTORE.as_secs() * 1000) * NUMBERS_PER_MS
}

impl Catalog {
    /// Discards the unused ledger ids below `floor`, and at least one. Returns the lowest id that a new ledger can get.
    pub async fn raise_ledger_ids(&self, floor: u64) -> Result<u64, CatalogError> {
        let mut next = self.skip_ledger_ids(1).await?;
        while next < floor {
            let (block_count, block_size) = next_round(floor - next);
            let blocks = (0..block_count).map(|_| self.skip_ledger_ids(block_size));
            for end in try_join_all(blocks).await? {
                next = next.max(end);
            }
        }
        Ok(next)
    }

    /// Allocates a block of ledger ids that are never used. Returns the number after them.
    async fn skip_ledger_ids(&self, count: u64) -> Result<u64, CatalogError> {
        Ok(self.store.next_sequence(LEDGER_IDS, count).await?.end)
    }
}

/// Returns how many blocks of which size to allocate next, at this distance from the floor.
///
/// Raises that run at once do not know of each other's blocks. So a round covers only a share of a long distance.
/// Together they would otherwise pass the floor, and take the ids days beyond the clock number.
fn next_round(distance: u64) -> (u64, u64) {
    let step = (distance / RAISES_MAX).max(STEP_MIN).min(distance);
    let block_size = step.min(SEQUENCE_BLOCK_MAX);
    ((step / block_size).min(BLOCKS_MAX), block_size)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use inkfast_metastore::MemoryMetastore;

    use super::*;

    #[test]
    fn concurrent_raises_end_near_their_floor() {
        let floor = 1 << 46;
        let mut next = 0;
        while next < floor {
            let (block_count, block_size) = next_round(floor - next);
            next += 12 * block_count * block_size;
        }
        assert!(next - floor < 12 * STEP_MIN, "{next}");
    }

    #[tokio::test]
    async fn a_long_raise_ends_at_its_floor_and_is_not_repeated() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let floor = 300 * SEQUENCE_BLOCK_MAX + 7;
        assert_eq!(catalog.raise_ledger_ids(floor).await.unwrap(), floor);
        assert_eq!(catalog.next_ledger_id().await.unwrap().get(), floor);
        assert_eq!(catalog.raise_ledger_ids(floor).await.unwrap(), floor + 2);
        assert_eq!(catalog.next_ledger_id().await.unwrap().get(), floor + 2);
    }
}
