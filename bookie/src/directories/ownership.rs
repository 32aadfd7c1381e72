//! Determines which bookie the given directories belong to, and formats new ones.
//!
//! The identity file in each directory lists the journals of all directories of the bookie. So a
//! missing directory is noticed, and entries that are not found in the others are not called
//! absent.
//!
//! A new directory is formatted before any other file lists its journal, and all files list the journal
//! before anything is written to it. After a crash in between the bookie still starts: it uses all
//! journals that any of the files lists.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use inkfast_disk::{Disk, Disks};
use inkfast_protocol::BookieId;
use inkfast_text::shell::CommandLine;
use uuid::Uuid;

use super::identity::{self, BookieIdentity, DirectoryIdentity};
use super::incarnation;
use super::numbers::GENERATION;
use crate::Error;

const LOCK_FILE: &str = ".lock";

/// A directory that could be opened.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(crate) path: PathBuf,
    pub(crate) disk: Arc<dyn Disk>,
}

/// The directories that a bookie was given, before their files are read.
pub(crate) struct GivenDirectories {
    pub(crate) opened: Vec<Directory>,
    /// Why each of the others cannot be used.
    pub(crate) unavailable: Vec<Error>,
}

/// Directories that belong to the same bookie, whose cluster is not checked yet.
pub(crate) struct CheckedDirectories {
    formatted: Vec<(Directory, DirectoryIdentity)>,
    /// To be formatted, each with its new journal.
    empty: Vec<(Directory, Uuid)>,
    unavailable: Vec<Error>,
    /// The bookie whose lost directories the empty ones replace.
    pub(crate) rejoined: Option<BookieId>,
}

impl CheckedDirectories {
    /// Returns the journals of the directories that are formatted already.
    pub(crate) fn journals(&self) -> BTreeSet<Uuid> {
        self.formatted.iter().map(|(_, identity)| identity.journal).collect()
    }

    /// Returns the bookie that the directories belong to or replace the lost ones of; none for a new bookie.
    pub(crate) fn bookie(&self) -> Option<BookieId> {
        self.identity().map(|bookie| bookie.id).or(self.rejoined)
    }

    /// Returns the identity of the bookie, unless no directory is formatted.
    pub(crate) fn identity(&self) -> Option<&BookieIdentity> {
        self.formatted.first().map(|(_, identity)| &identity.bookie)
    }

    /// Returns the formatted directories, each with its journal.
    pub(crate) fn usable(&self) -> Vec<(Directory, Uuid)> {
        self.formatted.iter().map(|(dir, identity)| (dir.clone(), identity.journal)).collect()
    }

    /// Returns an error for each of the bookie's journals that is not among them.
    pub(crate) fn missing(&self) -> Vec<Error> {
        missing_journals(&self.formatted)
    }

    /// Returns the newest generation of the metastore that any directory knows. Blocks.
    pub(crate) fn generation(&self) -> u64 {
        let known = self.formatted.iter().map(|(dir, _)| GENERATION.read(&*dir.disk));
        known.max().unwrap_or(0)
    }

    /// Returns the bookie that the directories belong to, if its certificate had another name than this.
    pub(crate) fn renamed(&self, name: &str) -> Option<BookieId> {
        self.identity().filter(|bookie| bookie.name != name).map(|bookie| bookie.id)
    }

    /// Returns the error for directories of a bookie whose certificate has another name than this.
    pub(crate) fn other_name(&self, name: &str) -> Error {
        // Only a formatted directory has a name that can differ, so callers do not get this fallback.
        let Some((dir, DirectoryIdentity { bookie, .. })) = self.formatted.first() else {
            return Error::no_directory(Vec::new());
        };
        let why = format!(
            "the directory belongs to the bookie named '{}', but the certificate is for '{name}'; \
             if the bookie was renamed, run `{command}`",
            bookie.name,
            command = CommandLine::new("bookie accept").arg(bookie.id).arg(name)
        );
        Error::directory(&dir.path, why)
    }

    /// Returns the journals of the directories that will be formatted.
    pub(crate) fn new_journals(&self) -> Vec<Uuid> {
        self.empty.iter().map(|(_, journal)| *journal).collect()
    }
}

/// The directories of a bookie.
pub(crate) struct ClaimedDirectories {
    pub(crate) bookie: BookieIdentity,
    /// The directories that can be used, each with its journal.
    pub(crate) usable: Vec<(Directory, Uuid)>,
    /// Why each of the others cannot be used, and which journals are missing.
    pub(crate) unavailable: Vec<Error>,
    /// The processes that have used the directories before and have certainly ended.
    pub(crate) ended: Vec<Uuid>,
}

/// Opens directories, and creates missing ones. Blocks.
///
/// Fails if one is in use, or given twice. Other errors only make the directory unavailable.
pub(crate) fn open(disks: &Disks, paths: &[PathBuf]) -> Result<GivenDirectories, Error> {
    let mut given = GivenDirectories { opened: Vec::new(), unavailable: Vec::new() };
    for path in paths {
        match disks.open(path).and_then(lock) {
            Ok(disk) => given.opened.push(Directory { path: path.clone(), disk }),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                // We may hold the lock ourselves, if an earlier path leads to the same directory.
                let is_given_twice = fs::canonicalize(path).is_ok_and(|resolved| {
                    let mut opened_paths = given
                        .opened
                        .iter()
                        .filter_map(|opened| fs::canonicalize(&opened.path).ok());
                    opened_paths.any(|opened| opened == resolved)
                });
                let why = if is_given_twice {
                    "the directory is specified twice".to_owned()
                } else {
                    error.to_string()
                };
                return Err(Error::directory(path, why));
            }
            Err(error) => given.unavailable.push(identity::unusable(path, &error)),
        }
    }
    Ok(given)
}

/// Locks the lock file of a directory, because on a network file system the lock of the directory itself holds only
/// on this machine. The file cannot be created on every disk, so we ignore a failure to lock it unless it is in use.
fn lock(disk: Arc<dyn Disk>) -> io::Result<Arc<dyn Disk>> {
    // A directory with files and no identity may belong to another program, so we create no file there.
    let is_own = |name: &String| name == LOCK_FILE || name == identity::PREPARED_EMPTY;
    let may_be_foreign = !disk.exists(identity::FILE)? && !disk.list()?.iter().all(is_own);
    if may_be_foreign {
        return Ok(disk);
    }

    match disk.lock_file(LOCK_FILE) {
        Err(error) if error.kind() == io::ErrorKind::ResourceBusy => Err(error),
        Err(error) => {
            tracing::debug!(%error, "cannot lock the lock file");
            Ok(disk)
        }
        Ok(()) => Ok(disk),
    }
}

/// Returns the bookie of the formatted directories if it has lost others, and empty ones can replace these. Blocks.
pub(crate) fn partly_lost(given: &GivenDirectories) -> Option<BookieId> {
    let mut formatted = Vec::new();
    for dir in &given.opened {
        // An empty directory has no identity. After an error we return `None`, and leave it to `check` to report it.
        if let Some(identity) = identity::load(&*dir.disk, &dir.path).ok()? {
            formatted.push((dir.clone(), identity));
        }
    }

    let (_, identity) = formatted.first()?;
    let has_empty = formatted.len() < given.opened.len();
    let has_lost = !missing_journals(&formatted).is_empty();
    // A directory that cannot be opened may still have the missing journal, which is then not lost.
    if given.unavailable.is_empty() && has_empty && has_lost {
        Some(identity.bookie.id)
    } else {
        None
    }
}

/// Checks that the directories belong together. Blocks.
///
/// Fails if they belong to several bookies, if none can be used, or if one that is to be formatted is not
/// empty. While a directory is missing or unavailable, empty ones are not formatted: an empty one may be the mount
/// point of the missing disk.
///
/// With `rejoined`, empty directories replace the missing ones of that bookie.
pub(crate) fn check(
    given: GivenDirectories,
    rejoined: Option<BookieId>,
) -> Result<CheckedDirectories, Error> {
    let GivenDirectories { opened, mut unavailable } = given;
    let mut formatted = Vec::new();
    let mut empty = Vec::new();
    for dir in opened {
        match identity::load(&*dir.disk, &dir.path) {
            Ok(Some(identity)) => {
                // The listing only serves the warning, so we ignore its failure.
                for file in identity::foreign_files(&*dir.disk).unwrap_or_default() {
                    tracing::warn!(dir = %dir.path.display(), file, "unknown file ignored");
                }
                formatted.push((dir, identity));
            }
            Ok(None) => empty.push(dir),
            Err(error) => unavailable.push(error),
        }
    }

    check_same_bookie(&formatted)?;
    match rejoined {
        Some(bookie) => check_rejoined(bookie, &formatted, &empty, &mut unavailable)?,
        None => {
            let missing = missing_journals(&formatted);
            if !unavailable.is_empty() || !missing.is_empty() {
                let why = "the directory is empty, and is not formatted while one of the bookie's directories is \
                           missing: mount its disk, or if that is lost, stop the bookie, and run `inkfast bookie \
                           prepare --empty`";
                unavailable.extend(empty.drain(..).map(|dir| Error::directory(&dir.path, why)));
            }
            // Each directory with an error of its own may explain one missing journal.
            let explained = unavailable.len();
            unavailable.extend(missing.into_iter().skip(explained));
        }
    }
    if formatted.is_empty() && empty.is_empty() {
        return Err(Error::no_directory(unavailable));
    }

    for dir in &empty {
        identity::check_empty(&*dir.disk, &dir.path)?;
    }
    // Each empty directory gets the id of its future journal.
    let empty = empty.into_iter().map(|dir| (dir, Uuid::new_v4())).collect();
    Ok(CheckedDirectories { formatted, empty, unavailable, rejoined })
}

/// Fails unless empty directories can replace all missing ones of a bookie.
fn check_rejoined(
    bookie: BookieId,
    formatted: &[(Directory, DirectoryIdentity)],
    empty: &[Directory],
    unavailable: &mut Vec<Error>,
) -> Result<(), Error> {
    // An unusable directory may still have a journal that we would give up as lost. We fail with its error.
    if !unavailable.is_empty() {
        return Err(unavailable.remove(0));
    }

    // The caller has checked that all formatted directories have the same bookie, so the first stands for all.
    match formatted.first() {
        Some((dir, identity)) if identity.bookie.id != bookie => {
            let why = format!(
                "the directory belongs to bookie {}, not to bookie {bookie}",
                identity.bookie.id
            );
            Err(Error::directory(&dir.path, why))
        }
        Some((dir, _)) if empty.is_empty() => {
            let why = "the directory is not empty, so it cannot replace a lost one; start the \
                       bookie without --rejoin-empty, or add an empty directory";
            Err(Error::directory(&dir.path, why))
        }
        _ => Ok(()),
    }
}

/// Formats the empty directories: for the bookie of the others, or for a new one if all are empty.
/// Blocks.
///
/// Fails if the directories belong to another cluster, or if an empty one cannot be formatted.
pub(crate) fn claim(
    checked: CheckedDirectories,
    cluster: Uuid,
    name: &str,
) -> Result<ClaimedDirectories, Error> {
    let CheckedDirectories { mut formatted, empty, unavailable, rejoined } = checked;
    let bookie = match formatted.first() {
        Some((dir, DirectoryIdentity { bookie, .. })) if bookie.cluster != cluster => {
            let why = format!(
                "the directory belongs to cluster {}, but the metastore to cluster {cluster}; \
                 specify a directory and a metastore of the same cluster",
                bookie.cluster
            );
            return Err(Error::directory(&dir.path, why));
        }
        Some((_, identity)) => identity.bookie.clone(),
        None => {
            let new = BookieIdentity::new(cluster, name.to_owned());
            // A bookie that rejoins after losing all of its directories keeps its id.
            BookieIdentity { id: rejoined.unwrap_or(new.id), ..new }
        }
    };

    if rejoined.is_some() {
        // The empty directories replace the lost ones, whose journals must no longer be listed, or they would count as
        // missing at the next start.
        let journals: BTreeSet<Uuid> =
            formatted.iter().map(|(_, identity)| identity.journal).collect();
        for (_, identity) in &mut formatted {
            identity.journals.clone_from(&journals);
        }
    }

    // These earlier processes have certainly exited, so the start need not wait for their leases to expire.
    let ended = formatted.iter().filter_map(|(dir, _)| incarnation::ended_process(&*dir.disk));
    let ended = ended.collect();
    format_empty(&mut formatted, empty, &bookie)?;
    let usable = formatted.into_iter().map(|(dir, identity)| (dir, identity.journal)).collect();
    Ok(ClaimedDirectories { bookie, usable, unavailable, ended })
}

/// Fails if two directories belong to different bookies, or have the same journal.
fn check_same_bookie(formatted: &[(Directory, DirectoryIdentity)]) -> Result<(), Error> {
    for (index, (dir, DirectoryIdentity { bookie, journal, .. })) in formatted.iter().enumerate() {
        let refused = |why: String| Err(Error::directory(&dir.path, why));
        for (earlier_dir, earlier_identity) in &formatted[..index] {
            let earlier_dir = earlier_dir.path.display();
            if earlier_identity.bookie.id != bookie.id {
                return refused(format!(
                    "the directory belongs to bookie {}, but {earlier_dir} to bookie {}; run a separate \
                     process for each",
                    bookie.id, earlier_identity.bookie.id
                ));
            }
            if earlier_identity.journal == *journal {
                return refused(format!(
                    "{earlier_dir} has the same journal, {journal}; one is a copy"
                ));
            }
        }
    }
    Ok(())
}

/// Returns an error for each journal that an identity file lists, but that none of these directories contains.
fn missing_journals(formatted: &[(Directory, DirectoryIdentity)]) -> Vec<Error> {
    let present: BTreeSet<Uuid> = formatted.iter().map(|(_, identity)| identity.journal).collect();
    let listed: BTreeSet<Uuid> = formatted.iter().flat_map(|(_, it)| it.journals.clone()).collect();
    listed.difference(&present).map(|&journal| Error::MissingDirectory { journal }).collect()
}

/// Formats empty directories, and then lists all journals in all directories.
///
/// The new directories are added to `formatted`.
fn format_empty(
    formatted: &mut Vec<(Directory, DirectoryIdentity)>,
    empty: Vec<(Directory, Uuid)>,
    bookie: &BookieIdentity,
) -> Result<(), Error> {
    let listed = formatted.iter().flat_map(|(_, identity)| identity.journals.clone());
    let mut journals: BTreeSet<Uuid> = listed.collect();
    for (dir, journal) in empty {
        journals.insert(journal);
        let identity =
            DirectoryIdentity { bookie: bookie.clone(), journal, journals: journals.clone() };
        identity::format(&*dir.disk, &dir.path, &identity)?;
        tracing::info!(bookie = %bookie.id, dir = %dir.path.display(), %journal, "directory formatted");
        formatted.push((dir, identity));
    }

    // The other directories list a new journal only now that it exists. Otherwise a crash would make it look lost.
    for (dir, identity) in
        formatted.iter_mut().filter(|(_, identity)| identity.journals != journals)
    {
        identity.journals.clone_from(&journals);
        identity::write(&*dir.disk, &dir.path, identity)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
