//! The checks of a finished plan, and its writing.
//!
//! # Terms
//! - The plan's *snapshot* has the keys of the new catalog, except those of the ledgers in `Plan::ledgers`.
//! - A *holding* is what one bookie stores of one ledger: entries, or a tombstone.
//! - An *undo* brings back what an earlier restore from a backup alone has left out.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::Error;
use inkfast_catalog::{Cookie, Key, Kind, restored};
use inkfast_metastore::state::{RowsMut, StateError};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};
use prost::Message;

use super::Plan;
use crate::metastore_recovery::Request;

impl Plan {
    /// Returns the highest ledger id that the plan or a bookie knows.
    pub(in crate::metastore_recovery) fn highest_ledger(&self) -> u64 {
        let ids = self.ledgers.keys().chain(self.stored.keys());
        ids.max().copied().max(self.deleted_ids.last()).map_or(0, LedgerId::get)
    }

    /// Returns whether the recovery is not a dry run, and risks no loss that the operator has not accepted.
    pub(in crate::metastore_recovery) fn may_proceed(&self, request: &Request) -> bool {
        !request.is_dry_run && (request.accepts_loss || !self.report.risks_loss())
    }

    /// Writes the catalog to the empty state of a new metastore, and fences all earlier writers.
    ///
    /// # Panics
    /// Panics if the plan is that of a dry run, or risks a loss that was not accepted.
    pub fn write(mut self, rows: &mut impl RowsMut) -> Result<(), StateError> {
        assert!(self.may_be_written, "the restore is a dry run, or its loss was not accepted");
        // The holdings take much memory, and are no longer needed.
        self.stored.clear();

        self.add_missing_cookies();
        restored::write(self.snapshot, self.ledgers.into_values(), rows)
    }

    /// Gives a cookie to every bookie that has none, or one without a name. Even a lost bookie needs a cookie, because
    /// its ledgers are repaired only if the cluster knows the bookie.
    fn add_missing_cookies(&mut self) {
        for (bookie, name) in self.bookie_names() {
            let key = Key::Cookie(bookie);
            let needs_cookie = match self.snapshot.get(&key) {
                None => true,
                // Undoing a restore leaves an empty cookie for each bookie that it brings back into the cluster.
                Some(value) if value.is_empty() => true,
                Some(value) => Cookie::decode(&value[..]).is_ok_and(|cookie| !cookie.has_name()),
            };
            if needs_cookie {
                // We do not know when the bookie was formatted.
                let cookie = Cookie { name, formatted_at_ms: 0 };
                self.snapshot.keys.insert(key.into(), cookie.encode_to_vec().into());
            }
        }
    }

    /// Returns every bookie that the catalog mentions or that has responded, with the name in its certificate. A bookie
    /// that has not responded gets [`Cookie::UNKNOWN_NAME`].
    fn bookie_names(&self) -> BTreeMap<BookieId, String> {
        let mut mentioned: BTreeSet<BookieId> =
            self.ledgers.values().flat_map(LedgerMetadata::bookies).collect();
        for kind in [Kind::Cookie, Kind::LastRegistration] {
            mentioned.extend(self.snapshot.of_kind(kind).filter_map(|(key, _)| key.bookie()));
        }

        let mut names = BTreeMap::new();
        for bookie in mentioned {
            names.insert(bookie, Cookie::UNKNOWN_NAME.to_owned());
        }
        // The real name replaces the placeholder wherever we know it.
        for respondent in self.bookies.respondents() {
            names.insert(respondent.peer.id, respondent.peer.name.clone());
        }
        names
    }

    /// Reports each log with positions that no segment has. Fails if two segments have the same position.
    pub(in crate::metastore_recovery) fn check_segments(&mut self) -> Result<(), Error> {
        for (key, value) in self.snapshot.of_kind(Kind::Log) {
            let log = LogMetadata::decode(value)?;
            let Key::Log(name) = key else { continue };
            if log.deleting {
                continue;
            }

            for pair in log.segments.windows(2) {
                let segment = pair[0];
                let next = pair[1];
                let positions_until_next = next.first - segment.first;
                let entry_count =
                    self.ledgers.get(&segment.ledger).and_then(LedgerMetadata::entry_count);

                if entry_count.is_some_and(|count| count > positions_until_next) {
                    return Err(Error::Invalid(format!(
                        "segments {} and {} of log {name} overlap, so the bookies have followed two histories: \
                         stop those that have followed the wrong one, and repeat the command",
                        segment.ledger, next.ledger
                    )));
                }

                // If `next.gap` is set, a writer has skipped the unused positions on purpose.
                let reaches_next = entry_count == Some(positions_until_next);
                if !reaches_next && !next.gap {
                    self.report.gaps.insert(name.clone());
                }
            }
        }
        Ok(())
    }

    /// If the recovery may proceed, checks that the plan is safe, and allows `write`. `first_number` is the lowest id
    /// and revision that the new metastore issues.
    ///
    /// # Panics
    /// If a writer could continue, an id could be issued again, or a ledger is both kept and reported as deleted.
    pub(in crate::metastore_recovery) fn permit_writing(
        &mut self,
        request: &Request,
        first_number: u64,
    ) {
        if !self.may_proceed(request) {
            return;
        }

        assert!(self.highest_ledger() < first_number, "a ledger id could be issued again");
        assert!(self.snapshot.revision < first_number, "a revision could be issued again");
        for (id, ledger) in &self.ledgers {
            assert!(ledger.entry_count().is_some(), "the end of ledger {id} was not determined");
        }
        for deleted in &self.report.deleted_ledgers {
            assert!(!self.ledgers.contains_key(deleted), "a listed ledger would be deleted");
        }

        self.may_be_written = true;
    }
}
