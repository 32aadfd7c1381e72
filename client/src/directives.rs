//! Tells the writers of a client about retention policies and roll requests. They share one subscription, so the
//! number of watches does not grow with the number of logs.

use std::collections::HashMap;
use std::future::pending;
use std::sync::{Arc, OnceLock};

use inkfast_catalog::retention::SegmentLimits;
use inkfast_catalog::rolls::{Directive, DirectiveUpdate};
use inkfast_catalog::subscription::{Subscription, Update};
use inkfast_protocol::LedgerId;
use inkfast_wire::sync::Mutex;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::bookies::Connections;

/// What is asked of the writer of one log.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Directives {
    pub(crate) limits: SegmentLimits,
    /// The ledger of the segment that is to end.
    pub(crate) roll: Option<LedgerId>,
}

/// The logs that have directives or a writer in this client, by their ids.
type Logs = Mutex<HashMap<LedgerId, watch::Sender<Directives>>>;

/// The subscription of a client. It starts with the first writer.
#[derive(Default)]
pub(crate) struct DirectiveFeed {
    logs: Arc<Logs>,
    task: OnceLock<AbortHandle>,
}

/// Follows the directives for one log.
pub(crate) struct DirectiveWatch {
    logs: Arc<Logs>,
    log: LedgerId,
    receiver: watch::Receiver<Directives>,
}

impl DirectiveFeed {
    /// Follows the directives for the log with this id.
    pub(crate) fn watch(&self, connections: &Connections, log: LedgerId) -> DirectiveWatch {
        let Self { logs, task } = self;
        task.get_or_init(|| {
            let feed = feed(connections.catalog().subscribe_to_directives(), Arc::clone(logs));
            connections.runtime().spawn(feed).abort_handle()
        });
        let receiver = logs.lock().entry(log).or_default().subscribe();
        DirectiveWatch { logs: Arc::clone(logs), log, receiver }
    }
}

impl DirectiveWatch {
    pub(crate) fn current(&self) -> Directives {
        *self.receiver.borrow()
    }

    pub(crate) async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            pending().await
        }
    }
}

impl Drop for DirectiveWatch {
    fn drop(&mut self) {
        let mut logs = self.logs.lock();
        // Forget the log if this is its last watch, and it has no directives.
        if let Some(sender) = logs.get(&self.log)
            && sender.receiver_count() == 1
            && is_empty(sender)
        {
            logs.remove(&self.log);
        }
    }
}

impl Drop for DirectiveFeed {
    fn drop(&mut self) {
        if let Some(task) = self.task.get() {
            task.abort();
        }
    }
}

/// Applies the updates from the metastore to `logs`, and notifies the writers whose directives have changed. A log with
/// neither a writer nor directives is forgotten.
async fn feed(mut updates: Subscription<DirectiveUpdate>, logs: Arc<Logs>) {
    loop {
        let update = updates.next().await;
        let mut logs = logs.lock();
        let mut updated_logs = HashMap::new();
        let directives = match update {
            Ok(Update::Snapshot(all)) => {
                // A snapshot replaces all known directives, so a log that it does not mention has none.
                updated_logs = logs.keys().map(|log| (*log, Directives::default())).collect();
                all
            }
            Ok(Update::Changes(changes)) => changes,
            Err(error) => {
                tracing::debug!(%error, "failed to read retention policies, retrying");
                continue;
            }
        };

        // Each directive replaces one field. They are merged first, so that a writer sees no partial update.
        for (log, directive) in directives {
            let current = || logs.get(&log).map(|sender| *sender.borrow()).unwrap_or_default();
            let updated = updated_logs.entry(log).or_insert_with(current);
            match directive {
                Directive::Limits(limits) => updated.limits = limits,
                Directive::Roll(ledger) => updated.roll = ledger,
            }
        }

        for (log, updated) in updated_logs {
            let sender = logs.entry(log).or_default();
            sender.send_if_modified(|current| {
                let is_modified = *current != updated;
                *current = updated;
                is_modified
            });
            let has_writer = !sender.is_closed();
            if !has_writer && is_empty(sender) {
                logs.remove(&log);
            }
        }
    }
}

fn is_empty(directives: &watch::Sender<Directives>) -> bool {
    *directives.borrow() == Directives::default()
}
