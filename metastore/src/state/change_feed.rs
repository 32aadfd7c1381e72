//! The recent changes of a store, and the watchers that read them.
//!
//! The process that applies commands publishes their changes here, once they are durable and before
//! it responds to the clients. All watchers share the changes: a [`Watcher`] is only a prefix and a
//! position, so a slow one costs no memory. A change under its prefix wakes it, and it then
//! searches the recent changes from its position. If they no longer reach back that far, it fails
//! with [`Error::Compacted`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use inkfast_wire::sync::Mutex;
use tokio::sync::Notify;
use tokio::task::yield_now;

use crate::command::ChangeBatch;
use crate::error::Error;
use crate::keys::{Change, Version};
use crate::limits::OPERATION_BYTES;
use crate::validation::check_watch;

/// The maximum number of changes kept in memory for watches.
pub const RECENT_CHANGES_MAX: usize = 100_000;
/// The largest total size of these changes. They count like the writes of a transaction, but a put
/// counts its key twice.
pub const RECENT_BYTES_MAX: usize = 64 << 20;
/// The maximum number of watchers of a store.
pub const WATCHERS_MAX: usize = 100_000;
/// How often an idle watch gets a progress notification. It tells the client that the leader is
/// alive, and that it needs no older changes from the next leader.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The largest batch of changes, unless one revision alone is larger.
const BATCH_BYTES_MAX: usize = 64 << 10;
/// The number of changes after which a search releases the lock. It finishes the revision first.
const SEARCHED_CHANGES_MAX: usize = 1024;

const REGISTERED: &str = "a watcher is registered until it is dropped";

/// The recent changes of a store, and its watchers. Clones share them.
#[derive(Clone, Debug)]
pub struct ChangeFeed(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The limits of `recent_changes` and `recent_bytes`.
    recent_max: (usize, usize),
    watchers_max: usize,
    /// The recent revisions that changed a key, in order.
    recent: VecDeque<Revision>,
    recent_changes: usize,
    recent_bytes: usize,
    /// `recent` has all changes after this revision.
    compacted: Version,
    /// The last revision that was published.
    latest: Version,
    watchers: BTreeMap<WatcherId, Registration>,
    next_watcher: WatcherId,
    /// The watchers by their prefix, and the prefixes by their length. Only few lengths are in use, so
    /// a change finds its watchers with few look-ups.
    by_prefix: BTreeMap<usize, BTreeMap<Arc<str>, BTreeSet<WatcherId>>>,
}

type WatcherId = u64;

#[derive(Debug)]
struct Revision {
    number: Version,
    changes: Vec<Change>,
    bytes: usize,
}

#[derive(Debug)]
struct Registration {
    /// The watcher began after this revision, and ignores changes up to it.
    after: Version,
    /// The first revision that may have a change for the watcher; none if it is up to date.
    pending: Option<Version>,
    wake: Arc<Notify>,
}

impl ChangeFeed {
    /// Creates a feed of the changes after a revision.
    pub fn new(revision: Version) -> Self {
        Self::with_limits(revision, (RECENT_CHANGES_MAX, RECENT_BYTES_MAX), WATCHERS_MAX)
    }

    /// Creates a feed with limits on the number and the bytes of its recent changes, and on its watchers.
    ///
    /// `recent_max` is the pair (changes, bytes). The feed has only the changes after `revision`.
    pub(crate) fn with_limits(
        revision: Version,
        recent_max: (usize, usize),
        watchers_max: usize,
    ) -> Self {
        Self(Arc::new(Mutex::new(State {
            recent_max,
            watchers_max,
            recent: VecDeque::new(),
            recent_changes: 0,
            recent_bytes: 0,
            compacted: revision,
            latest: revision,
            watchers: BTreeMap::new(),
            next_watcher: 0,
            by_prefix: BTreeMap::new(),
        })))
    }

    /// Adds all changes up to a revision, and wakes the watchers of their keys.
    ///
    /// The changes must be durable, in the order of revisions, and later than all published before.
    pub fn publish(&self, changes: Vec<Change>, revision: Version) {
        let mut state = self.0.lock();
        for change in changes {
            assert!(change.revision > state.latest, "changes are published out of order");
            state.wake(&change);
            state.remember(change);
        }

        state.latest = state.latest.max(revision);
        state.compact_to_limits();
    }

    /// Removes all changes after the store was replaced by a snapshot of this revision. The changes
    /// between are unknown, so watchers that are behind the revision fail with [`Error::Compacted`].
    pub fn reset(&self, revision: Version) {
        let mut state = self.0.lock();
        let latest = state.latest;
        for watcher in state.watchers.values_mut() {
            // A watcher with nothing pending has seen all that was published, or has begun even later.
            let seen_up_to = watcher.after.max(latest);
            // A pending revision that is compacted makes the watcher's next read fail.
            if watcher.pending.is_none() && seen_up_to < revision {
                watcher.pending = Some(Version::new(seen_up_to.get() + 1));
            }
            watcher.wake.notify_one();
        }

        state.recent.clear();
        state.recent_changes = 0;
        state.recent_bytes = 0;
        state.compacted = revision;
        state.latest = revision;
    }

    /// Watches a prefix for changes after a revision.
    ///
    /// `revision` is the store's revision, read after the request arrived. Fails with
    /// [`Error::BadRequest`] if `after` is higher, because the client cannot have seen it in this
    /// store, and with [`Error::Compacted`] if later changes are no longer in memory.
    pub fn watch(&self, prefix: &str, after: Version, revision: Version) -> Result<Watcher, Error> {
        check_watch(prefix)?;
        if after > revision {
            return Err(Error::bad_request(format!(
                "cannot watch from revision {after}, which is in the future: the store is at \
                 {revision}; was {after} read in another cluster?"
            )));
        }

        let mut state = self.0.lock();
        if after < state.compacted {
            return Err(Error::Compacted);
        }
        if state.watchers.len() >= state.watchers_max {
            return Err(Error::unavailable(format!(
                "too many watches: the limit is {}",
                state.watchers_max
            )));
        }

        let prefix: Arc<str> = prefix.into();
        let wake = Arc::new(Notify::new());
        let id = state.next_watcher;
        state.next_watcher += 1;
        // If revisions after `after` are published already, the watcher has to search them first.
        let pending = (after < state.latest).then(|| Version::new(after.get() + 1));
        state.watchers.insert(id, Registration { after, pending, wake: wake.clone() });
        let prefixes_of_length = state.by_prefix.entry(prefix.len()).or_default();
        prefixes_of_length.entry(prefix.clone()).or_default().insert(id);
        drop(state);
        Ok(Watcher { feed: self.clone(), id, prefix, wake })
    }
}

impl State {
    /// Wakes the watchers whose prefix begins the key.
    fn wake(&mut self, change: &Change) {
        // If prefixes of 2 and 5 bytes are watched, the key `logs/a` is looked up as `lo` and as `logs/`.
        for (length, prefixes) in self.by_prefix.range(..=change.key.len()) {
            let watchers = change.key.get(..*length).and_then(|prefix| prefixes.get(prefix));
            for id in watchers.into_iter().flatten() {
                // A watcher with a pending revision keeps it: the search from there finds this change too.
                if let Some(watcher) = self.watchers.get_mut(id)
                    && watcher.pending.is_none()
                    && watcher.after < change.revision
                {
                    watcher.pending = Some(change.revision);
                    watcher.wake.notify_one();
                }
            }
        }
    }

    /// Appends a change to the recent ones, which are grouped by revision.
    fn remember(&mut self, change: Change) {
        let bytes = change.bytes();
        self.recent_changes += 1;
        self.recent_bytes += bytes;
        match self.recent.back_mut() {
            Some(last) if last.number == change.revision => {
                last.changes.push(change);
                last.bytes += bytes;
            }
            _ => {
                let number = change.revision;
                self.recent.push_back(Revision { number, changes: vec![change], bytes });
            }
        }
    }

    /// Removes the oldest changes beyond the limits.
    ///
    /// It removes whole revisions, so that no watcher gets only a part of one.
    fn compact_to_limits(&mut self) {
        let (changes_max, bytes_max) = self.recent_max;
        while (self.recent_changes > changes_max || self.recent_bytes > bytes_max)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.recent_changes -= oldest.changes.len();
            self.recent_bytes -= oldest.bytes;
            self.compacted = oldest.number;
        }
    }

    /// Returns the next changes for a watcher. It searches only a part of the recent changes at once:
    /// while [`pending`](Self::pending) is set there may be more, even if it returned none.
    fn take(&mut self, id: WatcherId, prefix: &str) -> Result<Vec<Change>, Error> {
        let watcher = self.watchers.get_mut(&id).expect(REGISTERED);
        let Some(first_pending) = watcher.pending else { return Ok(Vec::new()) };
        if first_pending <= self.compacted {
            return Err(Error::Compacted);
        }

        let start = self.recent.partition_point(|revision| revision.number < first_pending);
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let mut searched_changes = 0;
        // The watcher is up to date afterwards, unless the loop stops early.
        watcher.pending = None;
        for revision in self.recent.range(start..) {
            let matching = revision.changes.iter().filter(|change| change.key.starts_with(prefix));
            let matching_bytes = matching.clone().map(Change::bytes).sum::<usize>();
            // An empty batch accepts a revision of any size, because a revision is never split.
            let is_batch_full = !batch.is_empty() && batch_bytes + matching_bytes > BATCH_BYTES_MAX;
            if is_batch_full || searched_changes >= SEARCHED_CHANGES_MAX {
                watcher.pending = Some(revision.number);
                break;
            }
            batch.extend(matching.cloned());
            batch_bytes += matching_bytes;
            searched_changes += revision.changes.len();
        }
        Ok(batch)
    }

    /// Returns the first revision that may have a change for a watcher; none if it is up to date.
    fn pending(&self, id: WatcherId) -> Option<Version> {
        self.watchers.get(&id).expect(REGISTERED).pending
    }

    /// Returns the revision up to which a watcher has every change of its prefix.
    fn seen(&self, id: WatcherId) -> Version {
        match self.watchers.get(&id).expect(REGISTERED) {
            Registration { pending: Some(pending), .. } => Version::new(pending.get() - 1),
            Registration { after, .. } => self.latest.max(*after),
        }
    }

    /// Removes a watcher, and the entries of `by_prefix` that become empty.
    fn unregister(&mut self, id: WatcherId, prefix: &str) {
        self.watchers.remove(&id);
        if let Some(prefixes_of_length) = self.by_prefix.get_mut(&prefix.len()) {
            if let Some(watchers_of_prefix) = prefixes_of_length.get_mut(prefix) {
                watchers_of_prefix.remove(&id);
                if watchers_of_prefix.is_empty() {
                    prefixes_of_length.remove(prefix);
                }
            }
            if prefixes_of_length.is_empty() {
                self.by_prefix.remove(&prefix.len());
            }
        }
    }
}

impl Change {
    /// Returns the size of the change, as it counts towards the limits of a feed.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        let now = self.now.as_ref().map_or(0, |now| now.key.len() + now.value.len());
        self.key.len() + now + OPERATION_BYTES
    }
}

/// Reads the changes of a prefix. It is registered until it is dropped.
#[derive(Debug)]
pub struct Watcher {
    feed: ChangeFeed,
    id: WatcherId,
    prefix: Arc<str>,
    wake: Arc<Notify>,
}

impl Watcher {
    /// Waits for the next changes, and returns them in the order of revisions. A revision is never
    /// split.
    ///
    /// Fails with [`Error::Compacted`] if the next changes are no longer in memory, and again on
    /// every later call. This method is cancel safe.
    pub async fn next(&mut self) -> Result<ChangeBatch, Error> {
        loop {
            // Listen before the search, so that a change right after it wakes this call.
            let woken = self.wake.notified();
            let (changes, seen, has_more_to_search) = {
                let mut state = self.feed.0.lock();
                let changes = state.take(self.id, &self.prefix)?;
                (changes, state.seen(self.id), state.pending(self.id).is_some())
            };

            if !changes.is_empty() {
                return Ok(ChangeBatch { changes, seen });
            }
            if has_more_to_search {
                // The search continues, after other tasks had their turn.
                yield_now().await;
            } else {
                woken.await;
            }
        }
    }

    /// Returns the revision up to which every change of the prefix was returned.
    pub fn seen(&self) -> Version {
        self.feed.0.lock().seen(self.id)
    }

    /// Returns whether further changes may be waiting.
    pub fn is_behind(&self) -> bool {
        self.feed.0.lock().pending(self.id).is_some()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.feed.0.lock().unregister(self.id, &self.prefix);
    }
}

#[cfg(test)]
mod tests;
