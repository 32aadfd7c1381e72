//! Errors of requests to the metastore.

use std::time::Duration;

use crate::keys::Version;

/// The reason of [`Error::busy`]. Clients compare it, so it must not change.
pub(crate) const BUSY: &str = "busy: too many requests are waiting";
/// The end of the reason of [`Error::out_of_space`]. Clients compare it, so it must not change.
const OUT_OF_SPACE: &str = ", so writes that need more space are refused: free some space there, or delete logs or ledgers";
/// The end of the denial of a lease that has another owner. Clients compare it, so it must not change.
#[doc(hidden)]
pub const FOREIGN_LEASE: &str = "belongs to a process with another certificate";

/// Why a request failed. Each variant calls for a different reaction.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A condition of the transaction did not hold, and nothing was written. Read the key again
    /// before you retry.
    #[error("condition on key {key:?} does not hold: {}", state(*found))]
    Conflict {
        /// The key of the first condition that did not hold.
        key: String,
        /// The key's current version, or `None` if it does not exist.
        found: Option<Version>,
    },
    /// The lease has expired or was revoked, and its keys were deleted. Grant a new one.
    #[error("lease expired or revoked: grant a new one and write its keys again")]
    LeaseNotFound,
    /// Changes that a watch has to return are no longer in memory. Scan again, and watch from the
    /// page's revision.
    #[error("changes that the watch needs were compacted: scan again and watch from that revision")]
    Compacted,
    /// The request is invalid or not permitted, and a retry would fail too, unless the metastore is only
    /// [out of space](Self::is_out_of_space).
    #[error("bad metastore request: {why}")]
    BadRequest {
        /// The rule, and the value that breaks it.
        why: String,
    },
    /// The member is not the leader, and did nothing. [`RemoteMetastore`](crate::RemoteMetastore)
    /// redirects the request, and never returns this error.
    #[error("this metastore member is not the leader: {}", leader_hint(leader.as_deref()))]
    NotLeader {
        /// The address of the leader, if the member knows it.
        leader: Option<String>,
    },
    /// No member could handle the request, and nothing was written. Retry later.
    #[error("metastore unavailable: {why}")]
    Unavailable {
        /// The addresses that were tried, each with its last error.
        why: String,
    },
    /// No member accepts this process, or the configured members belong to different clusters. Check the
    /// addresses and the certificates.
    ///
    /// Only [`cluster`](crate::Metastore::cluster) returns this, before the first connection. Later
    /// rejections are reported as [`Unavailable`](Self::Unavailable), because they can be temporary
    /// during a certificate rotation.
    #[error("no metastore at the configured addresses accepts this process: {why}")]
    Refused {
        /// The addresses that were tried, each with its reason.
        why: String,
    },
    /// The request timed out. **The write may have been applied, or may still be.**
    #[error("metastore did not respond within {timeout:?}, so the outcome is unknown: {why}")]
    TimedOut {
        /// The timeout, retries included.
        timeout: Duration,
        /// The addresses that were tried, each with its last error.
        why: String,
    },
}

/// The state cannot be read or written. After this error, stop writing to it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("metastore state unusable: {0}")]
pub struct StateError(pub String);

impl Error {
    /// Creates an [`Error::BadRequest`].
    pub fn bad_request(why: impl Into<String>) -> Self {
        Self::BadRequest { why: why.into() }
    }

    /// Creates the [`Error::BadRequest`] for a caller that lacks a permission, or is blocked.
    pub fn denied(why: &str) -> Self {
        Self::bad_request(inkfast_wire::denied(why))
    }

    /// Returns the reason if the request was [denied](Self::denied).
    pub fn denial(&self) -> Option<&str> {
        let Self::BadRequest { why } = self else { return None };
        inkfast_wire::denial(why)
    }

    /// Creates the [`Error::BadRequest`] for a change that the members have no room for. `disks` says which are full.
    pub fn out_of_space(disks: &str) -> Self {
        Self::bad_request(format!("{disks}{OUT_OF_SPACE}"))
    }

    /// Returns whether the request was refused for [lack of space](Self::out_of_space). Retry when there is room.
    pub const fn is_out_of_space(&self) -> bool {
        matches!(self, Self::BadRequest { why } if ends_with(why.as_str(), OUT_OF_SPACE))
    }

    /// Returns whether the request used a lease that its holder must replace: it has ended, or a metastore that was
    /// rolled back has granted its id to another certificate.
    pub const fn is_lease_lost(&self) -> bool {
        match self {
            Self::LeaseNotFound => true,
            Self::BadRequest { why } => ends_with(why.as_str(), FOREIGN_LEASE),
            _ => false,
        }
    }

    /// Creates the [`Error::Unavailable`] of a member that is overloaded. Clients of all releases retry it.
    pub fn busy() -> Self {
        Self::unavailable(BUSY)
    }

    /// Returns whether a member has refused the request as [busy](Self::busy).
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::Unavailable { why } if why == BUSY)
    }

    /// Creates an [`Error::Unavailable`].
    pub fn unavailable(why: impl Into<String>) -> Self {
        Self::Unavailable { why: why.into() }
    }
}

impl From<StateError> for Error {
    fn from(error: StateError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// Does what [`str::ends_with`] does, in a constant function.
#[doc(hidden)]
pub const fn ends_with(text: &str, suffix: &str) -> bool {
    let mut text = text.as_bytes();
    let mut suffix = suffix.as_bytes();
    while let ([text_rest @ .., text_last], [suffix_rest @ .., suffix_last]) = (text, suffix) {
        if *text_last != *suffix_last {
            return false;
        }
        text = text_rest;
        suffix = suffix_rest;
    }
    suffix.is_empty()
}

fn state(found: Option<Version>) -> String {
    match found {
        Some(version) => format!("the key has version {version}"),
        None => "the key does not exist".into(),
    }
}

fn leader_hint(leader: Option<&str>) -> String {
    match leader {
        Some(address) => format!("the leader is at {address}"),
        None => "no leader is known, retry later".into(),
    }
}
