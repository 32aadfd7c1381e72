//! A backup of a running metastore.

use std::io;
use std::path::{Path, PathBuf};

use inkfast_metastore::{Backup, RemoteMetastore};
use tokio::fs::{self, File};
use tokio::io::AsyncWriteExt;

use super::request_error;
use crate::error::CommandError;
use crate::output::print_line;

/// Fails if the file exists.
pub(super) fn check_new(file: &Path) -> Result<(), CommandError> {
    match file.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(CommandError::Failed(format!(
            "{} already exists: choose another file",
            file.display()
        ))),
        Err(error) => Err(unwritable(file, &error)),
    }
}

/// Writes a backup to a temporary file beside `file` and renames it, so that `file` is never
/// incomplete.
pub(super) async fn run(store: &RemoteMetastore, file: &Path) -> Result<(), CommandError> {
    let mut backup = store.backup().await.map_err(request_error)?;
    let part = part_of(file);
    let written = match receive(&mut backup, &part).await {
        Ok(bytes) => put_in_place(&part, file).await.map(|()| bytes),
        Err(error) => Err(error),
    };
    if written.is_err() {
        // An error is ignored: the next backup to this file replaces the partial one.
        let _ = fs::remove_file(&part).await;
    }
    Ok(print_line(format_args!("backup {} {} bytes", file.display(), written?))?)
}

/// Writes the whole backup to disk and returns its size in bytes.
async fn receive(backup: &mut Backup, part: &Path) -> Result<u64, CommandError> {
    let unwritable = |error| unwritable(part, &error);
    let mut options = File::options();
    // Only for the owner: the backup holds all metadata of the cluster.
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut file = options.open(part).await.map_err(unwritable)?;
    let mut bytes = 0;
    while let Some(piece) = backup.next().await.map_err(request_error)? {
        file.write_all(&piece).await.map_err(unwritable)?;
        bytes += piece.len() as u64;
    }
    file.flush().await.map_err(unwritable)?;
    file.sync_all().await.map_err(unwritable)?;
    Ok(bytes)
}

async fn put_in_place(part: &Path, file: &Path) -> Result<(), CommandError> {
    check_new(file)?;
    let unwritable = |error| unwritable(file, &error);
    fs::rename(part, file).await.map_err(unwritable)?;
    let dir = match file.parent() {
        Some(dir) if !dir.as_os_str().is_empty() => dir,
        _ => Path::new("."),
    };
    // Makes the rename durable.
    File::open(dir).await.map_err(unwritable)?.sync_all().await.map_err(unwritable)
}

fn part_of(file: &Path) -> PathBuf {
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    part.into()
}

fn unwritable(path: &Path, error: &io::Error) -> CommandError {
    CommandError::Failed(format!("cannot write {}: {error}", path.display()))
}
