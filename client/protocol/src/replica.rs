//! The replica of a ledger on one bookie, and the evidence that it is complete.
//!
//! An entry is confirmed by an ack quorum, so the other bookies of its write set may never get it. A replica
//! therefore counts as complete only on evidence:
//! * The bookie has compared a closed ledger with its index, and has recorded that in the metastore after the
//!   last change of the ledger's metadata: see [`is_verified`].
//! * Otherwise the bookies are asked for their [`Progress`], and it reaches [`LedgerMetadata::confirmed_end_max`].

use std::collections::BTreeMap;

use crate::log::VersionedLedger;
use crate::{
    BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState, MetadataVersion, Replication,
};

/// The entries of a ledger that one bookie should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The ledger.
    pub ledger: LedgerId,
    /// The ledger's quorums.
    pub replication: Replication,
    /// The fragments that name the bookie, in ascending order.
    pub spans: Vec<Span>,
}

/// A bookie's share of a fragment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The fragment's first entry.
    pub first: EntryId,
    /// The entry after the fragment's last one; [`EntryId::MAX`] while the fragment may grow.
    pub end: EntryId,
    /// The bookie's place in the ensemble.
    pub place: usize,
}

/// How much of its replica a bookie has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The bookie has every entry of its replica below this one.
    pub complete_below: EntryId,
    /// Whether the entry `complete_below` is missing. If not, the bookie has not looked further.
    pub is_missing: bool,
    /// The highest entry on the bookie's disk.
    pub last: Option<EntryId>,
}

/// Returns whether a bookie's record of a complete replica, which has this version, still holds.
///
/// A close, a forced end, a repair and a restore of the metastore all change the ledger's version, also if an
/// earlier release makes them. So none of them has to invalidate the record.
pub fn is_verified(ledger: &VersionedLedger, recorded: MetadataVersion) -> bool {
    matches!(ledger.value.state, LedgerState::Closed { .. }) && recorded > ledger.version
}

impl Span {
    /// Returns the entries of the span from `from` on whose write set has the bookie.
    pub fn entries(self, replication: Replication, from: EntryId) -> impl Iterator<Item = EntryId> {
        let is_due = move |entry: &u64| replication.write_set(*entry).any(|it| it == self.place);
        (from.max(self.first).get()..self.end.get()).filter(is_due).map(EntryId::new)
    }
}

impl LedgerMetadata {
    /// Returns the entries that a bookie should have.
    pub fn replica(&self, bookie: BookieId) -> Replica {
        let ledger_end = self.entry_count().map_or(EntryId::MAX, EntryId::new);
        let ends = self.fragments.iter().skip(1).map(|next| next.first).chain([ledger_end]);
        let spans = self.fragments.iter().zip(ends).filter_map(|(fragment, end)| {
            let place = fragment.ensemble.iter().position(|named| *named == bookie)?;
            Some(Span { first: fragment.first, end: end.min(ledger_end), place })
        });
        Replica { ledger: self.ledger, replication: self.replication, spans: spans.collect() }
    }

    /// Returns an entry above all that were confirmed before the bookies were asked for this progress. A
    /// replica is complete if it has its entries below that one.
    ///
    /// A writer that has died may have left unconfirmed entries on single bookies. Nobody can tell these from
    /// confirmed ones, so they count too, up to the first entry that no bookie reports and no ack quorum can have.
    pub fn confirmed_end_max(&self, progress: &BTreeMap<BookieId, Progress>) -> EntryId {
        if let Some(count) = self.entry_count() {
            return EntryId::new(count);
        }
        let fragment = self.last_fragment();
        let of_place = |place: usize| progress.get(&fragment.ensemble[place]);
        let responses = || (0..fragment.ensemble.len()).filter_map(of_place);
        let is_unwritten = |entry: &EntryId| {
            let write_set = || self.replication.write_set(entry.get());
            let lacks = |it: &Progress| it.is_missing && it.complete_below == *entry;
            let without = write_set().filter(|place| of_place(*place).is_some_and(lacks)).collect();
            let is_stored = write_set().filter_map(of_place).any(|it| it.complete_below > *entry);
            !is_stored && self.replication.is_unwritten(entry.get(), without)
        };
        let missing = responses().filter(|it| it.is_missing).map(|it| it.complete_below);
        let unwritten = missing.filter(|entry| *entry >= fragment.first).filter(is_unwritten).min();
        let stored_end = EntryId::after(responses().filter_map(|it| it.last).max());
        stored_end.min(unwritten.unwrap_or(EntryId::MAX)).max(fragment.first)
    }

    /// Returns the entry below which a bookie that has lost data must have its replica before it may call
    /// entries of the ledger absent again; none if it has to wait for the ledger's close.
    ///
    /// `resumes_at` is from an add session that the writer has with the bookie's present process: see
    /// [`Applicant`](crate::admission::Applicant). Without one, the writer or a recovery may still count an
    /// acknowledgement of the lost disk for any entry of the last fragment.
    pub fn refill_end(&self, bookie: BookieId, resumes_at: Option<EntryId>) -> Option<EntryId> {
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
