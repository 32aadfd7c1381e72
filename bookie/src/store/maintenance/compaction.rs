//! Compaction: frees journal files with few live records, by copying these to the end of the journal.
//!
//! It copies at most 32 MiB/s. While entries are being written, it scans for live entries faster than the
//! writers write, so that it keeps up at any load. When free space is low, it scans at full speed. After a large
//! deletion, it can take a quarter of the rate of appends on a saturated disk.
//!
//! While writers are refused for lack of space, it takes every journal file whose copy [frees space](gain), until they
//! are admitted again.
//!
//! Once moved replicas are 2 % of the journal, and none has moved for a minute, every journal file that is less than 95
//! % live is compacted. A restart cancels that.
//!
//! With the time that remains, it [sorts](sorting) journal files that stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use inkfast_protocol::Refusal;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::index::JournalFileInfo;
use crate::journal::JournalFileNumber;
use crate::store::Store;

use copy::Pace;
use gain::{Gains, live_bytes};
use sorting::Sorting;

mod copy;
mod gain;
mod sorting;

/// How often compaction looks for journal files to free.
const INTERVAL: Duration = Duration::from_secs(10);
/// After this many intervals, journal files that could not be freed are tried again.
const RETRY_INTERVALS: u32 = 360;
/// A smaller journal file is not ended early to free it.
const END_EARLY_BYTES_MIN: u32 = if cfg!(test) { 16 << 10 } else { 1 << 20 };

/// Moved replicas are reclaimed once they are more than this part of the journal.
const MOVED_PART: u64 = 50;
/// For how many intervals no further replica must have moved. Otherwise a rebalance would copy the rest repeatedly.
const MOVED_QUIET_INTERVALS: u32 = 6;

type JournalFiles = BTreeMap<JournalFileNumber, JournalFileInfo>;

/// What compaction has learnt from its earlier copies.
#[derive(Default)]
pub(crate) struct History {
    /// These journal files have records that could not be copied. We skip them until the set is cleared for a retry.
    pub(crate) stuck: BTreeSet<JournalFileNumber>,
    gains: Gains,
}

/// Reclaims the space of moved replicas, also in journal files that are mostly live. A rebalance would otherwise free
/// little, because the ledgers in a file are interleaved.
#[derive(Default)]
struct Reclaim {
    moved_bytes: u64,
    quiet_intervals: u32,
    journal_files: Vec<JournalFileNumber>,
}

/// The free space of a store's file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FreeSpace {
    pub(crate) bytes: u64,
    /// How many of these can be used before free space is low.
    pub(crate) room_bytes: u64,
    /// Whether so little is free that writers are refused, or would not be admitted again.
    pub(crate) is_low: bool,
    /// Whether writers are refused now.
    pub(crate) refuses_writers: bool,
}

impl FreeSpace {
    /// Returns how fast space must be freed.
    const fn pace(self) -> Pace {
        if self.is_low { Pace::Urgent } else { Pace::Steady }
    }
}

#[cfg(test)]
impl FreeSpace {
    pub(crate) const PLENTY: Self =
        Self { bytes: u64::MAX, room_bytes: u64::MAX, is_low: false, refuses_writers: false };
    /// Low, with enough for all copies.
    pub(crate) const LOW: Self = Self { room_bytes: 0, is_low: true, ..Self::PLENTY };
    /// Too low for writers, with enough for all copies.
    pub(crate) const REFUSING: Self = Self { refuses_writers: true, ..Self::LOW };
}

/// Compacts the journal of a store for as long as the store is open.
pub(crate) async fn run(store: Store, free_space: watch::Receiver<FreeSpace>) {
    let mut history = History::default();
    let mut reclaim = Reclaim::default();
    let mut sorting = Sorting::new();
    for round in (1..=RETRY_INTERVALS).cycle() {
        sleep(INTERVAL).await;
        if round == RETRY_INTERVALS {
            history.stuck.clear();
        }
        let compacted = compact(&store, &free_space, &mut history, &mut reclaim, &mut sorting);
        if let Err(refusal) = compacted.await {
            tracing::warn!(%refusal, "journal compaction failed, retrying");
        }
    }
}

/// Frees all journal files that are worth it. One in each interval would be too few: writers may fill
/// more than that.
async fn compact(
    store: &Store,
    free_space: &watch::Receiver<FreeSpace>,
    history: &mut History,
    reclaim: &mut Reclaim,
    sorting: &mut Sorting,
) -> Result<(), Refusal> {
    reclaim.plan(store).await?;
    let free = *free_space.borrow();
    end_growing_file(store, free, history).await?;
    sorting.plan(store, free, history).await?;

    // Sparse journal files come first, then those from which replicas have moved away, and last the scattered ones.
    loop {
        let free = *free_space.borrow();
        let had_file = free_file(store, free, history).await?
            || reclaim.next(store, free, history).await?
            || sorting.next(store, free_space, history).await?;
        if !had_file {
            return Ok(());
        }
    }
}

/// Ends the journal file that is being written if free space is low and the file is worth freeing.
pub(crate) async fn end_growing_file(
    store: &Store,
    free: FreeSpace,
    history: &History,
) -> Result<(), Refusal> {
    let Some((journal_files, growing)) = store.journal_files().await? else { return Ok(()) };
    let Some(info) = journal_files.get(&growing) else { return Ok(()) };
    if free.is_low && info.bytes >= END_EARLY_BYTES_MIN && history.is_worth(growing, info, free) {
        tracing::info!(file = %growing, "free disk space low: sealing a journal file early");
        store.leave_journal_file().await?;
    }
    Ok(())
}

/// Frees the journal file with the fewest live bytes, if it is worth it. Returns whether there was one.
/// A file that cannot be freed becomes stuck.
///
/// Also updates how many bytes the store reports as reclaimable.
pub(crate) async fn free_file(
    store: &Store,
    free: FreeSpace,
    history: &mut History,
) -> Result<bool, Refusal> {
    // The journal files are unknown before the first checkpoint, and while the index is being rebuilt.
    let Some((mut journal_files, growing)) = store.journal_files().await? else { return Ok(false) };
    // A dead file is dropped without a copy, but stays in the index until the next checkpoint.
    journal_files.retain(|number, info| !info.is_dead() && !history.stuck.contains(number));
    store.reclaimable_bytes.store(history.gains.total(&journal_files), Ordering::Relaxed);

    let ended = journal_files.into_iter().filter(|(number, _)| *number < growing);
    let candidates = ended.filter(|(number, info)| history.is_worth(*number, info, free));
    let least_live = candidates.min_by_key(|(_, info)| info.live_bytes);
    let Some((file, info)) = least_live else { return Ok(false) };

    copy_live_records(store, file, info, free, free.pace(), history).await?;
    Ok(true)
}

/// Copies the live records of a journal file, and makes a checkpoint, after which the file is dropped. If the copy
/// fails or leaves live records, the file becomes stuck.
async fn copy_live_records(
    store: &Store,
    file: JournalFileNumber,
    info: JournalFileInfo,
    free: FreeSpace,
    pace: Pace,
    history: &mut History,
) -> Result<(), Refusal> {
    tracing::debug!(%file, ?info, "compacting a journal file");
    // What writers add during the copy would look like its overhead, so we measure that only while they are refused.
    let before = if free.refuses_writers { store.journal_files().await? } else { None };

    store.reader.throttle().on_compaction();
    let copied = copy::run(store, file, info, pace).await;
    // The copy has read entries through the page cache. We evict them, because readers will use the new locations.
    let reader = store.reader.clone();
    store.executor.run(move || reader.drop_from_page_cache(file, info.bytes)).await;
    if let Err(refusal) = copied {
        // The failure of the whole store says nothing about this journal file.
        if *store.read_only().borrow() {
            return Err(refusal);
        }
        tracing::warn!(%file, %refusal, "cannot compact a journal file");
        history.stuck.insert(file);
        return Ok(());
    }

    // Only after a checkpoint does the index show whether the journal file still has live records.
    store.checkpoint().await?;
    let Some((after, _)) = store.journal_files().await? else { return Ok(()) };
    if after.get(&file).is_some_and(|info| !info.is_dead()) {
        tracing::warn!(%file, "journal file kept: some of its live records cannot be copied");
        history.stuck.insert(file);
    }
    if let Some((before, _)) = before {
        history.gains.on_copied(live_bytes(&info), &before, &after);
    }
    Ok(())
}

impl Reclaim {
    /// Lists all journal files for compaction, once enough replicas have moved and no more follow. Runs once per
    /// interval.
    async fn plan(&mut self, store: &Store) -> Result<(), Refusal> {
        let moved_bytes = store.moved_bytes.load(Ordering::Relaxed);
        let is_quiet = self.moved_bytes == moved_bytes;
        self.moved_bytes = moved_bytes;
        self.quiet_intervals = if is_quiet { self.quiet_intervals.saturating_add(1) } else { 0 };
        // We decide only once per quiet period, at the moment that it has lasted long enough.
        if moved_bytes == 0 || self.quiet_intervals != MOVED_QUIET_INTERVALS {
            return Ok(());
        }

        let Some((journal_files, _)) = store.journal_files().await? else { return Ok(()) };
        let journal_bytes: u64 = journal_files.values().map(|info| u64::from(info.bytes)).sum();
        if moved_bytes > journal_bytes / MOVED_PART {
            // The journal file that is being written can be compacted only after it has ended.
            store.leave_journal_file().await?;
            // We subtract instead of resetting, so that replicas that have moved meanwhile still count.
            store.moved_bytes.fetch_sub(moved_bytes, Ordering::Relaxed);
            self.journal_files = journal_files.into_keys().collect();
        }
        Ok(())
    }

    /// Frees the next listed journal file if at least a twentieth of it is dead. Returns whether one was listed.
    async fn next(
        &mut self,
        store: &Store,
        free: FreeSpace,
        history: &mut History,
    ) -> Result<bool, Refusal> {
        let Some(file) = self.journal_files.pop() else { return Ok(false) };
        // The list may be stale, so we check the journal file's current state. `growing` is the one being written.
        if let Some((journal_files, growing)) = store.journal_files().await?
            && file < growing
            && let Some(&info) = journal_files.get(&file)
            && is_live_below(&info, 95)
            && can_copy(&info, free)
            && !history.stuck.contains(&file)
        {
            copy_live_records(store, file, info, free, free.pace(), history).await?;
        }
        Ok(true)
    }
}

impl History {
    /// Returns whether a journal file is worth freeing: less than half of it is live, or less than three quarters while
    /// free space is low. While writers are refused, any gain is worth it.
    fn is_worth(&self, file: JournalFileNumber, info: &JournalFileInfo, free: FreeSpace) -> bool {
        let is_sparse = if free.refuses_writers {
            self.gains.of(file, info) > 0
        } else if free.is_low {
            is_live_below(info, 75)
        } else {
            is_live_below(info, 50)
        };
        is_sparse && can_copy(info, free)
    }
}

/// Returns whether less than a percentage of a journal file is live.
fn is_live_below(info: &JournalFileInfo, percent: u64) -> bool {
    live_bytes(info) * 100 < u64::from(info.bytes) * percent
}

/// Returns whether a journal file has live records, and the disk has room for their copies.
///
/// The live part takes space twice until the journal file is dropped. So it must fit into the free
/// space, with some of that left for the index.
fn can_copy(info: &JournalFileInfo, free: FreeSpace) -> bool {
    !info.is_dead() && live_bytes(info) <= free.bytes / 5 * 4
}
