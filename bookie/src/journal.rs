//! The write-ahead journal of a bookie: an append-only sequence of records in segment files.
//!
//! A record is a kind and a payload, both opaque to the journal. An append returns the
//! [`RecordLocation`] of each of its records, from which [`Reader`] reads the payload again.
//!
//! # Writing
//! [`SegmentWriter::start`] spawns the only task that writes. It commits in groups: all appends
//! that are queued while one batch is written form the next batch. A batch is one write, past the
//! page cache and durable when it returns; only then are its locations handed out. One batch is in
//! flight at a time, so each batch is durable before the next one is written. Replay relies on it.
//!
//! A failed write or sync is final: it is unknown which of its bytes are on disk, so nothing is
//! retried, and the journal takes no more records until it is opened again. Therefore the steps that
//! can fail without harm come first: opening a file, reserving disk space. They are retried as long
//! as the disk is full or the process lacks file descriptors or memory, and for a minute after any
//! other error.
//!
//! # Reading
//! The latest batches are in memory, as they were written. Older records are read from disk,
//! adjacent ones with one access: small reads through the page cache, large ones past it, because a
//! reader that catches up reads each record once. Scans of whole segments pass it by as well, since
//! they test the disk. A record that fails its checksum is read again past the page cache before it
//! counts as corrupt. [`Reader::read_many`] has few accesses in flight, each of a limited size: no
//! more than these can delay a batch at the disk. While entries are written, long reads also take turns
//! and pause.
//!
//! # Opening
//! [`open`] replays the journal: it shows the records in order, from the beginning or from a
//! [`ReplayStart`]. An invalid record is one of two things:
//! * *A torn tail*, if no later batch follows. Its batch was never acknowledged, and is cut off.
//! * *Damage*, if a later batch follows: the batch was durable once. It is reported, and replay
//!   continues with the next valid record. A journal with damage cannot tell which records it never had.
//!
//! Decay within the very last batch looks like a torn tail; nothing that is written before a power
//! loss could tell them apart. Every record that `open` has shown survives a power loss from then
//! on, acknowledged or not.
//!
//! # Format
//! The journal is a directory with one file for each segment, `log-` and the segment's number in 16
//! digits, from 1. Other files are not part of it: `spare-...` are files of dropped segments that
//! become new ones. All numbers are little-endian, and a *block* is 4096 bytes.
//!
//! A segment begins with its header:
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 8 | `inkf-log` |
//! | 8 | 4 | CRC32C of the bytes from offset 12 to the end of the message |
//! | 12 | 4 | format version, now 2; the fields up to here are the same in every version |
//! | 16 | 4 | length of the message |
//! | 20 | | protobuf message, then zeros up to the end of the block |
//!
//! | tag | type | field of the message |
//! |---|---|---|
//! | 1 | bytes | UUID of the journal |
//! | 2 | uint32 | number of the segment |
//! | 3 | repeated uint32 | numbers of the earlier segments that were not dropped, ascending, each minus the previous number |
//! | 4 | repeated uint32 | for each of these segments, the offset at which its records end |
//!
//! Batches of records follow. Each batch begins at a block, each record at a multiple of 8:
//!
//! | offset | bytes | content |
//! |---|---|---|
//! | 0 | 4 | CRC32C, see below |
//! | 4 | 4 | length of the payload, at most 17 MiB |
//! | 8 | 1 | kind; 255 is the journal's own, the bookie's are listed in `record.rs` |
//! | 9 | 1 | flags: 1 marks the last record of a batch; replay refuses any other |
//! | 10 | 2 | zero |
//! | 12 | 4 | offset in the segment of the first record of the batch |
//! | 16 | 8 | sequence number of the batch, from 1, rising over all segments |
//! | 24 | | payload, then zeros up to a multiple of 8; after the last record of a batch, up to a block |
//!
//! The checksum covers the record's address, which is not stored with it, and then the record: the
//! journal's UUID (16 bytes), the segment's number (4), the record's offset (4), and the stored bytes
//! from offset 4 up to the multiple of 8. So a copy of a record is invalid anywhere else. That is
//! why a segment can take over a file without erasing it: records of the file's former segment,
//! which may follow the last batch, are invalid in this one.
//!
//! A record of kind 255 drops the segment whose number (4 bytes) is its payload: none of its
//! records is needed, and its file may be missing. All other segments have to exist: the ones that
//! the newest header lists, and all numbers from there to the newest file. Only a loss of the
//! newest segments remains undetected by the journal alone.
//!
//! The records of a segment end at the offset in the newest header. The records of the newest
//! segment end at the first invalid record that no later batch follows: a batch follows if a valid
//! record begins at a later block, and says that its batch begins there too.
//!
//! Not here: the meaning of records, and an index over them.

mod append;
mod batch_memory;
mod buffer;
mod damage;
mod error;
mod limits;
mod position;
mod queue;
mod read_throttle;
mod reader;
mod record;
mod replay;
mod scan;
mod segment;
mod segment_header;
mod segment_writer;
mod spares;
mod tail_cache;
#[cfg(test)]
mod tests;
mod write_task;

pub use append::{Append, DurableAppend, DurableBatch};
pub use damage::{JournalDamage, ReplayReport, TornTail};
pub use error::JournalError;
pub(crate) use limits::segment_bytes;
pub use limits::{APPEND_BYTES_MAX, BATCH_BYTES_MAX, QUEUE_BYTES_MAX, SEGMENT_BYTES_MAX};
pub use position::{JournalPosition, RecordLocation, SegmentNumber};
pub use queue::{Appender, Completions, JournalFailed};
pub use reader::{ReadError, Reader};
pub(crate) use record::KIND_DROPPED;
pub use record::PAYLOAD_BYTES_MAX;
pub use replay::{ReplayStart, VisitRecord, newest_readable_segment, open};
pub use scan::ScanItem;
pub use segment::create;
pub(crate) use segment::{Extent, extents};
pub use segment_writer::{JournalSettings, SegmentWriter};
pub(crate) use spares::{discard_all as discard_spares, is_spare};
