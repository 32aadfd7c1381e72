//! Decides whether a read tries again after an error.

use inkfast_wire::Backoff;
use tokio::time::Instant;

use super::LedgerReader;
use crate::Error;
use crate::warnings::{Cause, warn_once};

/// The backoff after a read has failed for a temporary reason.
const READ_BACKOFF: Backoff = Backoff::from_millis(100, 100);

/// The retries of one read. They continue as long as appends would be retried.
pub(super) struct Retries<'a> {
    reader: &'a LedgerReader,
    /// When the first try failed. That try may have waited behind other reads for any time.
    failed_at: Option<Instant>,
    backoff: Backoff,
}

impl<'a> Retries<'a> {
    /// Begins to count. A read that has made progress begins again.
    pub(super) fn new(reader: &'a LedgerReader) -> Self {
        Self { reader, failed_at: None, backoff: READ_BACKOFF }
    }

    /// Waits for the next try, or returns the error if there is none.
    pub(super) async fn after(&mut self, error: Error) -> Result<(), Error> {
        let reader = self.reader;
        if !error.is_temporary() {
            return Err(error);
        }

        // Even a reader without patience tries twice, because it may have used connections that were lost.
        let Some(first_failed_at) = self.failed_at else {
            self.failed_at = Some(Instant::now());
            return Ok(());
        };
        if reader.connections.clock().has_passed(first_failed_at, reader.patience) {
            return Err(error);
        }

        let cause = Cause::Error(error.code());
        warn_once!(reader.connections, cause, log = reader.log_name(), ledger = %reader.id(), %error, "read failed, retrying");
        self.backoff.wait().await;
        Ok(())
    }
}
