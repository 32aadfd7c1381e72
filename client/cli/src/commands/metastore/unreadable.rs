//! Backups in a directory that this user may not read. Unlike a corrupt backup, such a file may be the right one.

use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{Mode, OFlags, open};
use rustix::io::Errno;
use uuid::Uuid;

use super::backup::ScheduledName;
use crate::error::CommandError;
use crate::output::{note, to_unix_ms};

/// What is known of a backup without its contents.
pub(super) struct Unreadable {
    path: PathBuf,
    error: Errno,
    name: Option<ScheduledName>,
    /// The Unix time of the file's last modification. Its contents cannot be newer.
    modified_ms: Option<u64>,
}

/// The best backup among those that could be read, or a mirror that is newer.
#[derive(Clone, Copy)]
pub(super) struct Chosen {
    pub(super) cluster: Uuid,
    pub(super) revision: u64,
    /// The Unix time of a change that it contains. The time of its file would prove nothing, because it may be a copy.
    pub(super) changed_ms: u64,
    /// Whether it was chosen only for lack of another, so that an older backup could be preferable.
    pub(super) is_last_resort: bool,
}

impl Unreadable {
    /// Describes a file that cannot be opened. Returns `None` if it can be opened, or no longer exists.
    pub(super) fn examine(path: &Path) -> Option<Self> {
        // Without `NONBLOCK`, opening a named pipe would wait for its writer.
        let error = match open(path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty()) {
            Ok(_) | Err(Errno::NOENT) => return None,
            Err(error) => error,
        };

        // The modification time needs no permission to read the file.
        let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
        Some(Self {
            path: path.to_owned(),
            error,
            name: ScheduledName::of(path),
            modified_ms: modified.ok().map(to_unix_ms),
        })
    }

    /// Returns the cluster in the file's name.
    pub(super) fn cluster(&self) -> Option<Uuid> {
        self.name.map(|name| name.cluster)
    }

    /// Returns whether the same backup would have been chosen if this one had been read.
    fn is_superseded_by(&self, chosen: Chosen) -> bool {
        if let Some(name) = self.name
            && name.cluster == chosen.cluster
        {
            return name.revision <= chosen.revision;
        }
        let is_older = self.modified_ms.is_some_and(|modified_ms| modified_ms < chosen.changed_ms);
        is_older && !chosen.is_last_resort
    }
}

/// Fails if an unreadable backup could be a better choice than `chosen`, and otherwise warns that each is skipped.
/// `chosen` is `None` if no backup could be read: then any unreadable one is a failure.
pub(super) fn check_superseded(
    unreadable: &[Unreadable],
    chosen: Option<Chosen>,
) -> Result<(), CommandError> {
    let possibly_better =
        unreadable.iter().filter(|file| chosen.is_none_or(|chosen| !file.is_superseded_by(chosen)));
    if let Some(newest) = possibly_better.max_by_key(|file| file.modified_ms) {
        return Err(CommandError::Failed(format!(
            "cannot read {}, which may be the newest backup: {}; repeat the command as a user who may read it, or \
             pass the file of another backup in place of the directory",
            newest.path.display(),
            io::Error::from(newest.error)
        )));
    }

    for file in unreadable {
        note(format_args!(
            "warning: skipping {}, which is not newer than the chosen source: {}",
            file.path.display(),
            io::Error::from(file.error)
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_revision_or_an_earlier_time_shows_that_a_backup_is_superseded() {
        let cluster = Uuid::from_u128(1);
        let chosen = Chosen { cluster, revision: 7, changed_ms: 100, is_last_resort: false };
        let last_resort = Chosen { is_last_resort: true, ..chosen };
        let own = |revision| Some(ScheduledName { cluster, revision });
        let foreign = Some(ScheduledName { cluster: Uuid::from_u128(2), revision: 1 });
        for (case, name, modified_ms, chosen, expected) in [
            ("the same revision", own(7), Some(200), chosen, true),
            ("a later revision with a wrong clock", own(8), Some(50), chosen, false),
            ("an earlier cluster", foreign, Some(50), chosen, true),
            ("a later cluster", foreign, Some(200), chosen, false),
            ("the lost cluster beside its successor", foreign, Some(50), last_resort, false),
            ("an old manual backup", None, Some(99), chosen, true),
            ("a recent manual backup", None, Some(100), chosen, false),
            ("an unknown time", None, None, chosen, false),
        ] {
            let file = Unreadable { path: PathBuf::new(), error: Errno::ACCESS, name, modified_ms };
            assert_eq!(file.is_superseded_by(chosen), expected, "{case}");
        }
    }
}
