//! How a writer continues in a successor: the next ledger, which its owner supplies.
//!
//! The owner closes the ledger and creates the next one in one transaction. That may be applied as soon as it is
//! sent, so the last entry is fixed first: from then on, no entries are sent and acknowledgements are ignored.

use std::collections::BTreeMap;
use std::mem;

use super::{Phase, PlaceState, WriteError, Writer};
use crate::{LedgerMetadata, Refusal, Run, Tenure, VersionedLedger};

impl Writer {
    /// Makes the writer ask for a successor when its ledger cannot be written, instead of failing its appends.
    #[must_use]
    pub const fn with_successors(mut self) -> Self {
        self.has_successors = true;
        self
    }

    /// Stops writing to the ledger at the last add confirmed. Returns the metadata to close it with and the
    /// expected version, or `None` if the writer has failed or is closed.
    ///
    /// Appends are still accepted. They wait for [`continue_in`](Self::continue_in), with all other
    /// unconfirmed entries.
    pub fn detach(&mut self) -> Option<VersionedLedger> {
        if !matches!(self.phase, Phase::Writing | Phase::Detached) {
            return None;
        }
        self.phase = Phase::Detached;
        let closed = LedgerMetadata { state: self.end_state(), ..self.metadata.clone() };
        Some(VersionedLedger { version: self.version, value: closed })
    }

    /// Returns whether appends wait for the next ledger.
    pub const fn is_detached(&self) -> bool {
        matches!(self.phase, Phase::Detached)
    }

    /// Fails the appends that are waiting for the next ledger. Call this if no next ledger can be created.
    pub fn abandon(&mut self, error: WriteError) {
        if self.phase == Phase::Detached {
            self.end_appends(error);
        }
    }

    /// Continues in a new ledger after the previous one is closed. Resends all unconfirmed entries in order,
    /// renumbered from 0.
    ///
    /// The caller must discard responses to earlier metastore requests.
    ///
    /// `failed` maps the places whose bookies are not writable to the reasons. Replacements are requested immediately.
    pub fn continue_in(
        &mut self,
        failed: &BTreeMap<usize, Refusal>,
        VersionedLedger { version, value: metadata }: VersionedLedger,
    ) {
        if self.phase != Phase::Detached {
            return;
        }
        // Start with a tenure above all earlier ones, so that late acknowledgements for the previous ledger are
        // ignored.
        let highest = self.places.iter().map(|place| place.tenure.0).max();
        let tenure = Tenure(highest.map_or(0, |highest| highest + 1));
        self.flush();
        let unconfirmed = self.unconfirmed();
        let actions = mem::take(&mut self.actions);
        let places = PlaceState::of_ensemble(&metadata, tenure, failed);
        let written_at_ms = self.written_at_ms.max(metadata.created_at_ms);
        let hold_after = self.hold_after;
        *self = Self {
            actions,
            written_at_ms,
            hold_after,
            has_successors: self.has_successors,
            ..Self::with_places(places, version, metadata)
        };
        self.choose();
        for entry in unconfirmed.iter().flat_map(Run::entries) {
            let appended = self.stage(&entry.payload(), entry.header().written_at_ms);
            assert!(appended.is_ok(), "the entry was accepted before");
        }
        self.flush();
    }
}
