//! Keeps the log short: purges entries that are in a snapshot.
//!
//! A snapshot here is the state on disk, so making one costs a sync and no copy.

use std::time::Duration;

use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::sleep;

use super::network::Network;
use super::state_machine::Raft;
use crate::raft::types::{LogId, Types};
use crate::storage::Storage;

/// How often the log is checked.
pub(super) const PURGE_INTERVAL: Duration = Duration::from_secs(1);
/// The bytes after which all entries are purged while free disk space is low.
const LOW_SPACE_BYTES: usize = 1 << 20;
/// How long a snapshot may take before it is requested again.
pub(super) const SNAPSHOT_DEADLINE: Duration = Duration::from_secs(60);

/// Purges the log up to [`LogLimits::kept_entries`] before the newest snapshot, or completely up to a
/// new snapshot if the log has grown by [`LogLimits::snapshot_bytes`]. Nothing else purges.
pub(super) async fn purge_log(raft: Raft, storage: Storage, network: Network) {
    let limits = storage.log_limits;
    loop {
        sleep(PURGE_INTERVAL).await;
        let growth_bytes_max = if storage.store.space().is_low() {
            limits.snapshot_bytes.min(LOW_SPACE_BYTES)
        } else {
            limits.snapshot_bytes
        };
        let has_grown = storage.log.grown_bytes() >= growth_bytes_max;
        // The log must be kept while a snapshot is being sent, because the receiver needs the entries after it.
        let purges_all = has_grown && !storage.store.must_keep_log();

        let snapshot = if purges_all {
            new_snapshot(&raft).await
        } else {
            raft.metrics().borrow_watched().snapshot
        };
        let Some(snapshot) = snapshot else { continue };

        let entries_to_keep = if purges_all { 0 } else { limits.kept_entries };
        // With a snapshot at entry 900 and 1000 entries to keep, there is nothing to purge.
        let Some(last_to_purge) = snapshot.index.checked_sub(entries_to_keep) else { continue };
        let is_purged = purge(&raft, last_to_purge).await;
        // A slow follower may delay the purge, but only until the log reaches its hard limit.
        if purges_all && !is_purged && storage.log.grown_bytes() >= limits.bytes_max() {
            interrupt_slow_followers(&raft, &network, snapshot);
        }
    }
}

/// Makes a snapshot. Returns none if that takes too long or the consensus has ended.
async fn new_snapshot(raft: &Raft) -> Option<LogId> {
    let before = raft.metrics().borrow_watched().snapshot;
    raft.trigger().snapshot().await.ok()?;
    let newer = raft.wait(Some(SNAPSHOT_DEADLINE));
    newer.metrics(|metrics| metrics.snapshot > before, "a snapshot").await.ok()?.snapshot
}

/// Purges the log up to an entry of a snapshot, and returns whether that is done. openraft delays it
/// while it sends some of the entries to a follower.
async fn purge(raft: &Raft, last_to_purge: u64) -> bool {
    let is_purged = |metrics: &RaftMetrics<Types>| {
        metrics.purged.is_some_and(|purged| purged.index >= last_to_purge)
    };
    if is_purged(&raft.metrics().borrow_watched()) {
        return true;
    }

    // The trigger fails only if Raft has exited.
    if raft.trigger().purge_log(last_to_purge).await.is_err() {
        return false;
    }
    raft.wait(Some(PURGE_INTERVAL)).metrics(is_purged, "a purge").await.is_ok()
}

/// Fails the next request with entries to each follower that lacks entries of the snapshot. After
/// such a failure, openraft purges the entries and sends the follower the snapshot.
fn interrupt_slow_followers(raft: &Raft, network: &Network, snapshot: LogId) {
    // Only a leader has replication metrics, so other members interrupt nobody.
    let followers = raft.metrics().borrow_watched().replication.clone().unwrap_or_default();
    for (member, last_replicated) in followers {
        if last_replicated.is_some_and(|last_replicated| last_replicated >= snapshot) {
            continue;
        }
        tracing::warn!(%member, "follower is too far behind, sending a snapshot");
        network.interrupt(member);
    }
}
