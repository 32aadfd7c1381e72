//! Tracing spans for appends, which show where the latency of an append comes from.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use inkfast_protocol::{BookieId, LedgerId};
use tracing::Span;
use tracing::field::Empty;

/// The spans of the appends that are not confirmed, by position. There are none unless the program traces.
#[derive(Default)]
pub(super) struct AppendSpans(VecDeque<(u64, Span)>);

/// Begins the span of an append, within the present span of the caller.
pub(super) fn begin(bytes: usize) -> Span {
    tracing::trace_span!(target: "inkfast::append", "append", bytes, ledger = Empty, position = Empty)
}

impl AppendSpans {
    /// Notes that an append got its position.
    pub(super) fn on_numbered(&mut self, position: u64, ledger: LedgerId, span: Span) {
        if span.is_disabled() {
            return;
        }
        span.record("ledger", ledger.get()).record("position", position);
        tracing::trace!(target: "inkfast::append", parent: &span, "sending");
        self.0.push_back((position, span));
    }

    /// Notes that a bookie has the records at these positions on disk.
    pub(super) fn on_added(&self, positions: &RangeInclusive<u64>, bookie: BookieId) {
        for (_, span) in self.0.iter().filter(|(position, _)| positions.contains(position)) {
            tracing::trace!(target: "inkfast::append", parent: span, %bookie, "on disk");
        }
    }

    /// Ends the spans of all records before a position.
    pub(super) fn confirm(&mut self, end: u64) {
        while self.0.front().is_some_and(|(position, _)| *position < end) {
            self.0.pop_front();
        }
    }

    /// Ends all spans, because the writer has ended.
    pub(super) fn fail(&mut self) {
        for (_, span) in self.0.drain(..) {
            tracing::trace!(target: "inkfast::append", parent: &span, "not confirmed");
        }
    }
}
