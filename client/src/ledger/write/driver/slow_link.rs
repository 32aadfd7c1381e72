//! Keeps the time in which a writer's entries wait for a full link out of its deadlines.
//!
//! The ledgers of a client take turns, so whatever crosses the link brings an entry's turn closer. That is progress for
//! the writer's stall timers, and has no limit.

use tokio::time::Instant;

use super::WriterDriver;
use crate::Error;

impl WriterDriver {
    /// Returns when the link last made progress while the oldest unconfirmed entry waited for it.
    pub(crate) fn link_progressed_at(&self) -> Option<Instant> {
        // Each failed bookie causes the entry to be sent again. Bookies that keep failing must not extend the wait
        // without end.
        let has_many_failures =
            self.counts.failures_since_confirm() >= self.writer.metadata().replication.ensemble();
        if has_many_failures || !self.writer.is_writable() {
            return None;
        }
        self.sessions.queue().link_progressed_at()
    }

    /// Restarts the deadlines of the appends if they wait for the link. Fails the writer if the link has taken the whole
    /// quorum deadline for one entry.
    pub(super) fn check_link(&mut self) {
        let Some(progressed_at) = self.link_progressed_at() else { return };
        if progressed_at <= self.timers.progressed_at() {
            return;
        }
        self.timers.on_progress(progressed_at);

        let Some(transfer) = self.sessions.queue().awaited_transfer() else { return };
        let connections = self.bookies.connections();
        let deadline = connections.deadlines().quorum;
        if connections.clock().has_passed(transfer.began_at, deadline) {
            let why = format!(
                "the network is too slow for a record of {} KiB: {} % of it was sent within the `quorum` deadline of \
                 {deadline:?}; raise `deadlines.quorum`, or append smaller records",
                transfer.bytes >> 10,
                transfer.sent_bytes * 100 / transfer.bytes
            );
            // Another ledger would need the same link.
            self.writer.detach();
            self.abandon(Error::WriterEnded { writer: self.target(), why });
        }
    }
}
