//! Opens the next segments of a read before the user gets to them.
//!
//! Otherwise each segment would cost a round trip to the metastore and one to a bookie, one after the other. The read
//! never waits for this: it opens a segment itself if that is not ready, and so also meets any error itself.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};

use futures::future::join_all;
use inkfast_protocol::log::Segment;
use inkfast_protocol::{ENTRY_HEADER_BYTES, EntryId, LedgerState, RunSlice};

use super::chain::Chain;
use crate::Items;
use crate::bookies::read_budget::ReadAllowance;
use crate::ledger::LedgerReader;

/// The most segments whose metadata is requested ahead.
const SEGMENTS_MAX: usize = 64;
/// The most bytes of segments that are read ahead. A larger segment takes so long to read that one more round trip does
/// not matter.
const BYTES_MAX: u64 = 4 << 20;

/// The segments that follow the one being read.
#[derive(Default)]
pub(super) struct ReadAhead {
    segments: VecDeque<SegmentAhead>,
    /// How many segments to open ahead. The number doubles with each segment, so a read that stops early wastes little.
    count: usize,
    /// The memory for the entries of those segments.
    allowance: Option<ReadAllowance>,
}

struct SegmentAhead {
    segment: Segment,
    /// The segment's ledger. It is set once the ledger is known to be closed and wholly within the range of the read.
    ledger: Arc<OnceLock<ClosedLedger>>,
    /// The entries of the ledger, once their read has begun.
    entries: Option<Items<Vec<RunSlice>>>,
}

struct ClosedLedger {
    reader: LedgerReader,
    last: EntryId,
    bytes: u64,
}

impl ReadAhead {
    /// Advances to `segments[0]`, in a read that ends at the position `end`. Returns all entries of that segment if it
    /// was opened ahead.
    pub(super) fn advance(
        &mut self,
        chain: &Chain,
        segments: &[Segment],
        end: u64,
    ) -> Option<Items<Vec<RunSlice>>> {
        let (current, later) = segments.split_first()?;

        // Take the current segment off the queue, and discard any that the read has skipped.
        while self.segments.front().is_some_and(|ahead| ahead.segment != *current) {
            self.segments.pop_front();
        }
        let mut entries = None;
        if let Some(mut ahead) = self.segments.pop_front() {
            ahead.begin();
            entries = ahead.entries;
        }

        // Refill the queue only when it is half empty, so that the lookups reach the metastore in batches.
        if self.segments.len() <= self.count / 2 {
            let not_yet_queued = later.iter().take(self.count).skip(self.segments.len());
            self.look_up(chain, not_yet_queued.take_while(|segment| segment.first < end), end);
        }
        // The queue's target length doubles with each segment, so a read that stops early wastes little.
        self.count = (2 * self.count).clamp(2, SEGMENTS_MAX);

        // Begin to read as many of the queued segments as the client's budget allows.
        self.allowance = None;
        let ledgers = self.segments.iter().filter_map(|ahead| ahead.ledger.get());
        let sizes = ledgers.map(|ledger| ledger.bytes).take_while(|bytes| *bytes <= BYTES_MAX);
        let budget = chain.log.client.connections().read_budget();
        let allowance = self.allowance.insert(budget.for_range(sizes.sum::<u64>().min(BYTES_MAX)));
        let mut bytes = 0_u64;
        for ahead in &mut self.segments {
            bytes = bytes.saturating_add(ahead.ledger.get().map_or(0, |ledger| ledger.bytes));
            if bytes > allowance.bytes() {
                break;
            }
            ahead.begin();
        }
        entries
    }

    /// Adds segments, and reads their metadata in the background. A segment's `ledger` is set only if it is closed, and
    /// all its records are before the position `end`.
    fn look_up<'a>(
        &mut self,
        chain: &Chain,
        segments: impl Iterator<Item = &'a Segment>,
        end: u64,
    ) {
        let mut lookups = Vec::new();
        for &segment in segments {
            let chain = chain.clone();
            let ledger = Arc::<OnceLock<_>>::default();
            self.segments.push_back(SegmentAhead {
                segment,
                ledger: ledger.clone(),
                entries: None,
            });
            lookups.push(async move {
                if let Some(closed) = ClosedLedger::find(&chain, segment).await
                    && segment.first + closed.last.get() < end
                {
                    ledger.get_or_init(|| closed);
                }
            });
        }

        if !lookups.is_empty() {
            chain.log.client.runtime().spawn(async move {
                join_all(lookups).await;
            });
        }
    }
}

impl SegmentAhead {
    /// Starts to read the entries, if the ledger was found and its read has not started yet.
    fn begin(&mut self) {
        if let Some(ClosedLedger { reader, last, .. }) = self.ledger.get() {
            self.entries.get_or_insert_with(|| reader.read_runs(..=*last));
        }
    }
}

impl ClosedLedger {
    /// Looks up the ledger of a segment. Returns none if the lookup fails, or if the ledger is empty or not closed.
    async fn find(chain: &Chain, segment: Segment) -> Option<Self> {
        // Cached metadata suffices if it shows the ledger as closed, because its size is then final.
        let is_closed = |cached: &LedgerReader| {
            let (_, is_closed) = cached.known_count();
            is_closed
        };
        let reader = chain.ledger(&segment, is_closed).await.ok()?;
        let LedgerState::Closed { last: Some(last), length } = reader.metadata().state else {
            return None;
        };

        let entry_count = last.next().get();
        let header_bytes = entry_count.saturating_mul(ENTRY_HEADER_BYTES as u64);
        Some(Self { reader, last, bytes: length.saturating_add(header_bytes) })
    }
}
