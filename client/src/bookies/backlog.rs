//! Confirmed entries that are still queued for a slow bookie.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Counts the bytes of confirmed entries that wait for one bookie, and for all bookies of the
/// client.
pub(super) struct Backlog {
    bookie_bytes: AtomicUsize,
    client_bytes: Arc<AtomicUsize>,
}

impl Backlog {
    pub(super) fn new(client_bytes: &Arc<AtomicUsize>) -> Self {
        Self { bookie_bytes: AtomicUsize::new(0), client_bytes: Arc::clone(client_bytes) }
    }

    /// Returns the bytes that wait for the bookie.
    pub(super) fn bytes(&self) -> usize {
        self.bookie_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn add(&self, bytes: usize) {
        self.bookie_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.client_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn remove(&self, bytes: usize) {
        self.bookie_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.client_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }
}
