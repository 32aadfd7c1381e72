//! Watch multiplexing. Once a client has many watches, further ones share one watch on their folder: the part of
//! their prefix up to the first slash. The client then receives every change in the folder, and the leader's load
//! no longer grows with the number of watches. A *relay* copies the changes of the shared watch to a *feed*, a buffer
//! from which the other watches read.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use inkfast_wire::sync::Mutex;
use tokio::sync::watch;

use super::watch::{RemoteWatch, WatchContext};
use super::{AbortOnDrop, BACKOFF};
use crate::error::Error;
use crate::keys::{Change, Version};
use crate::messages::WatchOptions;
use crate::state::{ChangeFeed, Watcher};
use crate::watch::ChangeSource;

/// How many changes a relay keeps for watches that start late or are slow, and how many bytes of them.
const RECENT_MAX: (usize, usize) = (20_000, 16 << 20);

/// The relays of a client, by their folders.
#[derive(Default)]
pub(super) struct Relays(Mutex<BTreeMap<String, Weak<Relay>>>);

/// What a relay does while the metastore has no leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnOutage {
    /// No watch fails, because thousands would start again at once.
    Wait,
    /// Its watches fail, as they would without a relay.
    Fail,
}

/// Passes the changes of one watch on the leader to its own watches, as long as it has any.
pub(super) struct Relay {
    feed: ChangeFeed,
    /// The error with which the watch on the leader has ended.
    failure: watch::Receiver<Option<Error>>,
    _task: AbortOnDrop,
}

/// A watch that reads from a relay.
pub(super) struct RelayedWatch {
    watcher: Watcher,
    relay: Arc<Relay>,
}

impl Relays {
    /// Opens a watch. Returns none if the prefix is in no folder, or the relay lacks the changes after the revision.
    pub(super) fn watch(
        &self,
        context: &Arc<WatchContext>,
        prefix: &str,
        after: Version,
    ) -> Option<RelayedWatch> {
        let first_slash = prefix.find('/')?;
        let folder = &prefix[..=first_slash];

        let mut relays = self.0.lock();
        let relay = match relays.get(folder).and_then(Relay::if_running) {
            Some(relay) => relay,
            None => {
                let upstream = RemoteWatch::new(context, folder, after, WatchOptions::default());
                let relay = Relay::start(upstream.ok()?, RECENT_MAX, OnOutage::Wait);
                // A relay ends with its last watch, but leaves its entry in the map.
                relays.retain(|_, relay| relay.strong_count() > 0);
                relays.insert(folder.to_owned(), Arc::downgrade(&relay));
                relay
            }
        };
        relay.watch(prefix, after)
    }
}

impl Relay {
    /// Starts the task that publishes the changes of a watch. `recent_max` is how many it keeps, and how many bytes.
    pub(super) fn start(
        upstream: RemoteWatch,
        recent_max: (usize, usize),
        on_outage: OnOutage,
    ) -> Arc<Self> {
        let watchers_max = usize::MAX;
        let feed = ChangeFeed::with_limits(upstream.seen(), recent_max, watchers_max);
        let (failure_sender, failure) = watch::channel(None);
        let task_feed = feed.clone();
        let task = tokio::spawn(async move {
            let error = relay(upstream, &task_feed, on_outage).await;
            failure_sender.send_replace(Some(error));
        });
        Arc::new(Self { feed, failure, _task: AbortOnDrop(task) })
    }

    /// Returns a relay, unless it has ended or failed.
    pub(super) fn if_running(relay: &Weak<Self>) -> Option<Arc<Self>> {
        relay.upgrade().filter(|relay| relay.failure.borrow().is_none())
    }

    /// Opens a watch. Returns none if the relay lacks the changes after the revision.
    pub(super) fn watch(self: Arc<Self>, prefix: &str, after: Version) -> Option<RelayedWatch> {
        // The relay may not have reached `after` yet. Passing it as the store's revision too keeps the feed from
        // rejecting it as a future revision.
        let watcher = self.feed.watch(prefix, after, after).ok()?;
        Some(RelayedWatch { watcher, relay: self })
    }
}

/// Publishes the changes and the progress of a watch until it fails.
async fn relay(mut upstream: RemoteWatch, feed: &ChangeFeed, on_outage: OnOutage) -> Error {
    let mut backoff = BACKOFF;
    loop {
        match upstream.next_batch().await {
            Ok(changes) => feed.publish(changes, upstream.seen()),
            Err(Error::Unavailable { .. }) if on_outage == OnOutage::Wait => backoff.wait().await,
            Err(error) => return error,
        }
    }
}

#[async_trait]
impl ChangeSource for RelayedWatch {
    fn seen(&self) -> Version {
        self.watcher.seen()
    }

    /// Waits for the next changes, or for the relay's failure. Changes that the relay has already published come first.
    async fn next(&mut self) -> Result<Vec<Change>, Error> {
        let mut failure = self.relay.failure.clone();
        // This yields `None` if the relay's task is dropped without having reported an error.
        let failed =
            async { failure.wait_for(Option::is_some).await.ok().and_then(|error| error.clone()) };
        tokio::select! {
            biased;
            batch = self.watcher.next() => Ok(batch?.changes),
            error = failed => Err(error.unwrap_or_else(|| Error::unavailable("the runtime is shutting down"))),
        }
    }
}
