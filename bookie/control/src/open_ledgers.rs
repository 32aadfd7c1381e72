//! The open ledgers of a scan, and which of them have lost their writer.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};

use crate::ends::OpenLedger;
use crate::writers::Writer;

/// The ledgers that are not closed, including the segments of logs. One in recovery counts as abandoned.
#[derive(Debug, Default)]
pub struct OpenLedgers(BTreeMap<LedgerId, (OpenLedger, Writer)>);

impl OpenLedgers {
    /// Adds a ledger unless it is closed, with the bookies that have reported it to be in limbo.
    pub(crate) fn add(
        &mut self,
        metadata: &LedgerMetadata,
        writer: Writer,
        in_limbo: &BTreeSet<BookieId>,
    ) {
        if let Some(mut open) = OpenLedger::of(metadata) {
            open.in_limbo.clone_from(in_limbo);
            self.0.insert(metadata.ledger, (open, writer));
        }
    }

    pub(crate) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    /// Returns the number of open ledgers.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the writer of a ledger, unless the ledger is closed.
    pub fn writer(&self, ledger: LedgerId) -> Option<Writer> {
        self.0.get(&ledger).map(|(_, writer)| *writer)
    }

    /// Returns the ledgers whose writer is gone.
    pub fn abandoned(&self) -> impl Iterator<Item = LedgerId> {
        self.0.iter().filter(|(_, (_, writer))| writer.is_gone()).map(|(ledger, _)| *ledger)
    }

    /// Returns the ledgers with their writers, in the order of their ids.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &(OpenLedger, Writer)> {
        self.0.values()
    }
}
