//! Short reads, in batches: the caller's task locates them and reads what is in memory, and one thread waits for all that need the disk.
//!
//! A short read returns only entries that it has found, so nothing here says why an entry is missing. If it wants
//! few entries of a run, it reads only an excerpt, with the help of the run's [outline](super::outlines).

use std::mem;
use std::ops::Range;

use bytes::BytesMut;
use inkfast_protocol::messages::ShortRead;
use inkfast_protocol::{EntryId, LedgerId, Refusal, RunExcerpt, Stripes};
use tokio::time::Instant;

use super::ledgers::Ledgers;
use super::located::{LocatedRun, RangeSearch, ShortLookup};
use super::outlines::wants_excerpts;
use super::read::{ReadOptions, ReadPart, records_of};
use super::{Contents, Store};
use crate::index::{Index, StoredLedger};
use crate::journal::{Attempt, ReadError};

/// A short read whose records are being read.
pub(crate) struct PendingRead {
    ledger: LedgerId,
    pub(crate) options: ReadOptions,
    runs: Vec<LocatedRun>,
    /// If there are any, the attempt reads only these parts of the records, one for each run.
    excerpts: Vec<RunExcerpt>,
    attempt: Attempt,
    /// The entries, once the excerpts were found intact.
    parts: Option<Vec<ReadPart>>,
    began: Instant,
}

/// What a short read waits for.
pub(crate) enum Awaited {
    Nothing,
    /// The system is fetching its last records. Pass it to [`Store::await_begun`] at once.
    Fetch,
    /// It needs further admissions to the disk.
    Admission,
}

/// Checks the ledger as [`Store::verify`] does, and locates all entries, if memory suffices for both.
fn look_up(ledgers: &Ledgers, index: &Index, request: &ShortRead) -> ShortLookup {
    let ShortRead { ledger, first, last, stripes } = *request;
    let may_have_entries = |stored: &StoredLedger| {
        let is_same = ledger.check(stored.writer.as_ref().map(|(writer, _)| *writer)).is_ok();
        is_same && !stored.deleted && stored.last >= Some(first)
    };
    let in_memory = ledgers.get(ledger.id);
    let may_have_entries = match in_memory {
        Some(in_memory) => Some(may_have_entries(in_memory.stored())),
        None => index.cached_ledger(ledger.id, may_have_entries),
    };
    match may_have_entries {
        Some(true) => {}
        Some(false) => return ShortLookup::Declined,
        None => return ShortLookup::NotCached,
    }

    let mut search =
        RangeSearch::new(first.get(), last.get(), stripes, ShortRead::BYTES_MAX as u64);
    let mut cached = index.cached_locations(ledger.id);
    search
        .take_while(|entry| in_memory.and_then(|it| it.find(entry)).or_else(|| cached.find(entry)));
    if !search.has_ended() {
        return ShortLookup::NotCached;
    }
    let is_complete = search.has_found_all();
    let runs = search.finish(&Refusal::Unknown(String::new()));
    if is_complete && read_bytes(&runs) <= ShortRead::BYTES_MAX {
        ShortLookup::Found(runs)
    } else {
        ShortLookup::Declined
    }
}

/// Returns the most memory that reading some runs takes.
pub(crate) fn read_bytes(runs: &[LocatedRun]) -> usize {
    runs.iter().map(LocatedRun::read_bytes).sum()
}

impl Store {
    /// Locates the entries of each request, without the disk and without the store's task.
    pub(crate) fn locate_short(
        &self,
        requests: impl Iterator<Item = ShortRead>,
    ) -> Vec<ShortLookup> {
        let Some(Contents { ledgers, index }) = &*self.contents.borrow() else {
            return requests.map(|_| ShortLookup::Declined).collect();
        };
        // While this lock is held, no change can leave memory, so each one is seen there or in the index.
        let mut ledgers = ledgers.lock();
        ledgers.read_at = Some(Instant::now());
        requests.map(|request| look_up(&ledgers, index, &request)).collect()
    }

    /// Gets the rows that some requests need into memory, with one job.
    pub(crate) async fn cache_rows(&self, requests: Vec<ShortRead>) -> Result<(), Refusal> {
        let load = move |index: &Index| {
            for ShortRead { ledger, first, last, .. } in requests {
                if index.cached_ledger(ledger.id, |_| ()).is_none() {
                    index.ledger_for_read(ledger.id)?;
                }
                index.scan_for_read(ledger.id, first, |entry: EntryId, _| entry < last)?;
            }
            Ok(())
        };
        self.query(self.index()?, load).await
    }

    /// Reads the records of a request as far as they are in memory, and begins to fetch the others.
    ///
    /// Declines if no fetch has begun, and the records need many accesses. For example, 40 scattered records take one
    /// thread 120 ms on a volume with a latency of 3 ms. The client would call the bookie late, and have a range read
    /// repeat the accesses. A range read makes them concurrently, and reports its progress.
    pub(crate) fn begin_short(
        &self,
        request: &ShortRead,
        runs: Vec<LocatedRun>,
    ) -> Option<PendingRead> {
        let began = Instant::now();
        let is_filtered = request.stripes != Stripes::ALL;
        let options = ReadOptions { is_urgent: false, keeps_runs: true, is_filtered };
        let ledger = request.ledger.id;
        let mut excerpts = Vec::new();
        if wants_excerpts(&runs) {
            let known = runs.iter().map(|run| self.outlines.excerpt(ledger, run));
            excerpts = known.collect::<Option<_>>().unwrap_or_default();
        }

        let records = records_of(&runs);
        let attempt = if excerpts.is_empty() {
            // Whoever reads few entries is likely to read them or their neighbours again, so no access bypasses the cache.
            self.reader.try_read(&records, options.headroom(), u32::MAX)
        } else {
            let needed_bytes = excerpts.iter().map(RunExcerpt::needed_bytes);
            self.reader.try_read_unverified(records.into_iter().zip(needed_bytes))
        };
        let mut read = PendingRead { ledger, options, runs, excerpts, attempt, parts: None, began };
        if read.attempt.begun_count() > 0 {
            return Some(read);
        }
        let has_all_excerpts =
            !read.excerpts.is_empty() && read.attempt.payloads.len() == read.excerpts.len();
        read.verify_excerpts();
        // A read that has met corruption must continue and note it, because a range read would ask another bookie.
        let has_corrupt_excerpt = has_all_excerpts && read.parts.is_none();
        let has_met_corruption = read.attempt.has_mismatch || has_corrupt_excerpt;
        if matches!(read.awaited(), Awaited::Admission) && !has_met_corruption {
            let unread = records_of(&read.runs[read.attempt.payloads.len()..]);
            if self.reader.job_len(&unread) < unread.len() {
                return None;
            }
        }
        Some(read)
    }

    /// Waits with one thread for the records that the system is fetching for some reads.
    pub(crate) async fn await_begun(&self, reads: impl Iterator<Item = &mut PendingRead>) {
        let mut attempts: Vec<_> = reads.map(|read| &mut read.attempt).collect();
        self.reader.await_begun(&mut attempts).await;
    }

    /// Reads the remaining records, and returns the entries. Like any read, it notes a corrupt record.
    pub(crate) async fn finish_short(&self, mut read: PendingRead) -> Vec<ReadPart> {
        if read.attempt.begun_count() > 0 {
            Box::pin(self.reader.await_begun(&mut [&mut read.attempt])).await;
        }
        read.verify_excerpts();
        let PendingRead { ledger, options, runs, attempt, mut parts, began, .. } = read;
        let headroom = options.headroom();
        let mut payloads = attempt.payloads;
        if parts.is_none() && payloads.len() < runs.len() {
            let unread = records_of(&runs[payloads.len()..]);
            payloads.extend(Box::pin(self.reader.read_many(unread, headroom)).await);
        }
        if parts.is_none() && wants_excerpts(&runs) {
            parts = self.outline(ledger, &runs, &payloads, headroom);
        }

        self.metrics.read_seconds.record(began.elapsed());
        let Some(parts) = parts else {
            return self.to_parts(ledger, &runs, payloads, options).await;
        };
        self.count_read(&parts);
        parts
    }

    /// Keeps the outlines of whole records, and returns the entries that are wanted of them, or `None` after a failure.
    fn outline(
        &self,
        ledger: LedgerId,
        runs: &[LocatedRun],
        payloads: &[Result<BytesMut, ReadError>],
        headroom: usize,
    ) -> Option<Vec<ReadPart>> {
        let mut parts = Vec::with_capacity(runs.len());
        for (run, payload) in runs.iter().zip(payloads) {
            let payload = &payload.as_ref().ok()?[headroom..];
            let excerpt = self.outlines.add(ledger, run, payload)?;
            let Range { start, end } = excerpt.needed_bytes();
            let bytes = excerpt.encode(&payload[start.into()..end.into()], headroom)?;
            parts.push(ReadPart { count: run.count, bytes: Ok(bytes) });
        }
        Some(parts)
    }
}

impl PendingRead {
    /// Turns the bytes of the excerpts into entries. If any are missing or corrupt, the whole records remain to be read.
    fn verify_excerpts(&mut self) {
        if self.excerpts.is_empty() {
            return;
        }
        let excerpts = mem::take(&mut self.excerpts);
        let mut needed_bytes = mem::take(&mut self.attempt.payloads).into_iter();
        let parts = self.runs.iter().zip(excerpts).map(|(run, excerpt)| {
            let bytes = excerpt.encode(&needed_bytes.next()?.ok()?, self.options.headroom())?;
            Some(ReadPart { count: run.count, bytes: Ok(bytes) })
        });
        self.parts = parts.collect();
    }

    pub(crate) const fn awaited(&self) -> Awaited {
        if self.parts.is_some() {
            return Awaited::Nothing;
        }
        match (self.runs.len() - self.attempt.payloads.len(), self.attempt.begun_count()) {
            (0, _) => Awaited::Nothing,
            (unread, begun) if unread == begun => Awaited::Fetch,
            _ => Awaited::Admission,
        }
    }
}
