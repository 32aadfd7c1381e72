//! The checks of a finished plan, and its writing.

use std::collections::BTreeMap;

use inkfast::Error;
use inkfast_catalog::{Cookie, Key, Kind, restored};
use inkfast_metastore::state::{RowsMut, StateError};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};
use prost::Message;

use super::Plan;
use crate::recovery::Request;

impl Plan {
    /// Returns the highest ledger id that the plan or a bookie knows.
    pub(in crate::recovery) fn highest_ledger(&self) -> u64 {
        let ids = self.ledgers.keys().chain(self.stored.keys());
        ids.max().copied().map_or(0, LedgerId::get)
    }

    /// Returns whether the recovery is no dry run, and risks no loss that the operator has not accepted.
    pub(in crate::recovery) fn may_proceed(&self, request: &Request) -> bool {
        !request.is_dry_run && (request.accepts_loss || !self.report.risks_loss())
    }

    /// Writes the catalog to the empty state of a new metastore, and fences all earlier writers.
    ///
    /// # Panics
    /// Panics if the plan is that of a dry run, or risks a loss that was not accepted.
    pub fn write(self, rows: &mut impl RowsMut) -> Result<(), StateError> {
        assert!(self.may_be_written, "the restore is a dry run, or its loss was not accepted");
        let Self { mut snapshot, ledgers, bookies, stored, .. } = self;
        drop(stored);
        // Every bookie that the catalog mentions gets a cookie, even a lost one. Its ledgers are repaired only if the
        // cluster knows the bookie.
        let kinds = [Kind::Cookie, Kind::LastRegistration].into_iter();
        let known = kinds.flat_map(|it| snapshot.of_kind(it)).filter_map(|it| it.0.bookie());
        let named = ledgers.values().flat_map(LedgerMetadata::bookies).chain(known);
        let mut names: BTreeMap<_, _> = named.map(|id| (id, Cookie::UNKNOWN_NAME)).collect();
        names.extend(bookies.respondents().map(|(it, _)| (it.id, &*it.name)));
        for (bookie, name) in names {
            let known = snapshot.keys.entry(Key::Cookie(bookie).into()).or_default();
            if known.is_empty() || Cookie::decode(&known[..]).is_ok_and(|it| !it.has_name()) {
                *known =
                    Cookie { name: name.to_owned(), formatted_at_ms: 0 }.encode_to_vec().into();
            }
        }
        restored::write(snapshot, ledgers.into_values(), rows)
    }

    /// Reports each log with positions that no segment has. Fails if two segments have the same position.
    pub(in crate::recovery) fn check_segments(&mut self) -> Result<(), Error> {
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

    /// Lets the plan be written to a metastore that issues no number below `first_number`, if it may proceed.
    ///
    /// # Panics
    /// If a writer could continue, an id could be issued again, or a listed ledger would be deleted.
    pub(in crate::recovery) fn permit_writing(&mut self, request: &Request, first_number: u64) {
        if !self.may_proceed(request) {
            return;
        }
        assert!(self.highest_ledger() < first_number, "a ledger id could be issued again");
        assert!(self.snapshot.revision < first_number, "a revision could be issued again");
        for (id, ledger) in &self.ledgers {
            assert!(ledger.state != LedgerState::Open, "the writer of ledger {id} could continue");
            assert!(
                !self.bookies.can_close || ledger.entry_count().is_some(),
                "the end of ledger {id} was not determined"
            );
        }
        let is_listed = self.report.deleted_ledgers.iter().any(|id| self.ledgers.contains_key(id));
        assert!(!is_listed, "a listed ledger would be deleted");
        self.may_be_written = true;
    }
}
