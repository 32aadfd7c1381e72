//! Gives entries their timestamps, and holds them back while this machine's clock is in doubt.
//!
//! Suppose that the clock jumps ahead by a day, and the entries 7 and 8 are appended. If the clock is wrong, its time
//! would be that of all later entries for a day. If it is right, the earlier time would let a trim delete the entries
//! too soon. So they are *undated*: they get their positions and their part of the budget at once, but are staged only
//! after a new reading of the bookies' clocks. To a caller, this is like any other delay of a confirmation.

use std::mem;

use tracing::Span;

use super::WriterDriver;
use crate::Error;
use crate::bookies::Charge;
use crate::clock::unix_time_ms;
use crate::ledger::write::confirmations::PendingAppend;

/// The payloads of the newest entries, which wait for their timestamp. They count as in flight.
#[derive(Default)]
pub(super) struct Undated(Vec<Vec<u8>>);

impl Undated {
    pub(super) fn bytes(&self) -> u64 {
        self.0.iter().map(|payload| payload.len() as u64).sum()
    }
}

impl WriterDriver {
    /// Returns the timestamp of a new entry, or none if the entry must wait for a reading of the bookies' clocks.
    pub(super) fn timestamp(&self) -> Option<u64> {
        if !self.undated.0.is_empty() {
            return None;
        }
        let own_ms = unix_time_ms();
        // Only a time that advances the ledger's needs a check, which spares most appends of a busy writer.
        if own_ms <= self.writer.written_at_ms() {
            return Some(own_ms);
        }
        if self.bookies.clocks().is_in_doubt(self.bookies.connections(), own_ms) {
            return None;
        }
        Some(self.bookies.timestamp(&self.writer.metadata().last_fragment().ensemble, own_ms))
    }

    /// Numbers an entry, and has it sent once the bookies' clocks are read.
    #[cold]
    pub(super) fn append_undated(
        &mut self,
        payload: &[u8],
        charge: Charge,
        span: Span,
    ) -> Result<PendingAppend, Error> {
        if let Some(failure) = self.failure() {
            self.appends.refund(charge);
            return Err(failure);
        }
        if self.undated.0.is_empty() {
            self.read_clocks();
        }
        self.undated.0.push(payload.to_vec());

        let entry = self.appends.next_entry();
        self.timers.on_append(self.appends.are_confirmed());
        let append = self.track(entry, payload.len(), charge, span);
        self.timers.schedule(self.waiting());
        Ok(append)
    }

    /// Starts a task that reads the bookies' clocks, and then sends the undated entries.
    fn read_clocks(&self) {
        let bookies = self.bookies.clone();
        let ensemble = self.writer.metadata().last_fragment().ensemble.clone();
        let driver = self.this.clone();
        self.bookies.connections().runtime().spawn(async move {
            let time_ms = bookies.checked_time_ms(&ensemble).await;
            if let Some(driver) = driver.upgrade() {
                driver.lock().send_undated(time_ms);
            }
        });
    }

    fn send_undated(&mut self, time_ms: u64) {
        let undated = mem::take(&mut self.undated.0);
        if self.ending.has_failed() {
            // The appends have failed with the writer.
            return;
        }

        let first_position = self.next() - undated.len() as u64;
        for (position, payload) in (first_position..).zip(undated) {
            let entry = self.writer.stage(&payload, time_ms).ok();
            let staged_at = entry.map(|entry| self.appends.position(entry));
            assert_eq!(staged_at, Some(position), "an undated entry keeps its position");
        }
        self.send_group();
        self.writer.flush();
        self.run_actions();
    }
}
