//! A bucket in a directory, for example on a network file system.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::{Bucket, BucketError, Entry};

/// Users outside the group must not read the records. The umask applies too.
const FOLDER_MODE: u32 = 0o770;
const FILE_MODE: u32 = 0o660;

/// The absolute path of the root.
pub(super) struct Directory(pub(super) PathBuf);

#[async_trait]
impl Bucket for Directory {
    async fn create(&self) -> Result<(), BucketError> {
        self.run("", |root, _| create_folder(root)).await
    }

    async fn put(&self, path: &str, bytes: Bytes) -> Result<(), BucketError> {
        self.run(path, move |root, path| {
            let mut folder = root.to_owned();
            for part in path.parent().into_iter().flatten() {
                folder.push(part);
                create_folder(&folder)?;
            }
            let partial = folder.join(format!(".{}.part", Uuid::new_v4()));
            let written =
                write(&partial, &bytes).and_then(|()| fs::rename(&partial, root.join(path)));
            // A full disk must not keep a part of each try.
            written.inspect_err(|_| drop(fs::remove_file(&partial)))?;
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

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, BucketError> {
        self.run(folder, |root, folder| {
            let mut entries = Vec::new();
            for entry in unless_missing(fs::read_dir(root.join(folder)))?.into_iter().flatten() {
                let entry = entry?;
                // A partial file may have been renamed since.
                let Some(found) = unless_missing(fs::metadata(entry.path()))? else { continue };
                let name = entry.file_name().to_string_lossy().into_owned();
                entries.push(Entry { name, bytes: (!found.is_dir()).then_some(found.len()) });
            }
            Ok(entries)
        })
        .await
    }
}

impl Directory {
    /// Runs a function on the root and on a path in it, in a thread that may block.
    async fn run<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Path, &Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BucketError> {
        let (root, path) = (self.0.clone(), PathBuf::from(path));
        let done = spawn_blocking(move || work(&root, &path)).await;
        done.unwrap_or_else(|error| Err(io::Error::other(error))).map_err(|error| {
            match error.kind() {
                ErrorKind::PermissionDenied | ErrorKind::NotADirectory => {
                    BucketError::Refused(error.to_string())
                }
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
        // Whoever has created it may have crashed before it was durable.
        _ => File::open(folder.parent().unwrap_or(folder))?.sync_all(),
    }
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
