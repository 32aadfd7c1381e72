//! Fetches the missing entries of a replica from other bookies. Catch-up, refills, moves and the replacement of
//! corrupt entries all copy in this way.
//!
//! A *range* is the part of a span that is fetched in one go. A ledger's *description* is the metadata that a bookie
//! stores with the entries, so that a lost metastore can be recovered.
//!
//! The repair rate is only an upper limit. Appends are protected as from any other client: the sources read through
//! their read throttle, and this bookie adds the entries to itself within the share of one add stream.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;

use futures::StreamExt;
use inkfast::{Client, Error};
use inkfast_catalog::repair::DEFAULT_RATE;
use inkfast_protocol::log::{Link, LogMetadata};
use inkfast_protocol::messages::{FragmentDescriptor, LedgerLabel, OpenSession};
use inkfast_protocol::replica::Span;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata, Refusal, VersionedLedger};
use inkfast_wire::RateLimiter;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::store::{STEP_ENTRIES, Store};

use transfer::Transfer;

mod transfer;

/// How many small ranges are fetched at the same time. A large one is fetched alone.
const RANGES_MAX: u32 = 32;
/// A range with more bytes is large.
const SMALL_BYTES: u64 = 256 << 10;
/// The assumed size of an entry whose fragment may still grow.
const ENTRY_BYTES_GUESS: u64 = 64 << 10;
/// Missing entries at most this far apart are fetched together, with those between them.
const SKIPPED_ENTRIES_MAX: u64 = 64;
/// A range has about this many bytes at most, so that other ledgers get their turn.
pub(super) const RANGE_BYTES: u64 = 64 << 20;
/// How many logs are remembered for the descriptions of their segments.
const LOGS_MAX: usize = 16;

/// Fetches entries for one bookie. Clones share the limits.
#[derive(Clone)]
pub(crate) struct Fetcher {
    client: Client,
    bookie: BookieId,
    slots: Arc<Semaphore>,
    repair_rate: Arc<RateLimiter>,
    logs: Arc<Mutex<BTreeMap<String, LogMetadata>>>,
}

impl Fetcher {
    pub(crate) fn new(client: Client, bookie: BookieId) -> Self {
        let slots = Arc::new(Semaphore::new(RANGES_MAX as usize));
        let repair_rate = Arc::new(RateLimiter::new(DEFAULT_RATE));
        Self { client, bookie, slots, repair_rate, logs: Arc::default() }
    }

    pub(super) fn set_rate(&self, bytes_per_second: u64) {
        self.repair_rate.set_rate(bytes_per_second.max(1));
    }

    /// Copies a place's entries of a range within one fragment, and returns when it is on disk. Unconfirmed entries may
    /// be among them: such a copy is like a late add of the writer.
    pub(super) async fn fetch(
        &self,
        ledger: &VersionedLedger,
        place: usize,
        range: RangeInclusive<EntryId>,
    ) -> Result<(), Error> {
        let session = self.session(&ledger.value, *range.start()).await?;

        // A large range takes all slots, so that it is fetched alone.
        let slots = if range_bytes(&ledger.value, &range) > SMALL_BYTES { RANGES_MAX } else { 1 };
        // The semaphore is never closed, so this cannot fail.
        let _slots = self.slots.acquire_many(slots).await;

        // The reader must fail quickly if an entry has no readable replica, so that it does not hold up other ledgers.
        let reader =
            self.client.reader(ledger.clone()).without_patience().for_replica(place, self.bookie);
        // We declare the whole range confirmed, or the reader would stop at the last add confirmed that the bookies
        // know.
        reader.note_confirmed(Some(*range.end()));
        let mut entries = pin!(reader.read(range));
        let mut transfer = Transfer::new(self.client.bookies(), self.bookie, session);
        let mut has_read_all = false;

        while !has_read_all || !transfer.are_written() {
            tokio::select! {
                written = transfer.written() => written?,
                entry = entries.next(), if !has_read_all && transfer.has_room() => match entry {
                    Some(entry) => {
                        let bytes = transfer.send(entry?);
                        self.repair_rate.acquire(bytes as u64).await;
                    }
                    None => has_read_all = true,
                }
            }
        }
        Ok(())
    }

    /// Returns the request for a session that stores the ledger's description with an entry, as its writer does. A
    /// restore of the metastore needs that.
    async fn session(&self, ledger: &LedgerMetadata, entry: EntryId) -> Result<OpenSession, Error> {
        let without_description = OpenSession::of_recovery(ledger.into());
        // A bookie keeps only the first fragment description that it gets for a ledger. For an open ledger we therefore
        // send the last fragment or none: an older one would keep the bookie from storing the description of a later
        // fragment.
        let is_closed = ledger.entry_count().is_some();
        let fragment = if is_closed {
            ledger.fragment_of(entry)
        } else if ledger.last_fragment().ensemble.contains(&self.bookie) {
            ledger.last_fragment()
        } else {
            return Ok(without_description);
        };

        // The link says where a segment belongs in its log.
        let link = match &ledger.log {
            Some(log) => self.link(log, ledger.ledger).await?,
            None => None,
        };
        let is_deleted_segment = ledger.log.is_some() && link.is_none();
        if is_deleted_segment {
            return Ok(without_description);
        }

        let label = Some(LedgerLabel::new(ledger, link));
        let descriptor =
            FragmentDescriptor { label, ..FragmentDescriptor::new(ledger.replication, fragment) };
        Ok(OpenSession { fragment: Some(descriptor), ..without_description })
    }

    /// Returns the link of a segment, which says where it belongs in its log, unless the segment was deleted.
    async fn link(&self, log_name: &str, ledger: LedgerId) -> Result<Option<Link>, Error> {
        if let Some(link) = self.logs.lock().get(log_name).and_then(|log| log.link_of(ledger)) {
            return Ok(Some(link));
        }

        // The log is not cached, or the cached metadata may be older than the segment.
        let Some(log) = self.client.catalog().log(log_name).await? else { return Ok(None) };
        let link = log.value.link_of(ledger);

        let mut cached_logs = self.logs.lock();

        // Clearing bounds the cache, and costs only another read of each log.
        if cached_logs.len() == LOGS_MAX {
            cached_logs.clear();
        }
        cached_logs.insert(log_name.to_owned(), log.value);
        Ok(link)
    }
}

/// Returns the next range of a span that a store has to fetch, and moves the span's beginning past it. Only entries
/// whose loss an admin has accepted are left out. Returns `None` if nothing is missing. A range may include entries
/// that the store has: if 3, 10 and 500 are missing, it is `3..=10`, and the span then begins at 500.
pub(super) async fn next_missing(
    store: &Store,
    ledger: &LedgerMetadata,
    span: &mut Span,
) -> Result<Option<RangeInclusive<EntryId>>, Error> {
    let lost = ledger.lost_entries();
    let entry_bytes = range_bytes(ledger, &(span.first..=span.first)).max(1);
    let entries_max = RANGE_BYTES / entry_bytes;
    let expected = span.entries(ledger.replication, span.first);
    let mut expected = expected.filter(|entry| !lost.contains(*entry)).peekable();

    let mut range: Option<RangeInclusive<EntryId>> = None;
    while expected.peek().is_some() {
        let batch = expected.by_ref().take(STEP_ENTRIES).collect();
        let missing = store.missing(ledger.ledger, batch).await;
        for entry in missing.map_err(|refusal| not_examined(ledger.ledger, &refusal))? {
            // The first missing entry begins the range.
            let (first, last) = range.clone().map_or((entry, entry), RangeInclusive::into_inner);
            let is_far_ahead = entry.get() - last.get() > SKIPPED_ENTRIES_MAX;
            let is_range_full = entry.get() - first.get() > entries_max;
            if is_far_ahead || is_range_full {
                span.first = entry;
                return Ok(range);
            }
            range = Some(first..=entry);
        }
    }

    span.first = span.end;
    Ok(range)
}

/// Returns about how many bytes a range within one fragment has.
pub(super) fn range_bytes(ledger: &LedgerMetadata, range: &RangeInclusive<EntryId>) -> u64 {
    let fragment = ledger.fragment_of(*range.start());

    // The mean size of an entry is known only for a fragment that has entries, and cannot grow any more.
    let fixed = ledger.fixed_fragments().find(|(fixed, _)| fixed.first == fragment.first);
    let entry_bytes = match fixed {
        Some((_, Some(last))) => {
            let fragment_entries = last.get() - fragment.first.get() + 1;
            ledger.payload_bytes(fragment) / fragment_entries
        }
        _ => ENTRY_BYTES_GUESS,
    };

    // The mean may have been rounded down to 0, but even an empty entry has to be copied.
    let range_entries = range.end().get() - range.start().get() + 1;
    range_entries.saturating_mul(entry_bytes.max(1))
}

pub(super) fn not_examined(ledger: LedgerId, refusal: &Refusal) -> Error {
    Error::Invalid(format!("cannot check the replica of ledger {ledger}: {refusal}"))
}
