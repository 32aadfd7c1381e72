//! Ends a writer whose client is blocked, or has lost its permission.

use inkfast_catalog::access::{Right, Subject};
use inkfast_protocol::Refusal;
use inkfast_protocol::writer::WriteError;
use tokio::time::{Duration, sleep};

use super::WriterDriver;
use crate::Error;

/// How long a bookie gets to update its ACLs after a denial that the metastore has not confirmed.
const UPDATE_DELAY: Duration = Duration::from_millis(100);

impl WriterDriver {
    /// Fails the writer with a denial. An owner that supplies successors then settles the unconfirmed entries.
    pub(crate) fn deny(&mut self, error: Error) {
        self.writer.detach();
        self.abandon(error);
    }

    /// Handles the denial of a metadata request. `may_be_changed` means that an earlier change has an unknown
    /// outcome.
    pub(in crate::ledger::write) fn on_metastore_denial(
        &mut self,
        why: String,
        may_be_changed: bool,
    ) {
        let error = Error::PermissionDenied(why);
        self.deny(error.clone());
        self.on_event(|writer| writer.on_metastore_error(error.to_string()));
        // If a close has failed, report the denial as its cause, unless the close may have taken effect.
        if let Some(Err(_)) = self.closed() {
            let error = if may_be_changed { self.error(WriteError::CloseUnknown) } else { error };
            self.end(Err(error));
        }
    }

    /// Handles a bookie's denial. The protocol's writer would replace the bookie, so it is told nothing unless the
    /// metastore disagrees with the bookie. Then `on_failure` gets the refusal.
    pub(super) fn on_bookie_denial(
        &self,
        refusal: Refusal,
        on_failure: impl FnOnce(&mut Self, Refusal) + Send + 'static,
    ) {
        let connections = self.bookies.connections().clone();
        let driver = self.this.clone();
        let subject = Subject::of(self.writer.metadata());
        self.bookies.connections().runtime().spawn(async move {
            let permission = connections.confirm_denial(&[Right::Write], &subject).await;
            if permission.is_ok() {
                // The metastore has not confirmed the denial, so give the bookie time to update its ACLs.
                sleep(UPDATE_DELAY).await;
            }

            // The writer may have been dropped meanwhile.
            let Some(driver) = driver.upgrade() else { return };
            match permission {
                Ok(()) => on_failure(&mut driver.lock(), refusal),
                Err(error) => driver.lock().deny(error),
            }
        });
    }
}
