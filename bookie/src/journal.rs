//! The write-ahead journal of a bookie: an append-only sequence of records in *journal files*.
//!
//! A record consists of a kind and a payload, both opaque to the journal. An append returns the
//! [`RecordLocation`] of each record, from which [`Reader`] reads the payload.
//!
//! In this module, a *file* is a journal file, and a *handle* is the `DiskFile` through which it is read and written.
//! Some released names call a journal file a "segment": protobuf names in `storage.proto`, a table of the index, and
//! the doctor's option `--segment` and JSON field `segments`. Everywhere else, a segment is a ledger of a log.
//!
//! # Writing
//! [`JournalWriter::start`] spawns the only task that writes. It uses group commit: all appends
//! that are queued while one batch is being written form the next batch. A batch is one write that
//! bypasses the page cache where possible and is durable when it returns. Only then are its
//! locations reported. One batch is in flight at a time, so each batch is durable before the next
//! one is written. Replay relies on this. At low load, a write that extends the file also has zeros
//! after its batch, because the next batches are faster if they overwrite blocks.
//!
//! A failed write or fsync is fatal. It is unknown which bytes reached the disk, so nothing is
//! retried, and the journal accepts no more writes until it is reopened. The steps that can fail
//! safely therefore come first: opening a file and reserving disk space. They are retried as long
//! as the disk is full or the process is out of file descriptors or memory, and for a minute after
//! any other error.
//!
//! # Reading
//! The latest batches are cached in memory. Older records are read from disk, adjacent ones in a
//! single I/O operation. Small reads use the page cache. Large reads bypass it, because a catch-up
//! reader reads each record once, and so do scans of whole files, which verify the disk. After a checksum
//! mismatch, a record is read again with the page cache bypassed before it counts as corrupt.
//! [`Reader::read_many`] limits the number and size of its reads in flight, which bounds how long
//! they can delay a batch. That limit follows the latency of the writes.
//!
//! # Replay
//! [`open`] replays the records in order, from the beginning or from a [`ReplayStart`]. An invalid
//! record is one of two things:
//! * *A torn tail*, if no later batch follows. Its batch was never acknowledged, and is truncated.
//! * *Corruption*, if a later batch follows, which proves that the batch was durable. It is
//!   reported, and replay continues at the next valid record. A corrupt journal cannot prove that a
//!   record never existed.
//!
//! Corruption within the very last batch is indistinguishable from a torn tail. Every record that
//! `open` has replayed is durable from then on, whether or not it was acknowledged.
//!
//! # Format
//! The journal is a directory of files, each named `log-` and its number in 16 digits, from 1. Files with other names
//! are not part of it: `spare-...` are dropped files that will be reused under new numbers. All numbers are
//! little-endian, and a *block* is 4096 bytes.
//!
//! A file begins with its header:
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
//! | 2 | uint32 | number of the file |
//! | 3 | repeated uint32 | numbers of the earlier files that were not dropped, ascending, each minus the previous number |
//! | 4 | repeated uint32 | for each of these files, the offset at which its records end |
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
//! | 12 | 4 | offset in the file of the first record of the batch |
//! | 16 | 8 | sequence number of the batch, from 1, rising over all files |
//! | 24 | | payload, then zeros up to a multiple of 8; after the last record of a batch, up to a block |
//!
//! The checksum covers the record's address, which is not stored with it, and then the record: the
//! journal's UUID (16 bytes), the file's number (4), the record's offset (4), and the stored bytes
//! from offset 4 up to the multiple of 8. So a copy of a record is invalid anywhere else. That is
//! why a file can be reused under a new number without erasing it: its former records, which may follow the last batch,
//! are invalid now. Zeros may follow it too, and are never a valid record.
//!
//! A record of kind 255 drops the file whose number (4 bytes) is its payload: none of its
//! records is needed, and it may be missing. All other files have to exist: the ones that
//! the newest header lists, and all numbers from there to the newest file. Only a loss of the
//! newest files remains undetected by the journal alone.
//!
//! The records of a file end at the offset in the newest header. The records of the newest
//! file end at the first invalid record that no later batch follows: a batch follows if a valid
//! record begins at a later block, and says that its batch begins there too.
//!
//! The journal neither interprets nor indexes records.

mod append;
mod batch_memory;
mod buffer;
mod corruption;
mod error;
mod file;
mod file_header;
mod limits;
mod position;
mod queue;
mod read_throttle;
mod reader;
mod record;
mod replay;
mod scan;
mod spares;
mod tail_cache;
#[cfg(test)]
mod tests;
mod write_task;
mod writer;
mod zero_fill;

pub use append::{Append, DurableAppend, DurableBatch};
pub use corruption::{JournalCorruption, ReplayReport, TornTail};
pub use error::JournalError;
pub use file::create;
pub(crate) use file::{Extent, extents};
pub(crate) use limits::full_file_bytes;
pub use limits::{APPEND_BYTES_MAX, BATCH_BYTES_MAX, JOURNAL_FILE_BYTES_MAX, QUEUE_BYTES_MAX};
pub use position::{JournalFileNumber, JournalPosition, RecordLocation};
pub use queue::{Appender, Completions, JournalFailed};
pub(crate) use read_throttle::{ReadKind, SHORT_READS_MAX};
pub(crate) use reader::{Attempt, scattered_bytes};
pub use reader::{ReadError, Reader};
pub(crate) use record::KIND_DROPPED;
pub use record::PAYLOAD_BYTES_MAX;
pub use replay::{ReplayStart, VisitRecord, newest_readable_file, open};
pub use scan::ScanItem;
pub(crate) use spares::{discard_all as discard_spares, is_spare};
pub use writer::{JournalSettings, JournalWriter};
