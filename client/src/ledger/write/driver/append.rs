//! The path of an append. Most of its work is done once for a whole run of records.

use tracing::Span;

use super::WriterDriver;
use super::group::Sending;
use crate::Error;
use crate::bookies::Charge;
use crate::ledger::write::confirmations::PendingAppend;

/// With fewer records in flight, an append is sent by its caller. Otherwise it is staged, and the writer's task
/// sends it as soon as that runs, together with all that were appended meanwhile.
const STAGED_FROM: usize = 4;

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

        let (in_flight, _) = self.in_flight.size();
        let had_staged = self.writer.has_staged();
        if in_flight == 0 {
            self.prefetch_parts();
        }
        let entry = match self.writer.stage(payload, now_ms) {
            Ok(entry) => entry,
            Err(error) => {
                self.in_flight.refund(charge);
                return Err(self.failure().unwrap_or_else(|| self.error(error)));
            }
        };
        self.next = self.confirmations.position(entry) + 1;
        self.metrics().on_append(payload.len());
        // Entries that are staged together share the time of the first one.
        if !had_staged {
            let is_first = in_flight == 0;
            self.timers.on_append(is_first);
        }
        self.in_flight.push(charge, self.timers.appended_at());
        let append = self.confirmations.append(entry, self.ledger(), span);
        self.join_or_send_group(append.position(), payload.len(), sending);
        if self.group.is_some() {
            // The confirmation of the records before the group sends this one.
        } else if in_flight < STAGED_FROM {
            self.writer.flush();
        } else if !had_staged && self.writer.has_staged() {
            // This is the first staged entry. The timers' task sends it, with those that follow meanwhile.
            self.timers.wake();
        }
        // An entry that only joins the staged ones leaves nothing to send or to schedule.
        if !had_staged || self.writer.has_action() {
            self.run_actions();
        }
        Ok(append)
    }
}
