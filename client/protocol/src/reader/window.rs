//! Sizes the requests of a read, within a window of bytes.

use std::collections::VecDeque;

use super::span::{Span, Stripe};
use crate::{ENTRY_HEADER_BYTES, LedgerMetadata, LedgerState, RunSlice};

/// A span that is requested has about this fraction of the window, so that several bookies work at the same time.
const SPANS_PER_WINDOW: u64 = 8;
/// The least that such a span has.
const SPAN_BYTES_MIN: u64 = 64 << 10;
/// A small window has only two spans, up to this size, because shorter requests would waste the disks' IOPS.
const EFFICIENT_SPAN_BYTES: u64 = 256 << 10;
/// The most bytes of a short request.
const SHORT_BYTES_MAX: u64 = 64 << 10;
/// The assumed size of an open ledger's entries, until one has arrived.
const ENTRY_BYTES_GUESS: u64 = 1 << 10;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Window {
    bytes: u64,
    /// The bytes that have arrived, and wait for earlier entries.
    held_bytes: u64,
    /// The bytes that are delivered, and that the user has not taken.
    untaken_bytes: u64,
    sample: Sample,
}

/// The total size of the latest entries, and their number. Both are 0 while the size is unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sample {
    bytes: u64,
    entries: u64,
}

impl Window {
    pub(super) fn new(metadata: &LedgerMetadata, bytes: u64) -> Self {
        // For a closed ledger, the estimate of the entry size starts with one entry of the average size.
        let sample = match metadata.state {
            LedgerState::Closed { last: Some(last), length } => {
                let average_payload = length / last.next().get();
                Sample {
                    bytes: average_payload.saturating_add(ENTRY_HEADER_BYTES as u64),
                    entries: 1,
                }
            }
            _ => Sample::default(),
        };
        Self { bytes, held_bytes: 0, untaken_bytes: 0, sample }
    }

    pub(super) const fn set_bytes(&mut self, bytes: u64) {
        self.bytes = bytes;
    }

    /// Returns the index of a span whose idle stripes have to be requested now, after cutting it to size. Returns `None`
    /// if no span needs a request, or if the window is full.
    pub(super) fn plan(&self, spans: &mut VecDeque<Span>) -> Option<usize> {
        // A span has at least one entry, however large that is.
        let count = (self.span_bytes() / self.entry_bytes()).max(1);
        // A short remainder is not worth a request of its own.
        let is_too_long = |span: &Span| span.remaining() > count + count / 8;
        // A span can be cut only once the requests for its other stripes have ended too.
        let index = spans.iter().position(|span| {
            span.stripes.iter().any(Stripe::is_idle) && !(span.has_requests() && is_too_long(span))
        })?;
        if !self.has_room_for(spans, index) {
            return None;
        }

        if is_too_long(&spans[index])
            && let Some(rest) = spans[index].split_after(count)
        {
            spans.insert(index + 1, rest);
        }
        Some(index)
    }

    /// Returns the credit of a request for `count` of a span's remaining entries.
    pub(super) fn credit_for(&self, span: &Span, count: u64) -> u64 {
        self.span_credit().saturating_mul(count).div_ceil(span.remaining())
    }

    /// Returns whether this many entries are probably few bytes.
    pub(super) fn is_short(&self, count: u64) -> bool {
        count.saturating_mul(self.entry_bytes()) <= SHORT_BYTES_MAX
    }

    pub(super) fn on_received(&mut self, entries: &RunSlice) {
        self.held_bytes += memory_bytes(entries);
        self.sample.bytes += entries.encoded_bytes() as u64;
        self.sample.entries += entries.count() as u64;

        // The sample estimates the size of an entry. Halving both of its sums gives later entries more weight.
        if self.sample.bytes > self.bytes && self.sample.entries > 1 {
            self.sample.bytes /= 2;
            self.sample.entries /= 2;
        }
    }

    pub(super) fn on_delivered(&mut self, entries: &RunSlice) {
        self.held_bytes -= memory_bytes(entries);
        self.untaken_bytes += memory_bytes(entries);
    }

    pub(super) fn on_taken(&mut self, entries: &RunSlice) {
        self.untaken_bytes -= memory_bytes(entries);
    }

    /// Returns whether the window allows requests for a span.
    fn has_room_for(&self, spans: &VecDeque<Span>, index: usize) -> bool {
        // Later spans may fill the window, and must not keep the user waiting for the first one.
        if index == 0 && self.untaken_bytes < self.bytes / 4 {
            return true;
        }

        let requested = spans.iter().filter(|span| span.has_requests());
        let reserved = requested.map(|span| self.reserved_bytes(span.remaining()));
        let used_bytes = reserved.fold(self.untaken_bytes + self.held_bytes, u64::saturating_add);
        let is_entry_size_known = self.sample.entries > 0;
        is_entry_size_known && used_bytes.saturating_add(self.reserved_bytes(1)) <= self.bytes
    }

    /// Returns the part of the window that the requests for a span of this many entries take. If these exceed the
    /// credit, they still come before those of later spans.
    fn reserved_bytes(&self, entries: u64) -> u64 {
        entries.saturating_mul(self.entry_bytes()).max(self.span_credit())
    }

    /// Returns the average size of the latest entries.
    fn entry_bytes(&self) -> u64 {
        self.sample.bytes.checked_div(self.sample.entries).unwrap_or(ENTRY_BYTES_GUESS).max(1)
    }

    fn span_bytes(&self) -> u64 {
        let least_bytes = (self.bytes / 2).clamp(SPAN_BYTES_MIN, EFFICIENT_SPAN_BYTES);
        (self.bytes / SPANS_PER_WINDOW).max(least_bytes)
    }

    /// Returns the credit of all requests for a span. The margin lets most of them reach their last entry.
    fn span_credit(&self) -> u64 {
        self.span_bytes() + self.span_bytes() / 4
    }
}

/// Returns the memory that entries occupy, which is that of their whole run.
fn memory_bytes(entries: &RunSlice) -> u64 {
    entries.run().bytes().len() as u64
}
