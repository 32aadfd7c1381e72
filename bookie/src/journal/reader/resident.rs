//! Reads the records that are in memory on the calling thread. A hand-off to another thread costs many times as much.
//!
//! If the page cache lacks a record, the attempt makes the system fetch it. So one thread can wait for many accesses, on
//! which the disk works at once. Each of them counts in the throttle, and no attempt is made while that is full.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::{iter, mem};

use bytes::BytesMut;
use inkfast_disk::Residency;
use smallvec::SmallVec;

use super::{
    OpenFiles, PayloadBuffer, ReadError, Reader, SKIPPED_BYTES_MAX, access_bytes, accesses,
    payload_of,
};
use crate::journal::JournalError;
use crate::journal::position::RecordLocation;
use crate::journal::read_throttle::Admission;
use crate::journal::record::HEADER_BYTES;

/// The most bytes of an allocation that payloads share. An attempt that stops early wastes its last one.
const SHARED_BYTES: usize = 48 << 10;

thread_local! {
    /// Takes the bytes of an access. A new buffer would have to be filled with zeros.
    static ACCESS: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The outcome of [`Reader::try_read`], for the first of its records. Nothing has happened for the others.
pub(crate) struct Attempt {
    /// The payloads of the records that were read.
    pub(crate) payloads: Vec<Result<BytesMut, ReadError>>,
    /// Whether the next record was in memory, and has failed its verification.
    pub(crate) has_mismatch: bool,
    /// The next records, which the system is fetching. Wait for them at once, because they hold up other reads.
    begun: Vec<RecordLocation>,
    admissions: Vec<Admission>,
    form: Form,
}

/// What an attempt returns for a location.
#[derive(Clone, Copy)]
enum Form {
    /// The verified payload of that record.
    Payload { headroom: usize },
    /// The bytes that would be the payload if there were such a record. They are a part of a real one.
    Unverified,
}

impl Form {
    const fn headroom(self) -> usize {
        match self {
            Self::Payload { headroom } => headroom,
            Self::Unverified => 0,
        }
    }
}

/// The memory for the payloads of an attempt. Adjacent payloads are sent without a further copy.
struct Copies<'a> {
    uncopied: &'a [RecordLocation],
    memory: PayloadBuffer,
}

impl Copies<'_> {
    /// Copies the payload of the next location.
    fn push(&mut self, payload: &[u8]) -> BytesMut {
        let PayloadBuffer { memory, headroom } = &mut self.memory;
        if memory.capacity() == 0 {
            let mut bytes = *headroom + payload.len();
            for location in &self.uncopied[1..] {
                let with_next = bytes + *headroom + location.payload_bytes as usize;
                if with_next > SHARED_BYTES {
                    break;
                }
                bytes = with_next;
            }
            *memory = BytesMut::with_capacity(bytes);
        }
        self.uncopied = &self.uncopied[1..];
        self.memory.copy(payload)
    }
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
        self.attempt(locations, Form::Payload { headroom }, bypass_bytes)
    }

    /// Like [`try_read`](Self::try_read), but for a range of each record's payload, which the caller must verify.
    pub(crate) fn try_read_unverified(
        &self,
        parts: impl Iterator<Item = (RecordLocation, Range<u16>)>,
    ) -> Attempt {
        let locations = parts.map(|(record, Range { start, end })| RecordLocation {
            file: record.file,
            offset: record.offset + u32::from(start),
            payload_bytes: (end - start).into(),
        });
        self.attempt(&locations.collect::<SmallVec<_, 2>>(), Form::Unverified, u32::MAX)
    }

    fn attempt(&self, locations: &[RecordLocation], form: Form, bypass_bytes: u32) -> Attempt {
        let payloads = Vec::with_capacity(locations.len());
        let mut attempt = Attempt {
            payloads,
            has_mismatch: false,
            begun: Vec::new(),
            admissions: Vec::new(),
            form,
        };
        let mut copies = Copies {
            uncopied: locations,
            memory: PayloadBuffer::new(iter::empty(), form.headroom()),
        };
        for access in accesses(locations, SKIPPED_BYTES_MAX) {
            if access_bytes(access) >= bypass_bytes
                || self.try_access(access, &mut attempt, &mut copies).is_none()
            {
                break;
            }
        }
        attempt
    }

    /// Waits with one thread for the records that some attempts have begun to fetch, and adds their payloads.
    pub(crate) async fn await_begun(&self, attempts: &mut [&mut Attempt]) {
        let take = |attempt: &mut &mut Attempt| (mem::take(&mut attempt.begun), attempt.form);
        let begun: Vec<_> = attempts.iter_mut().map(take).collect();
        let admissions = attempts.iter_mut().flat_map(|attempt| attempt.admissions.drain(..));
        let admissions: Vec<_> = admissions.collect();
        let thread = self.throttle.thread_for_begun().await;

        // The job owns the admissions, so that the reads still count if the caller gives up while the disk works.
        let files = Arc::clone(&self.files);
        let job = move || {
            let read = |(locations, form): (Vec<_>, _)| match form {
                Form::Payload { headroom } => {
                    files.read_many(&locations, headroom, SKIPPED_BYTES_MAX, u32::MAX)
                }
                Form::Unverified => {
                    locations.into_iter().map(|part| files.read_unverified(part)).collect()
                }
            };
            (Vec::from_iter(begun.into_iter().map(read)), admissions, thread)
        };
        let (payloads, ..) = self.executor.run(job).await;
        for (attempt, payloads) in attempts.iter_mut().zip(payloads) {
            attempt.payloads.extend(payloads);
        }
    }

    /// Adds the records of one access to an attempt. Returns `None` if the attempt must stop.
    fn try_access(
        &self,
        access: &[RecordLocation],
        attempt: &mut Attempt,
        copies: &mut Copies,
    ) -> Option<()> {
        let first = access[0];
        let is_waiting = !attempt.begun.is_empty();
        let tail_cache = self.tail_cache.read();
        if let Some(payload) = tail_cache.find(first) {
            // The payloads are in order, so none may be added before those that are being fetched.
            if is_waiting {
                return None;
            }
            attempt.payloads.push(Ok(copies.push(payload)));
            for location in &access[1..] {
                attempt.payloads.push(Ok(copies.push(tail_cache.find(*location)?)));
            }
            return Some(());
        }
        drop(tail_cache);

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
                    return access.iter().try_for_each(|location| {
                        let payload = match attempt.form {
                            Form::Payload { .. } => {
                                let payload = payload_of(&file, stored, first.offset, *location);
                                attempt.has_mismatch = payload.is_none();
                                payload?
                            }
                            Form::Unverified => {
                                let start =
                                    (location.offset - first.offset) as usize + HEADER_BYTES;
                                &stored[start..start + location.payload_bytes as usize]
                            }
                        };
                        attempt.payloads.push(Ok(copies.push(payload)));
                        Some(())
                    });
                }
            }
            attempt.begun.extend(access);
            Some(())
        })
    }
}

impl OpenFiles {
    /// Reads a location of the form [`Form::Unverified`] through the page cache. Blocks.
    fn read_unverified(&self, part: RecordLocation) -> Result<BytesMut, ReadError> {
        let file = self.get(part.file)?;
        let mut bytes = BytesMut::zeroed(part.payload_bytes as usize);
        let offset = u64::from(part.offset) + HEADER_BYTES as u64;
        file.handle.read_at(offset, &mut bytes).map_err(JournalError::io("read", part.file))?;
        Ok(bytes)
    }
}
