//! Decides whether a recovery keeps a ledger that its snapshot lists.
//!
//! # Terms
//! - A *snapshot* is the catalog at one revision: a backup, or a bookie's mirror.
//! - A ledger's *fate* is that decision: the ledger is kept, deleted or forgotten.

/// What the snapshot and the bookies say about a ledger.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// Whether the snapshot is a mirror, and not a backup.
    pub(crate) is_mirror: bool,
    /// Whether a bookie has a tombstone for the ledger, or the ledger is among the deleted ids.
    pub(crate) has_tombstone: bool,
    /// Whether the ledger is older than an earlier restore.
    pub(crate) precedes_restore: bool,
    /// Whether a bookie has entries of it, or may have some that it has not reported.
    pub(crate) may_have_replica: bool,
    /// Whether the ledger was closed with entries, and every bookie has stated that it knows nothing of it.
    pub(crate) has_vanished: bool,
}

/// What a recovery does with a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Keep,
    /// The recovery completes a deletion, and the bookies delete what they still have of the ledger.
    Delete,
    /// The recovery omits the ledger, but no bookie deletes anything.
    Forget,
}

/// Decides whether a recovery of the metastore keeps a ledger that is in the backup or mirror from which it starts.
pub(crate) const fn decide(evidence: Evidence) -> Fate {
    if evidence.has_tombstone {
        // A bookie mirrors a deletion before it writes the tombstone. So if a mirror still lists the ledger, an earlier
        // restore may have brought it back. The tombstone is then outdated, and we keep the replicas that may be left.
        let may_have_been_brought_back = evidence.is_mirror && evidence.precedes_restore;
        if may_have_been_brought_back && evidence.may_have_replica {
            return Fate::Keep;
        }
        return Fate::Delete;
    }

    // If a ledger of a backup has vanished, it was probably deleted after the backup, and its tombstones were lost when
    // disks were replaced. That is no proof, so we only omit the ledger, and tell no bookie to delete it.
    let is_backup = !evidence.is_mirror;
    if is_backup && evidence.has_vanished {
        return Fate::Forget;
    }
    Fate::Keep
}
