//! How a writer ends: it fails, is closed, or is abandoned.

use std::sync::Arc;

use inkfast_protocol::EntryId;
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::WriteError;
use tokio::sync::Notify;

use super::WriterDriver;
use crate::Error;

/// Whether the writer has ended, and who waits for that.
#[derive(Default)]
pub(super) struct Ending {
    /// Why the writer can only close.
    failure: Option<Error>,
    /// How the close ended.
    closed: Option<Result<Option<EntryId>, Error>>,
    /// Whether the warning that the writer is abandoned with unconfirmed records was logged.
    has_warned: bool,
    /// This is notified when an entry is confirmed, and when the writer fails or is closed.
    changed: Arc<Notify>,
    /// This is notified when the writer fails.
    failed: Arc<Notify>,
}

impl Ending {
    pub(super) const fn has_failed(&self) -> bool {
        self.failure.is_some()
    }

    /// Wakes the callers that wait for a confirmation or an outcome.
    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }

    pub(super) fn prefetch(&self) {
        Footprint::of(&*self.changed).prefetch();
    }
}

impl WriterDriver {
    /// Adds to the reason of the failure why the outcome of the entries is not known.
    pub(crate) fn note_unsettled(&mut self, error: &Error) {
        if let Some(Error::WriterEnded { why, .. }) = &mut self.ending.failure {
            why.push_str("; the outcome of the last records is unknown: ");
            why.push_str(&error.to_string());
        }
    }

    /// Begins to close the ledger. [`closed`](Self::closed) returns the outcome once there is one.
    pub(in crate::ledger::write) fn close(&mut self) {
        // If an earlier close has failed with a retryable error, continue that close.
        if let Some(Err(error)) = &self.ending.closed
            && error.is_retryable()
        {
            self.ending.closed = None;
            self.writer.resume_close();
        } else {
            self.writer.close();
        }
        self.run_actions();
    }

    /// Warns if a close is about to fail appends, because its caller gets no error for them.
    pub(in crate::ledger::write) fn warn_of_appends_failed_by_close(&self) {
        let entries = self.next() - self.confirmed();
        // If the writer has failed already, so have its appends. An owner that supplies successors flushes first.
        if entries > 0 && self.ending.failure.is_none() && self.succession.is_none() {
            let ledger = self.ledger();
            tracing::warn!(
                %ledger, entries,
                "ledger closed without its unconfirmed entries, whose appends fail: `close` waits for them"
            );
        }
    }

    /// Fails the writer permanently, and wakes the tasks that wait for it.
    pub(super) fn fail(&mut self, error: WriteError) {
        if matches!(error, WriteError::Fenced) {
            self.metrics().fenced_writers.increment(1);
        }

        // Prefer a failure that `abandon` has stored, because it says why there is no successor.
        let error = self.ending.failure.take().unwrap_or_else(|| self.error(error));
        // A failed writer never recovers, so turn a retryable error into `WriterEnded`. The caller needs a new writer.
        let error = match error {
            Error::NotEnoughBookies(why) => Error::WriterEnded { writer: self.target(), why },
            error if error.is_retryable() => {
                Error::WriterEnded { writer: self.target(), why: error.to_string() }
            }
            error => error,
        };

        let has_entries_in_doubt = self.succession.is_none() && !self.appends.are_confirmed();
        let in_doubt = error.clone().with_entries_in_doubt();
        // After the end of the runtime, later calls do not begin at all.
        let is_later_call_in_doubt =
            has_entries_in_doubt && !matches!(error, Error::RuntimeEnded { .. });
        let error = if is_later_call_in_doubt { in_doubt.clone() } else { error };

        if let Some(succession) = &self.succession {
            // The owner determines the outcome of each unconfirmed append.
            succession.wake_owner();
        } else {
            self.appends.end(Box::new(move |_| Err(in_doubt.clone())));
        }

        self.sessions.queue().close_at_confirmed();
        self.ending.failure = Some(error);
        self.ending.changed.notify_waiters();
        self.ending.failed.notify_waiters();
        self.appends.release_budget();
    }

    pub(super) fn end(&mut self, outcome: Result<Option<EntryId>, Error>) {
        self.ending.closed = Some(outcome);
        self.ending.changed.notify_waiters();
    }

    /// Fails the appends that wait for a successor, because there will be none.
    pub(crate) fn abandon(&mut self, error: Error) {
        if self.writer.is_detached() {
            self.ending.failure = Some(error);
            self.on_event(|writer| writer.abandon(WriteError::Closed));
        }
    }

    /// Fails the writer, because the runtime of its tasks has ended. The bookies may have its entries all the same.
    pub(in crate::ledger::write) fn end_with_runtime(&mut self) {
        self.warn_of_unconfirmed();
        self.writer.detach();
        self.abandon(Error::RuntimeEnded { begun: false });
        self.appends.end_as_dropped();
        self.ending.changed.notify_waiters();
    }

    /// Warns, once, that the writer is abandoned while some of its records have no outcome.
    pub(crate) fn warn_of_unconfirmed(&mut self) {
        let unconfirmed = self.confirmed()..self.next();
        let has_pending = self.outcome(unconfirmed.clone()).is_none();
        if has_pending && !self.ending.has_warned {
            self.ending.has_warned = true;
            let log = &self.writer.metadata().log;
            let ledger = self.ledger();
            let records = unconfirmed.end - unconfirmed.start;
            tracing::warn!(
                log, %ledger, records,
                "writer abandoned with unconfirmed records, which may be lost: close it first"
            );
        }
    }

    /// Returns why the writer can only close, if so.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.ending.failure.clone()
    }

    pub(in crate::ledger::write) fn closed(&self) -> Option<Result<Option<EntryId>, Error>> {
        self.ending.closed.clone()
    }

    pub(in crate::ledger::write) fn changed(&self) -> Arc<Notify> {
        Arc::clone(&self.ending.changed)
    }

    pub(crate) fn failed(&self) -> Arc<Notify> {
        Arc::clone(&self.ending.failed)
    }
}
