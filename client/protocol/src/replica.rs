//! The replica of a ledger on one bookie, and how to verify that it is complete.
//!
//! An entry is confirmed by an ack quorum, so the other bookies of its write set may never receive it. A
//! replica therefore counts as complete only if one of the following holds:
//! * The bookie has checked a closed ledger against its index, and recorded the result in the metastore
//!   after the last change to the ledger's metadata. See [`is_verified`].
//! * The [`Progress`] that the bookie reports reaches [`LedgerMetadata::confirmed_end_max`].

use std::collections::BTreeMap;

use crate::{
    BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState, MetadataVersion, Places, Replication,
    VersionedLedger,
};

/// The entries of a ledger that one bookie should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The ledger.
    pub ledger: LedgerId,
    /// The ledger's quorums.
    pub replication: Replication,
    /// The fragments whose ensemble includes the bookie, in ascending order.
    pub spans: Vec<Span>,
}

/// A bookie's share of a fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The fragment's first entry.
    pub first: EntryId,
    /// The exclusive end of the fragment, or [`EntryId::MAX`] while the fragment can still grow.
    pub end: EntryId,
    /// The bookie's place in the ensemble.
    pub place: usize,
}

/// The completeness of a bookie's replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The bookie has every entry of its replica below this one.
    pub complete_below: EntryId,
    /// Whether the entry `complete_below` is missing. If false, the bookie has not checked further.
    pub is_missing: bool,
    /// The highest entry on the bookie's disk.
    pub last: Option<EntryId>,
}

/// Returns whether a bookie's record of a complete replica, stored at version `recorded`, is still valid.
///
/// A close, a forced end, a repair and a metastore restore all change the ledger's version. None of them
/// therefore has to invalidate the record explicitly.
pub fn is_verified(ledger: &VersionedLedger, recorded: MetadataVersion) -> bool {
    matches!(ledger.value.state, LedgerState::Closed { .. }) && recorded > ledger.version
}

impl Span {
    /// Returns the span's entries, starting at `from`, whose write set includes the bookie.
    pub fn entries(self, replication: Replication, from: EntryId) -> impl Iterator<Item = EntryId> {
        let is_due = move |entry: &u64| replication.write_set(*entry).any(|it| it == self.place);
        (from.max(self.first).get()..self.end.get()).filter(is_due).map(EntryId::new)
    }
}

impl LedgerMetadata {
    /// Returns the entries that a bookie should have.
    #[doc(hidden)]
    pub fn replica(&self, bookie: BookieId) -> Replica {
        let ledger_end = self.entry_count().map_or(EntryId::MAX, EntryId::new);
        let ends = self.fragments.iter().skip(1).map(|next| next.first).chain([ledger_end]);
        let spans = self.fragments.iter().zip(ends).filter_map(|(fragment, end)| {
            let place = fragment.ensemble.iter().position(|named| *named == bookie)?;
            Some(Span { first: fragment.first, end: end.min(ledger_end), place })
        });
        Replica { ledger: self.ledger, replication: self.replication, spans: spans.collect() }
    }

    /// Returns an exclusive upper bound on the entries that were confirmed before the bookies reported this
    /// progress. A replica is complete if it has all its entries below the bound.
    ///
    /// A crashed writer may have left unconfirmed entries on individual bookies. These are indistinguishable
    /// from confirmed entries, so they count too, up to the first entry that no bookie reports and no ack
    /// quorum can have.
    #[doc(hidden)]
    pub fn confirmed_end_max(&self, progress: &BTreeMap<BookieId, Progress>) -> EntryId {
        // Only a closed ledger has an entry count, and all of its entries are confirmed.
        if let Some(count) = self.entry_count() {
            return EntryId::new(count);
        }

        let fragment = self.last_fragment();
        let mut last_stored = None;
        let mut first_unwritten = EntryId::MAX;
        for bookie in &fragment.ensemble {
            let Some(reported) = progress.get(bookie) else { continue };
            last_stored = last_stored.max(reported.last);
            // If `is_missing` is set, this is the first entry that the bookie lacks.
            let entry = reported.complete_below;
            if reported.is_missing
                && entry >= fragment.first
                && self.is_reported_unwritten(entry, progress)
            {
                first_unwritten = first_unwritten.min(entry);
            }
        }

        // A crashed writer has sent further entries to some bookies than to others. So a striped ledger can end at an entry
        // that is not the first missing one of any bookie.
        for write_set in 0..fragment.ensemble.len() as u64 {
            if let Some(entry) = self.first_beyond_replicas(write_set, progress) {
                first_unwritten = first_unwritten.min(entry);
            }
        }

        let stored_end = EntryId::after(last_stored);

        // Entries are confirmed in order, so none after an unwritten one is. All entries before the last fragment are
        // confirmed, whatever the bookies report.
        stored_end.min(first_unwritten).max(fragment.first)
    }

    /// Returns the first entry of the last fragment that has the same write set as `sample`, and lies beyond all that its
    /// bookies have. Returns `None` unless they have all reported.
    fn first_beyond_replicas(
        &self,
        sample: u64,
        progress: &BTreeMap<BookieId, Progress>,
    ) -> Option<EntryId> {
        let fragment = self.last_fragment();
        let mut end = fragment.first;
        for place in self.replication.write_set(sample) {
            end = end.max(EntryId::after(progress.get(&fragment.ensemble[place])?.last));
        }
        let size = fragment.ensemble.len() as u64;
        (end.get()..).find(|entry| entry % size == sample).map(EntryId::new)
    }

    /// Returns whether no bookie reports an entry of the last fragment, and so many miss it that no ack quorum has it.
    fn is_reported_unwritten(
        &self,
        entry: EntryId,
        progress: &BTreeMap<BookieId, Progress>,
    ) -> bool {
        let ensemble = &self.last_fragment().ensemble;
        let mut missing_at = Places::default();
        for place in self.replication.write_set(entry.get()) {
            // A bookie without a report may have the entry, so it does not count as missing it.
            let Some(reported) = progress.get(&ensemble[place]) else { continue };
            let has_entry = reported.complete_below > entry;
            if has_entry {
                return false;
            }
            if reported.is_missing && reported.complete_below == entry {
                missing_at.insert(place);
            }
        }
        self.replication.is_unwritten(entry.get(), missing_at)
    }

    /// Returns the entry below which a bookie that lost data must refill its replica before it may report
    /// entries of the ledger as absent again. Returns `None` if the bookie must wait until the ledger is
    /// closed.
    ///
    /// `resumes_at` comes from an add session between the writer and the bookie's current process; see
    /// [`Applicant`](crate::admission::Applicant). Without it, the writer or a recovery may still count an
    /// acknowledgement from the lost disk for any entry of the last fragment.
    ///
    /// This is safe only if the writer's sessions reach the bookie's processes in the order in which it has opened them.
    /// Suppose that it abandons a session that resumes at 5, and the next one has the entries up to 9 confirmed. If
    /// the first reached the rolled-back bookie afterwards, that would refill only the entries below 5.
    #[doc(hidden)]
    pub fn refill_end(&self, bookie: BookieId, resumes_at: Option<EntryId>) -> Option<EntryId> {
        // Only the last fragment can still grow. The earlier ones must always be refilled, and are all that a bookie
        // outside the last ensemble has to refill.
        let fragment = self.last_fragment();
        match self.state {
            LedgerState::Closed { last, .. } => Some(EntryId::after(last)),
            LedgerState::Open if !fragment.ensemble.contains(&bookie) => Some(fragment.first),
            LedgerState::Open => resumes_at.map(|entry| entry.max(fragment.first)),
            LedgerState::InRecovery => {
                (!fragment.ensemble.contains(&bookie)).then_some(fragment.first)
            }
        }
    }
}

#[cfg(test)]
mod tests;
