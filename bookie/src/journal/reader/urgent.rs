//! Reads that a writer waits for: those of a recovery, and the comparison of repeated adds.
//!
//! They are limited by the latency of the disk, not by its throughput: a ledger has few unconfirmed
//! entries, but these may be spread between the entries of other ledgers. So they read across wider
//! gaps, run in parallel, and wait neither for the throttle nor for readers that catch up.

use std::sync::Arc;

use bytes::BytesMut;
use futures::stream::{self, StreamExt};

use super::{DIRECT_BYTES_MIN, LONG_READS_MAX, ReadError, Reader, count_adjacent, is_long};
use crate::journal::RecordLocation;

/// The most short accesses at once.
pub(super) const URGENT_READS_MAX: usize = 32;
/// A long access takes a large buffer, and so counts as this many short ones.
#[expect(clippy::cast_possible_truncation, reason = "the constant is small")]
const LONG_READ_PERMITS: u32 = URGENT_READS_MAX as u32 / LONG_READS_MAX;
/// Records with at most this much between them are read with one access.
const URGENT_SKIPPED_BYTES_MAX: u32 = 32 << 10;

impl Reader {
    /// Reads records as [`read_many`](Self::read_many) does, with the lowest latency. Returns what
    /// `map` makes of each result and its index.
    ///
    /// `map` is called as soon as an access completes. If it drops the payloads, the memory is
    /// bounded for any number of locations.
    pub(crate) async fn read_urgently<T>(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
        map: impl Fn(usize, Result<BytesMut, ReadError>) -> T,
    ) -> Vec<T> {
        // Each `async move` block below needs its own copy, which a reference allows.
        let map = &map;
        // An access is one disk read. We note it as the range of indexes into `locations` that it covers.
        let mut accesses = Vec::new();
        let mut first = 0;
        while first < locations.len() {
            let count = count_adjacent(&locations[first..], URGENT_SKIPPED_BYTES_MAX);
            accesses.push(first..first + count);
            first += count;
        }

        let reads = stream::iter(accesses).map(|indexes| async move {
            let results = self.access_urgently(&locations[indexes.clone()], headroom).await;
            indexes.zip(results).map(|(index, result)| map(index, result)).collect::<Vec<_>>()
        });
        reads.buffered(URGENT_READS_MAX).concat().await
    }

    /// Reads records that one access covers.
    async fn access_urgently(
        &self,
        adjacent: &[RecordLocation],
        headroom: usize,
    ) -> Vec<Result<BytesMut, ReadError>> {
        // A long access needs a large buffer, so fewer of them may run at once.
        let permits = if is_long(adjacent) { LONG_READ_PERMITS } else { 1 };
        // We need not check the result, because the semaphore is never closed.
        let _permit = self.urgent_reads.acquire_many(permits).await;

        let files = Arc::clone(&self.files);
        let read_from_disk = move |on_disk: Vec<_>| {
            self.executor.run(move || {
                files.read_many(&on_disk, headroom, URGENT_SKIPPED_BYTES_MAX, DIRECT_BYTES_MIN)
            })
        };
        self.read_cached_or(adjacent, headroom, read_from_disk).await
    }
}
