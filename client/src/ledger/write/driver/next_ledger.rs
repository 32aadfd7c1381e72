//! The log-specific part of a writer: rolls over to a new ledger, and reports the outcome of records.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::log::{Link, OpenSegment};
use inkfast_protocol::writer::{ByPlace, WriteError, Writer};
use inkfast_protocol::{EntryId, LedgerMetadata, Refusal, VersionedLedger};
use tokio::sync::{Notify, mpsc};
use tokio::time::{Duration, Instant};

use super::{LogTaskRequest, MetadataRequest, WriterDriver};
use crate::Error;
use crate::bookies::Bookies;
use crate::ledger::write::confirmations::Outcome;

/// How far a ledger may exceed its size limit while the next one is prepared: by a quarter, or by this many bytes if
/// that is more. So only a burst has to wait for a roll.
const EXCESS_BYTES_MIN: u64 = 1 << 20;
/// How long records wait for the next ledger. After that, they are written to the full ledger, so that writes continue
/// while the metastore is down.
const HOLD_TIME_MAX: Duration = Duration::from_millis(500);

impl WriterDriver {
    /// Requests the next ledger once this one has `ledger_bytes`. Returns the notifier of the log's task.
    pub(crate) fn enable_rolling(&mut self, ledger_bytes: u64) -> Arc<Notify> {
        self.log.ledger_bytes = Some(ledger_bytes);
        self.roll_if_full();
        self.limit_ledger();
        Arc::clone(&self.log.wake)
    }

    /// Tells the writer how large its ledger may get now. The timers call it again as long as records are unconfirmed.
    pub(super) fn limit_ledger(&mut self) {
        let is_overdue = self.log.full_at.is_some_and(|full_at| full_at.elapsed() >= HOLD_TIME_MAX);
        let limit = match self.log.ledger_bytes {
            Some(bytes) if !is_overdue => bytes.saturating_add(EXCESS_BYTES_MIN.max(bytes / 4)),
            _ => u64::MAX,
        };
        self.writer.hold_after(limit);
    }

    /// Requests the next ledger if this one has reached its size limit.
    pub(super) fn roll_if_full(&mut self) {
        let length = self.writer.confirmed_length();
        if self.log.ledger_bytes.is_some_and(|bytes| bytes.max(1) <= length) {
            self.log.full_at.get_or_insert_with(Instant::now);
            self.request_roll("segment size limit reached".to_owned());
        }
    }

    /// Returns the metadata of the ledger if all its records are confirmed.
    pub(crate) fn idle_ledger(&self) -> Option<LedgerMetadata> {
        (self.confirmed() == self.next()).then(|| self.writer.metadata().clone())
    }

    /// Returns the next duty of the log's task.
    pub(crate) fn log_duty(&mut self) -> Option<LogTaskRequest> {
        if self.failure.is_some() {
            return Some(LogTaskRequest::Settle);
        }
        self.log.roll.take().map(LogTaskRequest::Roll)
    }

    /// Notes that the log needs another ledger.
    pub(crate) fn request_roll(&mut self, why: String) {
        if self.log.roll.is_none() {
            self.log.roll = Some(why);
            self.log.wake.notify_one();
        }
    }

    /// Notes that the ledger accepts no more entries, and why.
    pub(super) fn need_ledger(&mut self, why: String) {
        self.note_obstacle(format!("{why}; the log has no next ledger"));
        self.request_roll(why);
    }

    /// Notes why the log has no next ledger yet.
    pub(crate) fn note_obstacle(&mut self, why: String) {
        self.log.obstacle = Some(why);
    }

    /// Rolls the log if a writable bookie refuses this ledger permanently, and no other one has taken its place.
    /// A bookie does that if its journal is corrupt, or if it is of an earlier release and has lost its disk.
    pub(super) fn roll_if_refused(&mut self) {
        let refusing_bookies = self.writer.excluded_bookies();
        let is_log = self.log.ledger_bytes.is_some();
        // A detached writer has already left its ledger. One that is checking the owner may have been fenced.
        let may_roll = is_log && !self.writer.is_detached();
        if !may_roll || refusing_bookies.is_empty() || self.writer.is_checking_owner() {
            return;
        }

        let ensemble = &self.writer.metadata().last_fragment().ensemble;
        let registry = self.bookies.connections().registry();
        for place in self.writer.vacant_places().iter() {
            let bookie = ensemble[place];
            if !refusing_bookies.contains(&bookie) {
                continue;
            }

            // A bookie that is down or read-only would not accept the next ledger either.
            let Some(registration) = registry.registration(bookie) else { continue };
            // Roll only once per bookie process. A process that refuses every ledger would otherwise cause endless
            // rolls.
            let has_rolled = self.log.rolled_for.get(&bookie) == Some(&registration.process);
            if registration.read_only.is_none() && !has_rolled {
                self.log.rolled_for.insert(bookie, registration.process);
                self.request_roll(format!("bookie {bookie} accepts only later ledgers"));
                return;
            }
        }
    }

    /// Ends the ledger, and returns it as it is to be closed; none if the writer has failed.
    pub(crate) fn detach(&mut self) -> Option<VersionedLedger> {
        self.writer.detach()
    }

    /// Continues in the next ledger. `metadata_requests` takes its requests.
    pub(in crate::ledger::write) fn continue_in(
        &mut self,
        segment: OpenSegment,
        unwritable: &[UnwritableBookie],
        metadata_requests: mpsc::Sender<MetadataRequest>,
    ) {
        if !self.writer.is_detached() {
            // The appends have failed meanwhile.
            return;
        }
        let replication = segment.ledger.value.replication;
        // Use a new queue. The old one lives on, to send a slow bookie the confirmed entries of the previous ledger.
        self.send_queue.close_at_confirmed();
        self.send_queue = self.send_queue.successor(replication);
        self.sessions = ByPlace::from_elem(None, replication.ensemble());
        self.metadata_requests = metadata_requests;
        self.confirmations.continue_at(segment.log.value.last().first);
        self.log.link = Some(Link { revision: segment.log.version.0, ..segment.log.value.link() });
        self.era = self.bookies.connections().catalog().latest_era();
        self.timers.on_next_ledger();
        self.log.roll = None;
        self.log.obstacle = None;
        self.log.full_at = None;
        self.limit_ledger();
        let failed = failed_places(&self.bookies, &segment.ledger.value, unwritable);
        self.on_event(|writer| writer.continue_in(&failed, segment.ledger));
        self.refused_by.clear();
        self.changed.notify_waiters();
    }

    /// Fails the appends, because they have waited for too long.
    pub(super) fn give_up(&mut self) {
        if !self.writer.is_detached() {
            self.on_event(Writer::give_up);
        }
        let why = self.log.obstacle.take();
        self.abandon(Error::NotEnoughBookies(
            why.unwrap_or_else(|| "timed out waiting for a new ledger".to_owned()),
        ));
    }

    /// Returns how long it may take to determine the outcome of the unconfirmed records.
    pub(crate) fn time_to_settle(&self) -> Duration {
        self.timers.time_to_settle()
    }

    /// Adds to the reason of the failure why the outcome of the records is not known.
    pub(crate) fn note_unsettled(&mut self, error: &Error) {
        if let Some(Error::WriterEnded { why, .. }) = &mut self.failure {
            why.push_str("; the outcome of the last records is unknown: ");
            why.push_str(&error.to_string());
        }
    }

    /// Fails the appends that wait for another ledger, because there will be none.
    pub(crate) fn abandon(&mut self, error: Error) {
        if self.writer.is_detached() {
            self.failure = Some(error);
            self.on_event(|writer| writer.abandon(WriteError::Closed));
        }
    }

    /// Fails the writer, because the runtime of its tasks has ended. Records may be in the log all the same.
    pub(in crate::ledger::write) fn end_with_runtime(&mut self) {
        self.warn_of_unconfirmed();
        self.writer.detach();
        self.abandon(Error::RuntimeEnded { begun: false });
        self.confirmations.end_as_dropped();
        self.changed.notify_waiters();
    }

    /// Warns, once, that the writer is abandoned while some of its records have no outcome.
    pub(crate) fn warn_of_unconfirmed(&mut self) {
        let unconfirmed = self.confirmed()..self.next;
        let has_pending = self.outcome(unconfirmed.clone()).is_none();
        if has_pending && !self.has_warned {
            self.has_warned = true;
            let log = &self.writer.metadata().log;
            let ledger = self.ledger();
            let records = unconfirmed.end - unconfirmed.start;
            tracing::warn!(
                log, %ledger, records,
                "writer abandoned with unconfirmed records, which may be lost: close it first"
            );
        }
    }

    /// Returns whether the ledger is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.next == self.confirmations.position(EntryId::FIRST)
    }

    /// Tells the unconfirmed appends their outcome.
    pub(crate) fn settle(&mut self, outcome: Outcome) {
        self.confirmations.end(outcome);
        self.log.roll = None;
        self.changed.notify_waiters();
    }
}

/// Returns the places without which a new ledger begins, and why. `unwritable` are its bookies that were down or
/// read-only when it was prepared: some may be back.
pub(super) fn failed_places(
    bookies: &Bookies,
    metadata: &LedgerMetadata,
    unwritable: &[UnwritableBookie],
) -> BTreeMap<usize, Refusal> {
    let registry = bookies.connections().registry();
    let mut failed = BTreeMap::new();
    for (place, &bookie) in metadata.last_fragment().ensemble.iter().enumerate() {
        let was_unwritable = unwritable.iter().any(|member| member.bookie == bookie);
        if !was_unwritable {
            continue;
        }

        // The registry has the bookie's current state. If the bookie is writable again, its place has not failed.
        let Some(registration) = registry.registration(bookie) else {
            failed.insert(place, Refusal::Unknown("the bookie is down".to_owned()));
            continue;
        };
        if let Some(reason) = registration.read_only {
            failed.insert(place, Refusal::ReadOnly(reason));
        }
    }
    failed
}
