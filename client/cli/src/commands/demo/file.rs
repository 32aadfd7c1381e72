//! The file that the demo writes.

use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use inkfast::{Bytes, PAYLOAD_BYTES_MAX};
use tokio::fs::File;

use crate::error::CommandError;
use crate::input::InputEntries;

const SAMPLE_LINES: u64 = 10_000;

/// The lines of a file, split where they are longer than an entry may be.
pub(super) struct DemoFile<'a> {
    path: &'a Path,
    lines: InputEntries<File>,
}

impl<'a> DemoFile<'a> {
    pub(super) async fn open(path: &'a Path) -> Result<Self, CommandError> {
        let file = File::open(path).await.map_err(|error| unreadable(path, &error))?;
        let metadata = file.metadata().await.map_err(|error| unreadable(path, &error))?;
        // The file is read several times, which a pipe does not allow.
        if !metadata.is_file() {
            let message = format!("{} is not a regular file: choose another", path.display());
            return Err(CommandError::Failed(message));
        }
        Ok(Self { path, lines: InputEntries::lines(file, PAYLOAD_BYTES_MAX) })
    }

    /// Returns the number of lines.
    pub(super) async fn count(mut self) -> Result<u64, CommandError> {
        let mut count = 0;
        while self.next_line().await?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns the next line, which an earlier pass over the file has counted.
    pub(super) async fn expect_line(&mut self) -> Result<Bytes, CommandError> {
        self.next_line().await?.ok_or_else(|| {
            let path = self.path.display();
            CommandError::Failed(format!(
                "{path} has become shorter: choose a file that does not change"
            ))
        })
    }

    async fn next_line(&mut self) -> Result<Option<Bytes>, CommandError> {
        self.lines.next().await.map_err(|error| unreadable(self.path, &error))
    }
}

/// Writes a file of fictitious bank transfers into `dir`, and returns its path.
pub(super) fn make_sample(dir: &Path) -> Result<PathBuf, CommandError> {
    let mut text = String::new();
    for line in 0..SAMPLE_LINES {
        // The constants are arbitrary: they only make the lines look random.
        let cents = line * line % 1_000_003;
        let from = line * 7919 % 9973;
        let to = line * 104_729 % 9967;
        // Writing to a string cannot fail.
        let _ =
            writeln!(text, "transfer {line}: {cents} cents from account {from} to account {to}");
    }

    let path = dir.join("sample.txt");
    std::fs::write(&path, text).map_err(|error| CommandError::unwritable(&path, &error))?;
    Ok(path)
}

fn unreadable(path: &Path, error: &std::io::Error) -> CommandError {
    CommandError::Failed(format!("cannot read {}: {error}", path.display()))
}
