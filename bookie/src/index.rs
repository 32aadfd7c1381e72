//! The index of a journal: where each entry is, and the state of each ledger.
//!
//! The journal is the truth, and the index can be rebuilt from it. The index saves the memory for all
//! locations, and the replay of the whole journal at each start. It is never on the path of an append:
//! the store keeps the latest changes in memory, and now and then a [`Checkpoint`] brings the index
//! forward to a [`JournalPosition`](crate::journal::JournalPosition), completely or not at all.
//!
//! The index is a redb database. Its locations are grouped, many entries to a row. Its
//! file has a checksum for each page (`pages`), so that any changed bit is an error and never looks
//! like a missing entry. After [`IndexError::Corrupt`] the file has to be removed and rebuilt.
//!
//! The index's *omission* is the part of the journal that it lacks, during a rebuild or because that part is corrupt.
//! A *run* is one or more consecutive entries of a ledger that are stored as one record, and so have one location.
//!
//! All calls block, and so does dropping the last handle. The exceptions are those that use only the cached rows.
//!
//! Not here: the changes since the last checkpoint, and the rebuild from the journal.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use inkfast_disk::Disk;
use inkfast_protocol::{EntryId, LedgerId};
use redb::ReadableTable;
use uuid::Uuid;

use crate::journal::{JournalFileNumber, ReplayStart};

mod checkpoint;
mod database;
mod error;
mod live_bytes;
mod location;
mod location_rows;
mod lookups;
mod omission;
mod pages;
mod row_cache;
mod rows;
#[cfg(test)]
mod tests;

pub(crate) use checkpoint::{Checkpoint, JournalFileInfo, StoredLedger};
use database::IndexDatabase;
pub(crate) use error::IndexError;
use live_bytes::LiveBytesDelta;
pub(crate) use location::{EntryLocation, index_of};
use location_rows::LOCATIONS;
pub(crate) use lookups::Lookups;
pub(crate) use omission::IndexOmission;
use pages::Pages;
use row_cache::{CachedLocations, RowCache};
use rows::{JOURNAL_FILES, LEDGERS, META};

pub(crate) const FILE: &str = "index.redb";
/// The name of a new index until it is complete.
pub(crate) const NEW_FILE: &str = "index.redb.new";
/// Locations that [`Index::for_each_location`] holds in memory.
const LOCATIONS_AT_ONCE: usize = if cfg!(test) { 100 } else { 4096 };
/// This part of the index's memory is for decoded rows, and the rest for pages.
const ROWS_PART: usize = 4;

/// The index of one journal. Clones share the database; dropping the last one closes it.
#[derive(Clone)]
pub(crate) struct Index {
    database: Arc<IndexDatabase>,
    rows: Arc<RowCache>,
}

impl Index {
    /// Opens the index of a journal, or creates an empty one. It takes about `cache_bytes` of memory,
    /// and 1 MiB more for each GiB of its file.
    ///
    /// An error of the disk is not final: the next call opens the file again.
    pub(crate) fn open(
        disk: &dyn Disk,
        journal: Uuid,
        cache_bytes: usize,
    ) -> Result<Self, IndexError> {
        let rows = Arc::new(RowCache::new(cache_bytes / ROWS_PART));
        let cache_bytes = cache_bytes - cache_bytes / ROWS_PART;
        let database = match disk.open(FILE) {
            Ok(file) => {
                // After a failed fsync, the page cache may hold pages that never reached the disk.
                file.drop_lost_pages()?;
                let pages = Pages::open(Arc::clone(&file), journal)?;
                IndexDatabase::new(file, journal, cache_bytes, pages)?
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                Self::create(disk, journal, cache_bytes)?
            }
            Err(error) => return Err(error.into()),
        };
        let highest_ledger = database
            .read(|tables| Ok(tables.open_table(LEDGERS)?.last()?.map_or(0, |(id, _)| id.value())));
        // After an error, each ledger needs a lookup, which then reports that error.
        if let Ok(highest_ledger) = highest_ledger {
            database.ledgers_end.store(highest_ledger.saturating_add(1), Ordering::SeqCst);
        }
        Ok(Self { database: Arc::new(database), rows })
    }

    /// Creates an empty index under a temporary name, and renames it once it is complete.
    fn create(
        disk: &dyn Disk,
        journal: Uuid,
        cache_bytes: usize,
    ) -> Result<IndexDatabase, IndexError> {
        // An interrupted attempt may have left this file behind.
        remove_file(disk, NEW_FILE)?;
        let file = disk.create(NEW_FILE)?;
        let pages = Pages::create(Arc::clone(&file), journal);
        let database = IndexDatabase::new(file, journal, cache_bytes, pages)?;

        let has_runs = false;
        database.write(has_runs, |tables| {
            // Opening a table creates it.
            tables.open_table(META)?;
            tables.open_table(JOURNAL_FILES)?;
            tables.open_table(LEDGERS)?;
            tables.open_table(LOCATIONS)?;
            Ok(())
        })?;

        disk.rename(NEW_FILE, FILE)?;
        disk.sync_names()?;
        Ok(database)
    }

    /// Removes the index, if there is one. The next [`open`](Self::open) creates an empty one.
    pub(crate) fn remove(disk: &dyn Disk) -> io::Result<()> {
        remove_file(disk, FILE)?;
        disk.sync_names()
    }

    /// Brings the index forward. When this returns, the whole checkpoint is durable; after an
    /// error, either all of it or nothing. Returns the new rows of the journal files.
    ///
    /// Refuses a position before the present one. Memory is bounded by the length of the
    /// checkpoint.
    pub(crate) fn commit(
        &self,
        checkpoint: &Checkpoint,
    ) -> Result<BTreeMap<JournalFileNumber, JournalFileInfo>, IndexError> {
        // A packed location is that of a run. Storing one raises the file's format version.
        let mut locations = checkpoint.entries.values().flatten();
        let has_runs = locations.any(|(_, location)| location.is_packed());
        let committed = self.database.write(has_runs, |tables| {
            let mut meta = tables.open_table(META)?;
            if let Some(position) = rows::position(&meta)?
                && checkpoint.position < position
            {
                let new = checkpoint.position;
                let why =
                    format!("the position would move backwards, from {position:?} to {new:?}");
                return Err(IndexError::Refused(why));
            }
            rows::set_position(&mut meta, checkpoint.position)?;
            omission::set_omission(&mut meta, checkpoint.omission)?;

            // We write the rows of ledgers and entries before those of journal files, because they determine how the
            // live bytes of each file change.
            let mut delta = LiveBytesDelta::default();
            for number in &checkpoint.corrupt {
                delta.pin_corrupt(*number);
            }
            let mut ledgers = tables.open_table(LEDGERS)?;
            for (id, ledger) in &checkpoint.ledgers {
                rows::set_ledger(&mut ledgers, *id, ledger, &mut delta)?;
            }
            for id in &checkpoint.forgotten {
                rows::remove_tombstone(&mut ledgers, *id, &mut delta)?;
            }

            // `may_have` uses this exclusive bound to rule out newer ledgers without a disk read.
            let highest_ledger = ledgers.last()?.map_or(0, |(id, _)| id.value());
            self.database.ledgers_end.fetch_max(highest_ledger.saturating_add(1), Ordering::SeqCst);

            let mut location_table = tables.open_table(LOCATIONS)?;
            for ledger in &checkpoint.emptied {
                location_rows::remove(&mut location_table, *ledger, &mut delta)?;
            }
            for (ledger, entries) in &checkpoint.entries {
                let is_ascending = entries.is_sorted_by(|(a, _), (b, _)| a < b);
                assert!(is_ascending, "entries are checkpointed out of order");
                // An emptied ledger also loses the entries that are new in this checkpoint.
                if !checkpoint.emptied.contains(ledger) {
                    location_rows::insert(&mut location_table, *ledger, entries, &mut delta)?;
                    delta.add_scattered(entries);
                }
            }
            rows::set_journal_files(&mut tables.open_table(JOURNAL_FILES)?, checkpoint, &delta)
        });
        // A commit that has failed may be on disk too.
        let Checkpoint { ledgers, entries, emptied, forgotten, .. } = checkpoint;
        let changed = ledgers.keys().chain(entries.keys()).chain(emptied).chain(forgotten);
        self.rows.on_commit(changed.copied());
        committed
    }

    /// Waits until the file is found to be damaged.
    pub(crate) async fn corrupt(&self) {
        self.database.corrupt().await;
    }

    /// Returns the position up to which the index knows the journal; none before the first checkpoint.
    pub(crate) fn replay_start(&self) -> Result<Option<ReplayStart>, IndexError> {
        self.database.read(|tables| {
            let journal_files = rows::journal_files(&tables.open_table(JOURNAL_FILES)?)?;
            let files = journal_files.into_iter().map(|(it, info)| (it, info.bytes)).collect();
            let position = rows::position(&tables.open_table(META)?)?;
            Ok(position.map(|position| ReplayStart { position, files }))
        })
    }

    /// Returns the records that the index lacks before its position; none if it is complete.
    pub(crate) fn omission(&self) -> Result<Option<IndexOmission>, IndexError> {
        self.database.read(|tables| omission::omission(&tables.open_table(META)?))
    }

    /// Returns the journal files that existed at the index's position.
    pub(crate) fn journal_files(
        &self,
    ) -> Result<BTreeMap<JournalFileNumber, JournalFileInfo>, IndexError> {
        self.database.read(|tables| rows::journal_files(&tables.open_table(JOURNAL_FILES)?))
    }

    /// Returns false if a ledger is newer than all in the index. Unlike a lookup, this never waits for the disk.
    pub(crate) fn may_have(&self, id: LedgerId) -> bool {
        let end = self.database.ledgers_end.load(Ordering::SeqCst);
        end == 0 || id.get() < end
    }

    /// Returns the state of a ledger.
    pub(crate) fn ledger(&self, id: LedgerId) -> Result<Option<StoredLedger>, IndexError> {
        self.look_up(|lookups| lookups.ledger(id))
    }

    /// Like [`ledger`](Self::ledger), and caches the row.
    pub(crate) fn ledger_for_read(&self, id: LedgerId) -> Result<Option<StoredLedger>, IndexError> {
        let generation = self.rows.generation();
        Ok(self.ledger(id)?.inspect(|stored| self.rows.insert_ledger(generation, id, stored)))
    }

    /// Maps the state of a ledger, if its row is cached.
    pub(crate) fn cached_ledger<T>(
        &self,
        id: LedgerId,
        map: impl FnOnce(&StoredLedger) -> T,
    ) -> Option<T> {
        self.rows.ledger(id, map)
    }

    /// Returns the locations of a ledger's entries, as far as their rows are cached.
    pub(crate) fn cached_locations(&self, ledger: LedgerId) -> CachedLocations<'_> {
        self.rows.locations(ledger)
    }

    /// Runs lookups in one transaction, which costs less than one for each.
    pub(crate) fn look_up<T>(
        &self,
        work: impl FnOnce(&Lookups) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        self.database.read(|tables| work(&Lookups::new(tables)?))
    }

    /// Returns the states of up to `max` ledgers, in order, that follow `after`.
    ///
    /// With `None`, the list begins at the first ledger.
    pub(crate) fn ledgers(
        &self,
        after: Option<LedgerId>,
        max: usize,
    ) -> Result<Vec<(LedgerId, StoredLedger)>, IndexError> {
        let first_id = after.map_or(0, |after| after.get() + 1);
        self.database.read(|tables| {
            let table = tables.open_table(LEDGERS)?;
            let ledgers = table.range(first_id..)?.take(max).map(|row| {
                let (id, row) = row?;
                rows::ledger(id.value(), row.value())
            });
            ledgers.collect()
        })
    }

    /// Returns the location of each of these entries of a ledger, which have to be ascending. None
    /// means that the journal did not have the entry at the index's position, or that the entry is in
    /// the [`omission`](Self::omission).
    pub(crate) fn find(
        &self,
        ledger: LedgerId,
        entries: &[EntryId],
    ) -> Result<Vec<Option<EntryLocation>>, IndexError> {
        self.look_up(|lookups| lookups.find(ledger, entries))
    }

    /// Returns the locations of up to `max` entries of a ledger, in order, that follow `after`.
    ///
    /// With `None`, the list begins at the ledger's first entry.
    pub(crate) fn locations(
        &self,
        ledger: LedgerId,
        after: Option<EntryId>,
        max: usize,
    ) -> Result<Vec<(EntryId, EntryLocation)>, IndexError> {
        let mut locations = Vec::new();
        self.scan(ledger, EntryId::after(after), |entry, location| {
            locations.push((entry, location));
            locations.len() < max
        })?;
        // The scan adds a location before it checks the limit, which is one too many if `max` is 0.
        locations.truncate(max);
        Ok(locations)
    }

    /// Visits the entries of a ledger from `first` on, in ascending order, while `visit` returns true.
    pub(crate) fn scan(
        &self,
        ledger: LedgerId,
        first: EntryId,
        visit: impl FnMut(EntryId, EntryLocation) -> bool,
    ) -> Result<(), IndexError> {
        self.database.read(|tables| {
            location_rows::scan(&tables.open_table(LOCATIONS)?, ledger, first, visit, |_| {})
        })
    }

    /// Like [`scan`](Self::scan), and caches the rows.
    pub(crate) fn scan_for_read(
        &self,
        ledger: LedgerId,
        first: EntryId,
        visit: impl FnMut(EntryId, EntryLocation) -> bool,
    ) -> Result<(), IndexError> {
        let generation = self.rows.generation();
        let cache = |row: &[_]| self.rows.insert_locations(generation, ledger, row);
        self.database.read(|tables| {
            location_rows::scan(&tables.open_table(LOCATIONS)?, ledger, first, visit, cache)
        })
    }

    /// Visits the location of every entry of up to `max_ledgers` ledgers that follow `after`.
    /// Returns the last of these ledgers; none if no ledger is left.
    pub(crate) fn for_each_location(
        &self,
        after: Option<LedgerId>,
        max_ledgers: usize,
        visit: &mut dyn FnMut(LedgerId, EntryId, EntryLocation),
    ) -> Result<Option<LedgerId>, IndexError> {
        let ledgers = self.ledgers(after, max_ledgers)?;
        for &(ledger, _) in &ledgers {
            // We read the locations in batches to bound the memory. A short batch is the ledger's last.
            let mut last_visited = None;
            loop {
                let locations = self.locations(ledger, last_visited, LOCATIONS_AT_ONCE)?;
                for &(entry, location) in &locations {
                    visit(ledger, entry, location);
                }
                last_visited = locations.last().map(|(entry, _)| *entry);
                if locations.len() < LOCATIONS_AT_ONCE {
                    break;
                }
            }
        }
        Ok(ledgers.last().map(|(ledger, _)| *ledger))
    }
}

fn remove_file(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
