//! Drives the protocol's writer: passes its entries to the add sessions, its requests to the metastore, and its
//! confirmations to the callers.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::Range;
use std::sync::{Arc, Weak};

use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::log::Link;
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::{ByPlace, WriteError, Writer, WriterAction};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, MetadataVersion, Places, Tenure, VersionedLedger,
};
use inkfast_wire::sync::Mutex;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use self::group::Group;
use self::next_ledger::failed_places;
use self::status::Counts;
use super::confirmations::Confirmations;
use super::timers::{Overdue, Timers, Waiting};
use crate::Error;
use crate::bookies::{Bookies, InFlight, InFlightBudget, SendQueue};
use crate::error::ledger_target;
use crate::metrics::WriterMetrics;
use crate::placement::{self, Purpose, Rule, Vacancies};
use crate::warnings::{Cause, warn_once};

/// The state of one open writer. It is used under its lock, by callers, add streams and the
/// writer's own tasks. The lock is never held across an `await`.
pub(crate) struct WriterDriver {
    writer: Writer,
    bookies: Bookies,
    send_queue: SendQueue,
    group: Option<Group>,
    /// The payloads of the newest entries, which wait for their [timestamp](undated). `in_flight` counts them.
    undated: Vec<Vec<u8>>,
    /// The tenure of each place's add session; none before the first entry.
    sessions: ByPlace<Option<Tenure>>,
    /// The places whose last acknowledgement said that a tail follows the ledger.
    followed: Places,
    /// The process of each bookie that has refused the ledger permanently.
    refused_by: BTreeMap<BookieId, String>,
    in_flight: InFlight,
    counts: Counts,
    confirmations: Confirmations,
    timers: Timers,
    metadata_requests: mpsc::Sender<MetadataRequest>,
    /// The position of the next append.
    next: u64,
    /// Whether to choose bookies for the vacant places again, because the candidates may have changed.
    must_choose: bool,
    /// Why the writer can only close.
    failure: Option<Error>,
    /// How the close ended.
    closed: Option<Result<Option<EntryId>, Error>>,
    log: RollState,
    /// Whether the warning that the writer is abandoned with unconfirmed records was logged.
    has_warned: bool,
    /// The era of the metastore when it created the ledger.
    era: u64,
    /// Is notified when an entry is confirmed, and when the writer fails or is closed.
    changed: Arc<Notify>,
    /// Is notified when the writer fails.
    failed: Arc<Notify>,
    this: Weak<Mutex<Self>>,
}

/// What the writer of a log needs from the [task](crate::log) that rolls it.
#[derive(Default)]
struct RollState {
    /// Why the log needs another ledger.
    roll: Option<String>,
    /// Why the appends wait for another ledger.
    obstacle: Option<String>,
    /// Wakes the task.
    wake: Arc<Notify>,
    /// The log is rolled when its ledger has this many bytes; none for a single ledger.
    ledger_bytes: Option<u64>,
    /// When the ledger has reached that size.
    full_at: Option<Instant>,
    /// The place of the ledger in its log, which its bookies store.
    link: Option<Link>,
    /// The bookies for which the log was rolled because they refused its ledger, each with its process.
    rolled_for: BTreeMap<BookieId, String>,
}

/// What the task of a log is to do.
pub(crate) enum LogTaskRequest {
    /// Add another ledger, for this reason.
    Roll(String),
    /// Determine the outcome of the unconfirmed records.
    Settle,
}

/// A ledger that was just created, for its writer.
pub(crate) struct NewLedger {
    pub(crate) created: VersionedLedger,
    /// The bookies that were down or read-only when the ledger was prepared.
    pub(crate) unwritable: Vec<UnwritableBookie>,
    pub(crate) confirmations: Confirmations,
    /// The place of the ledger in its log, if it is a segment.
    pub(crate) link: Option<Link>,
}

/// A request of the writer to the metastore.
pub(super) enum MetadataRequest {
    Read,
    /// Replaces the metadata, and marks the replicas on some bookies as incomplete.
    Cas(MetadataVersion, Box<LedgerMetadata>, BTreeSet<BookieId>),
}

/// When the timers' task calls [`WriterDriver::on_timer`] again.
pub(super) struct NextRun {
    /// None if nothing is due.
    pub(super) at: Option<Instant>,
    /// Whether places are vacant, for which a bookie may come.
    pub(super) needs_bookies: bool,
}

impl WriterDriver {
    /// Makes the driver of a ledger that was just created.
    pub(super) fn new(
        bookies: &Bookies,
        NewLedger { created, unwritable, confirmations, link }: NewLedger,
        timers: Timers,
        metadata_requests: mpsc::Sender<MetadataRequest>,
    ) -> Arc<Mutex<Self>> {
        let VersionedLedger { version, value: metadata } = created;
        let replication = metadata.replication;
        let places = replication.ensemble();
        let failed = failed_places(bookies, &metadata, &unwritable);
        Arc::new_cyclic(|this| {
            Mutex::new(Self {
                next: confirmations.position(EntryId::FIRST),
                confirmations,
                writer: Writer::new(&failed, version, metadata),
                bookies: bookies.clone(),
                send_queue: SendQueue::new(replication),
                group: None,
                undated: Vec::new(),
                sessions: ByPlace::from_elem(None, places),
                followed: Places::default(),
                refused_by: BTreeMap::new(),
                in_flight: InFlight::new(bookies.in_flight_budget()),
                counts: Counts::default(),
                timers,
                metadata_requests,
                must_choose: false,
                failure: None,
                closed: None,
                has_warned: false,
                log: RollState { link, ..RollState::default() },
                era: bookies.connections().catalog().latest_era(),
                changed: Arc::default(),
                failed: Arc::default(),
                this: this.clone(),
            })
        })
    }

    /// Connects to the bookies, and has others chosen for those that are down or read-only.
    pub(super) fn start(&mut self) {
        self.run_actions();
        self.open_all_sessions();
    }

    /// Begins to close the ledger. [`closed`](Self::closed) returns the outcome once there is one.
    pub(super) fn close(&mut self) {
        // If an earlier close has failed with a retryable error, continue that close.
        if let Some(Err(error)) = &self.closed
            && error.is_retryable()
        {
            self.closed = None;
            self.writer.resume_close();
        } else {
            self.writer.close();
        }
        self.run_actions();
    }

    /// Warns if a close is about to fail appends, because its caller gets no error for them.
    pub(super) fn warn_of_appends_failed_by_close(&self) {
        let entries = self.next - self.confirmed();
        let LedgerMetadata { log, ledger, .. } = self.writer.metadata();
        // If the writer has failed already, so have its appends. The writer of a log always flushes first.
        if entries > 0 && self.failure.is_none() && log.is_none() {
            tracing::warn!(
                %ledger, entries,
                "ledger closed without its unconfirmed entries, whose appends fail: use `flush_and_close`"
            );
        }
    }

    /// Returns the bytes of the appended entries. Once the writer has failed, only the confirmed ones count.
    pub(super) fn length(&self) -> u64 {
        match self.failure {
            Some(_) => self.writer.confirmed_length(),
            None => {
                let undated_bytes: usize = self.undated.iter().map(Vec::len).sum();
                self.writer.appended_length() + undated_bytes as u64
            }
        }
    }

    /// Returns the protocol's writer.
    pub(crate) const fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(super) const fn last_add_confirmed(&self) -> Option<EntryId> {
        self.writer.last_add_confirmed()
    }

    /// Returns the position of the next append.
    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    /// Returns the position before which everything is confirmed.
    pub(crate) const fn confirmed(&self) -> u64 {
        self.confirmations.position(EntryId::after(self.last_add_confirmed()))
    }

    /// Returns the position before which all appends have succeeded. A settlement may add to the confirmed ones.
    pub(crate) fn known_end(&self) -> u64 {
        for position in self.confirmed()..self.next {
            let is_in_log = matches!(self.outcome(position..position + 1), Some(Ok(())));
            if !is_in_log {
                return position;
            }
        }
        self.next
    }

    pub(super) fn outcome(&self, positions: Range<u64>) -> Option<Result<(), Error>> {
        self.confirmations.outcome(positions)
    }

    /// Returns the ledger's metadata, and its last add confirmed.
    pub(crate) fn readable(&self) -> (VersionedLedger, Option<EntryId>) {
        let ledger = VersionedLedger {
            version: self.writer.version(),
            value: self.writer.metadata().clone(),
        };
        (ledger, self.last_add_confirmed())
    }

    pub(crate) fn ledger(&self) -> LedgerId {
        self.writer.metadata().ledger
    }

    /// Returns why the writer can only close, if so.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failure.clone()
    }

    pub(super) fn closed(&self) -> Option<Result<Option<EntryId>, Error>> {
        self.closed.clone()
    }

    pub(super) fn changed(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }

    pub(crate) fn failed(&self) -> Arc<Notify> {
        Arc::clone(&self.failed)
    }

    pub(super) fn budget(&self) -> InFlightBudget {
        self.in_flight.budget().clone()
    }

    /// Gives an event to the protocol's writer, and carries out the actions that follow.
    pub(crate) fn on_event(&mut self, event: impl FnOnce(&mut Writer)) {
        event(&mut self.writer);
        self.roll_if_refused();
        self.run_actions();
        self.open_all_sessions();
    }

    pub(super) fn warn_of_unread_metadata(&self, error: &Error) {
        let LedgerMetadata { log, ledger, .. } = self.writer.metadata();
        warn_once!(
            self.bookies.connections(), Cause::Error(error.code()),
            log, %ledger, %error, "failed to read metadata, retrying"
        );
    }

    /// Handles the timers that have ended, and chooses bookies for vacant places.
    pub(super) fn on_timer(&mut self, registry_changed: bool) -> NextRun {
        let now = Instant::now();
        self.timers.begin_run(now);
        // Staged entries, which have waited to share a run, are sent now.
        self.writer.flush();

        let must_choose = mem::take(&mut self.must_choose) || registry_changed;
        if must_choose && self.writer.is_choosing() {
            self.choose_bookies();
        }
        self.roll_if_refused();
        self.limit_ledger();

        // The last add confirmed normally travels with the next entry. An idle writer has to send it separately.
        if self.writer.has_unsent_confirmed() {
            let is_idle = self.timers.restart_if_idle(now, self.waiting());
            if is_idle {
                self.writer.on_idle();
            }
        }

        if !self.in_flight.is_empty() {
            self.check_link();
            match self.timers.check_overdue(now) {
                // At the first timeout, the writer rereads the metadata. At the second, it gives up the ledger.
                Some(Overdue::Ledger) => self.writer.on_overdue(),
                Some(Overdue::Appends) => self.give_up(),
                None => {}
            }
        }

        self.run_actions();
        self.open_all_sessions();
        let at = self.timers.end_run(now, self.waiting());
        NextRun { at, needs_bookies: self.writer.is_choosing() }
    }

    /// Carries out the actions of the protocol's writer. They take effect nowhere else.
    fn run_actions(&mut self) {
        while let Some(action) = self.writer.next_action() {
            tracing::trace!(ledger = %self.ledger(), ?action);
            match action {
                WriterAction::Send { run, places } => {
                    self.open_sessions(places.iter());
                    self.queue_run(&run, places);
                }
                WriterAction::SendConfirmed { confirmed, places } => {
                    self.open_sessions(places.iter());
                    self.send_queue.push_confirmed(places, confirmed);
                }
                WriterAction::Confirm(entry) => self.confirm(entry),
                WriterAction::Fail(error) => self.fail(error),
                WriterAction::NeedLedger(why) => self.need_ledger(why.to_string()),
                WriterAction::ChooseBookies => self.choose_soon(),
                WriterAction::ReadMetadata => self.request(MetadataRequest::Read),
                WriterAction::Cas { version, metadata } => {
                    self.warn_of_many_fragments(&metadata);
                    // The same request marks the replicas that may be missing entries.
                    let incomplete = self.writer.incomplete_bookies();
                    self.request(MetadataRequest::Cas(version, Box::new(metadata), incomplete));
                }
                WriterAction::Closed { last } => self.end(Ok(last)),
                WriterAction::NotClosed(error) => self.end(Err(self.error(error))),
            }
        }

        self.timers.schedule(self.waiting());
    }

    /// Confirms all entries up to one: frees their part of the budget, wakes their callers, and records the latency.
    fn confirm(&mut self, up_to: EntryId) {
        // If the next position is 10, and `up_to` is at 7, two records remain unconfirmed: 8 and 9.
        let still_unconfirmed = self.next - self.confirmations.position(up_to) - 1;
        let still_unconfirmed = usize::try_from(still_unconfirmed).unwrap_or(usize::MAX);
        let appended_at = self.in_flight.keep_newest(still_unconfirmed);

        // Confirmed entries that are still queued for a slow bookie become backlog, which has its own budget.
        self.send_queue.confirm(up_to);
        self.bookies.bound_backlog();
        self.confirmations.confirm(up_to);
        let confirmed_at = self.timers.on_confirm();
        if let Some(appended_at) = appended_at {
            self.counts.on_confirm(confirmed_at - appended_at);
            self.metrics().append_seconds.record(confirmed_at - appended_at);
        }

        self.send_group_if_due();
        self.changed.notify_waiters();
        self.roll_if_full();
    }

    /// Fails the writer permanently, and wakes the tasks that wait for it.
    fn fail(&mut self, error: WriteError) {
        if matches!(error, WriteError::Fenced) {
            self.metrics().fenced_writers.increment(1);
        }

        // Prefer a failure that the log's task has stored, because it says why there is no next ledger.
        let error = self.failure.take().unwrap_or_else(|| self.error(error));
        // A failed writer never recovers, so turn a retryable error into `WriterEnded`. The caller needs a new writer.
        let error = match error {
            Error::NotEnoughBookies(why) => Error::WriterEnded { writer: self.target(), why },
            error if error.is_retryable() => {
                Error::WriterEnded { writer: self.target(), why: error.to_string() }
            }
            error => error,
        };

        // Only the writer of a log has a size at which it rolls.
        let is_log = self.log.ledger_bytes.is_some();
        let has_entries_in_doubt = !is_log && !self.in_flight.is_empty();
        let in_doubt = error.clone().with_entries_in_doubt();
        // After the end of the runtime, later calls do not begin at all.
        let is_later_call_in_doubt =
            has_entries_in_doubt && !matches!(error, Error::RuntimeEnded { .. });
        let error = if is_later_call_in_doubt { in_doubt.clone() } else { error };

        self.in_flight.clear();
        if is_log {
            // The log's task determines the outcome of each unconfirmed append.
            self.log.wake.notify_one();
        } else {
            self.confirmations.end(Box::new(move |_| Err(in_doubt.clone())));
        }

        self.send_queue.close_at_confirmed();
        self.failure = Some(error);
        self.changed.notify_waiters();
        self.failed.notify_waiters();
        self.in_flight.budget().close();
    }

    fn end(&mut self, outcome: Result<Option<EntryId>, Error>) {
        self.closed = Some(outcome);
        self.changed.notify_waiters();
    }

    fn request(&mut self, request: MetadataRequest) {
        let sent = self.metadata_requests.try_send(request);
        // Only a full channel is a bug. A closed one means that the receiving task has ended with its runtime.
        assert!(
            !matches!(sent, Err(TrySendError::Full(_))),
            "the writer makes one metadata request at a time"
        );
    }

    /// Defers the choice of bookies to the timers' task. When a bookie fails, thousands of ledgers need a replacement
    /// at the same moment, and the stream's task has to notify all of them first.
    fn choose_soon(&mut self) {
        self.must_choose = true;
        self.timers.wake();
    }

    /// Chooses bookies for the vacant places, as far as there are any.
    fn choose_bookies(&mut self) {
        // A bookie that has refused this ledger may accept it after a restart.
        self.readmit_restarted();
        let registry = self.bookies.connections().registry();
        let metadata = self.writer.metadata();
        let ensemble = &metadata.last_fragment().ensemble;
        let mut candidates = registry.candidates(ensemble);

        // Avoid a bookie that was recently too slow, as long as the other bookies still form an ack quorum.
        let has_ack_quorum = self.writer.is_writable();
        let excluded = self.writer.excluded_bookies();
        candidates.retain(|candidate| {
            let is_avoided = has_ack_quorum && candidate.is_resting;
            !is_avoided && !excluded.contains(&candidate.bookie)
        });

        let mut places = self.writer.vacant_places();
        let mut chosen = BTreeMap::new();
        // Prefer the place's own bookie if it is available again: that changes neither the metadata nor the racks.
        for place in self.writer.vacant_places().iter() {
            let bookie = ensemble[place];
            if candidates.iter().any(|candidate| candidate.bookie == bookie) {
                chosen.insert(place, bookie);
                places.remove(place);
            }
        }

        // The remaining places need other bookies.
        let vacancies = Vacancies { ensemble, sites: &registry.sites(ensemble), places };
        chosen.extend(placement::replacements(
            &candidates,
            Rule::of(metadata),
            &vacancies,
            Purpose::Write,
        ));
        tracing::debug!(ledger = %self.ledger(), ?chosen, "replacement bookies chosen");
        self.writer.on_chosen(&chosen);
    }

    /// Prefetches the parts that the driver shares with callers and streams.
    fn prefetch_parts(&self) {
        self.in_flight.budget().prefetch();
        self.send_queue.prefetch();
        self.confirmations.prefetch();
        Footprint::of(&*self.changed).prefetch();
    }

    fn waiting(&self) -> Waiting {
        Waiting {
            has_unconfirmed: !self.in_flight.is_empty(),
            has_unsent_confirmed: self.writer.has_unsent_confirmed(),
            is_followed: self.followed != Places::default(),
        }
    }

    fn error(&self, error: WriteError) -> Error {
        Error::of_writer(self.target(), error)
    }

    fn metrics(&self) -> &WriterMetrics {
        self.bookies.connections().writer_metrics()
    }

    /// Returns the name of what is written.
    pub(super) fn target(&self) -> String {
        let metadata = self.writer.metadata();
        match &metadata.log {
            Some(log) => format!("log {log}"),
            None => ledger_target(metadata.ledger),
        }
    }
}

impl Drop for WriterDriver {
    fn drop(&mut self) {
        self.warn_of_unconfirmed();

        // Send the entries that are still staged. Undated ones are dropped, because they would need a wait.
        self.writer.flush();
        while let Some(WriterAction::Send { run, places }) = self.writer.next_action() {
            self.send_queue.push(&run, places);
        }

        // Send the final last add confirmed, or readers would not see the last entries until the ledger is recovered.
        if let Some(confirmed) = self.last_add_confirmed()
            && self.writer.has_unsent_confirmed()
        {
            // A place's tenure changes whenever a bookie is assigned to it, which makes the older session stale.
            let has_current_session = |&place: &usize| {
                self.sessions[place].is_some() && self.sessions[place] == self.writer.tenure(place)
            };
            let open_places = (0..self.sessions.len()).filter(has_current_session).collect();
            self.send_queue.push_confirmed(open_places, confirmed);
        }
    }
}

mod append;
mod denials;
mod fragments;
pub(super) mod group;
mod next_ledger;
mod sessions;
mod slow_link;
pub(super) mod status;
#[cfg(test)]
mod tests;
mod undated;
