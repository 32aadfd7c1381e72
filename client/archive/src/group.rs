//! Shares new files with the group of a directory, whatever the umask and the primary group of their creator are.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, lchown};
use std::path::Path;

const GROUP: u32 = 0o070;
const GROUP_READ_WRITE: u32 = 0o060;

/// Gives what the superuser has just created to the owner of a directory. Otherwise a restore by the superuser would lock
/// the archiver out of the new folders. This follows no symbolic link.
pub(crate) fn inherit_owner(created: &Path, directory: &Path) {
    if let (Ok(own), Ok(wanted)) = (fs::symlink_metadata(created), fs::metadata(directory))
        && own.uid() == 0
        && wanted.uid() != 0
    {
        // A file server may refuse that. The archiver then reports the folder that it cannot use.
        let _ = lchown(created, Some(wanted.uid()), None);
    }
}

/// Gives an open file or folder the group of a directory, and that group's permissions there. A file is never executable.
pub fn inherit_group(file: &File, directory: &Path) -> io::Result<()> {
    let wanted = fs::metadata(directory)?;
    let own = file.metadata()?;
    // The group comes first, so that the permissions never apply to another one.
    if own.gid() != wanted.gid() {
        fchown(file, None, Some(wanted.gid()))?;
    }

    let inherited = wanted.mode() & if own.is_dir() { GROUP } else { GROUP_READ_WRITE };
    if own.mode() & GROUP != inherited {
        file.set_permissions(Permissions::from_mode(own.mode() & !GROUP | inherited))?;
    }
    Ok(())
}
