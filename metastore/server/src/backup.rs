//! Backups: the state in one file, from which a new cluster can start.
//!
//! | bytes | contents |
//! |---|---|
//! | 45 | a line of text that ends with the version of the format |
//! | ... | records, each as below |
//!
//! | bytes | record, little-endian |
//! |---|---|
//! | 4 | the length of the data |
//! | 4 | the CRC32C of length and data |
//! | ... | the data |
//!
//! The first record is a protobuf message with the id of the cluster, the last applied entry and the
//! membership. The others are the chunks of a [snapshot](crate::storage::snapshot). The last chunk has
//! the totals. Any missing, corrupt or truncated record is therefore detected.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::ops::RangeInclusive;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use inkfast_disk::{Disk, Disks};
use inkfast_metastore::state::{FIRST_RESTORE, NUMBERS_PER_MS, Rows, StateError};
use inkfast_metastore::{Version, state};
use prost::Message;
use redb::{Database, Durability};
use uuid::Uuid;

use crate::consensus::state_machine::apply_entry;
use crate::error::Error;
use crate::proto::{self, StoredIdentity, Totals};
use crate::raft::codec::Coded;
use crate::raft::types::{
    Address, CommittedLeaderId, LeaderId, LogId, Membership, NodeId, SnapshotMeta,
    StoredMembership, Vote,
};
use crate::storage::directory::{
    self, LOG, NEW_LOG, NEW_STATE, STATE, remove_if_exists, rename_durably,
};
use crate::storage::identity::MemberIdentity;
use crate::storage::log_file::{LogChange, LogFile};
use crate::storage::snapshot::{CHUNK_BYTES, ChunkEncoder, SnapshotView, SnapshotWriter};
use crate::storage::state_store::{self, StateStore};
use crate::storage::state_table::{StateWriter, state_error};
use crate::storage::{open_state, seal, unseal};

pub use check::BackupContents;

mod check;

/// The first line of a backup, up to the version of its format.
const TITLE: &str = "A backup of an Inkfast metastore, version ";
/// The version that this program writes.
const VERSION: u32 = 1;
/// The versions that it reads. Released versions are never removed.
const VERSIONS: RangeInclusive<u32> = 1..=VERSION;
/// More bytes than the first line of any version has.
const FIRST_LINE_BYTES_MAX: u64 = 64;
/// The most bytes of a record: a chunk with the largest row, and its encoding.
const RECORD_BYTES_MAX: usize = 4 * CHUNK_BYTES;

/// A backup that is being sent.
pub(crate) struct Backup {
    header: Option<Bytes>,
    view: SnapshotView,
}

/// How a member's scheduled backups are going.
#[doc(hidden)]
#[derive(Clone, Debug, Default)]
pub struct BackupState {
    /// Why the last one has failed, if it has.
    pub failure: Option<String>,
    /// When the newest one was written, as Unix time in milliseconds.
    pub newest_at_ms: Option<u64>,
}

/// A summary of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The id of the cluster.
    pub cluster: Uuid,
    /// The term of the last Raft log entry in the backup.
    pub term: u64,
    /// The index of that entry.
    pub entry: u64,
    /// The revision of the state.
    pub revision: Version,
    /// The number of rows.
    pub rows: u64,
    /// The total size of the rows.
    pub bytes: u64,
}

/// The member that a restore has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    /// The id of the new member.
    pub member: Uuid,
    /// The revision of its state, after the [leap](state::leap).
    pub revision: Version,
    /// The number of rows in the backup.
    pub rows: u64,
}

impl Backup {
    /// Starts a backup of the state at this moment.
    pub(crate) async fn start(store: &StateStore, cluster: Uuid) -> Result<Self, StateError> {
        let (meta, view) = store.view().await?;
        let (header, _) = header(cluster, &meta)?;
        Ok(Self { header: Some(header), view })
    }

    /// Returns the next bytes of the file, or none after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, StateError> {
        if let Some(header) = self.header.take() {
            return Ok(Some(header));
        }
        Ok(self.view.next().await?.map(|chunk| record(&chunk)))
    }
}

/// Backs up a stopped member to a new file, without changing its state.
///
/// The backup includes the member's whole Raft log, even entries that it does not know to be committed:
/// the cluster may have committed them and responded to clients.
///
/// Use this when the cluster has lost its quorum. **Commits that this member never received are
/// lost.** Of several members, back up the one whose log ends in the highest term, and among equal
/// terms the one with the highest entry, as an election would. A longer log that ends in a lower term
/// has entries that were never committed, and may be missing some that were.
///
/// Fails if the directory has no member, if the member is running, or if the file exists.
pub async fn backup_directory(dir: &Path, file: &Path) -> Result<BackupSummary, Error> {
    let dir = dir.to_owned();
    let file = file.to_owned();
    blocking(move || back_up(&dir, &file)).await
}

/// Reads a whole backup, and returns its summary. Fails if the file is not a complete and intact backup.
pub async fn check_backup(file: &Path) -> Result<BackupSummary, Error> {
    let path = file.to_owned();
    blocking(move || {
        check::summary(&path, &mut |_| Ok(())).map_err(|why| Error::Backup { path, why })
    })
    .await
}

/// Restores a backup into a missing or empty directory, as the only member of its cluster.
///
/// All sequences, the revision and the lease ids [leap](state::leap) ahead, so that no number issued
/// after the backup is issued again. The leap is based on this machine's clock, so this also holds across
/// repeated restores of any backups.
///
/// `amend` can then modify the restored keys. The member is created last, so the directory contains none
/// if the file is corrupt or incomplete, or if `amend` fails.
pub async fn restore(
    file: &Path,
    dir: &Path,
    amend: impl FnOnce(&mut StateWriter<'_>) -> Result<(), StateError> + Send + 'static,
) -> Result<RestoreSummary, Error> {
    let file = file.to_owned();
    let dir = dir.to_owned();
    blocking(move || restore_from(&file, &dir, first_number(SystemTime::now())?, amend)).await
}

/// A missing or empty directory for the first member of a cluster whose metastore was lost. It is locked.
#[doc(hidden)]
pub struct NewMember(Arc<dyn Disk>);

/// Opens the directory of a new first member. Blocks.
#[doc(hidden)]
pub fn prepare_member(disks: &Disks, dir: &Path) -> Result<NewMember, Error> {
    directory::open_empty(disks, dir).map(NewMember)
}

impl NewMember {
    /// Creates the only member of the cluster. `fill` writes its keys. It issues no number below `first_number`. Blocks.
    pub fn create(
        self,
        cluster: Uuid,
        first_number: u64,
        fill: impl FnOnce(&mut StateWriter<'_>) -> Result<(), StateError>,
    ) -> Result<RestoreSummary, Error> {
        // There is no backup, so we make up the header of one that ends with entry 1 of term 1, and has 0 rows.
        let last = LogId { leader_id: CommittedLeaderId::new(1), index: 1 };
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        let create_empty_state = |disk: &dyn Disk| Ok((state_store::create(disk, NEW_STATE)?, 0));
        create_from(Header { cluster, last, meta }, self, first_number, create_empty_state, fill)
    }
}

/// Reads a whole backup, or the directory of a stopped member as [`backup_directory`] does. Returns the summary and
/// the contents. Blocks.
///
/// `sequence` names the counter whose next number the contents include.
#[doc(hidden)]
pub fn read_backup(file: &Path, sequence: &str) -> Result<(BackupSummary, BackupContents), Error> {
    let mut contents = BackupContents::default();
    if file.is_dir() {
        let summary = with_whole_log(file, |cluster, rows, meta| {
            contents.add(rows, sequence)?;
            let (_, last) = header(cluster, meta)?;
            // No backup is encoded here, so the summary counts 0 rows and 0 bytes.
            summary(cluster, last, rows, Totals::default())
        });
        return Ok((summary?, contents));
    }

    let summary = check::summary(file, &mut |chunk| contents.add(chunk, sequence));
    Ok((summary.map_err(|why| Error::Backup { path: file.into(), why })?, contents))
}

/// Returns the lowest number that may be issued after a restore at this time.
#[doc(hidden)]
pub fn first_number(now: SystemTime) -> Result<u64, Error> {
    let since = now.duration_since(UNIX_EPOCH + FIRST_RESTORE).map_err(|_| Error::Clock)?;
    Ok(u64::try_from(since.as_millis()).unwrap_or(u64::MAX).saturating_mul(NUMBERS_PER_MS))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    tokio::task::spawn_blocking(work).await.map_err(state_error)?
}

fn back_up(dir: &Path, path: &Path) -> Result<BackupSummary, Error> {
    with_whole_log(dir, |cluster, rows, meta| write_file(path, cluster, rows, meta))
}

/// Calls `visit` with the cluster id and the state of a stopped member as it would be after all entries of its log. The
/// entries are applied in a transaction that is aborted, so the stored state does not change.
fn with_whole_log(
    dir: &Path,
    visit: impl FnOnce(Uuid, &StateWriter<'_>, &SnapshotMeta) -> Result<BackupSummary, Error>,
) -> Result<BackupSummary, Error> {
    let disk = directory::open_member(dir)?;
    let (log, recovered) = LogFile::open(&*disk)?;
    let database = open_state(&*disk, &recovered)?;
    let transaction = database.begin_write().map_err(state_error)?;

    let summary = state_store::change(&transaction, |rows, meta| {
        let first_unapplied = meta.last_log_id.map_or(0, |last| last.index + 1);
        // `recovered.entries` is the range of indexes that the Raft log still has.
        let start = first_unapplied.max(recovered.entries.start);
        for index in start..recovered.entries.end {
            for entry in log.read(index..=index, usize::MAX)?.entries {
                // The response is not needed: no client waits for it.
                let _ = apply_entry(rows, meta, entry, &mut Vec::new())?;
            }
        }
        // The result of `visit` has another error type, so it passes through `change` inside `Ok`.
        Ok(visit(recovered.identity.cluster, rows, meta))
    })?;

    transaction.abort().map_err(state_error)?;
    summary
}

/// Writes the rows to a new backup file, and makes it durable. Removes the file if that fails.
fn write_file(
    path: &Path,
    cluster: Uuid,
    rows: &impl Rows,
    meta: &SnapshotMeta,
) -> Result<BackupSummary, Error> {
    let (header, last_entry) = header(cluster, meta)?;
    let file_error = |error: io::Error| Error::Backup { path: path.into(), why: error.to_string() };
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path).map_err(file_error)?;

    let write = || {
        let mut file = BufWriter::new(file);
        file.write_all(&header).map_err(file_error)?;
        let mut chunks = ChunkEncoder::default();
        while let Some(chunk) = chunks.next(rows)? {
            file.write_all(&record(&chunk)).map_err(file_error)?;
        }
        let file = file.into_inner().map_err(|error| file_error(error.into()))?;
        file.sync_all().map_err(file_error)?;
        sync_name(path).map_err(file_error)?;
        summary(cluster, last_entry, rows, chunks.totals)
    };

    let written = write();
    if written.is_err() {
        // An incomplete file is useless, and would make a second attempt fail.
        let _ = fs::remove_file(path);
    }
    written
}

/// Summarizes a backup of `rows`, which are the state after the Raft log entry `last_entry`.
fn summary(
    cluster: Uuid,
    last_entry: LogId,
    rows: &impl Rows,
    totals: Totals,
) -> Result<BackupSummary, Error> {
    Ok(BackupSummary {
        cluster,
        term: last_entry.leader_id.term,
        entry: last_entry.index,
        revision: state::revision(rows)?,
        rows: totals.rows,
        bytes: totals.bytes,
    })
}

/// Makes the name of a new file durable.
fn sync_name(file: &Path) -> io::Result<()> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    File::open(dir.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

/// Does the blocking work of `restore`: creates a member in `dir` from the backup file at `path`. The member issues no
/// number below `first_number`, and `amend` may change its keys.
fn restore_from(
    path: &Path,
    dir: &Path,
    first_number: u64,
    amend: impl FnOnce(&mut StateWriter<'_>) -> Result<(), StateError>,
) -> Result<RestoreSummary, Error> {
    let file_error = |why| Error::Backup { path: path.into(), why };
    let (header, mut records) = Records::open(path).map_err(file_error)?;

    let load_state = |disk: &dyn Disk| {
        let mut writer = SnapshotWriter::create(disk, NEW_STATE)?;
        while let Some(chunk) = records.next().map_err(file_error)? {
            writer.add(chunk).map_err(|error| file_error(error.0))?;
        }
        let row_count = writer.totals.rows;
        Ok((writer.finish().map_err(|error| file_error(error.0))?, row_count))
    };

    let member = prepare_member(&Disks::Os, dir)?;
    create_from(header, member, first_number, load_state, amend)
}

/// Creates the only member of a cluster. `load` creates the state file, and returns it with the number of its rows. The
/// counters then leap to at least `first_number`, and `amend` may change keys.
fn create_from(
    header: Header,
    NewMember(disk): NewMember,
    first_number: u64,
    load: impl FnOnce(&dyn Disk) -> Result<(Database, u64), Error>,
    amend: impl FnOnce(&mut StateWriter<'_>) -> Result<(), StateError>,
) -> Result<RestoreSummary, Error> {
    let create = || {
        let (database, row_count) = load(&*disk)?;
        let Header { cluster, last, meta } = header;
        let identity = MemberIdentity::new(cluster);
        let revision =
            state_store::write(&database, Durability::Immediate, |rows, stored_meta| {
                state::leap(rows, first_number)?;
                amend(rows)?;
                *stored_meta = with_only_member(&identity, meta, last)?;
                state::revision(rows)
            })?;
        // The state file is closed before `create_member` renames it.
        drop(database);
        create_member(&*disk, &identity, last)?;
        Ok(RestoreSummary { member: identity.id, revision, rows: row_count })
    };

    let created = create();
    if created.is_err() {
        for incomplete in [NEW_STATE, NEW_LOG] {
            // A file that cannot be removed now is removed by the next start or attempt.
            let _ = remove_if_exists(&*disk, incomplete);
        }
    }
    created
}

/// Replaces the membership by this member alone.
///
/// The new membership counts as set by the Raft log entry `last_entry`.
fn with_only_member(
    identity: &MemberIdentity,
    meta: SnapshotMeta,
    last_entry: LogId,
) -> Result<SnapshotMeta, StateError> {
    let id = NodeId(identity.id);
    // The member announces its address when it starts.
    let nodes = BTreeMap::from([(id, Address::default())]);
    let voters = BTreeSet::from([id]);
    let membership = Membership::new(vec![voters], nodes).map_err(state_error)?;
    Ok(SnapshotMeta {
        last_membership: StoredMembership::new(Some(last_entry), membership),
        ..meta
    })
}

/// Gives the state file its final name, and creates an empty log that begins where the state ends.
///
/// The log's vote makes the member the last candidate of the last term, so that it can elect itself
/// in the next one.
fn create_member(
    disk: &dyn Disk,
    identity: &MemberIdentity,
    last_applied: LogId,
) -> Result<(), Error> {
    let leader_id = LeaderId { term: last_applied.leader_id.term, voted_for: NodeId(identity.id) };
    let vote = Vote { leader_id, committed: false };
    let changes = [LogChange::Purge(last_applied), LogChange::Vote(vote)];
    // The state already has a membership, so the member must not bootstrap a cluster.
    let is_founder = false;
    drop(LogFile::create(disk, NEW_LOG, &StoredIdentity::new(identity, is_founder), &changes)?);

    // We rename the log last, because the directory counts as a member's as soon as the log exists.
    for (temporary_name, final_name) in [(NEW_STATE, STATE), (NEW_LOG, LOG)] {
        rename_durably(disk, temporary_name, final_name)
            .map_err(|error| Error::file(final_name, error))?;
    }
    Ok(())
}

/// Returns the first line and the first record of a backup, and the last entry that the backup
/// includes. Fails if the state is still empty.
fn header(cluster: Uuid, meta: &SnapshotMeta) -> Result<(Bytes, LogId), StateError> {
    let empty_error = || {
        StateError(
            "nothing was ever written to the metastore, so there is nothing to back up".into(),
        )
    };
    let last_entry = meta.last_log_id.ok_or_else(empty_error)?;

    let header = proto::Header {
        cluster: Bytes::copy_from_slice(cluster.as_bytes()),
        meta: Some(meta.to_message()),
    };
    let first_line = format!("{TITLE}{VERSION}.\n");
    let first_record = record(&header.encode_to_vec());
    let bytes = [first_line.as_bytes(), &first_record].concat();
    Ok((bytes.into(), last_entry))
}

/// Prepends length and checksum to the data of a record.
fn record(data: &[u8]) -> Bytes {
    let length = u32::try_from(data.len()).expect("a record is small").to_le_bytes();
    [length.as_slice(), &seal(&length, data)].concat().into()
}

/// The first record of a backup.
struct Header {
    cluster: Uuid,
    /// The last Raft log entry in the backup.
    last: LogId,
    meta: SnapshotMeta,
}

/// Reads the records of a backup. Errors are texts that say what is wrong with the file.
struct Records(BufReader<File>);

impl Records {
    /// Opens a backup, and reads its version and header. Returns the header, and a reader of the remaining records.
    fn open(path: &Path) -> Result<(Header, Self), String> {
        let file = File::open(path).map_err(|error| error.to_string())?;
        let mut records = Self(BufReader::new(file));
        let version = records.version().ok_or("the file is not a metastore backup")?;
        if !VERSIONS.contains(&version) {
            return Err(format!(
                "the file has version {version}, but this release reads {VERSIONS:?}: upgrade Inkfast"
            ));
        }

        let first_record = records.next()?.ok_or("the file is truncated")?;
        let corrupt_header = || "the header is corrupt".to_string();
        let header = proto::Header::decode(first_record).map_err(|_| corrupt_header())?;
        let meta = SnapshotMeta::from_message(header.meta.ok_or_else(corrupt_header)?);
        let meta = meta.map_err(|error| error.to_string())?;
        let cluster = Uuid::from_slice(&header.cluster).map_err(|_| corrupt_header())?;
        let last = meta.last_log_id.ok_or_else(corrupt_header)?;
        Ok((Header { cluster, last, meta }, records))
    }

    /// Reads the first line. Returns the version of the format, or none if the file is not a backup.
    fn version(&mut self) -> Option<u32> {
        let mut line = Vec::new();
        self.0.by_ref().take(FIRST_LINE_BYTES_MAX).read_until(b'\n', &mut line).ok()?;
        str::from_utf8(&line).ok()?.strip_prefix(TITLE)?.strip_suffix(".\n")?.parse().ok()
    }

    /// Reads the next record, or returns none at the end of the file.
    fn next(&mut self) -> Result<Option<Bytes>, String> {
        if self.0.fill_buf().map_err(|error| error.to_string())?.is_empty() {
            return Ok(None);
        }

        let truncated = |_| "the file is truncated".to_string();
        let mut length = [0; 4];
        self.0.read_exact(&mut length).map_err(truncated)?;
        let data_bytes = u32::from_le_bytes(length) as usize;
        if data_bytes > RECORD_BYTES_MAX {
            return Err("the file is corrupt".into());
        }

        // The checksum takes 4 bytes. `unseal` verifies it over the length and the data.
        let mut checksum_and_data = vec![0; 4 + data_bytes];
        self.0.read_exact(&mut checksum_and_data).map_err(truncated)?;
        let data = unseal(&length, &checksum_and_data).ok_or("the file is corrupt")?;
        Ok(Some(Bytes::copy_from_slice(data)))
    }
}

#[cfg(test)]
mod tests;
