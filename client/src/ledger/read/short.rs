//! Short reads: a few entries that are known to be confirmed, on the caller's task.
//!
//! A short read may decline, and never decides. A [range read](super::range) then takes its place.

use std::ops::Range;

use futures::future::{Either, FutureExt, try_join_all};
use futures::stream;
use inkfast_protocol::messages::ShortRead;
use inkfast_protocol::reader::plan_short_read;
use inkfast_protocol::{ENTRY_HEADER_BYTES, EntryId, RunSlice};

use super::reader::LedgerReader;
use crate::Items;
use crate::bookies::HEDGING_DELAY;

/// The most bytes that a short read expects. A bookie returns twice as many, because sizes vary.
const EXPECTED_BYTES_MAX: u64 = ShortRead::BYTES_MAX as u64 / 2;

impl LedgerReader {
    /// Begins to read some entries. Returns `None` if they need a range read.
    pub(super) fn read_short(&self, entries: Range<EntryId>) -> Option<Items<Vec<RunSlice>>> {
        let last = entries.end.previous().filter(|last| entries.start <= *last)?;
        let count = entries.end.get() - entries.start.get();
        let is_ordinary = self.replica.is_none() && self.hedging_delay == HEDGING_DELAY;
        if !is_ordinary || count > ShortRead::ENTRIES_MAX {
            return None;
        }

        let (requests, expected_bytes, turn) = self.known(|known| {
            let expected_bytes =
                known.entry_bytes.saturating_add(ENTRY_HEADER_BYTES as u64).saturating_mul(count);
            if Some(last) > known.end().last || expected_bytes > EXPECTED_BYTES_MAX {
                return None;
            }
            let metadata = &known.metadata.value;
            let ranking = self.connections.ranking(&metadata.fragment_of(last).ensemble);
            let requests = plan_short_read(metadata, entries.start..=last, &ranking, known.turn)?;
            Some((requests, expected_bytes, known.turn))
        })?;
        let bytes_each = expected_bytes / requests.len() as u64;
        let send = |(bookie, request)| self.connections.read_short(bookie, request, bytes_each);
        let responses = try_join_all(requests.into_iter().map(send).collect::<Option<Vec<_>>>()?);

        let reader = self.clone();
        let outcome = responses.map(move |responses| match responses {
            Ok(responses) => Either::Left(stream::iter([Ok(merge(responses))])),
            Err(_) => {
                // The bookie may lack further entries, so the next read asks another one.
                reader.known(|known| known.turn = turn.wrapping_add(1));
                Either::Right(reader.read_range(entries))
            }
        });
        Some(Items::new(outcome.flatten_stream()))
    }
}

/// Puts the entries of several stripes in order.
fn merge(responses: Vec<Vec<RunSlice>>) -> Vec<RunSlice> {
    let mut responses = responses.into_iter();
    let mut entries = responses.next().unwrap_or_default();
    entries.extend(responses.flatten());
    entries.sort_by_key(|slice| slice.ids().start);
    entries
}
