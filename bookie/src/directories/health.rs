//! Monitors the free space of the data directories, and whether they accept new ledgers.

use std::convert::Infallible;
use std::future::pending;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, select_all};
use inkfast_disk::{Executor, Space};
use tokio::sync::{oneshot, watch};
use tokio::time::sleep;

use super::free_space::{measure, total};
use super::open_directory::OpenDirectory;

// Released JSON output contains the reasons in this file, so their text must not change.

/// The reason that writers get from a bookie that an operator has drained or made read-only.
pub(crate) const BY_OPERATOR: &str = "an operator has made it read-only, or drains it";
/// How often the directories are checked.
pub(super) const INTERVAL: Duration = Duration::from_secs(1);

/// Checks the ledger directories of a bookie, and publishes their common state.
pub(super) struct HealthMonitor {
    directories: Arc<[OpenDirectory]>,
    /// Whether other directories of the bookie are unavailable.
    has_unavailable: bool,
    by_operator: watch::Receiver<bool>,
    executor: Executor,
    read_only: watch::Sender<bool>,
    space: watch::Sender<Space>,
}

impl HealthMonitor {
    /// Creates a monitor that reports the bookie as writable until its first check. `has_unavailable` says whether
    /// other directories could not be opened, and `by_operator` whether an operator has made the bookie read-only.
    pub(super) fn new(
        directories: Arc<[OpenDirectory]>,
        has_unavailable: bool,
        by_operator: watch::Receiver<bool>,
        executor: Executor,
    ) -> Self {
        let read_only = watch::Sender::new(false);
        let space = watch::Sender::default();
        Self { directories, has_unavailable, by_operator, executor, read_only, space }
    }

    /// Watches whether the bookie is read-only.
    pub(super) fn read_only(&self) -> watch::Receiver<bool> {
        self.read_only.subscribe()
    }

    /// Watches the disk space of all file systems together.
    pub(super) fn space(&self) -> watch::Receiver<Space> {
        self.space.subscribe()
    }

    /// Runs until the other end of the channel is dropped.
    pub(super) async fn run(self, ended: oneshot::Receiver<Infallible>) {
        tokio::select! {
            _ = ended => {}
            // Cancelled at any point. The stores cannot close before this task ends, and a disk may hang.
            () = self.monitor() => {}
        }
    }

    /// Checks the directories periodically, and publishes a change of the read-only state at once.
    async fn monitor(&self) {
        let store_flags = self.directories.iter().map(|directory| directory.store.read_only());
        let mut read_only_flags: Vec<_> = store_flags.chain([self.by_operator.clone()]).collect();
        loop {
            tokio::select! {
                () = sleep(INTERVAL) => {
                    // Clients avoid a read-only bookie, so no request would repeat a lookup that has failed.
                    join_all(self.directories.iter().map(OpenDirectory::ask_again)).await;
                    for directory in self.directories.iter() {
                        directory.fail_if_removed().await;
                    }
                    self.measure_space().await;
                }
                () = any_changed(&mut read_only_flags) => self.publish_read_only(),
            }
        }
    }

    pub(super) async fn measure_space(&self) {
        let gauges: Vec<_> = self.directories.iter().map(|directory| &directory.gauge).collect();
        measure(&gauges, self.executor).await;
        self.space.send_replace(total(&gauges));
        for directory in self.directories.iter() {
            directory.publish_metrics();
        }
        self.publish_read_only();
    }

    /// Publishes whether the bookie is read-only.
    pub(super) fn publish_read_only(&self) {
        let by_operator = *self.by_operator.borrow();
        let why = why_read_only(&self.directories, self.has_unavailable, by_operator);
        let read_only = why.is_some();
        self.read_only.send_if_modified(|sent| mem::replace(sent, read_only) != read_only);
    }
}

/// Returns why a bookie with these directories is read-only, or `None` if it is writable.
pub(super) fn why_read_only(
    directories: &[OpenDirectory],
    has_unavailable: bool,
    by_operator: bool,
) -> Option<&'static str> {
    let has_writable = || directories.iter().any(|directory| !directory.is_read_only());
    // A ledger must never be in two directories. So a single directory that is unavailable, or cannot tell which
    // ledgers it has, makes the whole bookie read-only. A full or failed one does so only if no other is writable.
    if has_unavailable {
        Some("a data directory is missing or unusable")
    } else if by_operator {
        Some(BY_OPERATOR)
    } else if directories.iter().any(OpenDirectory::may_have_any_ledger) {
        Some("an index lacks records, or a disk does not answer")
    } else if has_writable() {
        None
    } else if directories.iter().any(OpenDirectory::is_low_on_space) {
        Some("its disk is nearly full: delete ledgers, or trim logs")
    } else {
        Some("its disk has failed")
    }
}

/// Waits until one of the values changes. Ignores channels that have ended.
async fn any_changed(channels: &mut [watch::Receiver<bool>]) {
    let changes = channels.iter_mut().map(|channel| {
        Box::pin(async {
            if channel.changed().await.is_err() {
                // A closed channel is always ready, and would make the caller spin.
                pending().await
            }
        })
    });
    select_all(changes).await;
}
