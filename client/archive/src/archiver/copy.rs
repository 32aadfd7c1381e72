//! Copies one log. Retention trusts the cursor, so the order of the steps matters:
//!
//! 1. Read the log's id. Every later step names it, because another log may get the name.
//! 2. Read the cursor and its version.
//! 3. Only then read the log's metadata and records. A restore of the metastore before this is seen, and one after it
//!    changes the cursor's version.
//! 4. Store an object, and read it back. Only then move the cursor, on the condition of its version.
//!
//! A restore trusts the [notes of trims](crate::trims). For those, the log's first position is read in step 1, and its
//! end only afterwards. The note is stored before any object, because a log without notes counts as archived
//! before notes existed.

use std::collections::BTreeSet;
use std::pin::{Pin, pin};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{FutureExt, try_join};
use futures::stream::{Peekable, StreamExt};
use inkfast::internal::{LogIdentity, Origin};
use inkfast::ledger::LedgerId;
use inkfast::{Error, LogReader, Records};
use inkfast_catalog::cursors::archive_cursor;
use inkfast_metastore::Version;
use inkfast_protocol::log::{LogMetadata, RestoreCause, VersionedLog};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{StallTimer, unless_stalled};
use tokio::time::Instant;
use uuid::Uuid;

use super::probes::probe;
use super::{Archiver, Copied, Noted, Written};
use crate::archive::compute;
use crate::gaps::gap_note;
use crate::index::is_gap;
use crate::listing::FolderListing;
use crate::names::{EpochStart, ObjectName, TrimNote, folder};
use crate::object::ObjectBuilder;

/// How often a pass starts a log again, because the cursor was created or has changed.
const TRIES_MAX: usize = 8;

/// One log in one pass.
pub(super) struct LogCopy<'a> {
    pub(super) archiver: &'a Archiver,
    /// The id of the archive.
    pub(super) archive: Uuid,
    pub(super) name: &'a str,
    pub(super) start: Start,
    pub(super) deadline: Option<Instant>,
    /// How long the bookies may take to respond.
    pub(super) patience: Option<Duration>,
    pub(super) report: &'a (dyn Fn(Copied<'_>) + Sync),
    /// The logs whose bookies have unconfirmed records beyond the known end. The copy adds its log if that applies.
    pub(super) unconfirmed: &'a Mutex<BTreeSet<String>>,
}

/// Where a copy begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// At the archive's cursor, which the copy moves.
    Cursor,
    /// At this position. The copy neither reads nor moves the cursor.
    Position(u64),
}

/// How far a copy has got.
pub(super) enum Ending {
    Finished,
    /// The pass has reached its deadline.
    Deadline,
    /// The bookies have not returned the record at this position in time.
    Stalled(u64),
}

/// A cursor as it was last read or written.
struct Progress {
    log: VersionedLog,
    /// None before the cursor is created.
    version: Option<Version>,
    position: u64,
    /// Whether the folder may have objects beyond the cursor.
    has_later: bool,
    /// The last epoch that was checked for a divergence from the objects beyond the cursor.
    compared: Option<u64>,
}

/// What each object says about its log.
#[derive(Clone)]
struct Header {
    log: LogIdentity,
    origin: Option<Origin>,
}

/// An object that is ready to be stored.
struct Encoded {
    name: ObjectName,
    bytes: Bytes,
    payload_bytes: usize,
}

/// The result of reading the records for one object.
struct Filled {
    /// The object, or `None` if there was no record.
    object: Option<Encoded>,
    stream: StreamState,
}

/// The state of the stream of records after an object.
enum StreamState {
    /// The next record belongs in another object.
    Continues,
    Ended,
    /// The bookies have not returned the next record in time.
    Stalled,
    Failed(Error),
}

/// What to do after a read has failed.
#[derive(Debug, PartialEq, Eq)]
enum AfterError {
    /// The log will never have a record before this position again.
    SkipTo(u64),
    /// The next takeover decides where the log ends.
    Wait,
    Fail,
}

impl LogCopy<'_> {
    /// Copies the records that can be read now.
    pub(super) async fn run(&self) -> Result<Ending, Error> {
        for _ in 0..TRIES_MAX {
            match self.try_copy().await {
                Err(error) if error.is_conflict() => {}
                copied => return copied,
            }
        }
        Err(Error::CursorMoved(archive_cursor(self.archive)))
    }

    /// Makes one attempt to copy the records from the cursor to the end of the log. Fails with a conflict if the cursor
    /// changes meanwhile.
    async fn try_copy(&self) -> Result<Ending, Error> {
        let log = self.archiver.client.log(self.name);
        let reader = log.reader();
        let mut progress = self.read_cursor(&reader).await?;
        let Some(end_result) = self.unless_stalled(log.end_and_unconfirmed()).await else {
            return Ok(Ending::Stalled(progress.position));
        };
        let (end, has_unconfirmed) = end_result?;
        if has_unconfirmed {
            self.unconfirmed.lock().insert(self.name.to_owned());
        }
        if let Some(position) = gap_note(&progress.log.value, end) {
            self.note_gap(position).await?;
        }
        // A log that has never had a record needs no note of a trim.
        if end > 0 {
            let note = trim_note(progress.log.value.first(), end, has_unconfirmed);
            self.note_trim(&reader, progress.log.value.id, note).await?;
        }
        if end <= progress.position {
            return Ok(Ending::Finished);
        }

        // If all copy slots are taken, check that the log is readable before queueing for one. Unreadable logs would
        // otherwise each hold a slot until their timeout, and delay the others.
        if self.archiver.copies.available_permits() == 0
            && self.unless_stalled(probe(&log, progress.position)).await.is_none()
        {
            return Ok(Ending::Stalled(progress.position));
        }
        let _slot = self.archiver.copies.acquire().await;

        // `pin` reads the log's metadata again, now after the cursor (step 3).
        let metadata = reader.pin().await?;
        let identity = log.identity(metadata.value.id)?;
        self.check_archive(&identity, &mut progress).await?;
        let header = Header { log: identity, origin: log.origin(metadata.value.id).await? };

        // After a restore from a backup alone, a recovery may still replace the last segment, so that is not copied.
        let is_provisional = match metadata.value.restored {
            Some(RestoreCause::Unknown) => {
                self.archiver.client.catalog().history().await?.is_provisional(&metadata.value)
            }
            cause => cause == Some(RestoreCause::BackupAlone),
        };
        let certain_end = if is_provisional { end.min(metadata.value.last().first) } else { end };
        while progress.position < certain_end {
            let error = match self.copy(&reader, &header, &mut progress, certain_end).await {
                Ok(Ending::Finished) => break,
                Ok(ending) => return Ok(ending),
                Err(error) => error,
            };
            match after_error(&metadata.value, is_provisional, progress.position, &error) {
                AfterError::SkipTo(position) => {
                    // The positions before `origin_end` belong to the origin, so they do not count as skipped.
                    let origin_end = header.origin.as_ref().map_or(0, |origin| origin.end);
                    let skipped = progress.position.max(origin_end)..position;
                    self.move_cursor(&mut progress, position).await?;
                    // A restored log begins after its origin's records, and a gap follows the restore. Neither is a
                    // loss, so neither is reported as skipped. A long gap is passed in several steps.
                    let follows_origin =
                        header.origin.is_some() && is_gap(&(origin_end..skipped.start));
                    let is_expected = skipped.is_empty() || (follows_origin && is_gap(&skipped));
                    if !is_expected {
                        (self.report)(Copied::Skipped(self.name, skipped));
                    }
                }
                AfterError::Wait => break,
                AfterError::Fail => return Err(error),
            }
        }

        if is_provisional && progress.position < end {
            return Err(Error::Invalid(format!(
                "the records from position {} are provisional, because the metastore was restored from a backup \
                 alone: run `inkfast metastore recover`, or take the log over",
                progress.position
            )));
        }
        Ok(Ending::Finished)
    }

    /// Stores the note of a gap, unless this process has just done so.
    async fn note_gap(&self, position: u64) -> Result<(), Error> {
        let noted = (self.archive, position);
        if self.archiver.noted_gaps.lock().get(self.name) == Some(&noted) {
            return Ok(());
        }
        self.archiver.archive.note_gap(self.archive, self.name, position).await?;
        self.archiver.noted_gaps.lock().insert(self.name.to_owned(), noted);
        Ok(())
    }

    /// Stores a note for the log with this id, unless this process has just noted the same first position.
    async fn note_trim(
        &self,
        reader: &LogReader,
        id: LedgerId,
        mut note: TrimNote,
    ) -> Result<(), Error> {
        let noted = Noted { archive: self.archive, log: id, first: note.first };
        if self.archiver.noted.lock().get(self.name) == Some(&noted) {
            return Ok(());
        }

        // The end was read by the log's name, and `pin` fails if another log has got that name. If a restore of the
        // metastore has undone the trim, the end may be from before the trim too.
        if reader.pin().await?.value.first() < note.first {
            note = TrimNote::UNTRIMMED;
        }
        let log = self.archiver.client.log(self.name).identity(id)?;
        self.archiver.archive.note_trim(self.archive, &log, note).await?;
        let noted = Noted { first: note.first, ..noted };
        self.archiver.noted.lock().insert(self.name.to_owned(), noted);
        Ok(())
    }

    /// Awaits a read from the bookies. Returns `None` if it stalls for `patience`. A full link is an excuse, because
    /// another log would be no faster then.
    async fn unless_stalled<T>(&self, read: impl Future<Output = T>) -> Option<T> {
        let Some(patience) = self.patience else { return Some(read.await) };
        let connections = self.archiver.client.bookies().connections();
        let timer = StallTimer::start(patience, Instant::now());
        unless_stalled(pin!(read), || timer.expires_at(connections.any_link_progressed_at())).await
    }

    /// Reads the cursor, or creates it at 0. The log's first position would not do, because a trim may change it at any
    /// moment. Fails if the cursor is not this client's, because it then does not prove that the records were archived.
    async fn read_cursor(&self, reader: &LogReader) -> Result<Progress, Error> {
        let client = &self.archiver.client;
        let cursor = archive_cursor(self.archive);
        let log = VersionedLog::clone(&*reader.pin().await?);
        // Do not archive a log during its restore. Each object stores the link to the log's origin and is immutable,
        // but the end of that link is not final yet.
        if log.value.restoring.is_some() {
            return Err(Error::Restoring(self.name.to_owned()));
        }

        if let Start::Position(position) = self.start {
            return Ok(Progress { log, version: None, position, has_later: true, compared: None });
        }

        let id = log.value.id;
        let stored_cursor = client.catalog().cursor(log.value.id, &cursor).await?;
        let (version, position) = stored_cursor.unzip();
        let written = self.archiver.written.lock().get(self.name).copied();
        // Unless this process has written this version of the cursor, assume that objects may lie beyond it.
        let has_later = match written {
            Some(written) if Some(written.version) == version => written.has_later,
            _ => true,
        };

        let position = position.unwrap_or_default();
        let mut progress = Progress { log, version, position, has_later, compared: None };
        if version.is_none() {
            self.move_cursor(&mut progress, 0).await?;
            return Ok(progress);
        }
        match client.catalog().cursor_owners(id).await?.remove(&cursor) {
            Some(owner) if owner == client.certificate_name().name => Ok(progress),
            owner => Err(Error::Invalid(format!(
                "the cursor {cursor} belongs to {}: run the archiver as that client, or delete the cursor with \
                 `inkfast log cursors`, so that the log is copied again",
                owner.map_or_else(|| "no client".to_owned(), |it| format!("the client '{it}'"))
            ))),
        }
    }

    /// Moves the cursor back if it is beyond the log's last object. That happens if the archive was rolled back, or is
    /// a copy of another archive. The folder is listed only if this process has not written the cursor.
    async fn check_archive(&self, log: &LogIdentity, progress: &mut Progress) -> Result<(), Error> {
        let written_version = self.archiver.written.lock().get(self.name).map(|it| it.version);
        if self.start != Start::Cursor || written_version == progress.version {
            return Ok(());
        }

        // The archive should have the record just before the cursor, so list the objects around that.
        let listing = FolderListing::open(&self.archiver.archive, log).await?;
        let (index, _) = listing.window(progress.position.saturating_sub(1)).await?;
        // The listing also shows whether the folder has objects beyond the cursor.
        progress.has_later = progress.position < index.positions().end;

        // An empty folder need not mean a rollback: a lifecycle rule may have expired all objects of a quiet log. So go
        // back no further than the log's first record, and do not report the trimmed records as skipped.
        let end = if index.is_empty() { progress.log.value.first() } else { index.positions().end };
        if end < progress.position {
            self.move_cursor(progress, end).await?;
        }
        Ok(())
    }

    /// Copies records until `end`, or until the deadline. If a read fails, the records before it are still stored.
    async fn copy(
        &self,
        reader: &LogReader,
        header: &Header,
        progress: &mut Progress,
        end: u64,
    ) -> Result<Ending, Error> {
        let mut records = reader.read(progress.position..end).peekable();
        let mut filled = self.fill(header, &mut records).await?;
        // The next object is read and encoded while this one is stored.
        while matches!(filled.stream, StreamState::Continues)
            && self.deadline.is_none_or(|deadline| Instant::now() < deadline)
        {
            let store = self.store(&header.log, progress, filled.object);
            let fill_next = self.fill(header, &mut records);
            let ((), next) = try_join(store, fill_next).await?;
            filled = next;
        }
        self.store(&header.log, progress, filled.object).await?;

        match filled.stream {
            // Only the deadline ends the loop while records remain.
            StreamState::Continues => Ok(Ending::Deadline),
            StreamState::Ended => Ok(Ending::Finished),
            StreamState::Stalled => Ok(Ending::Stalled(progress.position)),
            StreamState::Failed(error) => Err(error),
        }
    }

    /// Reads the records for the next object, and encodes it.
    async fn fill(
        &self,
        header: &Header,
        records: &mut Peekable<Records>,
    ) -> Result<Filled, Error> {
        let mut records = Pin::new(records);
        let mut object = ObjectBuilder::default();
        let stream = loop {
            // Most records are buffered already, so start the stall timer only if the next record is not.
            if records.as_mut().peek().now_or_never().is_none()
                && self.unless_stalled(records.as_mut().peek()).await.is_none()
            {
                break StreamState::Stalled;
            }
            // Leave a record in the stream if it belongs in the next object.
            if matches!(records.as_mut().peek().await, Some(Ok(next)) if !object.accepts(next)) {
                break StreamState::Continues;
            }
            match records.next().await {
                Some(Ok(record)) => {
                    object.push(&record);
                    if let Some(rate_limiter) = &self.archiver.rate_limiter {
                        rate_limiter.acquire(record.bytes.len() as u64).await;
                    }
                }
                Some(Err(error)) => break StreamState::Failed(error),
                None => break StreamState::Ended,
            }
        };

        if object.is_empty() {
            return Ok(Filled { object: None, stream });
        }
        let Header { log, origin } = header.clone();
        let payload_bytes = object.payload_bytes();
        let (name, bytes) =
            compute(payload_bytes, move || object.finish(&log, origin.as_ref())).await?;
        Ok(Filled { object: Some(Encoded { name, bytes, payload_bytes }), stream })
    }

    /// Stores the object, if there is one, and then moves the cursor to its end. If the object's epoch overlaps
    /// archived records of a lower epoch, that divergence is marked first.
    async fn store(
        &self,
        log: &LogIdentity,
        progress: &mut Progress,
        object: Option<Encoded>,
    ) -> Result<(), Error> {
        let Some(Encoded { name, bytes, payload_bytes }) = object else { return Ok(()) };
        assert_eq!(name.first, progress.position, "an object does not begin at the cursor");
        self.mark_divergence(log, progress, &name).await?;
        self.archiver.archive.store(self.archive, &name.path(log), bytes).await?;
        self.move_cursor(progress, name.end).await?;
        let records = name.end - name.first;
        (self.report)(Copied::Object { records, bytes: payload_bytes as u64 });
        Ok(())
    }

    /// Writes a marker for the start of an epoch if the folder has later records of a lower epoch, which a rollback of
    /// the metastore has abandoned. Without the marker, a reader of those records would not list the new epoch's
    /// objects, and would miss the divergence.
    async fn mark_divergence(
        &self,
        log: &LogIdentity,
        progress: &mut Progress,
        &ObjectName { first, epoch, .. }: &ObjectName,
    ) -> Result<(), Error> {
        if !progress.has_later || progress.compared == Some(epoch) {
            return Ok(());
        }
        let archive = &self.archiver.archive;
        let (index, _) = FolderListing::open(archive, log).await?.window(first).await?;
        if index.has_lower_epoch(epoch, first) {
            let path = format!("{}/{}", folder(log), EpochStart { epoch, first });
            archive.store(self.archive, &path, Bytes::new()).await?;
        }
        progress.has_later = first < index.positions().end;
        progress.compared = Some(epoch);
        Ok(())
    }

    /// Sets the cursor on the condition of its version, and remembers that this process has written it.
    async fn move_cursor(&self, progress: &mut Progress, position: u64) -> Result<(), Error> {
        if self.start != Start::Cursor {
            progress.position = position;
            return Ok(());
        }

        let catalog = self.archiver.client.catalog();
        let cursor = archive_cursor(self.archive);
        let log = (self.name, &progress.log);
        let version = catalog.change_cursor(log, &cursor, progress.version, Some(position)).await?;

        let written = Written { version, has_later: progress.has_later };
        self.archiver.written.lock().insert(self.name.to_owned(), written);
        progress.version = Some(version);
        progress.position = position;
        Ok(())
    }
}

/// Decides what to note about a log's first position. `end` is what readers see, and was read after `first`.
/// `has_unconfirmed` means that the bookies store later records.
///
/// Suppose that a writer appends a snapshot at 50..55, trims before 50, and crashes before it tells the bookies that the
/// last two records are confirmed. Readers then see the end 53, and the note 50..53 would let a restore return a part of
/// the snapshot. So the trim is noted only in a later pass, in which readers see all that the bookies store.
const fn trim_note(first: u64, end: u64, has_unconfirmed: bool) -> TrimNote {
    // The end is lower than the first position if the log was replaced between the two reads.
    if first == 0 || has_unconfirmed || end < first {
        return TrimNote::UNTRIMMED;
    }
    TrimNote { first, end }
}

/// Decides whether the cursor may pass positions that could not be read. `log` was read after the cursor. `position` is
/// the cursor's. `is_provisional` means that a recovery of the metastore may still replace the log's last segment, and
/// find the records that seem lost.
fn after_error(
    log: &LogMetadata,
    is_provisional: bool,
    position: u64,
    error: &Error,
) -> AfterError {
    match *error {
        Error::Lost { .. } if is_provisional => AfterError::Wait,
        // The recovery of a restored log's last segment may still find records in what is reported as a gap.
        Error::Lost { to, .. } if log.restored.is_some() && log.last().first < to => {
            AfterError::Wait
        }
        Error::Lost { from, to, .. } if (from..to).contains(&position) => AfterError::SkipTo(to),
        Error::Trimmed { first, .. } if position < first => AfterError::SkipTo(first),
        _ => AfterError::Fail,
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::log::{GAP, Segment};

    use super::*;

    #[test]
    fn only_positions_that_are_permanently_gone_are_skipped() {
        let id = LedgerId::new(1).unwrap();
        let segments =
            vec![Segment { ledger: id, first: 50, epoch: id, gap: false, created_at_ms: 0 }];
        let (deleting, restored, restoring, sealed) = (false, None, None, false);
        let mut log = LogMetadata {
            id,
            epoch: id,
            deleting,
            restored,
            restoring,
            sealed,
            segments,
            modifiable_from: 1,
        };
        let lost = |from, to| Error::Lost { log: String::new(), from, to };
        let trimmed = Error::Trimmed { log: String::new(), first: 50 };
        assert_eq!(after_error(&log, false, 10, &trimmed), AfterError::SkipTo(50));
        assert_eq!(after_error(&log, false, 60, &lost(55, 70)), AfterError::SkipTo(70));
        assert_eq!(after_error(&log, false, 54, &lost(55, 70)), AfterError::Fail);
        assert_eq!(
            after_error(&log, false, 60, &Error::TimedOut { what: String::new() }),
            AfterError::Fail
        );
        log.restored = Some(RestoreCause::UncertainEnd);
        assert_eq!(after_error(&log, false, 60, &lost(60, 50 + GAP)), AfterError::Wait);
        assert_eq!(after_error(&log, false, 40, &lost(40, 50)), AfterError::SkipTo(50));
        assert_eq!(after_error(&log, true, 40, &lost(40, 50)), AfterError::Wait);
    }
}
