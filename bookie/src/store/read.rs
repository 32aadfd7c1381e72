//! Finds and reads entries, mostly without the store's task.

use std::collections::VecDeque;

use bytes::BytesMut;
use inkfast_protocol::gate::Stored;
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::FRAME_HEADER_BYTES;

use super::Store;
use super::commands::{Command, Located};
use crate::index::Index;
use crate::journal::{ReadError, Reader, RecordLocation};
use crate::metrics::Timer;

/// An entry with its location, or with the reason why it has none.
pub(crate) type LocatedEntry = (EntryId, Result<RecordLocation, Refusal>);

impl Store {
    /// Returns the location of each entry, or why there is none, in the order of the ids.
    ///
    /// Only [`Absent`](Refusal::Absent) proves that the entry was never stored, and
    /// [`Deleted`](Refusal::Deleted) that its ledger was deleted.
    pub(crate) async fn locate(
        &self,
        ledger: LedgerId,
        entries: Vec<EntryId>,
    ) -> Result<Vec<LocatedEntry>, Refusal> {
        let wanted = entries.clone();
        let located = self.ask(|reply| Command::Locate { ledger, entries, reply }).await?;
        let Located { locations, mut missing, index } = located;
        // The index has every entry that was not in memory when the task looked.
        let indexed = wanted.iter().zip(&locations).filter(|(_, location)| location.is_none());
        let mut indexed: Vec<EntryId> = indexed.map(|(entry, _)| *entry).collect();
        indexed.sort_unstable();
        indexed.dedup();
        let mut found = Vec::new();
        if !indexed.is_empty() && missing != Refusal::Deleted {
            let find = move |index: &Index| {
                let found = index.find(ledger, &indexed)?;
                // After the entries: the ledger may be deleted between the two queries.
                let stored = if found.contains(&None) { index.ledger(ledger)? } else { None };
                let missing = stored.and_then(|stored| stored.missing_entry());
                Ok((indexed.into_iter().zip(found).collect(), missing))
            };
            let by_state;
            (found, by_state) = self.query(index, find).await?;
            missing = by_state.unwrap_or(missing);
        }
        let location = |(entry, in_memory): (EntryId, Option<RecordLocation>)| {
            let indexed = || found.binary_search_by_key(&entry, |(entry, _)| *entry).ok();
            let location = in_memory.or_else(|| found[indexed()?].1);
            (entry, location.ok_or_else(|| missing.clone()))
        };
        Ok(wanted.into_iter().zip(locations).map(location).collect())
    }

    /// Reads located entries of a ledger, and returns the bytes of each, or why they cannot be
    /// returned, in their order. Each entry follows free space for a frame header, so that it is
    /// sent without a copy.
    ///
    /// The caller limits how much it asks for: all entries are in memory at once.
    pub(crate) async fn read(
        &self,
        ledger: LedgerId,
        entries: Vec<LocatedEntry>,
    ) -> Vec<Result<BytesMut, Refusal>> {
        let _timer = Timer::start(&self.metrics.read_seconds);
        let read = self.reader.read_many(locations(&entries), FRAME_HEADER_BYTES).await;
        self.assemble(ledger, entries, read).await
    }

    /// Reads entries as [`read`](Self::read) does, for a recovery: the next writer waits for them.
    pub(crate) async fn read_urgently(
        &self,
        ledger: LedgerId,
        entries: Vec<LocatedEntry>,
    ) -> Vec<Result<BytesMut, Refusal>> {
        let _timer = Timer::start(&self.metrics.read_seconds);
        let locations = locations(&entries);
        let read = self.reader.read_urgently(&locations, FRAME_HEADER_BYTES, |_, read| read).await;
        self.assemble(ledger, entries, read).await
    }

    /// Returns a result for each entry, given what was read at the locations.
    async fn assemble(
        &self,
        ledger: LedgerId,
        entries: Vec<LocatedEntry>,
        read: Vec<Result<BytesMut, ReadError>>,
    ) -> Vec<Result<BytesMut, Refusal>> {
        let mut read: VecDeque<_> = read.into();
        let mut results = Vec::with_capacity(entries.len());
        for (entry, location) in entries {
            results.push(match location.map(|location| (location, read.pop_front())) {
                Ok((_, Some(Ok(bytes)))) => Ok(bytes),
                Ok((location, Some(Err(error)))) => {
                    let read = self.read_moved(ledger, entry, location, error).await;
                    if matches!(read, Err(Refusal::Corrupt(_))) {
                        self.damage.add(location.segment, (ledger, entry));
                    }
                    read
                }
                Ok((_, None)) => Err(Refusal::Unknown("the entry was not read".to_owned())),
                Err(refusal) => Err(refusal),
            });
        }
        self.metrics.count_read(results.iter().flatten().map(BytesMut::len));
        results
    }

    /// Reads an entry again that was not at its location: compaction may have moved it since it was
    /// located.
    async fn read_moved(
        &self,
        ledger: LedgerId,
        entry: EntryId,
        location: RecordLocation,
        error: ReadError,
    ) -> Result<BytesMut, Refusal> {
        if matches!(error, ReadError::Log(_)) {
            return Err(unreadable(error));
        }
        match self.locate(ledger, vec![entry]).await?.pop() {
            Some((_, Ok(now))) if now != location => {
                let read = self.reader.read_many(vec![now], FRAME_HEADER_BYTES).await.pop();
                read.unwrap_or(Err(error)).map_err(unreadable)
            }
            Some((_, Err(refusal))) => Err(refusal),
            Some((_, Ok(_))) | None => Err(unreadable(error)),
        }
    }
}

fn locations(entries: &[LocatedEntry]) -> Vec<RecordLocation> {
    entries.iter().filter_map(|(_, location)| location.as_ref().ok().copied()).collect()
}

/// Compares entries with their copies on disk, and returns a result for each, in order.
pub(super) async fn compare(reader: &Reader, copies: &[(&Entry, RecordLocation)]) -> Vec<Stored> {
    let compare = |index: usize, read: Result<BytesMut, ReadError>| match read {
        Ok(bytes) if bytes == *copies[index].0.bytes() => Stored::Same,
        Ok(_) => Stored::Other,
        Err(error) => Stored::Unreadable(unreadable(error)),
    };
    let locations: Vec<_> = copies.iter().map(|(_, location)| *location).collect();
    reader.read_urgently(&locations, 0, compare).await
}

/// Returns the refusal for a copy that cannot be read. It is never "absent": the entry was stored.
/// After an I/O error the copy may still be sound, so it is not called corrupt either.
fn unreadable(error: ReadError) -> Refusal {
    match error {
        ReadError::Corrupt { .. } | ReadError::Missing { .. } => {
            Refusal::Corrupt(error.to_string())
        }
        ReadError::Log(_) => Refusal::Unknown(error.to_string()),
    }
}
