//! Commands, which change the state, and the responses to requests.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use uuid::Uuid;

use crate::error::Error;
use crate::keys::{Change, KeyValue, LeaseId, Page, Version};
use crate::status::MemberStatus;
use crate::transaction::Transaction;

/// An operation as stored in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The id of the request. A retry has the same id.
    pub request: Uuid,
    /// The time of the request, in milliseconds during which the cluster had a leader.
    ///
    /// Each leader continues from the [time](crate::state::time_ms) of the state that it takes
    /// over. The time only determines when stored responses expire. A time lower than that of an
    /// earlier command counts as equal to it.
    pub time_ms: u64,
    /// The operation. It has passed [`check_operation`](crate::validation::check_operation).
    pub operation: Operation,
}

/// The newest version of the operations that this program can apply. A new operation, or a new meaning of
/// an existing one, raises it. A member stops at an unknown operation, so a leader must not propose a new one before
/// every member's status reports its version.
pub const OPERATIONS_VERSION: u32 = 2;

/// A change of the state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Applies the writes if all conditions hold.
    Commit(Transaction),
    /// Allocates the next numbers of a sequence.
    NextSequence {
        /// The sequence's name.
        name: String,
        /// The length of the block.
        count: u64,
    },
    /// Grants a lease.
    GrantLease {
        /// The lease expires after this long without a keep-alive.
        ttl: Duration,
    },
    /// Grants a lease that only one certificate may use. The leader derives it from
    /// [`GrantLease`](Self::GrantLease).
    GrantOwnedLease {
        /// The lease expires after this long without a keep-alive.
        ttl: Duration,
        /// The name in the certificate of the process.
        owner: String,
    },
    /// Revokes a lease and deletes its keys.
    EndLease(LeaseId),
}

impl Operation {
    /// Returns the operations version that a member must support to apply this operation.
    pub const fn version(&self) -> u32 {
        match self {
            Self::Commit(_)
            | Self::NextSequence { .. }
            | Self::GrantLease { .. }
            | Self::EndLease(_) => 1,
            Self::GrantOwnedLease { .. } => 2,
        }
    }
}

/// The response to a successful request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The entry of a key, or `None` if it does not exist.
    Value(Option<KeyValue>),
    /// A page of a scan.
    Page(Page),
    /// The transaction was committed at this revision.
    Committed(Version),
    /// A block of a sequence.
    Sequence(Range<u64>),
    /// The id of a new lease.
    Granted(LeaseId),
    /// The request succeeded, and has no result.
    Done,
    /// The next changes of a watch.
    Changes(ChangeBatch),
    /// The status of the member.
    Status(MemberStatus),
    /// The next bytes of a backup; empty at its end.
    Piece(Bytes),
}

/// The next changes of a watch. The batch may be empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeBatch {
    /// The changes in the order of revisions. A revision is never split.
    pub changes: Vec<Change>,
    /// The watch has returned every change up to this revision.
    pub seen: Version,
}

impl Answer {
    /// Returns the response to a get.
    pub fn value(self) -> Result<Option<KeyValue>, Error> {
        match self {
            Self::Value(value) => Ok(value),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the response to a scan.
    pub fn page(self) -> Result<Page, Error> {
        match self {
            Self::Page(page) => Ok(page),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the response to a commit.
    pub fn committed(self) -> Result<Version, Error> {
        match self {
            Self::Committed(version) => Ok(version),
            other => Err(other.unexpected()),
        }
    }

    /// Returns a block of a sequence.
    pub fn sequence(self) -> Result<Range<u64>, Error> {
        match self {
            Self::Sequence(range) => Ok(range),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the lease that was granted.
    pub fn granted(self) -> Result<LeaseId, Error> {
        match self {
            Self::Granted(lease) => Ok(lease),
            other => Err(other.unexpected()),
        }
    }

    /// Checks that this is [`Done`](Self::Done).
    pub fn done(self) -> Result<(), Error> {
        match self {
            Self::Done => Ok(()),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the next changes of a watch.
    pub fn changes(self) -> Result<ChangeBatch, Error> {
        match self {
            Self::Changes(batch) => Ok(batch),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the status of a member.
    pub fn status(self) -> Result<MemberStatus, Error> {
        match self {
            Self::Status(status) => Ok(status),
            other => Err(other.unexpected()),
        }
    }

    /// Returns the next bytes of a backup.
    pub fn piece(self) -> Result<Bytes, Error> {
        match self {
            Self::Piece(bytes) => Ok(bytes),
            other => Err(other.unexpected()),
        }
    }

    fn unexpected(self) -> Error {
        Error::unavailable(format!("unexpected response from the metastore: {self:?}"))
    }
}
