//! Errors of the journal.

use std::fmt;
use std::io;

use inkfast_disk::is_shortage;

/// An error while creating, opening or writing the journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// An I/O operation failed.
    #[error("cannot {doing} {file}: {source}")]
    Io {
        /// The operation that failed, as a verb.
        doing: &'static str,
        /// The affected file.
        file: String,
        /// The underlying error.
        source: io::Error,
    },
    /// A file belongs to another journal or format version, or must not be used for another reason.
    #[error("cannot use {file}: {why}")]
    Refused {
        /// The file.
        file: String,
        /// The reason.
        why: String,
    },
    /// The directory contains no journal file.
    #[error(
        "the journal has no files (log-...): the data in this directory is lost; replace the directory with an empty one, \
         and run `inkfast bookie prepare --empty`"
    )]
    NoFile,
    /// The write task exited unexpectedly.
    #[error("the journal writer stopped unexpectedly")]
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
