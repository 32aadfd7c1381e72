//! Finds and reads entries, mostly without the store's task.

use bytes::BytesMut;
use inkfast_protocol::gate::Stored;
use inkfast_protocol::messages::RUN_COUNT_BYTES;
use inkfast_protocol::{Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::FRAME_HEADER_BYTES;

use super::Store;
use super::commands::{Command, Located};
use super::unpack::{self, StoredEntry, shares_record, unpack};
use crate::index::{EntryLocation, Index};
use crate::journal::{ReadError, Reader, RecordLocation};
use crate::metrics::Timer;

/// An entry with its location, or with the reason why it has none.
pub(crate) type LocatedEntry = (EntryId, Result<EntryLocation, Refusal>);

/// How entries are read.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReadOptions {
    /// Whether a recovery reads them, which the next writer waits for.
    pub(crate) is_urgent: bool,
    /// Whether runs are returned as they are stored. Each part then also has free space for its count.
    pub(crate) keeps_runs: bool,
}

impl ReadOptions {
    /// Returns the free space before each part.
    pub(crate) const fn headroom(self) -> usize {
        FRAME_HEADER_BYTES + if self.keeps_runs { RUN_COUNT_BYTES } else { 0 }
    }
}

/// An entry or a run, or why an entry cannot be returned.
pub(crate) struct ReadPart {
    /// How many of the requested entries it stands for.
    pub(crate) count: u16,
    pub(crate) bytes: Result<BytesMut, Refusal>,
}

impl ReadPart {
    const fn one(bytes: Result<BytesMut, Refusal>) -> Self {
        Self { count: 1, bytes }
    }
}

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
        let location = |(entry, in_memory): (EntryId, Option<EntryLocation>)| {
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
        let parts = self.read_parts(ledger, &entries, ReadOptions::default()).await;
        parts.into_iter().map(|part| part.bytes).collect()
    }

    /// Like [`read`](Self::read), but a part may have several of the entries.
    pub(crate) async fn read_parts(
        &self,
        ledger: LedgerId,
        entries: &[LocatedEntry],
        options: ReadOptions,
    ) -> Vec<ReadPart> {
        let _timer = Timer::start(&self.metrics.read_seconds);
        let headroom = options.headroom();
        let groups: Vec<_> = entries.chunk_by(is_read_together).collect();
        let records = groups.iter().filter_map(|group| Some(group[0].1.as_ref().ok()?.record));
        let records: Vec<_> = records.collect();
        let records = match options.is_urgent {
            true => self.reader.read_urgently(&records, headroom, |_, read| read).await,
            false => self.reader.read_many(records, headroom).await,
        };
        let (mut records, mut parts) = (records.into_iter(), Vec::with_capacity(groups.len()));
        for group in groups {
            let location = match &group[0].1 {
                Ok(location) => *location,
                Err(refusal) => {
                    parts.push(ReadPart::one(Err(refusal.clone())));
                    continue;
                }
            };
            let count = u16::try_from(group.len()).expect("a record has few entries");
            let record = match records.next().expect("each location has a result") {
                // A reader that wants few entries of a run gets only these.
                Ok(bytes) if options.keeps_runs && count > location.entries / 4 => {
                    parts.push(ReadPart { count, bytes: Ok(bytes) });
                    continue;
                }
                record => record,
            };
            let wanted: Vec<_> = group.iter().map(|(entry, _)| (*entry, location)).collect();
            let emit = |entry| parts.push(ReadPart::one(Ok(entry)));
            if let Err(error) = record.and_then(|it| unpack(it, &wanted, headroom, emit)) {
                parts.extend(self.read_again(ledger, &wanted, &error, headroom).await);
            }
        }
        let sizes = parts.iter().filter_map(|it| Some((it.count, it.bytes.as_ref().ok()?.len())));
        self.metrics.count_read(sizes);
        parts
    }

    /// Reads the entries of a record that has failed, one by one.
    async fn read_again(
        &self,
        ledger: LedgerId,
        wanted: &[StoredEntry],
        error: &ReadError,
        headroom: usize,
    ) -> Vec<ReadPart> {
        let (mut parts, mut corrupt) = (Vec::new(), None);
        for &entry in wanted {
            let read = self.read_moved(ledger, entry, error, headroom).await;
            corrupt = corrupt.or_else(|| matches!(read, Err(Refusal::Corrupt(_))).then_some(entry));
            parts.push(ReadPart::one(read));
        }
        if let Some(entry) = corrupt {
            self.note_corruption(ledger, entry).await;
        }
        parts
    }

    /// Notes that an entry is corrupt, and so are the others of its run.
    async fn note_corruption(&self, ledger: LedgerId, (entry, location): StoredEntry) {
        if !location.is_packed() {
            return self.corruption.add(location.record.segment, (ledger, entry));
        }
        let reach = u64::from(location.entries) - 1;
        let around = (entry.get().saturating_sub(reach)..=entry.get() + reach).map(EntryId::new);
        for (other, found) in self.locate(ledger, around.collect()).await.unwrap_or_default() {
            if found == Ok(location) {
                self.corruption.add(location.record.segment, (ledger, other));
            }
        }
    }

    /// Reads an entry again that was not at its location: compaction may have moved it since it was
    /// located.
    async fn read_moved(
        &self,
        ledger: LedgerId,
        (entry, location): StoredEntry,
        error: &ReadError,
        headroom: usize,
    ) -> Result<BytesMut, Refusal> {
        if matches!(error, ReadError::Log(_)) {
            return Err(unreadable(error));
        }
        let mut moved = None;
        match self.locate(ledger, vec![entry]).await?.pop() {
            Some((_, Ok(now))) if now != location => {
                for record in self.reader.read_many(vec![now.record], headroom).await {
                    let emit = |entry| moved = Some(entry);
                    let read = record.and_then(|it| unpack(it, &[(entry, now)], headroom, emit));
                    read.map_err(|error| unreadable(&error))?;
                }
            }
            Some((_, Err(refusal))) => return Err(refusal),
            Some((_, Ok(_))) | None => {}
        }
        moved.ok_or_else(|| unreadable(error))
    }
}

/// Returns how many entries, at least one, are read at once with about `bytes_max` of memory, and that memory.
pub(crate) fn next_read(entries: &[LocatedEntry], bytes_max: usize) -> (usize, usize) {
    let (mut count, mut bytes, mut previous) = (0, 0, None);
    while let Some((entry, location)) =
        entries.get(count).filter(|_| count == 0 || bytes < bytes_max)
    {
        if let Ok(location) = location {
            bytes += unpack::read_bytes(previous.as_ref(), &(*entry, *location));
            previous = Some((*entry, *location));
        }
        count += 1;
    }
    (count, bytes)
}

fn is_read_together(one: &LocatedEntry, next: &LocatedEntry) -> bool {
    matches!((&one.1, &next.1), (Ok(at), Ok(next_at)) if shares_record(&(one.0, *at), &(next.0, *next_at)))
}

fn records(stored: &[StoredEntry]) -> Vec<RecordLocation> {
    stored.chunk_by(shares_record).map(|wanted| wanted[0].1.record).collect()
}

/// Compares entries with their copies on disk, and returns a result for each, in order.
pub(super) async fn compare(reader: &Reader, copies: &[(&Entry, EntryLocation)]) -> Vec<Stored> {
    let stored: Vec<_> = copies.iter().map(|(entry, location)| (entry.id(), *location)).collect();
    let mut rest = copies;
    let by_record = stored.chunk_by(shares_record);
    let by_record: Vec<_> = by_record
        .map(|wanted| (wanted, rest.split_off(..wanted.len()).unwrap_or_default()))
        .collect();
    let compare = |index: usize, record: Result<BytesMut, ReadError>| {
        let ((wanted, copies), mut results) = (by_record[index], Vec::new());
        let emit = |bytes| {
            let is_same = bytes == *copies[results.len()].0.bytes();
            results.push(if is_same { Stored::Same } else { Stored::Other });
        };
        match record.and_then(|record| unpack(record, wanted, 0, emit)) {
            Ok(()) => results,
            Err(error) => vec![Stored::Unreadable(unreadable(&error)); wanted.len()],
        }
    };
    reader.read_urgently(&records(&stored), 0, compare).await.into_iter().flatten().collect()
}

/// Returns the refusal for a copy that cannot be read. It is never "absent": the entry was stored.
/// After an I/O error the copy may still be sound, so it is not called corrupt either.
fn unreadable(error: &ReadError) -> Refusal {
    match error {
        ReadError::Corrupt { .. } | ReadError::Missing { .. } => {
            Refusal::Corrupt(error.to_string())
        }
        ReadError::Log(_) => Refusal::Unknown(error.to_string()),
    }
}
