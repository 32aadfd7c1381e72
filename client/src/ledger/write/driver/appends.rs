//! The path of an append, from its position to its confirmation. Most of the work is done once for a whole run of
//! entries.

use std::ops::Range;

use inkfast_protocol::{BookieId, EntryId};
use tracing::Span;

use super::WriterDriver;
use super::group::Sending;
use crate::Error;
use crate::bookies::{Charge, InFlight, InFlightBudget};
use crate::ledger::write::confirmations::{Confirmations, Outcome, PendingAppend};

/// With fewer entries in flight, an append is sent by its caller. Otherwise it is staged, and the writer's task
/// sends it as soon as that runs, together with all that were appended meanwhile.
const STAGED_FROM: usize = 4;

/// The appends that wait for their outcome. They outlast a ledger if the writer continues in a successor.
pub(super) struct Appends {
    /// The position of the next append.
    next: u64,
    /// The part of the budget that each one uses, and its age.
    in_flight: InFlight,
    /// The callers' futures.
    confirmations: Confirmations,
}

impl Appends {
    pub(super) fn new(confirmations: Confirmations, budget: InFlightBudget) -> Self {
        Self {
            next: confirmations.position(EntryId::FIRST),
            in_flight: InFlight::new(budget),
            confirmations,
        }
    }

    /// Returns whether no append is in flight.
    pub(super) fn are_confirmed(&self) -> bool {
        self.in_flight.is_empty()
    }

    pub(super) const fn in_flight(&self) -> &InFlight {
        &self.in_flight
    }

    /// Returns the position of an entry of the current ledger.
    pub(super) const fn position(&self, entry: EntryId) -> u64 {
        self.confirmations.position(entry)
    }

    /// Returns the entry that the next append gets in the current ledger.
    pub(super) const fn next_entry(&self) -> EntryId {
        EntryId::new(self.next - self.position(EntryId::FIRST))
    }

    /// Returns the charge of an append that was not begun to the budget.
    pub(super) fn refund(&mut self, charge: Charge) {
        self.in_flight.refund(charge);
    }

    /// Notes which bookie has acknowledged some entries, for their spans.
    pub(super) fn on_added(&mut self, first: EntryId, last: EntryId, bookie: BookieId) {
        self.confirmations.on_added(first, last, bookie);
    }

    /// Continues in a successor, whose first entry has this position.
    pub(super) fn continue_at(&mut self, first_position: u64) {
        self.confirmations.continue_at(first_position);
    }

    /// Frees the budget of the unconfirmed appends, and fails the callers that wait for room in it.
    pub(super) fn release_budget(&mut self) {
        self.in_flight.clear();
        self.in_flight.budget().close();
    }

    /// Tells the unconfirmed appends their outcome.
    pub(super) fn end(&mut self, outcome: Outcome) {
        self.confirmations.end(outcome);
    }

    /// Tells the unconfirmed appends that nobody will determine their outcome.
    pub(super) fn end_as_dropped(&mut self) {
        self.confirmations.end_as_dropped();
    }

    pub(super) fn prefetch(&self) {
        self.in_flight.budget().prefetch();
        self.confirmations.prefetch();
    }
}

impl WriterDriver {
    /// Numbers an entry, and has it sent to its write set.
    pub(in crate::ledger::write) fn append(
        &mut self,
        payload: &[u8],
        charge: Charge,
        span: Span,
        sending: Sending,
    ) -> Result<PendingAppend, Error> {
        let Some(now_ms) = self.timestamp() else {
            return self.append_undated(payload, charge, span);
        };
        let (earlier_count, _) = self.appends.in_flight.size();
        if earlier_count == 0 {
            self.prefetch_parts();
        }

        let joins_staged = self.writer.has_staged();
        let entry = match self.writer.stage(payload, now_ms) {
            Ok(entry) => entry,
            Err(error) => {
                self.appends.in_flight.refund(charge);
                return Err(self.failure().unwrap_or_else(|| self.error(error)));
            }
        };
        // Entries that are staged together share the time of the first one.
        if !joins_staged {
            self.timers.on_append(earlier_count == 0);
        }

        let append = self.track(entry, payload.len(), charge, span);
        self.join_or_send_group(append.position(), payload.len(), sending);
        self.send_staged(earlier_count, joins_staged);
        Ok(append)
    }

    /// Counts an entry as in flight, and returns the future of its confirmation.
    #[inline]
    pub(super) fn track(
        &mut self,
        entry: EntryId,
        bytes: usize,
        charge: Charge,
        span: Span,
    ) -> PendingAppend {
        self.appends.next = self.appends.confirmations.position(entry) + 1;
        self.metrics().on_append(bytes);
        self.appends.in_flight.push(charge, self.timers.appended_at());
        let ledger = self.ledger();
        self.appends.confirmations.append(entry, ledger, span)
    }

    /// Sends the entry that was just staged, or leaves that to whoever sends the entries that follow it.
    #[inline]
    fn send_staged(&mut self, earlier_count: usize, joins_staged: bool) {
        if self.group.is_some() {
            // The confirmation of the entries before the group sends this one.
        } else if earlier_count < STAGED_FROM {
            self.writer.flush();
        } else if !joins_staged && self.writer.has_staged() {
            // This is the first staged entry. The timers' task sends it, with those that follow meanwhile.
            self.timers.wake();
        }
        // An entry that only joins the staged ones leaves nothing to send or to schedule.
        if !joins_staged || self.writer.has_action() {
            self.run_actions();
        }
    }

    /// Confirms all entries up to one: frees their part of the budget, wakes their callers, and records the latency.
    pub(super) fn confirm(&mut self, up_to: EntryId) {
        // If the next position is 10, and `up_to` is at 7, two records remain unconfirmed: 8 and 9.
        let still_unconfirmed = self.appends.next - self.appends.confirmations.position(up_to) - 1;
        let still_unconfirmed = usize::try_from(still_unconfirmed).unwrap_or(usize::MAX);
        let appended_at = self.appends.in_flight.keep_newest(still_unconfirmed);

        // Confirmed entries that are still queued for a slow bookie become backlog, which has its own budget.
        self.sessions.queue().confirm(up_to);
        self.bookies.bound_backlog();
        self.appends.confirmations.confirm(up_to);
        let confirmed_at = self.timers.on_confirm();
        if let Some(appended_at) = appended_at {
            self.counts.on_confirm(confirmed_at - appended_at);
            self.metrics().append_seconds.record(confirmed_at - appended_at);
        }

        self.send_group_if_due();
        self.ending.notify();
        self.request_successor_if_full();
    }

    /// Returns the bytes of the appended entries. Once the writer has failed, only the confirmed ones count.
    pub(in crate::ledger::write) fn length(&self) -> u64 {
        if self.ending.has_failed() {
            return self.writer.confirmed_length();
        }
        self.writer.appended_length() + self.undated.bytes()
    }

    /// Returns the position of the next append.
    pub(crate) const fn next(&self) -> u64 {
        self.appends.next
    }

    /// Returns the position before which everything is confirmed.
    pub(crate) const fn confirmed(&self) -> u64 {
        self.appends.confirmations.position(EntryId::after(self.last_add_confirmed()))
    }

    /// Returns the position before which all appends have succeeded. A settlement may add to the confirmed ones.
    pub(crate) fn known_end(&self) -> u64 {
        for position in self.confirmed()..self.appends.next {
            let is_in_log = matches!(self.outcome(position..position + 1), Some(Ok(())));
            if !is_in_log {
                return position;
            }
        }
        self.appends.next
    }

    pub(in crate::ledger::write) fn outcome(
        &self,
        positions: Range<u64>,
    ) -> Option<Result<(), Error>> {
        self.appends.confirmations.outcome(positions)
    }

    pub(in crate::ledger::write) fn budget(&self) -> InFlightBudget {
        self.appends.in_flight.budget().clone()
    }
}
