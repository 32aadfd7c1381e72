//! The recovery of a lost metastore from the bookies, with or without a backup. It has three steps:
//!
//! 1. `gather` collects facts: the bookies' mirrors of the catalog, and what they store.
//! 2. `decide` does no I/O. It asks for more facts, refuses, or returns the [`Plan`].
//! 3. `apply` completes the plan with the entries that each bookie stores. The caller writes it.
//!
//! The bookies fence all writers before the inventory that the written plan uses, and from then on refuse the old
//! members. An earlier inventory without a fence may come first, to find out whether the recovery can proceed.
//!
//! Ledger ids, revisions and the *generation* continue above the highest that any responding bookie has seen, whatever
//! the clock says. The generation rises with each recovery or restore, so that no process returns to the members from
//! before it.
//!
//! # Terms
//! - A *snapshot* is the catalog at one revision. It is either a backup or a bookie's *mirror*.
//! - The *first number* is the lowest ledger id and revision that a recovered or restored metastore may issue.
//! - A *holding* is what one bookie stores of one ledger: entries, or a *tombstone* if it has deleted the ledger.
//! - An *inventory* is the holdings of all responding bookies, collected in one round of requests.
//! - A *label* is the description of a ledger that its writer sends to the bookies. The label of a segment contains a
//!   *link*, which names its log, its first position and the previous segment.
//! - An *unsure* bookie may have acknowledged entries that it has not reported, for example because it is down.
//! - A *foreign* bookie has followed another history than the recovered one. See `sources`.
//! - An *undo* brings back what an earlier restore from a backup alone has left out. See `undo`.
//!
//! # What a recovery loses
//! Every confirmed record is on an ack quorum, so the result is exact while fewer bookies than that are missing.
//! `standing` and `doubt` say which bookies count. Otherwise the affected logs get a gap: their next writer skips 2^32
//! positions, so that none is used twice.
//!
//! The mirrors are about 200 ms behind. A change that no mirror or source has is lost, unless it has left entries on a
//! bookie:
//! - An ACL, block, cursor, retention policy, option or property has its old value.
//! - A decommissioned bookie is back, and down. A sealed log is not sealed.
//! - A new log or ledger without an entry does not exist. Its id is not reused.
//! - A ledger that was closed may gain entries that were never confirmed, unless a later segment has an entry. That
//!   holds even if their writer was told that they are not in the log.
//! - Trimmed or deleted records are back, unless a bookie has already deleted them. The deletion is then completed.
//! - If a takeover has replaced an empty segment, and a bookie has already deleted that segment, the log gets a gap
//!   unless the new segment has an entry. A bookie waits for its mirror before it deletes, but for 30 s at most.
//! - A segment that was stored before 0.1.3 has no label, and becomes a ledger without a log. The logs that it may
//!   belong to get a gap.
//! - A ledger cannot be rebuilt if all its replicas were copied before 0.1.4, without its label. Its log gets a gap.
//! - Without any mirror, a log whose records were all trimmed is lost, or continues after a gap.
//!
//! If no bookie responds, and the operator accepts a loss, the backup is restored [alone](Recovery::BackupAlone).
//!
//! Segments that belong to no log become ledgers in the namespace `lost+found`. `sources` describes the recovery after
//! a rollback of the metastore, and the limits of its detection.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt};
use inkfast::Error;
use inkfast_catalog::mirror::Snapshot;
use inkfast_wire::{Endpoint, Role};

use decide::{Step, decide};
use facts::Need;
use gather::Gatherer;

pub use facts::SnapshotSummary;
pub use plan::{LOST_AND_FOUND, Plan};
pub use report::{InForce, Report};

mod apply;
mod connection;
mod decide;
pub(crate) mod doubt;
mod facts;
pub(crate) mod fate;
mod gather;
mod plan;
mod relocation;
mod report;
mod sources;
mod standing;
#[cfg(test)]
mod tests;
mod undo;

/// What to recover from.
#[derive(Clone, Debug, Default)]
pub struct Request {
    /// The keys of a backup, if there is one.
    pub backup: Snapshot,
    /// The other sources, if there are several.
    pub summaries: Vec<SnapshotSummary>,
    /// The addresses of bookies. Further ones are taken from the catalog.
    pub bookies: Vec<String>,
    /// The first number of the new metastore, unless the bookies have seen a higher one. A restore without the bookies
    /// takes this number from the clock.
    pub first_number: u64,
    /// Whether to fence no writer. The plan must not be written then.
    pub is_dry_run: bool,
    /// Whether to go on if the plan [risks a loss](Report::risks_loss). Otherwise such
    /// a plan must not be written.
    pub accepts_loss: bool,
}

/// How the metastore is recovered.
pub enum Recovery {
    /// The bookies have taken part.
    WithBookies(Box<Prepared>),
    /// No bookie has responded, and the operator has accepted a loss. The caller restores the backup as it is.
    BackupAlone {
        /// The revision of the backup.
        revision: u64,
        /// Why each bookie that was asked has failed, by its address.
        failures: BTreeMap<String, String>,
    },
}

impl Recovery {
    /// Returns the revision of the mirror or the backup that the recovery starts from.
    pub fn source_revision(&self) -> u64 {
        match self {
            Self::WithBookies(prepared) => prepared.source_revision,
            Self::BackupAlone { revision, .. } => *revision,
        }
    }

    /// Returns the plan, unless the backup is to be restored alone.
    pub fn with_bookies(self) -> Option<Prepared> {
        match self {
            Self::WithBookies(prepared) => Some(*prepared),
            Self::BackupAlone { .. } => None,
        }
    }
}

/// A recovery with the bookies that is ready to be written.
pub struct Prepared {
    /// The catalog of the new metastore.
    pub plan: Plan,
    /// Its generation, and the lowest id and revision that it may issue.
    pub first_number: u64,
    /// The bookie whose mirror the plan starts from, instead of the backup.
    pub mirror: Option<String>,
    /// The revision of the mirror or the backup that the plan starts from.
    pub source_revision: u64,
    /// Whether a source has changes that are not part of the recovered history.
    pub has_foreign_source: bool,
    /// Why each bookie that was asked and has not responded has failed, by its address.
    pub failures: BTreeMap<String, String>,
}

/// Asks the bookies for everything that they know. Fails if one still reaches a metastore. Also fails if none responds,
/// unless the request has a backup and accepts a loss.
pub fn prepare(endpoint: &Endpoint, request: Request) -> BoxFuture<'_, Result<Recovery, Error>> {
    run(endpoint, request).boxed()
}

/// Gathers each fact that `decide` asks for until it returns a plan. Then completes and checks that plan.
async fn run(endpoint: &Endpoint, request: Request) -> Result<Recovery, Error> {
    // The bookies would refuse any other certificate, and so seem not to respond.
    if endpoint.name().role != Role::Admin {
        let why =
            format!("{} is not an admin: recover the metastore with admin.pem", endpoint.name());
        return Err(Error::PermissionDenied(why));
    }

    let mut gatherer = Gatherer::default();
    // The ledgers that each bookie stores. This is not in `gatherer.facts`, because `decide` consumes it.
    let mut inventory = None;
    let mut prepared = loop {
        match decide(&request, &gatherer.facts, inventory.take())? {
            Step::Gather(Need::Responses(targets)) => gatherer.connect(endpoint, targets).await,
            Step::Gather(Need::Mirror { bookie, which }) => {
                gatherer.read_mirror(bookie, which).await?
            }
            Step::Gather(Need::Inventory { bookies, fence_below }) => {
                inventory = Some(gatherer.list(&bookies, fence_below).await);
            }
            Step::Done(Recovery::WithBookies(prepared)) => break prepared,
            Step::Done(backup_alone @ Recovery::BackupAlone { .. }) => return Ok(backup_alone),
        }
    };

    apply::complete(&mut prepared.plan, &gatherer.connections).await?;
    prepared.plan.check_segments()?;
    // This does nothing in a dry run, or if the plan risks a loss that the operator has not accepted.
    prepared.plan.permit_writing(&request, prepared.first_number);
    Ok(Recovery::WithBookies(prepared))
}
