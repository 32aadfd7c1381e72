//! The checks of a finished plan, before anything is written.

use inkfast::Error;
use inkfast_catalog::{Key, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};

use super::Plan;

impl Plan {
    /// Returns the highest ledger id that the plan or a bookie knows.
    pub(in crate::restore) fn highest_ledger(&self) -> u64 {
        let highest =
            self.ledgers.keys().next_back().max(self.inventory.ledgers.keys().next_back());
        highest.copied().map_or(0, LedgerId::get)
    }

    /// Reports each log with positions that no segment has. Fails if two segments have the same position.
    pub(in crate::restore) fn check_segments(&mut self) -> Result<(), Error> {
        for (key, value) in self.snapshot.of_kind(Kind::Log) {
            let (Key::Log(name), log) = (key, LogMetadata::decode(value)?) else { continue };
            for pair in log.segments.windows(2).filter(|_| !log.deleting) {
                let (ledger, room) = (pair[0].ledger, pair[1].first - pair[0].first);
                let count = self.ledgers.get(&ledger).and_then(LedgerMetadata::entry_count);
                if count > Some(room) {
                    return Err(Error::Invalid(format!(
                        "segments {ledger} and {} of log {name} overlap, so the bookies have followed two histories: \
                         stop those that have followed the wrong one, and repeat the command",
                        pair[1].ledger
                    )));
                }
                if count != Some(room) && !pair[1].gap {
                    self.report.gaps.insert(name.clone());
                }
            }
        }
        Ok(())
    }

    /// Lets the plan be written to a metastore that issues no number below `first_number`.
    ///
    /// # Panics
    /// If a writer could continue, an id could be issued again, or a listed ledger would be deleted.
    pub(in crate::restore) fn permit_writing(&mut self, first_number: u64) {
        assert!(self.highest_ledger() < first_number, "a ledger id could be issued again");
        assert!(self.snapshot.revision < first_number, "a revision could be issued again");
        for (id, ledger) in &self.ledgers {
            assert!(ledger.state != LedgerState::Open, "the writer of ledger {id} could continue");
            assert!(
                !self.inventory.can_close || ledger.entry_count().is_some(),
                "the end of ledger {id} was not determined"
            );
        }
        let is_listed = |id| self.ledgers.contains_key(id);
        assert!(
            !self.report.deleted_ledgers.iter().any(is_listed),
            "a listed ledger would be deleted"
        );
        self.may_be_written = true;
    }
}
