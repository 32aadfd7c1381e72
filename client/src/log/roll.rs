//! Ends the current segment of a log from outside its writer.

use inkfast_catalog::CatalogError;
use inkfast_catalog::access::Right;
use inkfast_catalog::logs::{ChangeDetails, ROLLED_SEGMENTS_MAX};
use inkfast_protocol::VersionedLedger;
use inkfast_protocol::log::{VersionedLog, end_last_segment};

use super::Log;
use super::times::LastSegment;
use crate::Error;

impl Log {
    /// Ends the current segment, so that its records can be [trimmed](Self::trim). Returns the position at which
    /// the next segment starts. Requires the permission to write or to delete the log.
    ///
    /// A live writer continues in a new segment, and is not fenced. If no bookie has seen the writer for 10 s, a
    /// bookie recovers the segment. Neither needs writable bookies.
    ///
    /// Fails with [`Error::TimedOut`] after [`Deadlines::recovery`](crate::Deadlines::recovery). The request
    /// then remains in effect.
    pub async fn roll(&self) -> Result<u64, Error> {
        let connections = self.client.connections();
        let deadline = connections.deadlines().recovery;
        let roll = async {
            let outcome = connections.clock().timeout(deadline, self.request_roll()).await;
            outcome.unwrap_or_else(|| {
                let what = format!(
                    "waiting for the segment of log {} to end ({deadline:?}); check `inkfast status`",
                    self.name
                );
                Err(Error::TimedOut { what })
            })
        };
        self.with_permission_hint(&[Right::Delete, Right::Write], self.client.runtime().run(roll))
            .await
    }

    /// Stores a request to end the last segment, and waits until it is no longer pending. Returns the first position of
    /// the segment that is then the last.
    async fn request_roll(&self) -> Result<u64, Error> {
        let catalog = self.client.catalog();
        let mut log = self.metadata().await?;
        let original_id = log.value.id;
        let ledger_to_end = log.value.last().ledger;

        if log.value.is_locked() {
            return Err(Error::Restoring(self.name.to_string()));
        }
        if let Some(cause) = log.value.restored {
            let why = format!("log {} must be taken over first: {}", self.name, cause.describe());
            return Err(Error::Invalid(why));
        }
        if log.value.segments.len() >= ROLLED_SEGMENTS_MAX {
            return Err(Error::LogFull(self.name.to_string()));
        }

        // Any new last ledger fulfills the request, even if a takeover has only replaced an empty segment.
        while log.value.last().ledger == ledger_to_end {
            match catalog.request_roll(&self.name, &log).await {
                // The log has changed since it was read, so the request was not stored.
                Err(CatalogError::Conflict { .. }) => log = self.metadata().await?,
                Err(error) => return Err(error.into()),
                Ok(_) => {
                    let mut is_pending = catalog.subscribe_to_roll(&self.name, &log);
                    while is_pending.next().await? {}
                    log = self.metadata().await?;
                    break;
                }
            }
        }

        // Another id means that the log was deleted and created again meanwhile.
        if log.value.id != original_id {
            return Err(Error::LogDeleted(self.name.to_string()));
        }
        Ok(log.value.last().first)
    }

    /// Appends an empty segment after a closed one with records. Does nothing if the log has changed.
    #[doc(hidden)]
    pub async fn end_closed_segment(
        &self,
        log: &VersionedLog,
        last_ledger: &VersionedLedger,
    ) -> Result<(), Error> {
        let catalog = self.client.catalog();

        // The new segment gets the time of the last record, because times never decrease within a log.
        let mut segment = LastSegment::new(&log.value);
        let recovery_duration = std::time::Duration::ZERO;
        segment.on_closed(Some(last_ledger), recovery_duration);
        let time_ms = segment.written_at_ms(self).await;

        let next_ledger_id = catalog.next_ledger_id().await?;
        if let Some(change) = end_last_segment(log, &last_ledger.value, next_ledger_id, time_ms) {
            // The new ledger copies the ensemble of the last ledger. A drain may change that ensemble meanwhile, so the
            // commit is conditional on the last ledger's version.
            catalog.commit_log(&self.name, &change, &ChangeDetails::based_on(last_ledger)).await?;
        }
        Ok(())
    }
}
