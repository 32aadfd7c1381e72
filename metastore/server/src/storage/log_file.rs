//! The file of the log: the identity of the member, its vote, and the entries that are not purged.
//!
//! Every value is [sealed](seal) with its key, so that a torn, corrupt or misplaced record is
//! detected. The entries' indexes are contiguous, and start after the last purged entry.

use std::fmt::Display;
use std::io;
use std::ops::{Range, RangeInclusive};

use bytes::Bytes;
use inkfast_disk::Disk;
use inkfast_metastore::state::StateError;
use prost::Message;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, Table, TableDefinition, WriteTransaction,
};

use super::database::{self, META, seal, unseal};
use super::directory::LOG;
use crate::error::Error;
use crate::proto::{StoredIdentity, StoredLandmarks};
use crate::raft::codec::Coded;
use crate::raft::landmarks::{Landmark, Landmarks};
use crate::raft::types::{Entry, LogId, Vote};
use crate::storage::identity::MemberIdentity;

/// The size of redb's cache. Entries are written once and seldom read.
const CACHE_BYTES: usize = 16 << 20;

const ENTRIES: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("entries");
const META_MEMBER: &str = "member";
const META_VOTE: &str = "vote";
const META_PURGED: &str = "purged";
const META_LANDMARKS: &str = "landmarks";

/// The open file.
pub(crate) struct LogFile(Database);

/// The contents of a log when it is opened, but for the entries themselves.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredLog {
    pub(crate) identity: MemberIdentity,
    /// Whether this member is the first of its cluster.
    pub(crate) is_founder: bool,
    /// Whether this member has never been a voter.
    pub(crate) must_join: bool,
    /// Whether this member has forgotten entries that it had acknowledged.
    pub(crate) is_rolled_back: bool,
    /// Whether this member has applied entries that a leader lacks.
    pub(crate) is_diverged: bool,
    pub(crate) landmarks: Landmarks,
    pub(crate) vote: Option<Vote>,
    /// The last purged entry.
    pub(crate) purged: Option<LogId>,
    /// The last entry, or the last purged one if there is no other.
    pub(crate) last: Option<LogId>,
    /// The indexes of the entries.
    pub(crate) entries: Range<u64>,
}

/// A change of the file. One transaction may have several.
pub(crate) enum LogChange {
    Append(Vec<Entry>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to and including this one.
    Purge(LogId),
    Vote(Vote),
    /// Notes that the member has become a voter.
    Joined,
    /// Notes that the member has forgotten entries that it had acknowledged.
    RolledBack,
    /// Notes that the member has applied entries that a leader lacks.
    Diverged,
    /// Replaces the landmarks of the committed entries.
    Committed(Vec<Landmark>),
}

/// Entries that were read.
pub(crate) struct ReadEntries {
    pub(crate) entries: Vec<Entry>,
    /// Whether the read ended early because of its limit in bytes.
    pub(crate) is_partial: bool,
}

impl LogFile {
    /// Creates the file of a new member. The caller renames it to [`LOG`] once the directory is
    /// complete.
    pub(crate) fn create(
        disk: &dyn Disk,
        name: &str,
        identity: &StoredIdentity,
        changes: &[LogChange],
    ) -> Result<Self, Error> {
        let fill = |transaction: &WriteTransaction| {
            set(&mut transaction.open_table(META)?, META_MEMBER, &identity.encode_to_vec())?;
            write_all(transaction, changes)
        };
        database::create(disk, name, CACHE_BYTES, fill).map(Self)
    }

    /// Opens the file and verifies every entry. There are few, because the log is purged.
    pub(crate) fn open(disk: &dyn Disk) -> Result<(Self, RecoveredLog), Error> {
        let file = Self(database::open(disk, LOG, CACHE_BYTES, true)?);
        let recovered = file.verify().map_err(|error| Error::not_a_metastore(error.0))?;
        Ok((file, recovered))
    }

    /// Reads the whole file. Fails if a record is corrupt, an index is missing, or the terms of the entries decrease.
    fn verify(&self) -> Result<RecoveredLog, StateError> {
        let transaction = self.0.begin_read().map_err(corrupt)?;
        let meta = transaction.open_table(META).map_err(corrupt)?;
        let member_record = stored_identity(&meta)?;
        let vote = value(&meta, META_VOTE)?.map(Vote::decode).transpose().map_err(corrupt)?;
        let purged = value(&meta, META_PURGED)?.map(LogId::decode).transpose().map_err(corrupt)?;
        let first_index = purged.map_or(0, |purged| purged.index + 1);
        let committed_landmarks = match value(&meta, META_LANDMARKS)? {
            Some(bytes) => StoredLandmarks::decode(bytes).map_err(corrupt)?.committed,
            None => Vec::new(),
        };
        let mut landmarks = Landmarks::from_committed(committed_landmarks);

        let mut last = purged;
        let mut next = first_index;
        let entries = transaction.open_table(ENTRIES).map_err(corrupt)?;
        for row in entries.range(..).map_err(corrupt)? {
            let (index, sealed) = row.map_err(corrupt)?;
            let entry = decode_entry(index.value(), sealed.value())?;
            if entry.log_id.index != next {
                return Err(corrupt(format!("entry {next} is missing: found {}", index.value())));
            }

            // Leader ids are ordered by their terms first.
            if last.is_some_and(|last| entry.log_id.leader_id < last.leader_id) {
                return Err(corrupt(format!("entry {next} has a lower term than its predecessor")));
            }
            landmarks.on_append(last, &entry);
            last = Some(entry.log_id);
            next += 1;
        }

        let identity = member_record.identity().ok_or_else(no_identity)?;
        Ok(RecoveredLog {
            identity,
            is_founder: member_record.is_founder,
            must_join: member_record.must_join,
            is_rolled_back: member_record.is_rolled_back,
            is_diverged: member_record.is_diverged,
            landmarks,
            vote,
            purged,
            last,
            entries: first_index..next,
        })
    }

    /// Makes changes in their order, in one transaction with one sync.
    ///
    /// redb can do with one sync because it verifies the whole file when it opens it after a crash,
    /// and falls back to the previous commit if the last one is incomplete. That is cheap for this
    /// small file. The state saves the walk by commits with two syncs.
    ///
    /// As in every log with one sync, damage to the last commit before a crash looks like a commit
    /// that the crash cut short. Damage to earlier commits is detected.
    pub(crate) fn commit(&self, changes: &[LogChange]) -> Result<(), StateError> {
        let commit = || {
            let mut transaction = self.0.begin_write()?;
            transaction.set_durability(Durability::Immediate)?;
            write_all(&transaction, changes)?;
            Ok(transaction.commit()?)
        };
        commit().map_err(|error: redb::Error| corrupt(error))
    }

    /// Reads the entries of a range, at most `bytes_max` in all, but at least one. Skips entries that
    /// do not exist.
    pub(crate) fn read(
        &self,
        range: RangeInclusive<u64>,
        bytes_max: usize,
    ) -> Result<ReadEntries, StateError> {
        let transaction = self.0.begin_read().map_err(corrupt)?;
        let table = transaction.open_table(ENTRIES).map_err(corrupt)?;

        let mut entries = Vec::new();
        let mut bytes = 0;
        for row in table.range(range).map_err(corrupt)? {
            let (index, sealed) = row.map_err(corrupt)?;
            bytes += sealed.value().len();
            if bytes > bytes_max && !entries.is_empty() {
                return Ok(ReadEntries { entries, is_partial: true });
            }
            entries.push(decode_entry(index.value(), sealed.value())?);
        }
        Ok(ReadEntries { entries, is_partial: false })
    }
}

/// Makes the changes in their order, and leaves the commit to the caller.
fn write_all(transaction: &WriteTransaction, changes: &[LogChange]) -> Result<(), redb::Error> {
    let mut meta = transaction.open_table(META)?;
    let mut entries = transaction.open_table(ENTRIES)?;
    for change in changes {
        match change {
            LogChange::Append(appended) => {
                for entry in appended {
                    let index = entry.log_id.index;
                    let sealed = seal(&index.to_le_bytes(), &entry.encode());
                    entries.insert(index, sealed.as_slice())?;
                }
            }
            // Retaining nothing in a range deletes that range.
            LogChange::Truncate(from) => entries.retain_in(from.., |_, _| false)?,
            LogChange::Purge(upto) => {
                entries.retain_in(..=upto.index, |_, _| false)?;
                set(&mut meta, META_PURGED, &upto.encode())?;
            }
            LogChange::Vote(vote) => set(&mut meta, META_VOTE, &vote.encode())?,
            LogChange::Committed(committed) => {
                let landmarks = StoredLandmarks { committed: committed.clone() };
                set(&mut meta, META_LANDMARKS, &landmarks.encode_to_vec())?;
            }
            LogChange::Joined => update_identity(&mut meta, |identity| identity.must_join = false)?,
            LogChange::RolledBack => {
                update_identity(&mut meta, |identity| identity.is_rolled_back = true)?;
            }
            LogChange::Diverged => update_identity(&mut meta, |identity| {
                identity.is_diverged = true;
                identity.is_rolled_back = true;
            })?,
        }
    }
    Ok(())
}

fn update_identity(
    meta: &mut Table<'_, &'static str, &'static [u8]>,
    update: impl FnOnce(&mut StoredIdentity),
) -> Result<(), redb::Error> {
    let mut identity = stored_identity(meta).map_err(io::Error::other)?;
    update(&mut identity);
    set(meta, META_MEMBER, &identity.encode_to_vec())
}

fn set(
    meta: &mut Table<'_, &'static str, &'static [u8]>,
    name: &str,
    value: &[u8],
) -> Result<(), redb::Error> {
    meta.insert(name, seal(name.as_bytes(), value).as_slice())?;
    Ok(())
}

fn stored_identity(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
) -> Result<StoredIdentity, StateError> {
    let identity = value(meta, META_MEMBER)?.and_then(|bytes| StoredIdentity::decode(bytes).ok());
    identity.ok_or_else(no_identity)
}

/// Reads the metadata record `name`, and verifies its checksum. Returns `None` if there is no such record.
fn value(
    meta: &impl ReadableTable<&'static str, &'static [u8]>,
    name: &str,
) -> Result<Option<Bytes>, StateError> {
    let Some(sealed) = meta.get(name).map_err(corrupt)? else { return Ok(None) };
    match unseal(name.as_bytes(), sealed.value()) {
        Some(value) => Ok(Some(Bytes::copy_from_slice(value))),
        None => Err(corrupt(format!("the {name} record is corrupt"))),
    }
}

/// Decodes the entry that is stored under `index`. Fails if its checksum is wrong, or if it has another index.
fn decode_entry(index: u64, sealed: &[u8]) -> Result<Entry, StateError> {
    let value = unseal(&index.to_le_bytes(), sealed)
        .ok_or_else(|| corrupt(format!("entry {index} is corrupt")))?;
    let entry = Entry::decode(Bytes::copy_from_slice(value))
        .map_err(|error| corrupt(format!("entry {index}: {error}")))?;
    if entry.log_id.index != index {
        return Err(corrupt(format!("entry {} is stored as entry {index}", entry.log_id.index)));
    }
    Ok(entry)
}

fn no_identity() -> StateError {
    corrupt("the identity of the member is missing")
}

fn corrupt(why: impl Display) -> StateError {
    StateError(format!("{LOG}: {why}"))
}
