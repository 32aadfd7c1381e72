//! What a restore from an archive needs beyond the methods of a log. The crate `inkfast-archive` has the procedure.

use inkfast_catalog::backup::SavedLog;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_protocol::log::{
    self, LedgerChange, LogMetadata, LogTransaction, Restoring, check_new_name,
};
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{LedgerId, LedgerState};

use super::next_ledger::prepare_ledger;
use super::take_over::Request;
use super::{Log, LogWriter, Origin};
use crate::Error;
use crate::client::PreparedLedger;

#[doc(hidden)]
impl Log {
    /// Tries once to create the log at a position, with a restore state, an origin, the handle's options and saved settings.
    /// Returns whether that is known to have succeeded. Requires an admin.
    pub async fn create_for_restore(
        &self,
        first: u64,
        state: Restoring,
        origin: &Origin,
        saved: Option<&SavedLog>,
    ) -> Result<bool, Error> {
        check_new_name(&self.name).map_err(Error::Invalid)?;
        let options = self.options.unwrap_or_default();

        // A log needs a segment, so it starts with an empty, closed ledger. That ledger's id is also the log's id.
        let PreparedLedger { mut metadata, unwritable } =
            prepare_ledger(self, &options, None).await?;
        metadata.state = LedgerState::Closed { last: None, length: 0 };

        // These are as many of the saved settings, such as cursors, as fit into the transaction.
        let settings = saved.map(|saved| saved.first_keys(metadata.ledger)).unwrap_or_default();
        let is_replication_set = saved
            .and_then(|saved| saved.options.as_ref())
            .is_some_and(|stored| stored.is_replication_set);

        let log = Some(LogMetadata::to_restore(&metadata, first, state));
        // Without a version, the transaction wins only if the log does not exist.
        let change =
            LogTransaction { version: None, log, ledgers: vec![LedgerChange::Create(metadata)] };
        let details = ChangeDetails {
            unwritable,
            settings,
            options: Some(options.to_stored(self, is_replication_set)),
            origin: Some(origin.to_stored(&self.name)),
            ..ChangeDetails::default()
        };

        let outcome = self.client.catalog().commit_log(&self.name, &change, &details).await?;
        Ok(matches!(outcome, CasOutcome::Won(_)))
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
