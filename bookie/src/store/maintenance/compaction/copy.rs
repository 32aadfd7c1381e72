//! Copies the live records of one journal file to the end of the journal.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::BytesMut;
use inkfast_protocol::gate::Record;
use inkfast_protocol::{EntryId, LedgerId, Refusal, Run};
use inkfast_wire::RateLimiter;
use smallvec::SmallVec;
use tokio::time::{Duration, Instant, sleep};

use crate::index::{Index, IndexError, JournalFileInfo};
use crate::journal::{self, JournalFileNumber, ReadError, ReadKind, RecordLocation, ScanItem};
use crate::record;
use crate::store::Store;

/// How fast entries are copied.
const COPIED_PER_SECOND: u64 = 32 << 20;
/// The most bytes that are scanned in one turn of the executor.
const SCAN_BYTES: u32 = if cfg!(test) { 16 << 10 } else { 1 << 20 };
/// About the most entries that are sorted at once.
const SORTED_MAX: usize = if cfg!(test) { 50 } else { 500_000 };
/// The most bytes of entries that are copied by one command. The journal pads each batch to whole blocks,
/// which is little beside a large batch.
const COPY_BYTES: u64 = 1 << 20;
/// The most records, or ledgers, that are copied by one command.
const COPIES_MAX: usize = 1024;
/// The most bytes of one read or write in spare time. Cloud volumes count this much as one operation.
const SPARE_STEP_BYTES: u32 = 256 << 10;
/// In spare time, each step is followed by a pause that is this many times as long.
const SPARE_PAUSE_FACTOR: u32 = 7;
/// The longest such pause. No sparse journal file is freed meanwhile.
const SPARE_PAUSE_MAX: Duration = Duration::from_millis(250);

/// How much of the disk a copy may take.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pace {
    /// The scan bypasses the throttle.
    Urgent,
    /// The scan keeps up with the writers.
    Steady,
    /// The copy pauses most of the time, and the longer the busier the disk is.
    Spare,
}

impl Pace {
    /// Runs one read or write, and the pause after it.
    async fn step<T>(self, work: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let output = work.await;
        let pause = SPARE_PAUSE_MAX.min(began.elapsed() * SPARE_PAUSE_FACTOR);
        // Timers are no finer, and so short a step has not waited for the disk.
        if self == Self::Spare && pause >= Duration::from_millis(1) {
            sleep(pause).await;
        }
        output
    }
}

/// Copies the live records of a journal file.
pub(super) async fn run(
    store: &Store,
    file: JournalFileNumber,
    info: JournalFileInfo,
    pace: Pace,
) -> Result<(), Refusal> {
    // The offset is `None` at the end of the journal file. We alternate between scanning and copying, to bound the
    // memory.
    let mut next_offset = Some(0);
    let rate_limiter = RateLimiter::new(COPIED_PER_SECOND);
    while next_offset.is_some() {
        let mut live = LiveRecords::default();
        while let Some(offset) = next_offset
            && live.count < SORTED_MAX
        {
            let offsets = offset..info.bytes;
            (live, next_offset) = pace.step(scan_part(store, file, offsets, live, pace)).await?;
        }

        // We sort the records, so that the copies of a ledger's entries are adjacent in the journal.
        live.entries.sort_unstable();
        let mut rest = &live.entries[..];
        while !rest.is_empty() {
            rest = copy_some(store, rest, &rate_limiter, pace).await?;
        }

        // A ledger's state consists of its writer, its fence and its tombstone.
        let ledgers_with_state: Vec<_> = live.states.into_iter().collect();
        for ledgers in ledgers_with_state.chunks(COPIES_MAX) {
            store.copy_state(ledgers.to_vec(), file).await?;
        }
    }
    Ok(())
}

/// A record with live entries.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LiveEntries {
    ledger: LedgerId,
    ids: SmallVec<EntryId, 1>,
    record: RecordLocation,
}

/// The live records in a part of a journal file.
#[derive(Default)]
struct LiveRecords {
    entries: Vec<LiveEntries>,
    /// The number of entries in these records.
    count: usize,
    /// The ledgers whose writer, fence or tombstone is there.
    states: BTreeSet<LedgerId>,
    /// Why a record cannot be decoded.
    undecodable: Option<String>,
}

/// Scans the first part of `offsets`, and adds its live records to `live`. Also returns where the next part begins, or
/// `None` at the end. Fails if a record cannot be decoded.
async fn scan_part(
    store: &Store,
    file: JournalFileNumber,
    offsets: Range<u32>,
    mut live: LiveRecords,
    pace: Pace,
) -> Result<(LiveRecords, Option<u32>), Refusal> {
    let reader = store.reader.clone();
    let throttle = reader.throttle();
    let admission = match pace {
        Pace::Urgent => None,
        Pace::Steady => Some(throttle.admit_compaction(SCAN_BYTES).await),
        Pace::Spare => Some(throttle.admit(ReadKind::Scan, SCAN_BYTES.min(SPARE_STEP_BYTES)).await),
    };
    let step_bytes = admission.as_ref().map_or(SCAN_BYTES, |admission| admission.bytes());
    let scan = move || {
        let mut candidates = Vec::new();
        let mut visit = |item: ScanItem<'_>| {
            if let Some(entries) = live.add(item) {
                candidates.push(entries);
            }
        };
        let next_offset = reader.scan(file, offsets, step_bytes, &mut visit);
        (live, candidates, next_offset)
    };
    let (mut live, candidates, next_offset) = store.executor.run(scan).await;
    // Other reads need not wait for the lookups.
    drop(admission);

    let look_up = move |index: &Index| {
        live.add_live_entries(candidates, index)?;
        Ok(live)
    };
    let live = store.query(store.index()?, look_up).await?;
    match live.undecodable {
        Some(why) => Err(Refusal::Unknown(why)),
        None => Ok((live, next_offset.map_err(|error| Refusal::Unknown(error.to_string()))?)),
    }
}

/// Copies as many records as fit into one command, at least one, at a limited rate. Returns the remaining records.
async fn copy_some<'a>(
    store: &Store,
    records: &'a [LiveEntries],
    rate_limiter: &RateLimiter,
    pace: Pace,
) -> Result<&'a [LiveEntries], Refusal> {
    // Like any source of writes, compaction queues at most its share.
    let step_bytes = if pace == Pace::Spare { SPARE_STEP_BYTES.into() } else { COPY_BYTES };
    let bytes_max = step_bytes.min(store.share_bytes() as u64);
    let mut count = 0;
    let mut bytes = 0;
    for live in records.iter().take(COPIES_MAX) {
        let record_bytes = u64::from(live.record.stored_bytes());
        if bytes > 0 && bytes + record_bytes > bytes_max {
            break;
        }
        count += 1;
        bytes += record_bytes;
    }
    let (batch, rest) = records.split_at(count);

    // Scattered records share their blocks with those of the next ledgers, and so need not be fetched one by one.
    for live in batch {
        pace.step(store.reader.load_shared_blocks(live.ledger, &[live.record])).await;
    }
    let records = batch.iter().map(|live| live.record).collect();
    let reads = pace.step(store.reader.read_many(records, 0)).await;
    let mut copies = BTreeMap::<LedgerId, Vec<Run>>::new();
    for (live, read) in batch.iter().zip(reads) {
        // An unreadable record stays where it is, and keeps its journal file from being dropped.
        let Some(run) = readable(read) else { continue };
        let ledger_copies = copies.entry(live.ledger).or_default();
        let is_all_live = live.ids.len() == usize::from(run.count());
        if is_all_live {
            ledger_copies.push(run);
        } else {
            ledger_copies.extend(live.ids.iter().filter_map(|id| run.get(*id)).map(Run::from));
        }
    }

    pace.step(store.copy_entries(copies.into_iter().collect())).await?;
    rate_limiter.acquire(bytes).await;
    Ok(rest)
}

/// Returns the entries of a record that could be read. One that could not stays in its journal file, which
/// is kept for it: its entries must not become absent.
fn readable(read: Result<BytesMut, ReadError>) -> Option<Run> {
    let read = read.map_err(|error| error.to_string());
    let run = read.and_then(|bytes| Run::decode(bytes.freeze()).map_err(|error| error.to_string()));
    run.inspect_err(|error| tracing::error!(%error, "compaction skipped an unreadable entry")).ok()
}

impl LiveRecords {
    /// If a scanned record is a writer, a fence or a tombstone, notes its ledger. If the record has entries, returns
    /// them instead, because the caller must first check which of them are live.
    fn add(&mut self, item: ScanItem<'_>) -> Option<LiveEntries> {
        // The other items are corrupt ranges, which cannot be copied.
        let ScanItem::Record(record, kind, payload) = item else { return None };
        match record::decode(kind, payload) {
            Ok((ledger, Record::Entries(batch))) => {
                return Some(LiveEntries { ledger, ids: batch.ids().collect(), record });
            }
            Ok((ledger, Record::Writer { .. } | Record::Fence | Record::Tombstone)) => {
                self.states.insert(ledger);
            }
            // The journal's own record of a dropped file belongs to no ledger.
            Err(_) if kind == journal::KIND_DROPPED => {}
            Err(why) => self.undecodable = Some(why),
        }
        None
    }

    /// Adds the live entries of some scanned records. An entry is live if the index locates it in that very record.
    fn add_live_entries(
        &mut self,
        mut candidates: Vec<LiveEntries>,
        index: &Index,
    ) -> Result<(), IndexError> {
        // We group the records by ledger, so that each ledger needs one lookup, with ascending ids.
        candidates.sort_unstable_by_key(|live| live.ledger);
        for of_ledger in candidates.chunk_by_mut(|one, next| one.ledger == next.ledger) {
            let mut ids: Vec<_> = of_ledger.iter().flat_map(|live| &live.ids).copied().collect();
            ids.sort_unstable();
            let locations = index.find(of_ledger[0].ledger, &ids)?;
            let indexed_record = |id: &EntryId| {
                let position = ids.binary_search(id).ok()?;
                locations[position].map(|location| location.record)
            };
            for LiveEntries { ids: in_record, record, .. } in of_ledger {
                in_record.retain(|id| indexed_record(id) == Some(*record));
                self.count += in_record.len();
            }
        }

        self.entries.extend(candidates.into_iter().filter(|live| !live.ids.is_empty()));
        Ok(())
    }
}
