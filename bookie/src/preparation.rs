//! Marks the directories of a stopped bookie for one start as empty or as rolled back. The bookie itself marks those that
//! it has found to be copies.
//!
//! A mark is a hidden file in the directory that it describes, and the bookie removes it once it has started. So it does
//! not apply to the mount point if that disk is unmounted later, as an option that stays in a unit would.
//!
//! All functions block.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use inkfast_disk::{Disk, Disks};

use crate::Error;
use crate::directories::identity::{self, PREPARED_EMPTY, unusable};
use crate::directories::ownership::Directory;

const ROLLED_BACK: &str = ".prepared-rolled-back";
const COPY: &str = ".refused-copy";

/// How long a mark of an empty directory counts. One that was put on a mount point by mistake stays hidden under the
/// disk, and must not count when that is unmounted one day.
const EMPTY_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Marks those of a bookie's directories that are empty as replacements of lost ones, and returns them. A missing
/// directory is created, with the owner of its parent.
pub fn mark_empty(dirs: &[PathBuf], lost_bookie: &str) -> Result<Vec<PathBuf>, Error> {
    for dir in dirs.iter().filter(|dir| !dir.exists()) {
        create_like_parent(dir).map_err(|error| unusable(dir, &error))?;
    }
    let is_formatted = false;
    mark(dirs, is_formatted, (PREPARED_EMPTY, lost_bookie))
}

/// Marks those of a bookie's directories that have data as rolled back, and returns them.
pub fn mark_rolled_back(dirs: &[PathBuf]) -> Result<Vec<PathBuf>, Error> {
    let existing = Vec::from_iter(dirs.iter().filter(|dir| dir.exists()).cloned());
    let is_formatted = true;
    mark(&existing, is_formatted, (ROLLED_BACK, ""))
}

/// Returns the mark of the empty directories, which names the lost bookie or is empty. They replace lost ones only if all
/// of them are marked, because any other may be the mount point of a disk that is intact.
pub fn lost_bookie(dirs: &[PathBuf]) -> Option<String> {
    let mut marks = Vec::new();
    for dir in dirs.iter().filter(|dir| !identity::exists_in(dir)) {
        marks.push(read_empty_mark(dir));
    }
    let are_all_marked = marks.iter().all(Option::is_some);
    if are_all_marked { marks.pop().flatten() } else { None }
}

/// Returns whether a rollback is declared, by an option or by a mark in any directory. Without one, fails for a copy.
pub(crate) fn check_marks(dirs: &[Directory], by_option: bool) -> Result<bool, Error> {
    // A directory that cannot be read does not open, and is checked again before it does.
    let marked = |name| dirs.iter().find(|dir| dir.disk.exists(name).unwrap_or(false));
    let is_declared = by_option || marked(ROLLED_BACK).is_some();
    match marked(COPY) {
        Some(copy) if !is_declared => Err(Error::Copy { dir: copy.path.clone() }),
        _ => Ok(is_declared),
    }
}

/// Marks directories as copies. That also withdraws a declared rollback, which was made too early.
pub(crate) fn mark_copies(dirs: &[Directory]) {
    for Directory { path, disk } in dirs {
        let _ = disk.remove(ROLLED_BACK);
        if let Err(error) = identity::replace_file(&**disk, COPY, Vec::new) {
            tracing::warn!(dir = %path.display(), %error, "cannot mark the directory as a copy");
        }
    }
}

/// Removes the marks of a directory whose limbo the metastore has recorded.
pub(crate) fn remove_rollback_marks(disk: &dyn Disk) {
    // If the declaration stays, the refill is repeated. A copy's mark must not outlast it.
    let removed = [COPY, ROLLED_BACK].into_iter().try_for_each(|name| match disk.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| disk.sync_names()),
    });
    if let Err(error) = removed {
        tracing::warn!(%error, "cannot remove the mark of a rollback");
    }
}

/// Removes the marks of the empty directories of a bookie that has started.
pub fn remove_empty_marks(dirs: &[PathBuf]) {
    for path in dirs.iter().map(|dir| dir.join(PREPARED_EMPTY)) {
        // A mark that stays causes no harm, because a formatted directory is not empty.
        if path.exists()
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(file = %path.display(), %error, "cannot remove the mark");
        }
    }
}

/// Writes a mark into the directories that are formatted, or into those that are not. Fails if a bookie is running.
fn mark(
    dirs: &[PathBuf],
    is_formatted: bool,
    (name, content): (&str, &str),
) -> Result<Vec<PathBuf>, Error> {
    let mut locks = Vec::new();
    let mut chosen = Vec::new();
    for dir in dirs {
        let disk = Disks::Os.open(dir).map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => Error::directory(dir, "it is in use: stop the bookie"),
            _ => unusable(dir, &error),
        })?;
        if identity::exists_in(dir) == is_formatted {
            if !is_formatted {
                identity::check_empty(&*disk, dir)?;
            }
            chosen.push(dir.clone());
        }
        locks.push(disk);
    }

    for dir in &chosen {
        write_durably(dir, name, content).map_err(|error| unusable(dir, &error))?;
    }
    Ok(chosen)
}

fn write_durably(dir: &Path, name: &str, content: &str) -> io::Result<()> {
    // The file gets its name when it is complete, because an empty mark has another meaning.
    let partial = dir.join(format!("{name}.new"));
    let _ = fs::remove_file(&partial);
    let mut file = File::create_new(&partial)?;
    // The bookie may run as another user.
    file.set_permissions(Permissions::from_mode(0o644))?;
    file.write_all(content.as_bytes())?;
    file.sync_all()?;
    fs::rename(partial, dir.join(name))?;
    File::open(dir)?.sync_all()
}

fn create_like_parent(dir: &Path) -> io::Result<()> {
    let dir = std::path::absolute(dir)?;
    let parent = fs::metadata(dir.parent().unwrap_or(&dir))?;
    DirBuilder::new().mode(0o700).create(&dir)?;
    // Only root can give a directory away. Any other user is probably the bookie's.
    if fs::metadata(&dir)?.uid() == 0 {
        chown(&dir, Some(parent.uid()), Some(parent.gid()))?;
    }
    Ok(())
}

fn read_empty_mark(dir: &Path) -> Option<String> {
    let path = dir.join(PREPARED_EMPTY);
    let age = fs::metadata(&path).ok()?.modified().ok()?.elapsed().unwrap_or_default();
    if age > EMPTY_LIFETIME {
        tracing::warn!(dir = %dir.display(), "the directory was prepared over a day ago, which has expired");
        return None;
    }
    fs::read_to_string(path).ok()
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    #[test]
    fn an_empty_directory_replaces_a_lost_one_only_with_a_recent_mark() {
        let home = tempfile::TempDir::new().unwrap();
        let [intact, new, unmounted] =
            ["intact", "new", "unmounted"].map(|it| home.path().join(it));
        fs::create_dir(&intact).unwrap();
        fs::write(intact.join(identity::FILE), "").unwrap();
        let dirs = [intact.clone(), new.clone()];
        assert_eq!(lost_bookie(&dirs), None);

        assert_eq!(mark_empty(&dirs, "n2:7001").unwrap(), std::slice::from_ref(&new));
        assert_eq!(lost_bookie(&dirs).as_deref(), Some("n2:7001"));
        assert_eq!(lost_bookie(&[unmounted, intact, new.clone()]), None);

        let long_ago = SystemTime::now() - 2 * EMPTY_LIFETIME;
        File::open(new.join(PREPARED_EMPTY)).unwrap().set_modified(long_ago).unwrap();
        assert_eq!(lost_bookie(&dirs), None);
    }
}
