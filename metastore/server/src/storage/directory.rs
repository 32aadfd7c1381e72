//! The directory of a member: its lock, the names of its files, and checks of its owner.

use std::io;
use std::path::Path;
use std::sync::Arc;

use inkfast_disk::{Disk, Disks};

use crate::error::Error;

/// The identity and the log of the member. A directory with this file belongs to a member.
pub(crate) const LOG: &str = "log.redb";
/// The state.
pub(crate) const STATE: &str = "state.redb";
/// A state that another member is sending.
pub(crate) const INCOMING: &str = "state.incoming";
/// A log that is being created.
pub(crate) const NEW_LOG: &str = "log.redb.new";
/// A state that is being created.
pub(crate) const NEW_STATE: &str = "state.redb.new";

/// On a network file system, the lock of a directory holds only on this machine, so this file is locked too.
const LOCK: &str = "metastore.lock";

/// Opens and locks a directory, and creates it if it is missing. Fails if another process has locked
/// it, or if it has files of another program.
pub(crate) fn open(disks: &Disks, path: &Path) -> Result<Arc<dyn Disk>, Error> {
    open_if(disks, path, |_| Ok(()))
}

/// Opens the directory of a member that does not run. Creates nothing in any other place.
pub(crate) fn open_member(path: &Path) -> Result<Arc<dyn Disk>, Error> {
    let no_member =
        || Error::Directory { path: path.into(), why: "no metastore member found".into() };
    if !path.exists() {
        return Err(no_member());
    }
    open_if(&Disks::Os, path, |disk| if has_member(disk)? { Ok(()) } else { Err(no_member()) })
}

/// Opens and locks a directory if it belongs to no other program and passes `check`. The lock file comes last, so that
/// none is created in a rejected directory.
fn open_if(
    disks: &Disks,
    path: &Path,
    check: impl Fn(&dyn Disk) -> Result<(), Error>,
) -> Result<Arc<dyn Disk>, Error> {
    let lock_error = |error: io::Error| match error.kind() {
        io::ErrorKind::ResourceBusy => Error::InUse { path: path.into() },
        _ => failed(path)(error),
    };

    // Opening locks the directory itself.
    let disk = disks.open(path).map_err(lock_error)?;
    // `check` comes first, because the advice to use an empty directory is wrong where a member is expected.
    check(&*disk)?;
    check_owner(&*disk, path)?;
    disk.lock_file(LOCK).map_err(lock_error)?;
    Ok(disk)
}

/// Opens a directory as [`open`] does, for a member that is restored there. Fails if it has a member
/// already.
pub(crate) fn open_empty(disks: &Disks, path: &Path) -> Result<Arc<dyn Disk>, Error> {
    let disk = open(disks, path)?;
    if has_member(&*disk)? {
        let why = format!("{LOG:?} already exists; use an empty directory");
        return Err(Error::Directory { path: path.into(), why });
    }
    Ok(disk)
}

/// Returns whether a directory has a member.
pub(crate) fn has_member(disk: &dyn Disk) -> Result<bool, Error> {
    disk.exists(LOG).map_err(|error| Error::file(LOG, error))
}

/// Renames a file, and replaces the one that has the new name. A power loss leaves both names as
/// they were or both as they are to be. When this returns, the file is durable under its new name.
pub(crate) fn rename_durably(disk: &dyn Disk, from: &str, to: &str) -> io::Result<()> {
    disk.open(from)?.sync_data()?;
    disk.rename(from, to)?;
    disk.sync_names()
}

/// Removes a file if it exists, not durably: a power loss may bring it back.
pub(crate) fn remove_if_exists(disk: &dyn Disk, name: &str) -> io::Result<()> {
    match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Error {
    move |error| Error::Directory { path: path.into(), why: inkfast_disk::describe(&error) }
}

fn check_owner(disk: &dyn Disk, path: &Path) -> Result<(), Error> {
    let refuse = |why| Err(Error::Directory { path: path.into(), why });
    let names = disk.list().map_err(failed(path))?;
    match foreign_file(names) {
        Some(name) => refuse(format!("found {name:?} but no {LOG}; use an empty directory")),
        None => Ok(()),
    }
}

/// Finds a file that shows that a directory belongs to another program. Certificates do not: they
/// may be stored in any directory.
fn foreign_file(names: Vec<String>) -> Option<String> {
    // A directory with a Raft log belongs to a member, whatever else it contains.
    if names.iter().any(|name| name == LOG) {
        return None;
    }
    names.into_iter().find(|name| {
        // An interrupted creation of a member may leave the first three. The file system creates `lost+found`.
        let is_expected = [LOCK, NEW_LOG, NEW_STATE, "lost+found"].contains(&name.as_str());
        // Fresh volumes may have hidden files, such as `.snapshot`.
        let is_hidden = name.starts_with('.');
        !is_expected && !is_hidden && !name.ends_with(".pem") && !name.ends_with(".key")
    })
}

#[cfg(test)]
mod tests;
