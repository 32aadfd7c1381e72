//! Scrubbing: verifies the whole journal about once a week, so that corruption is found while other
//! bookies still have intact replicas.
//!
//! It bypasses the page cache, and includes the journal file that is being written. The error about a corrupt file
//! repeats after each start, until the file is compacted or deleted.
//!
//! A journal file is *due* when its next verification should begin.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use inkfast_protocol::{EntryId, LedgerId, Refusal};
use inkfast_wire::RateLimiter;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep, timeout};

use super::corruption::{CorruptEntries, CorruptRanges};
use crate::index::{EntryLocation, Index, JournalFileInfo};
use crate::journal::{JournalError, JournalFileNumber, ReadError, ReadKind, Reader, ScanItem};
use crate::store::Store;

/// How often the scrub looks for journal files that are due.
const INTERVAL: Duration = Duration::from_secs(10);
/// The time between two verifications of a journal file.
const ROUND: Duration = Duration::from_secs(7 * 24 * 3600);
/// The same for a file with corrupt entries. That finds the entries which reads have missed or which could not be named,
/// and forgets those that were repaired. The time doubles while all have names, and their number stays the same.
const CORRUPT_ROUND: Duration = Duration::from_secs(300);
/// How often the scrub requests a checkpoint. It knows only the journal files that the index has, and a quiet bookie
/// makes no checkpoints on its own.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// How long the scrub waits for a checkpoint.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(60);
/// The most bytes that are read in one turn of the executor.
const STEP_BYTES: u32 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// The most corrupt entries whose ids are remembered. Further ones are only counted.
const ENTRIES_MAX: usize = if cfg!(test) { 20 } else { 100_000 };
/// How many ledgers of the index are searched in one turn of the executor.
const LEDGERS_PER_TURN: usize = 256;

/// Verifies the journal of a store for as long as the store is open, at up to this many bytes a second.
///
/// Each journal file is due a week after it was last verified, found damaged, or created by this process, and much
/// sooner while it has corrupt entries. All others are due at once. The file that has waited the longest comes first.
pub(crate) async fn run(store: Store, bytes_per_second: NonZeroU64) {
    let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut scrub = Scrub::new(store, bytes_per_second, millis(unix_time));
    loop {
        match scrub.verify_next().await {
            // A journal file was verified, and the next one may be due already.
            Ok(true) => {}
            Ok(false) => sleep(INTERVAL).await,
            Err(refusal) => {
                tracing::warn!(%refusal, "cannot scrub a journal file, retrying");
                sleep(INTERVAL).await;
            }
        }
    }
}

/// The damaged entries of each journal file that has any.
#[derive(Default)]
pub(crate) struct CorruptJournalFiles(Mutex<BTreeMap<JournalFileNumber, CorruptEntries>>);

impl CorruptJournalFiles {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<JournalFileNumber, CorruptEntries>> {
        self.0.lock()
    }

    /// Adds an entry that a read has found damaged.
    pub(in crate::store) fn add(&self, file: JournalFileNumber, entry: (LedgerId, EntryId)) {
        let entries_max = self.entries_left(file);
        let mut journal_files = self.lock();
        let corrupt = journal_files.entry(file).or_default();
        corrupt.add(entry, entries_max);
    }

    /// Returns how many entries of a journal file are known to be corrupt.
    fn count(&self, file: JournalFileNumber) -> u64 {
        self.lock().get(&file).map_or(0, |corrupt| corrupt.entries.len() as u64 + corrupt.unnamed)
    }

    /// Returns how many ids of corrupt entries a journal file may remember: what the others leave of [`ENTRIES_MAX`].
    fn entries_left(&self, file: JournalFileNumber) -> usize {
        let journal_files = self.lock();
        let others = journal_files.iter().filter(|(other, _)| **other != file);
        ENTRIES_MAX.saturating_sub(others.map(|(_, corrupt)| corrupt.entries.len()).sum())
    }
}

impl Store {
    /// Returns the entries whose only copy here was damaged when it was last read, since the start. Some
    /// of them may have been added again, or deleted, in the meantime.
    pub(crate) fn corrupt_entries(&self) -> CorruptEntries {
        let mut all = CorruptEntries::default();
        for corrupt in self.corruption.lock().values() {
            all.entries.extend_from_slice(&corrupt.entries);
            all.unnamed += corrupt.unnamed;
        }
        all
    }
}

/// Scans a part of a journal file, as [`Reader::scan`] does, and reports unreadable parts as damage.
/// Fails if the file cannot be opened, and at any I/O error if the caller `will_retry`. Blocks.
///
/// Returns the offset of the next part, or `None` at the end.
pub(super) fn scan(
    reader: &Reader,
    file: JournalFileNumber,
    offsets: Range<u32>,
    part_bytes: u32,
    will_retry: bool,
    visit: &mut dyn FnMut(ScanItem<'_>),
) -> Result<Option<u32>, JournalError> {
    let Range { start: from, end } = offsets;
    let error = match reader.scan(file, offsets, part_bytes, visit) {
        Ok(next_offset) => return Ok(next_offset),
        Err(ReadError::Log(error @ JournalError::Io { doing: "open", .. })) => return Err(error),
        Err(ReadError::Log(error @ JournalError::Io { .. })) if will_retry => return Err(error),
        Err(error) => error,
    };

    // A journal file that was dropped in the meantime is not corrupt. The caller detects that.
    if !matches!(error, ReadError::Missing { .. }) {
        tracing::error!(%error, offset = from, "journal file partly unreadable");
    }

    // After an I/O error the next part may be readable. After any other error we give up the rest of the journal file.
    let is_io = matches!(error, ReadError::Log(JournalError::Io { .. }));
    let corrupt_end = if is_io { end.min(from + part_bytes) } else { end };
    visit(ScanItem::Corruption { offset: from, bytes: corrupt_end - from });
    Ok(if corrupt_end < end { Some(corrupt_end) } else { None })
}

pub(crate) struct Scrub {
    store: Store,
    rate_limiter: RateLimiter,
    began: Instant,
    /// The same moment, in Unix milliseconds.
    began_ms: u64,
    /// When the scrub last requested a checkpoint, or else when it began.
    checkpoint_at: Instant,
    /// When this process has read each journal file, or has first seen one that it created. The index
    /// only knows the sound ones, and only after a checkpoint.
    read_at_ms: BTreeMap<JournalFileNumber, u64>,
    /// For each journal file that was found corrupt, the number of its corrupt entries then, and the time until its next
    /// verification.
    reported: BTreeMap<JournalFileNumber, (u64, Duration)>,
    /// The newest journal file that an earlier process may have written to.
    last_inherited: Option<JournalFileNumber>,
}

impl Scrub {
    pub(crate) fn new(store: Store, bytes_per_second: NonZeroU64, now_ms: u64) -> Self {
        Self {
            store,
            rate_limiter: RateLimiter::new(bytes_per_second.get()),
            began: Instant::now(),
            began_ms: now_ms,
            checkpoint_at: Instant::now(),
            read_at_ms: BTreeMap::new(),
            reported: BTreeMap::new(),
            last_inherited: None,
        }
    }

    /// Verifies the journal file that has waited the longest, if one is due. Returns whether there was
    /// one.
    pub(crate) async fn verify_next(&mut self) -> Result<bool, Refusal> {
        if self.is_paused() {
            return Ok(false);
        }
        // We see only the journal files that the index has, and a quiet bookie makes no checkpoints on its own.
        if self.checkpoint_at.elapsed() >= CHECKPOINT_INTERVAL {
            self.checkpoint_at = Instant::now();
            unless_stuck(self.store.checkpoint()).await?;
        }

        let Some((journal_files, growing)) = self.store.journal_files().await? else {
            return Ok(false);
        };
        // We forget the journal files that were dropped, and the corruption in those without live records.
        self.read_at_ms.retain(|number, _| journal_files.contains_key(number));
        self.reported.retain(|number, _| journal_files.contains_key(number));
        self.store.corruption.lock().retain(|number, _| is_live(&journal_files, *number));
        self.store.suspect_files.on_scrubbed(|number| !is_live(&journal_files, number));
        let now = self.now_ms();
        // A journal file that this process has created counts as read when we first see it.
        let last_inherited = *self.last_inherited.get_or_insert(growing);
        for number in journal_files.keys().filter(|number| **number > last_inherited) {
            self.read_at_ms.entry(*number).or_insert(now);
        }

        let Some(file) = self.longest_due(&journal_files) else { return Ok(false) };
        let mut end = journal_files[&file].bytes;
        if file == growing || self.store.corruption.count(file) > 0 {
            // The result replaces what reads have found in the journal file, so the index must have the newest records
            // and repairs.
            unless_stuck(self.store.checkpoint()).await?;
            let Some((journal_files, _)) = self.store.journal_files().await? else {
                return Ok(false);
            };
            let Some(info) = journal_files.get(&file) else { return Ok(false) };
            end = info.bytes;
        }

        // We note the time first, so that a journal file whose read fails does not hold up the others.
        self.read_at_ms.insert(file, self.now_ms());
        let Some(corruption) = self.read(file, end).await? else { return Ok(false) };
        if corruption.is_empty() {
            self.store.corruption.lock().remove(&file);
            self.reported.remove(&file);
            self.store.set_verified(file, self.now_ms()).await?;
        } else {
            if file == growing {
                // If the journal file's header is corrupt, the next start could not read records that are added to it.
                unless_stuck(self.store.leave_journal_file()).await?;
            }
            self.report(file, corruption).await?;
            let count = self.store.corruption.count(file);
            // Entries without a name get one only in a later round, after others were repaired.
            let has_unnamed =
                self.store.corruption.lock().get(&file).is_some_and(|it| it.unnamed > 0);
            let round = match self.reported.get(&file) {
                Some(&(earlier_count, round)) if earlier_count == count && !has_unnamed => {
                    ROUND.min(2 * round)
                }
                _ => CORRUPT_ROUND,
            };
            self.reported.insert(file, (count, round));
            if has_unnamed {
                self.store.suspect_files.on_unnamed(file);
                return Ok(true);
            }
        }
        self.store.suspect_files.on_scrubbed(|number| number == file);
        Ok(true)
    }

    /// Returns the live journal file that was read the longest ago, among those that are due. One in which a read or
    /// the start has found new corruption comes first.
    fn longest_due(
        &self,
        journal_files: &BTreeMap<JournalFileNumber, JournalFileInfo>,
    ) -> Option<JournalFileNumber> {
        let mut due = Vec::new();
        for (&file, info) in journal_files {
            if info.is_dead() {
                continue;
            }
            // An earlier process has verified such a file before its corruption.
            if self.store.suspect_files.awaits_scrub(file) && !self.read_at_ms.contains_key(&file) {
                return Some(file);
            }
            let last_read = self.last_read(file, info);
            let (is_routine, round) =
                match (self.store.corruption.count(file), self.reported.get(&file)) {
                    (0, _) if !self.store.suspect_files.awaits_scrub(file) => (true, ROUND),
                    (count, Some(&(reported_count, round))) if count == reported_count => {
                        (true, round)
                    }
                    _ => (false, CORRUPT_ROUND),
                };
            if self.is_due(last_read, round) {
                due.push((is_routine, last_read, file));
            }
        }
        // A journal file that was never read has no time, and so sorts first.
        due.into_iter().min().map(|(.., file)| file)
    }

    /// Reads a journal file, and returns its damaged ranges. Returns none if the scrub was paused
    /// meanwhile.
    async fn read(
        &self,
        file: JournalFileNumber,
        end: u32,
    ) -> Result<Option<CorruptRanges>, Refusal> {
        let mut corruption = CorruptRanges::default();
        let mut next_offset = Some(0);
        while let Some(offset) = next_offset {
            if self.is_paused() {
                return Ok(None);
            }

            // `corruption` moves to the executor for each step, and comes back with the result.
            let reader = self.store.reader.clone();
            let admission = reader.throttle().admit(ReadKind::Scan, STEP_BYTES).await;
            let step_bytes = admission.bytes();
            let scan_step = move || {
                let mut visit = |item: ScanItem<'_>| corruption.check(item);
                let will_retry = false;
                let scanned = scan(&reader, file, offset..end, step_bytes, will_retry, &mut visit);
                (scanned, corruption)
            };
            let scanned;
            (scanned, corruption) = self.store.executor.run(scan_step).await;
            drop(admission);
            // A file that cannot be opened now is not corrupt.
            next_offset = scanned.map_err(|error| Refusal::Unknown(error.to_string()))?;

            let scanned_bytes = u64::from(next_offset.unwrap_or(end) - offset);
            self.rate_limiter.acquire(scanned_bytes).await;
        }
        Ok(Some(corruption))
    }

    /// Finds the entries in damaged ranges of a journal file, and reports them.
    async fn report(
        &self,
        file: JournalFileNumber,
        corruption: CorruptRanges,
    ) -> Result<(), Refusal> {
        // A journal file that was dropped while it was read has no records of its own any more.
        let current_files = self.store.journal_files().await?;
        if current_files.is_none_or(|(journal_files, _)| !is_live(&journal_files, file)) {
            return Ok(());
        }

        for Range { start, end } in corruption.ranges() {
            let bytes = end - start;
            tracing::error!(%file, offset = start, bytes, "journal corrupt");
        }

        let corrupt = self.find_entries(file, corruption).await?;
        let affects_no_entry = corrupt == CorruptEntries::default();
        if affects_no_entry {
            tracing::info!(%file, "corrupt entries were already replaced or deleted");
        } else {
            tracing::error!(%file, %corrupt, "entries corrupt; other bookies may have replicas");
        }
        self.store.corruption.lock().insert(file, corrupt);
        Ok(())
    }

    /// Returns the entries that the index has in damaged ranges of a journal file.
    async fn find_entries(
        &self,
        file: JournalFileNumber,
        ranges: CorruptRanges,
    ) -> Result<CorruptEntries, Refusal> {
        let entries_max = self.store.corruption.entries_left(file);
        let mut corrupt_entries = CorruptEntries::default();

        // The index is ordered by ledger, so we search all of it, page by page. The last page returns no ledger.
        let mut after_ledger = None;
        loop {
            let ranges = ranges.clone();
            let find = move |index: &Index| {
                let mut visit = |ledger: LedgerId, entry: EntryId, location: EntryLocation| {
                    if ranges.contains(file, location.record) {
                        corrupt_entries.add((ledger, entry), entries_max);
                    }
                };
                let last_ledger =
                    index.for_each_location(after_ledger, LEDGERS_PER_TURN, &mut visit)?;
                Ok((last_ledger, corrupt_entries))
            };
            (after_ledger, corrupt_entries) = self.store.query(self.store.index()?, find).await?;
            if after_ledger.is_none() {
                return Ok(corrupt_entries);
            }
        }
    }

    /// Returns whether the store is read-only. A journal that has failed is left alone, and
    /// while an index lacks records, damaged entries cannot be found there.
    fn is_paused(&self) -> bool {
        *self.store.read_only.borrow()
    }

    /// Returns when a journal file was last read, by this process or an earlier one.
    fn last_read(&self, file: JournalFileNumber, info: &JournalFileInfo) -> Option<u64> {
        // A time in the future comes from a clock that was wrong.
        let verified = info.verified_at_ms.filter(|at| *at <= self.now_ms());
        verified.max(self.read_at_ms.get(&file).copied())
    }

    fn is_due(&self, last_read: Option<u64>, round: Duration) -> bool {
        last_read.is_none_or(|at| self.now_ms().saturating_sub(at) >= millis(round))
    }

    fn now_ms(&self) -> u64 {
        self.began_ms + millis(self.began.elapsed())
    }
}

/// Waits for a checkpoint for a limited time. On a full disk there is none, and the scrub continues without it.
async fn unless_stuck(
    checkpoint: impl Future<Output = Result<(), Refusal>>,
) -> Result<(), Refusal> {
    timeout(CHECKPOINT_TIMEOUT, checkpoint).await.unwrap_or(Ok(()))
}

fn is_live(
    journal_files: &BTreeMap<JournalFileNumber, JournalFileInfo>,
    file: JournalFileNumber,
) -> bool {
    journal_files.get(&file).is_some_and(|info| !info.is_dead())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
