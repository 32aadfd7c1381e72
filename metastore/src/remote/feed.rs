//! One feed for all watches of a process that follows nearly every change anyway, as a bookie does for its mirror.
//!
//! The feed is a [relay](super::relay) of the whole store. It only saves traffic, and never decides the fate of a watch:
//! a watch that the relay cannot serve asks the leader itself, and returns to the relay once it has caught up.
//!
//! For example, the relay has the changes after revision 900, and a watch begins after 500. The leader sends that watch
//! the changes up to 700, and then up to 950. From there on it reads from the relay.

use std::sync::{Arc, Weak};

use async_trait::async_trait;
use inkfast_wire::sync::Mutex;

use super::relay::{OnOutage, Relay, RelayedWatch};
use super::watch::{RemoteWatch, WatchContext};
use crate::error::Error;
use crate::keys::{Change, Version};
use crate::messages::WatchOptions;
use crate::watch::ChangeSource;

/// How many changes the relay keeps for watches that are slow, and how many bytes of them.
const RECENT_MAX: (usize, usize) = (10_000, 4 << 20);
/// How long the changes of a busy metastore accumulate. Each response costs the leader far more than a change in it.
const INTERVAL_MS: u32 = 50;

/// The relay that the watches of a client share.
pub(super) struct Feed {
    context: Arc<WatchContext>,
    options: WatchOptions,
    relay: Mutex<Weak<Relay>>,
}

/// A watch that reads from the feed whenever it can.
pub(super) struct FeedWatch {
    feed: Arc<Feed>,
    prefix: String,
    source: Source,
}

enum Source {
    Relay(RelayedWatch),
    Leader(RemoteWatch),
}

impl Feed {
    /// Creates a feed of all keys except those with a prefix. It starts with its first watch.
    pub(super) fn new(context: Arc<WatchContext>, except: &str) -> Self {
        let options = WatchOptions { except: Some(except.to_owned()), interval_ms: INTERVAL_MS };
        Self { context, options, relay: Mutex::default() }
    }

    /// Returns whether the feed has any keys with a prefix.
    pub(super) fn covers(&self, prefix: &str) -> bool {
        !self.options.omits(prefix)
    }

    /// Opens a watch of the changes after a revision.
    pub(super) async fn watch(
        self: Arc<Self>,
        prefix: &str,
        after: Version,
    ) -> Result<FeedWatch, Error> {
        let running = Relay::if_running(&self.relay.lock());
        let source = if let Some(relayed) = running.and_then(|relay| relay.watch(prefix, after)) {
            Source::Relay(relayed)
        } else {
            let own = RemoteWatch::open(&self.context, prefix, after, self.options.clone()).await?;
            self.join(prefix, after).map_or(Source::Leader(own), Source::Relay)
        };
        Ok(FeedWatch { feed: self, prefix: prefix.to_owned(), source })
    }

    /// Opens a watch on the relay, and starts one if none runs. Returns none if the relay lacks the changes.
    ///
    /// The leader must just have accepted the revision `after`. Otherwise a watch that is too old for the leader would
    /// start one failing relay after another.
    fn join(&self, prefix: &str, after: Version) -> Option<RelayedWatch> {
        let mut current = self.relay.lock();
        if let Some(relay) = Relay::if_running(&current) {
            return relay.watch(prefix, after);
        }
        let upstream = RemoteWatch::new(&self.context, "", after, self.options.clone()).ok()?;
        let relay = Relay::start(upstream, RECENT_MAX, OnOutage::Fail);
        *current = Arc::downgrade(&relay);
        relay.watch(prefix, after)
    }
}

#[async_trait]
impl ChangeSource for FeedWatch {
    fn seen(&self) -> Version {
        match &self.source {
            Source::Relay(relayed) => relayed.seen(),
            Source::Leader(own) => own.seen(),
        }
    }

    async fn next(&mut self) -> Result<Vec<Change>, Error> {
        loop {
            match &mut self.source {
                Source::Relay(relayed) => {
                    let error = match relayed.next().await {
                        Ok(changes) => return Ok(changes),
                        Err(error) => error,
                    };
                    let Feed { context, options, .. } = &*self.feed;
                    let own =
                        RemoteWatch::new(context, &self.prefix, relayed.seen(), options.clone());
                    self.source = Source::Leader(own?);
                    // The relay has already waited for a leader for the whole timeout.
                    if matches!(error, Error::Unavailable { .. }) {
                        return Err(error);
                    }
                }
                Source::Leader(own) => {
                    let changes = own.next_batch().await?;
                    if let Some(relayed) = self.feed.join(&self.prefix, own.seen()) {
                        self.source = Source::Relay(relayed);
                    }
                    if !changes.is_empty() {
                        return Ok(changes);
                    }
                }
            }
        }
    }
}
