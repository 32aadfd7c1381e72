//! The open ledgers of a scan: which have lost their writer, and which could not be written.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::roster::Roster;
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};

use crate::ends::OpenLedger;
use crate::failover::Failover;
use crate::writers::Writer;

/// The open ledgers, including the segments of logs. A ledger in recovery is not open.
#[derive(Debug, Default)]
pub struct OpenLedgers(BTreeMap<LedgerId, (OpenLedger, Writer)>);

impl OpenLedgers {
    /// Adds a ledger if it is open.
    pub(crate) fn add(&mut self, metadata: &LedgerMetadata, writer: Writer) {
        if metadata.state == LedgerState::Open
            && let Some(open) = OpenLedger::of(metadata)
        {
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

    /// Returns the writer of a ledger, unless the ledger is not open.
    pub fn writer(&self, ledger: LedgerId) -> Option<Writer> {
        self.0.get(&ledger).map(|(_, writer)| *writer)
    }

    /// Returns the ledgers whose writer is gone.
    pub fn abandoned(&self) -> impl Iterator<Item = LedgerId> {
        self.0.iter().filter(|(_, (_, writer))| writer.is_gone()).map(|(ledger, _)| *ledger)
    }

    /// Returns the ledgers whose writer would have no ack quorum with a roster, even with spare bookies.
    pub(crate) fn unwritable(&self, roster: Roster) -> BTreeSet<LedgerId> {
        let failover = Failover::new(roster);
        let open = self.0.values().map(|(open, _)| open);
        open.filter(|open| !failover.can_write(open)).map(|open| open.id).collect()
    }
}
