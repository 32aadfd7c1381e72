//! Reads the records that are in memory on the calling thread. A hand-off to another thread costs many times as much.
//!
//! If the page cache lacks a record, the attempt makes the system fetch it. So one thread can wait for many accesses, on
//! which the disk works at once. Each of them counts in the throttle, and no attempt is made while that is full.

use std::cell::RefCell;
use std::mem;
use std::sync::Arc;

use bytes::BytesMut;
use inkfast_disk::Residency;

use super::{
    PayloadBuffer, ReadError, Reader, SKIPPED_BYTES_MAX, access_bytes, accesses, payload_of,
};
use crate::journal::position::RecordLocation;
use crate::journal::read_throttle::Admission;

thread_local! {
    /// Takes the bytes of an access. A new buffer would have to be filled with zeros.
    static ACCESS: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The outcome of [`Reader::try_read`], for the first of its records. Nothing has happened for the others.
pub(crate) struct Attempt {
    /// The payloads of the records that were read.
    pub(crate) payloads: Vec<Result<BytesMut, ReadError>>,
    /// The next records, which the system is fetching. Wait for them at once, because they hold up other reads.
    begun: Vec<RecordLocation>,
    admissions: Vec<Admission>,
    headroom: usize,
}

impl Attempt {
    /// Returns how many records the system is fetching.
    pub(crate) const fn begun_count(&self) -> usize {
        self.begun.len()
    }
}

impl Reader {
    /// Reads as many records, from the first on, as are in memory, and begins to fetch the next ones. Never blocks. Stops
    /// before an access of `bypass_bytes` or more, and before any failure.
    pub(crate) fn try_read(
        &self,
        locations: &[RecordLocation],
        headroom: usize,
        bypass_bytes: u32,
    ) -> Attempt {
        let payloads = Vec::with_capacity(locations.len());
        let mut attempt = Attempt { payloads, begun: Vec::new(), admissions: Vec::new(), headroom };
        for access in accesses(locations, SKIPPED_BYTES_MAX) {
            if access_bytes(access) >= bypass_bytes
                || self.try_access(access, &mut attempt).is_none()
            {
                break;
            }
        }
        attempt
    }

    /// Waits with one thread for the records that some attempts have begun to fetch, and adds their payloads.
    pub(crate) async fn await_begun(&self, attempts: &mut [&mut Attempt]) {
        let take = |attempt: &mut &mut Attempt| (mem::take(&mut attempt.begun), attempt.headroom);
        let begun: Vec<_> = attempts.iter_mut().map(take).collect();
        let admissions = attempts.iter_mut().flat_map(|attempt| attempt.admissions.drain(..));
        let admissions: Vec<_> = admissions.collect();
        let thread = self.throttle.thread_for_begun().await;

        // The job owns the admissions, so that the reads still count if the caller gives up while the disk works.
        let files = Arc::clone(&self.files);
        let job = move || {
            let read = |(locations, headroom): (Vec<_>, _)| {
                files.read_many(&locations, headroom, SKIPPED_BYTES_MAX, u32::MAX)
            };
            (Vec::from_iter(begun.into_iter().map(read)), admissions, thread)
        };
        let (payloads, ..) = self.executor.run(job).await;
        for (attempt, payloads) in attempts.iter_mut().zip(payloads) {
            attempt.payloads.extend(payloads);
        }
    }

    /// Adds the records of one access to an attempt. Returns `None` if the attempt must stop.
    fn try_access(&self, access: &[RecordLocation], attempt: &mut Attempt) -> Option<()> {
        let first = access[0];
        let is_waiting = !attempt.begun.is_empty();
        if self.tail_cache.read().find(first).is_some() {
            // The payloads are in order, so none may be added before those that are being fetched.
            if is_waiting {
                return None;
            }
            for payload in self.read_cached(access, attempt.headroom) {
                attempt.payloads.push(payload?);
            }
            return Some(());
        }

        if !self.throttle.has_room() {
            return None;
        }
        // Opening a file would block.
        let file = self.files.open.lock().get(&first.file).cloned()?;
        let bytes = access_bytes(access);
        ACCESS.with_borrow_mut(|buffer| {
            buffer.resize(buffer.len().max(bytes as usize), 0);
            let stored = &mut buffer[..bytes as usize];
            match file.handle.try_read_at(first.offset.into(), stored) {
                Residency::Unknown => return None,
                Residency::Fetching => attempt.admissions.push(self.throttle.count_begun(bytes)),
                Residency::Read if is_waiting => {}
                Residency::Read => {
                    let lengths = access.iter().map(|location| location.payload_bytes as usize);
                    let mut payloads = PayloadBuffer::new(lengths, attempt.headroom);
                    return access.iter().try_for_each(|location| {
                        let payload = payload_of(&file, stored, first.offset, *location)?;
                        attempt.payloads.push(Ok(payloads.copy(payload)));
                        Some(())
                    });
                }
            }
            attempt.begun.extend(access);
            Some(())
        })
    }
}
