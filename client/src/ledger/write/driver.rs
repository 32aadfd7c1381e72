//! Drives the protocol's writer: passes its entries to the add sessions, its requests to the metastore, and its
//! confirmations to the callers.
//!
//! This file has the loop: [`WriterDriver::on_event`] and [`WriterDriver::on_timer`] give the state machine its input,
//! and `run_actions` carries out what follows. Each part of the driver has a file of its own.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::messages::SegmentLabel;

use inkfast_protocol::writer::{WriteError, Writer, WriterAction};
use inkfast_protocol::{
    BookieId, EntryId, LedgerId, LedgerMetadata, MetadataVersion, VersionedLedger,
};
use inkfast_wire::sync::Mutex;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use self::appends::Appends;
use self::ending::Ending;
use self::group::Group;
use self::replacements::{Replacements, failed_places};
use self::sessions::Sessions;
use self::spreading::Spreading;
use self::status::Counts;
use self::succession::Succession;
use self::undated::Undated;
use super::confirmations::Confirmations;
use super::timers::{Overdue, Timers, Waiting};
use crate::Error;
use crate::bookies::Bookies;
use crate::error::ledger_target;
use crate::metrics::WriterMetrics;
use crate::warnings::{Cause, warn_once};

/// The state of one open writer. It is used under its lock, by callers, add streams and the
/// writer's own tasks. The lock is never held across an `await`.
pub(crate) struct WriterDriver {
    writer: Writer,
    appends: Appends,
    group: Option<Group>,
    undated: Undated,
    sessions: Sessions,
    replacements: Replacements,
    spreading: Spreading,
    ending: Ending,
    /// This is `None` if the writer ends with its ledger.
    succession: Option<Succession>,
    timers: Timers,
    counts: Counts,
    bookies: Bookies,
    metadata_requests: mpsc::Sender<MetadataRequest>,
    this: Weak<Mutex<Self>>,
}

/// A ledger that was just created, for its writer.
pub(crate) struct NewLedger {
    pub(crate) created: VersionedLedger,
    /// The bookies that were down or read-only when the ledger was prepared.
    pub(crate) unwritable: Vec<UnwritableBookie>,
    /// What the ledger's owner adds to the label that the bookies store.
    pub(crate) label: Option<SegmentLabel>,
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
    /// Whether a bookie may come for a vacant place, or one that entries wait for may turn out to be silent.
    pub(super) needs_bookies: bool,
}

impl WriterDriver {
    /// Makes the driver of a ledger that was just created.
    pub(super) fn new(
        bookies: &Bookies,
        NewLedger { created, unwritable, label }: NewLedger,
        confirmations: Confirmations,
        succession: Option<Succession>,
        timers: Timers,
        metadata_requests: mpsc::Sender<MetadataRequest>,
    ) -> Arc<Mutex<Self>> {
        let VersionedLedger { version, value: metadata } = created;
        let sessions = Sessions::new(bookies, metadata.replication, label);
        let failed = failed_places(bookies, &metadata, &unwritable);
        let writer = Writer::new(&failed, version, metadata);
        Arc::new_cyclic(|this| {
            Mutex::new(Self {
                writer: if succession.is_some() { writer.with_successors() } else { writer },
                appends: Appends::new(confirmations, bookies.in_flight_budget()),
                group: None,
                undated: Undated::default(),
                sessions,
                replacements: Replacements::default(),
                spreading: Spreading::default(),
                ending: Ending::default(),
                succession,
                timers,
                counts: Counts::default(),
                bookies: bookies.clone(),
                metadata_requests,
                this: this.clone(),
            })
        })
    }

    /// Connects to the bookies, and has others chosen for those that are down or read-only.
    pub(super) fn start(&mut self) {
        self.review_placement_later();
        self.run_actions();
        self.open_all_sessions();
    }

    /// Returns the protocol's writer.
    pub(crate) const fn writer(&self) -> &Writer {
        &self.writer
    }

    pub(super) const fn last_add_confirmed(&self) -> Option<EntryId> {
        self.writer.last_add_confirmed()
    }

    /// Returns the ledger's metadata as the writer knows it.
    pub(crate) fn metadata(&self) -> VersionedLedger {
        VersionedLedger { version: self.writer.version(), value: self.writer.metadata().clone() }
    }

    /// Returns the ledger's metadata, and its last add confirmed.
    pub(crate) fn readable(&self) -> (VersionedLedger, Option<EntryId>) {
        (self.metadata(), self.last_add_confirmed())
    }

    pub(crate) fn ledger(&self) -> LedgerId {
        self.writer.metadata().ledger
    }

    /// Gives an event to the protocol's writer, and carries out the actions that follow.
    pub(crate) fn on_event(&mut self, event: impl FnOnce(&mut Writer)) {
        event(&mut self.writer);
        self.request_successor_if_refused();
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

        self.choose_if_due(registry_changed);
        self.review_placement_if_due(now);
        self.request_successor_if_refused();
        self.hold_back_excess();

        // The last add confirmed normally travels with the next batch. An idle writer has to send it separately.
        if self.writer.has_unsent_confirmed() {
            let is_idle = self.timers.restart_if_idle(now, self.waiting());
            if is_idle {
                self.writer.on_idle();
            }
        }

        if !self.appends.are_confirmed() {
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
        let waiting = self.waiting();
        let at =
            self.timers.end_run(now, waiting).into_iter().chain(self.spreading.review_at()).min();
        NextRun { at, needs_bookies: self.writer.is_choosing() || waiting.has_unconfirmed }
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
                WriterAction::SendConfirmed { places, .. } => {
                    self.open_sessions(places.iter());
                    self.sessions.queue().announce_confirmed(places);
                }
                WriterAction::Confirm(entry) => self.confirm(entry),
                WriterAction::Fail(error) => self.fail(error),
                WriterAction::NeedLedger(why) => self.need_successor(why.to_string()),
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

    fn request(&mut self, request: MetadataRequest) {
        let sent = self.metadata_requests.try_send(request);
        // Only a full channel is a bug. A closed one means that the receiving task has ended with its runtime.
        assert!(
            !matches!(sent, Err(TrySendError::Full(_))),
            "the writer makes one metadata request at a time"
        );
    }

    /// Prefetches the parts that the driver shares with callers and streams.
    fn prefetch_parts(&self) {
        self.appends.prefetch();
        self.sessions.queue().prefetch();
        self.ending.prefetch();
    }

    fn waiting(&self) -> Waiting {
        Waiting {
            has_unconfirmed: !self.appends.are_confirmed(),
            has_unsent_confirmed: self.writer.has_unsent_confirmed(),
            is_followed: self.sessions.is_followed(),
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
        // The queue then closes, and sends the last add confirmed behind them.
        self.writer.flush();
        while let Some(WriterAction::Send { run, places }) = self.writer.next_action() {
            self.sessions.queue().push(&run, places);
        }
    }
}

mod appends;
mod denials;
mod ending;
mod fragments;
pub(super) mod group;
mod replacements;
mod sessions;
mod slow_link;
mod spreading;
pub(super) mod status;
pub(super) mod succession;
#[cfg(test)]
mod tests;
mod undated;
