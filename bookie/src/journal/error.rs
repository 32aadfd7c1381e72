//! Why the journal could not be created, opened or written.

use std::fmt;
use std::io;

use inkfast_disk::is_shortage;

/// Why the journal could not be created, opened or written.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The disk returned an error.
    #[error("cannot {doing} {file}: {source}")]
    Io {
        /// The operation that failed, as a verb.
        doing: &'static str,
        /// The file that it failed on.
        file: String,
        /// The error of the disk.
        source: io::Error,
    },
    /// A file exists that this journal, or this version of the program, must not touch.
    #[error("{file} is refused: {why}")]
    Refused {
        /// The file.
        file: String,
        /// Why it is refused.
        why: String,
    },
    /// The directory holds no segment.
    #[error("the journal has no segment file (log-...): the data of this directory is lost")]
    NoSegment,
    /// The task that writes ended before its time.
    #[error("the journal's writer stopped unexpectedly")]
    Stopped,
}

impl JournalError {
    /// Returns a function that adds the operation and its file to an error of the disk.
    pub(super) fn io(
        doing: &'static str,
        file: impl fmt::Display,
    ) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { doing, file: file.to_string(), source }
    }

    /// Returns whether the disk was full or the process lacked file descriptors or memory: a retry
    /// may succeed soon.
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, Self::Io { source, .. } if is_shortage(source))
    }

    pub(super) fn refused(file: impl fmt::Display, why: impl Into<String>) -> Self {
        Self::Refused { file: file.to_string(), why: why.into() }
    }
}
