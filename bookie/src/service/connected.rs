//! The clients and writers that are connected to the bookie.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use parking_lot::Mutex;

/// A set of what is connected, for example of the ledgers whose writers are. Clones are the same set.
#[derive(Clone)]
pub(super) struct Connected<K: Ord + Clone>(Arc<Mutex<BTreeMap<K, usize>>>);

/// A member of the set, until this is dropped.
pub(super) struct Connection<K: Ord + Clone> {
    key: K,
    all: Connected<K>,
}

impl<K: Ord + Clone> Connected<K> {
    pub(super) fn insert(&self, key: K) -> Connection<K> {
        *self.0.lock().entry(key.clone()).or_default() += 1;
        Connection { key, all: self.clone() }
    }

    /// Returns the highest member in a range.
    pub(super) fn last_in(&self, range: RangeInclusive<K>) -> Option<K> {
        self.0.lock().range(range).next_back().map(|(key, _)| key.clone())
    }

    pub(super) fn all(&self) -> Vec<K> {
        self.0.lock().keys().cloned().collect()
    }
}

impl<K: Ord + Clone> Default for Connected<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone> Drop for Connection<K> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        if let Some(count) = all.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                all.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_is_connected_until_its_last_stream_has_ended() {
        let all = Connected::default();
        let (first, last) = (all.insert(1), all.insert(1));
        drop(first);
        assert_eq!(all.all(), [1]);
        drop(last);
        assert_eq!(all.last_in(0..=1), None);
    }
}
