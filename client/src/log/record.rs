//! A record of a log.

use std::time::SystemTime;

use bytes::Bytes;
use inkfast_protocol::RunSlice;
use inkfast_protocol::log::Segment;

use crate::clock::system_time;

/// A record of a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Record {
    /// The record's position in the log, counted from 0.
    pub position: u64,
    /// The epoch of its writer.
    pub epoch: u64,
    /// When the record was written, by the writer's clock. Times never decrease within a log: if the clock is
    /// behind, the previous record's time is used.
    pub time: SystemTime,
    /// The payload.
    pub bytes: Bytes,
}

impl Record {
    /// Creates a record whose time is Unix time in milliseconds.
    #[doc(hidden)]
    pub fn new(position: u64, epoch: u64, time_ms: u64, bytes: Bytes) -> Self {
        Self { position, epoch, time: system_time(time_ms), bytes }
    }

    /// Appends the records in some entries of a segment. They share the memory of their run.
    pub(super) fn cut(segment: &Segment, entries: &RunSlice, records: &mut Vec<Self>) {
        // The entries of a run have one header, and thus one time.
        let (time_ms, payloads) = entries.payloads();
        let epoch = segment.epoch.get();
        let time = system_time(time_ms);
        let first_position = segment.first + entries.ids().start.get();
        // This runs for every record that is read. Unlike a `for` loop, `for_each` lets the chained iterators of
        // `payloads` run their own loops.
        payloads.enumerate().for_each(|(index, bytes)| {
            records.push(Self { position: first_position + index as u64, epoch, time, bytes });
        });
    }
}
