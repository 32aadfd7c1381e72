//! Finds the deleted ledgers that named the bookie and have no tombstone here, in the bookie's mirror.
//!
//! Suppose that a ledger is created and deleted while the bookie is down. No comparison finds it, because the bookie has
//! nothing of it. But its writer may still send entries, which only a tombstone refuses.

use std::collections::BTreeSet;
use std::time::Duration;

use inkfast_protocol::{BookieId, LedgerId, Refusal};
use inkfast_wire::Backoff;
use tokio::time::sleep;

use crate::cluster::store_timeout::in_time;
use crate::directories::{LedgerDirectories, mirror_file};
use crate::store::Presence;

/// After a change of the metastore, the mirror takes a moment to notice that it has missed changes too.
const MIRROR_DELAY: Duration = Duration::from_secs(2);
/// The backoff while a directory fails.
const BACKOFF: Backoff = Backoff::from_millis(2000, 30_000);

/// Waits until the mirror is current and the directories respond, and returns these ledgers.
pub(super) async fn find(bookie: BookieId, directories: LedgerDirectories) -> Vec<LedgerId> {
    let mut backoff = BACKOFF;
    let deleted = loop {
        sleep(MIRROR_DELAY).await;
        if !directories.has_mirror() {
            continue;
        }
        match mirrored_deletions(bookie, &directories).await {
            Ok(deleted) => break deleted,
            Err(error) => {
                tracing::warn!(%error, "cannot read .mirror, retrying; if that lasts, stop the bookie and delete that file")
            }
        }
        backoff.wait().await;
    };

    let mut absent = Vec::new();
    for ledger in deleted {
        let is_absent = loop {
            match is_absent(&directories, ledger).await {
                Ok(is_absent) => break is_absent,
                Err(_) => backoff.wait().await,
            }
        };
        if is_absent {
            absent.push(ledger);
        }
    }
    absent
}

/// Reads the mirrors of all directories, because the current one may be in any.
async fn mirrored_deletions(
    bookie: BookieId,
    directories: &LedgerDirectories,
) -> Result<BTreeSet<LedgerId>, String> {
    let mut deleted = BTreeSet::new();
    for directory in directories.open_directories() {
        let read = directory.on_disk(move |disk| mirror_file::deletions_of(&*disk, bookie)).await;
        deleted.extend(read.map_err(|error| format!("{}: {error}", directory.path().display()))?);
    }
    Ok(deleted)
}

/// Returns whether the bookie certainly has no record of a ledger, not even its tombstone. While a store is uncertain
/// about that, it refuses the writer of the ledger anyway.
pub(super) async fn is_absent(
    directories: &LedgerDirectories,
    ledger: LedgerId,
) -> Result<bool, Refusal> {
    let presence = async { directories.find_by_id(ledger).await?.presence(ledger).await };
    Ok(in_time(presence).await? == Presence::Absent)
}
