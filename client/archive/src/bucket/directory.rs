//! A bucket in a directory, for example on a network file system.

use std::collections::BinaryHeap;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::{Bucket, BucketError, Entry};
use crate::group::{inherit_group, inherit_owner};
use crate::names::LOGS;

/// Users outside the group must not read the records. The umask applies too.
const FOLDER_MODE: u32 = 0o770;
const FILE_MODE: u32 = 0o660;

/// While this file exists in the root, new files and folders get the root's group permissions, whatever the umask is.
const INHERIT_GROUP: &str = ".group-permissions";

/// The absolute path of the root.
pub(super) struct Directory(pub(super) PathBuf);

#[async_trait]
impl Bucket for Directory {
    async fn create(&self) -> Result<(), BucketError> {
        self.run("", |root, _| create_folder(root)).await
    }

    async fn inherit_group(&self) -> Result<(), BucketError> {
        self.run(INHERIT_GROUP, |root, marker| {
            create_folder(root)?;
            if !root.join(marker).try_exists()? {
                write(&root.join(marker), &[], root, true)?;
            }
            File::open(root)?.sync_all()
        })
        .await
    }

    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.run(path, move |root, path| {
            let shared_root = root.join(INHERIT_GROUP).try_exists()?.then_some(root);
            let mut folder = root.to_owned();
            // Create each folder below the root, but never the root itself, which may only be unmounted.
            for part in path.parent().into_iter().flatten() {
                folder.push(part);
                let is_new = !folder.try_exists()?;
                create_folder(&folder)?;
                if is_new {
                    inherit_owner(&folder, root);
                }
                // An existing folder counts too, because its creator may have crashed before this step. If that was
                // another user, this fails, and the write shows whether that matters.
                if let Some(root) = shared_root {
                    let _ = inherit_group(&File::open(&folder)?, root);
                }
            }

            // Write a hidden file and rename it, so that no reader sees a part of the object.
            let partial = folder.join(format!(".{}.part", Uuid::new_v4()));
            let written = write(&partial, &bytes, root, shared_root.is_some())
                .and_then(|()| fs::rename(&partial, root.join(path)));
            // Remove the partial file after a failure, so that retries on a full disk do not leave one file each.
            if let Err(error) = written {
                let _ = fs::remove_file(&partial);
                return Err(error);
            }

            // The fsync of the folder makes the rename durable.
            File::open(folder)?.sync_all()
        })
        .await
    }

    async fn get(&self, path: &str, bytes_max: usize) -> Result<Option<Bytes>, BucketError> {
        self.run(path, move |root, path| {
            let Some(file) = unless_missing(File::open(root.join(path)))? else { return Ok(None) };
            let size = usize::try_from(file.metadata()?.len()).unwrap_or(bytes_max);
            let mut bytes = Vec::with_capacity(size.min(bytes_max));
            file.take(bytes_max as u64).read_to_end(&mut bytes)?;
            Ok(Some(bytes.into()))
        })
        .await
    }

    async fn list(
        &self,
        folder: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<Entry>, BucketError> {
        let after = after.to_owned();
        self.run(folder, move |root, folder| {
            let path = root.join(folder);
            let is_logs_folder = folder == Path::new(LOGS);
            let is_name_folder = folder.parent() == Some(Path::new(LOGS));
            // If `logs` or `logs/<name>` is a dangling link, fail: an empty listing would hide its logs. A dangling
            // `logs/<name>/<id>` is listed as a file instead, so that the name's other logs stay readable.
            if (is_logs_folder || is_name_folder) && path.is_symlink() && !path.try_exists()? {
                let why = "it is a symbolic link without a target: mount that, or remove the link to give \
                           its records up";
                return Err(io::Error::new(ErrorKind::NotADirectory, why));
            }

            // Both tests are false for a dangling link, so it counts as a file only in `logs/<name>`.
            let is_folder = |link: &Path| if is_name_folder { link.is_dir() } else { !link.is_file() };
            page(&path, &after, limit, is_folder)
        })
        .await
    }
}

/// Reads a whole directory, and returns the first `limit` entries whose keys follow `after`. A key is the entry's name,
/// with a final `/` for a folder. `is_folder` decides about symbolic links. A missing directory is empty.
fn page(
    folder: &Path,
    after: &str,
    limit: usize,
    is_folder: impl Fn(&Path) -> bool,
) -> io::Result<Vec<Entry>> {
    // The heap keeps the `limit` lowest keys: `pop` removes the highest one.
    let mut lowest_keys = BinaryHeap::new();
    for entry in unless_missing(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name();
        let mut key = name.to_string_lossy().into_owned();
        // Skip hidden files and files that have vanished: a partial file may be renamed at any moment.
        let Some(kind) = unless_missing(entry.file_type())? else { continue };
        if key.starts_with('.') {
            continue;
        }
        if kind.is_dir() || (kind.is_symlink() && is_folder(&entry.path())) {
            key.push('/');
        }
        if key.as_str() > after {
            lowest_keys.push((key, name));
        }
        if lowest_keys.len() > limit {
            lowest_keys.pop();
        }
    }

    let to_entry = |(key, name): (String, OsString)| match key.strip_suffix('/') {
        Some(name) => Ok(Entry { name: name.to_owned(), bytes: None }),
        None => {
            // An object that was deleted since the listing gets the size 0. A later read reports that it is missing.
            let size = unless_missing(fs::metadata(folder.join(name)))?.map_or(0, |it| it.len());
            Ok(Entry { name: key, bytes: Some(size) })
        }
    };
    lowest_keys.into_sorted_vec().into_iter().map(to_entry).collect()
}

impl Directory {
    /// Runs a function on the root and on a path in it, in a thread that may block. An error that needs an admin, such
    /// as a full disk, becomes `Refused`. Any other becomes `Unavailable`, which may be retried.
    async fn run<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BucketError> {
        let root = self.0.clone();
        let path = PathBuf::from(path);
        let joined = spawn_blocking(move || work(&root, &path)).await;
        joined.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            match error.kind() {
                ErrorKind::PermissionDenied
                | ErrorKind::NotADirectory
                | ErrorKind::StorageFull
                | ErrorKind::QuotaExceeded
                | ErrorKind::ReadOnlyFilesystem => BucketError::Refused(error.to_string()),
                ErrorKind::InvalidInput | ErrorKind::Unsupported => BucketError::Refused(format!(
                    "{error}; the file system must support rename, and fsync of files and directories"
                )),
                ErrorKind::NotFound => BucketError::Unavailable(
                    "the directory or its parent does not exist; is it mounted?".to_owned(),
                ),
                _ => BucketError::Unavailable(error.to_string()),
            }
        })
    }
}

/// Creates a folder unless it exists, but not its parent.
fn create_folder(folder: &Path) -> io::Result<()> {
    match DirBuilder::new().mode(FOLDER_MODE).create(folder) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
        // Sync the parent even if the folder existed, because its creator may have crashed before the fsync.
        _ => File::open(folder.parent().unwrap_or(folder))?.sync_all(),
    }
}

/// Creates a file below `root`, with the group permissions of that directory if it `is_shared`.
fn write(path: &Path, bytes: &[u8], root: &Path, is_shared: bool) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    inherit_owner(path, root);
    if is_shared {
        inherit_group(&file, root)?;
    }
    file.write_all(bytes)?;
    file.sync_all()
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
