//! Errors that keep a member from starting, or stop it.

use std::path::PathBuf;

use inkfast_metastore::state::StateError;

use inkfast_text::shell::CommandLine;
use uuid::Uuid;

/// Why a member did not start, or stopped working.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The directory cannot be used.
    #[error("the directory {} cannot be used: {why}", path.display())]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// Another process has locked the directory.
    #[error(
        "the directory {} is in use by another process: stop it, or use another directory",
        path.display()
    )]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// A file is corrupt, or was not written by a metastore.
    #[error(
        "corrupt file, or not a metastore file: {why}; if it is corrupt, remove the member and \
         join again with an empty directory, or run `inkfast metastore recover` if no majority is left"
    )]
    NotAMetastore {
        /// The file, and what is wrong with it.
        why: String,
    },
    /// A newer version of Inkfast wrote the file.
    #[error("the file has format {found}, which this release does not support: run a newer one")]
    NewerFormat {
        /// The format of the file.
        found: u32,
    },
    /// The directory is an older copy, which is missing changes that the member had acknowledged, or the member has
    /// run on the original meanwhile.
    #[error(
        "this directory is an older copy of that of member {member}, which has voted or acknowledged changes \
         without it: move it aside, and start this member on an empty directory, with an address of its own"
    )]
    RolledBack {
        /// The id of the member.
        member: Uuid,
    },
    /// An admin has removed the member, perhaps to replace it.
    #[error(
        "member {member} was removed from the cluster, and cannot rejoin: disable it, or move its directory aside \
         and start it on an empty one"
    )]
    Removed {
        /// The id of the member.
        member: Uuid,
    },
    /// A backup cannot be read or written.
    #[error("the backup {} cannot be used: {why}; specify another file", path.display())]
    Backup {
        /// The file.
        path: PathBuf,
        /// The reason.
        why: String,
    },
    /// This machine's clock is wrong, and a restore depends on it.
    #[error(
        "this machine's clock shows a time before 2026, and restores are ordered by it: set \
         the clock, and restore again"
    )]
    Clock,
    /// The cluster rejected this member.
    #[error("cannot join the cluster: {0}; check the addresses and certificates")]
    Join(String),
    /// No cluster was created. The text says why, and what to do.
    #[error("{0}")]
    NotFounded(String),
    /// The member stopped working: its disk failed, Raft stopped, or
    /// its history has diverged from the leader's. The text says what to do next.
    #[error("this member cannot continue: {0}")]
    Ended(String),
    /// The network failed.
    #[error(transparent)]
    Wire(#[from] inkfast_wire::Error),
    /// The state cannot be read or written.
    #[error(transparent)]
    State(#[from] StateError),
}

/// Returns the reason for [`Error::Ended`] of a member that has applied changes which the leader is
/// missing.
pub(crate) fn diverged(member: Uuid) -> String {
    format!(
        "the history of member {member} has diverged: it has applied committed changes that the \
         leader is missing, probably because another member was started from a disk snapshot. Keep \
         this directory, stop all members, and run `inkfast metastore recover` with it as the source"
    )
}

/// Says why an empty member cannot join at the address of the member `holder`.
pub(crate) fn address_taken(holder: Uuid, address: &str) -> String {
    format!(
        "member {holder} has the address {address}, but this directory is not its own: mount its disk and restart the \
         member, or if that disk is lost, run `{}`",
        CommandLine::new("metastore remove-member").arg(holder)
    )
}

impl Error {
    pub(crate) fn not_a_metastore(why: impl Into<String>) -> Self {
        Self::NotAMetastore { why: why.into() }
    }

    /// Makes the error of a file that cannot be opened or created.
    pub(crate) fn file(name: &str, error: impl Into<redb::Error>) -> Self {
        match error.into() {
            redb::Error::Io(error) if error.kind() == std::io::ErrorKind::InvalidData => {
                Self::not_a_metastore(format!("{name}: {error}"))
            }
            redb::Error::Corrupted(why) => Self::not_a_metastore(format!("{name}: {why}")),
            other => Self::State(StateError(format!("{name}: {other}"))),
        }
    }
}
