//! What a restore from an archive needs beyond the methods of a log. The crate `inkfast-archive` has the procedure.

use bytes::Bytes;
use inkfast_catalog::Key;
use inkfast_catalog::backup::SavedLog;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_catalog::settings::{PlannedEnd, StoredOrigin};
use inkfast_metastore::Condition;
use inkfast_protocol::log::{
    self, LedgerChange, LogMetadata, LogTransaction, Restoring, VersionedLog, check_new_name,
    replaced_name,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{LedgerId, LedgerState};

use super::next_ledger::prepare_ledger;
use super::take_over::Request;
use super::{Log, LogWriter};
use crate::Error;
use crate::client::PreparedLedger;

#[doc(hidden)]
impl Log {
    /// Tries once to create the log at a position, with a restore state, an origin, the handle's options and saved settings.
    /// Returns whether that is known to have succeeded. Requires an admin.
    ///
    /// With `replaced`, the same transaction gives that version of the log [another name](replaced_name), begins its
    /// deletion, and pauses retention. So the name is never free.
    pub async fn create_for_restore(
        &self,
        (first, state): (u64, Restoring),
        origin: StoredOrigin,
        saved: Option<&SavedLog>,
        replaced: Option<&VersionedLog>,
    ) -> Result<bool, Error> {
        if replaced.is_none() {
            check_new_name(&self.name).map_err(Error::Invalid)?;
        }
        let options = self.options;

        // A log needs a segment, so it starts with an empty, closed ledger. That ledger's id is also the log's id.
        let PreparedLedger { mut metadata, unwritable } =
            prepare_ledger(self, &options, None).await?;
        metadata.state = LedgerState::Closed { last: None, length: 0 };

        // These are as many of the saved settings, such as cursors, as fit into the transaction.
        let settings = saved.map(|saved| saved.first_keys(metadata.ledger)).unwrap_or_default();
        let is_replication_set = saved
            .and_then(|saved| saved.options.as_ref())
            .is_some_and(|stored| stored.is_replication_set);
        let mut details = ChangeDetails {
            unwritable,
            settings,
            options: Some(options.to_stored(self, is_replication_set)),
            origin: Some(origin),
            ..ChangeDetails::default()
        };
        if let Some(replaced) = replaced {
            let key = Key::Log(replaced_name(metadata.ledger));
            let deleting = LogMetadata { deleting: true, ..replaced.value.clone() };
            details.premise = Some(Condition::Absent { key: key.to_string() });
            details.settings.push((key, deleting.encode()?.into()));
            details.settings.push((Key::RetentionPaused, Bytes::new()));
        }

        // Without a version, the transaction wins only if the log does not exist.
        let change = LogTransaction {
            version: replaced.map(|replaced| replaced.version),
            log: Some(LogMetadata::to_restore(&metadata, first, state)),
            ledgers: vec![LedgerChange::Create(metadata)],
        };
        let outcome = self.client.catalog().commit_log(&self.name, &change, &details).await?;
        Ok(matches!(outcome, CasOutcome::Won(_)))
    }

    /// Returns how the log with this id is to end, if it is an unfinished replacement.
    pub async fn planned_end(&self, id: LedgerId) -> Result<Option<PlannedEnd>, Error> {
        let origin = self.client.catalog().origin(&self.name, id).await?;
        Ok(origin.and_then(|origin| origin.planned_end))
    }

    /// Finishes the deletion of the log that the log with this id has replaced, if there is one.
    pub async fn delete_replaced(&self, replacement: LedgerId) -> Result<(), Error> {
        let name = replaced_name(replacement);
        match self.client.catalog().log(&name).await? {
            Some(replaced) if replaced.value.deleting => {
                self.client.log(&name).finish_deletion(replaced.value.id).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the position at which the log continues after its last gap, even if no writer has left that gap yet.
    /// Returns `None` if the log has no gap.
    pub async fn gap_end(&self) -> Result<Option<u64>, Error> {
        let log = self.metadata().await?.value;
        if log.restoring.is_some() {
            return Err(Error::Restoring(self.name.to_string()));
        }
        let last = self.client.catalog().existing_ledger(log.last().ledger).await?;
        match last.as_ref().map(|last| &last.value) {
            Some(last) if log.restored.is_some() && last.entry_count().is_none() => {
                Err(Error::Invalid(format!(
                    "the gap of log {} is not known until its last segment is closed: run `inkfast ledger recover {}`",
                    self.name, last.ledger
                )))
            }
            // A takeover may have replaced an empty last segment since the log was read.
            None if self.metadata().await?.value != log => Box::pin(self.gap_end()).await,
            last => Ok(log.gap_end(last)),
        }
    }

    /// Takes over a log that is locked and has this epoch. Requires an admin.
    pub async fn take_over_for_restore(&self, epoch: LedgerId) -> Result<LogWriter, Error> {
        Request::default().run_as(self.clone(), log::TakeOver::for_restore(epoch)).await
    }
}

#[doc(hidden)]
impl LogWriter {
    /// Returns the position after the last record that is confirmed, also after a failure. Sends no request.
    pub fn confirmed_end(&self) -> u64 {
        self.writer.driver().lock().known_end()
    }
}
