//! Snapshots of the state, for transfer to another member or to a backup.
//!
//! A snapshot is one read transaction, sent in chunks while changes continue. A chunk is a protobuf
//! message with rows. The last one also has the totals and the checksum of all rows, so that a
//! snapshot that is cut short or incomplete is rejected before it is used.

use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_disk::Disk;
use inkfast_metastore::state::{Rows, RowsMut, StateError};
use inkfast_metastore::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use inkfast_wire::FRAME_BYTES_MAX;
use prost::Message;
use prost::encoding::message::encoded_len;
use redb::{Database, Durability};
use tokio::sync::OwnedSemaphorePermit;

use super::directory::{INCOMING, remove_if_exists};
use super::state_store::{self, SendingSnapshot, StateFile, StateStore};
use super::state_table::{StateReader, state_error};
use crate::error::Error;
use crate::proto::{Chunk, Row, Totals};
use crate::raft::types::SnapshotMeta;

/// The most bytes of encoded rows in a chunk. A larger row has a chunk of its own.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;
/// A received state is synced in steps of this size. So the last sync, which has a deadline, takes no longer for a
/// large state than for a small one.
const SYNC_STEP_BYTES: u64 = 16 << 20;
/// The most bytes of an encoded row: key, value, and their metadata.
const ROW_BYTES_MAX: usize = KEY_BYTES_MAX + VALUE_BYTES_MAX + 256;
/// The most bytes beside the rows: the totals, and the message that carries the chunk.
const OVERHEAD_BYTES_MAX: usize = 512;

// Each chunk fits a frame.
const _: () = {
    assert!(CHUNK_BYTES + OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX);
    assert!(ROW_BYTES_MAX + OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX);
};

/// A snapshot, as openraft passes it to the network and to the state machine.
pub(crate) enum SnapshotData {
    /// One of this member, to be sent.
    View(SnapshotView),
    /// One of another member, to be installed.
    Received(ReceivedSnapshot),
}

/// The state at one moment, for reading in chunks while others change the state.
pub(crate) struct SnapshotView {
    store: StateStore,
    file: Arc<StateFile>,
    /// `None` after a read that was cancelled or failed.
    reading: Option<Box<Reading>>,
    /// Keeps the log after the snapshot while the snapshot is sent.
    sending: Option<SendingSnapshot>,
}

struct Reading {
    rows: StateReader,
    chunks: ChunkEncoder,
}

/// A snapshot that is being received. Dropping it removes its file.
pub(crate) struct IncomingSnapshot {
    store: StateStore,
    /// `None` after a write that was cancelled or failed.
    writer: Option<SnapshotWriter>,
    file: IncomingFile,
}

/// A complete snapshot of another member. Dropping it removes its file, unless it was installed.
pub(crate) struct ReceivedSnapshot {
    database: Database,
    _file: IncomingFile,
}

/// The file [`INCOMING`], which one snapshot uses at a time.
struct IncomingFile {
    store: StateStore,
    _permit: OwnedSemaphorePermit,
}

impl StateStore {
    /// Syncs the state, and returns a view of it with the last entry that it includes.
    pub(crate) async fn view(&self) -> Result<(SnapshotMeta, SnapshotView), StateError> {
        let store = self.clone();
        self.sync_and(move |file| {
            // No commit can happen during this closure, so both reads see the same state.
            let (meta, rows) = file.with(|database| {
                Ok((state_store::read_applied(database)?, state_store::rows(database)?))
            })?;
            let reading = Some(Box::new(Reading { rows, chunks: ChunkEncoder::default() }));
            Ok((meta, SnapshotView { store, file, reading, sending: None }))
        })
        .await
    }

    /// Begins to receive a snapshot. Fails if another one is being received.
    pub(crate) async fn receive(&self) -> Result<IncomingSnapshot, StateError> {
        let permit = self.incoming().try_acquire_owned();
        let _permit =
            permit.map_err(|_| StateError("another snapshot is being received".into()))?;
        let file = IncomingFile { store: self.clone(), _permit };

        // Dropping `file` removes the file and frees the permit. It moves through the blocking work, so that this
        // cannot happen during the creation, even if the call is cancelled.
        let create = move |store: &Self| {
            let writer = store.with_disk(|disk| Ok(SnapshotWriter::create(disk, INCOMING)))?;
            Ok((writer.map_err(state_error)?, file))
        };
        let (writer, file) = self.run(create).await?;
        Ok(IncomingSnapshot { store: self.clone(), writer: Some(writer), file })
    }

    /// Replaces the state by a snapshot. A power loss leaves either the old state or the new one.
    pub(crate) async fn install(
        &self,
        received: ReceivedSnapshot,
        meta: SnapshotMeta,
    ) -> Result<(), StateError> {
        // `_file` must live until the file is renamed, because dropping it removes the file.
        let ReceivedSnapshot { database, _file } = received;
        // The chunks had only rows, and were not synced. This commit adds the last applied entry, and syncs them all.
        let finish = move |_: &Self| {
            state_store::write(&database, Durability::Immediate, |_, applied| {
                *applied = meta;
                Ok(())
            })?;
            Ok(database)
        };
        let database = self.run(finish).await?;
        self.replace(INCOMING, database).await
    }
}

impl SnapshotView {
    /// Notes that the snapshot is being sent, until the view is dropped. Its receiver needs the log
    /// after it, which is [kept as long as possible](StateStore::must_keep_log).
    pub(crate) fn keep_log(&mut self) {
        self.sending.get_or_insert_with(|| SendingSnapshot::new(&self.store));
    }

    /// Reads the next chunk, which fits a frame, or returns none after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, StateError> {
        // The blocking work must own `reading`, and gives it back on success. If it is missing, an earlier call has
        // failed or was cancelled.
        let mut reading = self.reading.take().ok_or_else(interrupted)?;
        let file = self.file.clone();
        let read = move |_: &StateStore| {
            // The rows come from the view's own transaction. `with` only keeps the file open during the read.
            let chunk = file.with(|_| reading.chunks.next(&reading.rows))?;
            Ok((reading, chunk))
        };
        let (reading, chunk) = self.store.run(read).await?;
        self.reading = Some(reading);
        Ok(chunk)
    }
}

impl IncomingSnapshot {
    /// Writes the next chunk.
    pub(crate) async fn add(&mut self, chunk: Bytes) -> Result<(), StateError> {
        // The blocking work must own the writer, and gives it back on success. If it is missing, an earlier call has
        // failed or was cancelled.
        let mut writer = self.writer.take().ok_or_else(interrupted)?;
        let add = move |_: &StateStore| {
            writer.add(chunk)?;
            Ok(writer)
        };
        self.writer = Some(self.store.run(add).await?);
        Ok(())
    }

    /// Ends the snapshot. Fails if it is incomplete.
    pub(crate) async fn finish(self) -> Result<ReceivedSnapshot, StateError> {
        let database = self.writer.ok_or_else(interrupted)?.finish()?;
        Ok(ReceivedSnapshot { database, _file: self.file })
    }
}

impl Drop for IncomingFile {
    fn drop(&mut self) {
        // An installed file has another name by now. A file that cannot be removed is removed by the
        // next start.
        let _ = self.store.with_disk(|disk| remove_if_exists(disk, INCOMING));
    }
}

/// Writes the chunks of a snapshot to a new file.
pub(crate) struct SnapshotWriter {
    database: Database,
    /// The totals of the rows so far.
    pub(crate) totals: Totals,
    next_sync_at_bytes: u64,
    has_ended: bool,
}

impl SnapshotWriter {
    pub(crate) fn create(disk: &dyn Disk, name: &str) -> Result<Self, Error> {
        let database = state_store::create(disk, name)?;
        Ok(Self {
            database,
            totals: Totals::default(),
            next_sync_at_bytes: SYNC_STEP_BYTES,
            has_ended: false,
        })
    }

    /// Adds the rows of a chunk, usually without a sync.
    pub(crate) fn add(&mut self, chunk: Bytes) -> Result<(), StateError> {
        if self.has_ended {
            return Err(StateError("the snapshot has data after its last chunk".into()));
        }

        let Chunk { rows: added, end } = Chunk::decode(chunk).map_err(state_error)?;
        let mut durability = Durability::None;
        if self.totals.bytes >= self.next_sync_at_bytes {
            durability = Durability::Immediate;
            self.next_sync_at_bytes = self.totals.bytes + SYNC_STEP_BYTES;
        }
        state_store::write(&self.database, durability, |rows, _| {
            for Row { key, value } in &added {
                rows.insert(key, value)?;
            }
            Ok(())
        })?;
        for row in &added {
            self.totals.count(row);
        }

        // Only the last chunk has `end`: the sender's totals and checksum of all rows.
        if let Some(end) = end {
            if end != self.totals {
                return Err(StateError(format!(
                    "the snapshot is corrupt: found {:?}, expected {end:?}",
                    self.totals
                )));
            }
            self.has_ended = true;
        }
        Ok(())
    }

    /// Returns the file, which the caller has to sync. Fails if the last chunk is missing.
    pub(crate) fn finish(self) -> Result<Database, StateError> {
        if !self.has_ended {
            return Err(StateError("the snapshot is incomplete: its last chunk is missing".into()));
        }
        Ok(self.database)
    }
}

/// Encodes rows as chunks.
#[derive(Debug, Default)]
pub(crate) struct ChunkEncoder {
    last_key: Option<Vec<u8>>,
    pub(crate) totals: Totals,
    has_ended: bool,
}

impl ChunkEncoder {
    /// Returns the next chunk, or none after the last. All calls must be given the same rows.
    pub(crate) fn next(&mut self, rows: &impl Rows) -> Result<Option<Bytes>, StateError> {
        if self.has_ended {
            return Ok(None);
        }

        let mut chunk = Chunk::default();
        let mut bytes = 0;
        let start = self.last_key.take().map_or(Bound::Unbounded, Bound::Excluded);
        let mut remaining_rows = rows.walk(start)?;
        loop {
            let Some((key, value)) = remaining_rows.next().transpose()? else {
                // No row is left. The totals mark this chunk as the last.
                chunk.end = Some(self.totals);
                self.has_ended = true;
                break;
            };
            let row = Row { key: key.into(), value };
            bytes += encoded_len(ROWS_TAG, &row);
            if bytes > CHUNK_BYTES && !chunk.rows.is_empty() {
                // The next chunk begins with this row.
                break;
            }
            self.totals.count(&row);
            chunk.rows.push(row);
        }

        self.last_key = chunk.rows.last().map(|row| row.key.to_vec());
        Ok(Some(chunk.encode_to_vec().into()))
    }
}

/// The tag of the rows in a [`Chunk`].
const ROWS_TAG: u32 = 1;

impl Totals {
    pub(crate) fn count(&mut self, Row { key, value }: &Row) {
        self.rows += 1;
        for part in [key, value] {
            let length = part.len() as u64;
            self.bytes += length;
            self.checksum = crc32c::crc32c_append(self.checksum, &length.to_le_bytes());
            self.checksum = crc32c::crc32c_append(self.checksum, part);
        }
    }
}

fn interrupted() -> StateError {
    StateError("an earlier step of this snapshot was interrupted".into())
}

#[cfg(test)]
mod tests;
