//! Warns of a ledger that approaches its limit of fragments.

use inkfast_protocol::metadata::FRAGMENTS_MAX;
use inkfast_protocol::{LedgerMetadata, LedgerState};

use super::WriterDriver;
use crate::warnings::{Cause, warn_once};

/// From this many fragments on, the writer warns. Even with the largest ensemble, the metadata is then still within its
/// size limit.
const WARNING_FRAGMENTS: usize = FRAGMENTS_MAX / 2;

impl WriterDriver {
    /// Warns if the metadata that the writer is about to store is that of an open ledger with many fragments.
    pub(super) fn warn_of_many_fragments(&self, metadata: &LedgerMetadata) {
        let LedgerMetadata { log, ledger, state, .. } = metadata;
        let fragments = metadata.fragments.len();
        if *state != LedgerState::Open || fragments < WARNING_FRAGMENTS {
            return;
        }
        let advice =
            if log.is_some() { "roll its log" } else { "close it, and continue in a new ledger" };
        warn_once!(
            self.bookies.connections(), Cause::ManyFragments(*ledger),
            log, %ledger, fragments, limit = FRAGMENTS_MAX,
            "ledger has many fragments, and cannot replace a failed bookie at the limit: {advice}"
        );
    }
}
