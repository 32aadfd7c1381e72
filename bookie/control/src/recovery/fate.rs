//! Decides whether a recovery keeps a ledger that its snapshot lists.

/// What the snapshot and the bookies say about a ledger.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Evidence {
    /// Whether the snapshot is a mirror, and not a backup.
    pub(crate) is_mirror: bool,
    /// Whether a bookie has a tombstone for the ledger.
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

pub(crate) const fn decide(evidence: Evidence) -> Fate {
    match evidence {
        // A bookie mirrors a deletion before it writes the tombstone, so a mirror normally lists no ledger that has
        // one. If it does, an earlier restore has brought the ledger back, and we keep the replicas that may be left.
        Evidence { is_mirror: true, precedes_restore: true, may_have_replica: true, .. } => {
            Fate::Keep
        }
        Evidence { has_tombstone: true, .. } => Fate::Delete,
        // The ledger was probably deleted after the backup, and its tombstones were lost when disks were replaced.
        Evidence { is_mirror: false, has_vanished: true, .. } => Fate::Forget,
        Evidence { .. } => Fate::Keep,
    }
}
