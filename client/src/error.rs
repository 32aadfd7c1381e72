//! Errors, by what the caller should do.

use inkfast_protocol::reader::UnreadableEntry;
use inkfast_protocol::recovery::RecoveryError;
use inkfast_protocol::writer::WriteError;
use inkfast_protocol::{EntryId, LedgerId, MetadataError, PAYLOAD_BYTES_MAX};
use uuid::Uuid;

/// Why a call failed. Each variant says what to do next.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another client has taken the log or ledger over, or has deleted it. Stop writing to it.
    ///
    /// If an append to a log ends with it, the record is not in the log and never will be. Unconfirmed
    /// appends to a ledger may or may not be in it: read it to find out.
    #[error("fenced: another client has taken {0} over or deleted it; stop writing to it")]
    Fenced(String),
    /// Whether the record is in the log is not known. Read `position`: the record there is yours if it
    /// has this `epoch`, and otherwise yours is not in the log. If the position was trimmed or the log was
    /// deleted, it can no longer be determined.
    ///
    /// The writer has ended. [`LogWriter::closed`](crate::LogWriter::closed) tells why, and which bookies did
    /// not answer.
    #[error("the record may or may not be at position {position} of the log, with epoch {epoch}")]
    Unknown {
        /// The epoch of the writer.
        epoch: u64,
        /// The only position that the record can have.
        position: u64,
    },
    /// The records before position `first` were trimmed. Read from there on.
    #[error("the records of log {log} before position {first} were trimmed; read from there on")]
    Trimmed {
        /// The name of the log.
        log: String,
        /// The first position that is left.
        first: u64,
    },
    /// Records may have been lost, because an operator has closed the log's ledger by force or has
    /// restored the metastore. Read from `to` on if you can do without them.
    #[error("log {log} may have lost records from position {from} on; it continues at {to}")]
    Lost {
        /// The name of the log.
        log: String,
        /// The first position without a record.
        from: u64,
        /// The next position with a record.
        to: u64,
    },
    /// There is no log of this name. Its first writer creates it.
    #[error("there is no log {0}; its first writer creates it")]
    LogNotFound(String),
    /// The log was deleted. A later one of this name is another log.
    #[error("log {0} was deleted")]
    LogDeleted(String),
    /// The log has as many segments as it can have. Trim it.
    #[error("log {0} has too many segments: trim it")]
    LogFull(String),
    /// Another consumer has moved the cursor. Read it again.
    #[error("another consumer has moved the cursor {0}; read it again")]
    CursorMoved(String),
    /// Too few bookies answer, or take entries. The text says why. Try again when more of them do.
    #[error("{0}; try again when that is mended")]
    NotEnoughBookies(String),
    /// The ledger was never created, or was deleted more than an hour ago. Check the id.
    #[error("there is no ledger {0}")]
    LedgerNotFound(LedgerId),
    /// The ledger was deleted.
    #[error("ledger {0} was deleted")]
    LedgerDeleted(LedgerId),
    /// The request id was used by another client, or by an earlier call that returned a writer. Use
    /// a new one.
    #[error(
        "request {request} has already created ledger {ledger}, which has its writer; use a new request id"
    )]
    AlreadyCreated {
        /// The request id.
        request: Uuid,
        /// The ledger that it has created.
        ledger: LedgerId,
    },
    /// The entry was not appended. Split it: the writer can continue.
    #[error("the entry has {0} bytes, and the limit is {PAYLOAD_BYTES_MAX}; split it")]
    EntryTooLarge(usize),
    /// The range goes beyond the end of a closed ledger. Read up to `last`.
    #[error("entry {entry} is beyond the end of ledger {ledger}, which {}", end(*.last))]
    BeyondEnd {
        /// The ledger.
        ledger: LedgerId,
        /// The last entry of the range.
        entry: EntryId,
        /// The ledger's last entry; none if it is empty.
        last: Option<EntryId>,
    },
    /// The range goes beyond what is confirmed in a ledger that is still written. Try again later,
    /// or follow the ledger with [`LedgerReader::tail`](crate::LedgerReader::tail).
    #[error("entry {entry} is not confirmed yet in ledger {ledger}, which so far {}", end(*.last))]
    NotConfirmed {
        /// The ledger.
        ledger: LedgerId,
        /// The last entry of the range.
        entry: EntryId,
        /// The highest entry that is known to be confirmed.
        last: Option<EntryId>,
    },
    /// No bookie of its write set has returned the entry. Try again if some were unreachable.
    #[error("ledger {ledger}: {lost}")]
    Unreadable {
        /// The ledger.
        ledger: LedgerId,
        /// The entry, and the answer of each bookie.
        lost: UnreadableEntry,
    },
    /// The recovery has not finished, and the ledger stays in recovery. Try again when the bookies
    /// that the error names can be reached.
    #[error("ledger {ledger} could not be recovered: {why}; it stays in recovery, try again")]
    NotRecovered {
        /// The ledger.
        ledger: LedgerId,
        /// The answers that were missing.
        why: RecoveryError,
    },
    /// The writer has given up, because too few bookies or no metastore answered for too long. Make a new
    /// one: for a log, take it over again.
    #[error("the writer of {writer} has given up, and a new one is needed: {why}")]
    WriterEnded {
        /// The log or ledger.
        writer: String,
        /// The reason.
        why: String,
    },
    /// The writer was closed or dropped.
    #[error("the writer of {0} is closed")]
    Closed(String),
    /// The tokio runtime in which the client was connected has ended, and the client with it. Connect another
    /// one.
    #[error("the runtime in which the client was connected has ended; connect another client")]
    RuntimeEnded {
        /// Whether the call had begun. It may have had its effect then.
        begun: bool,
    },
    /// The call took too long. It may have had its effect, or may still have it.
    #[error("timed out: {what}")]
    TimedOut {
        /// The operation.
        what: String,
    },
    /// The request or stored data is invalid. The text says why, and what to do.
    #[error("{0}")]
    Invalid(String),
    /// The metastore refused the request or cannot be reached. Try again if it
    /// [is unavailable](Self::is_metastore_unavailable).
    #[error("metastore: {0}")]
    Metastore(MetastoreError),
    /// This version of the program cannot use the ledger's metadata. Upgrade it.
    #[error("{0}")]
    Metadata(String),
    /// The network or a certificate failed. Check the addresses and the certificates.
    #[error(transparent)]
    Network(NetworkError),
    /// The unconfirmed appends fill their [budget](crate::Budgets::unconfirmed_bytes), or other appends
    /// wait for it. Await a confirmation, or use a call that waits.
    #[error("the unconfirmed appends fill their budget; wait for a confirmation")]
    BudgetFull,
}

/// What a program can do about an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// Something cannot be reached, or is busy, for the moment. Repeat the call.
    Unavailable,
    /// This writer or reader has ended. Make a new one; a reader may begin where the error says.
    Ended,
    /// Another client has taken over the log, the ledger or the cursor.
    Fenced,
    /// It is not known whether the record is in the log. Its position tells.
    Unknown,
    /// The log, the ledger or the entry does not exist, or not any more.
    NotFound,
    /// The same call can never succeed. Tell a person, who changes the program, its configuration or the
    /// cluster.
    Invalid,
}

/// An error of the metastore. Its text says what was wrong.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct MetastoreError(#[doc(hidden)] pub inkfast_metastore::Error);

/// An error of the network or of a certificate. Its text says what was wrong.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct NetworkError(#[doc(hidden)] pub inkfast_wire::Error);

impl From<inkfast_metastore::Error> for Error {
    fn from(error: inkfast_metastore::Error) -> Self {
        Self::Metastore(MetastoreError(error))
    }
}

impl From<inkfast_wire::Error> for Error {
    fn from(error: inkfast_wire::Error) -> Self {
        Self::Network(NetworkError(error))
    }
}

impl From<MetadataError> for Error {
    fn from(error: MetadataError) -> Self {
        Self::Metadata(error.to_string())
    }
}

impl Error {
    /// Returns what a program can do about the error.
    pub const fn kind(&self) -> ErrorKind {
        use inkfast_wire::Error as WireError;
        match self {
            Self::NotEnoughBookies(_)
            | Self::NotRecovered { .. }
            | Self::Unreadable { .. }
            | Self::NotConfirmed { .. }
            | Self::TimedOut { .. }
            | Self::BudgetFull
            | Self::Network(NetworkError(
                WireError::Resolve { .. }
                | WireError::TimedOut { .. }
                | WireError::Unreachable { .. }
                | WireError::Lost { .. },
            )) => ErrorKind::Unavailable,
            Self::Metastore(_) if self.is_metastore_unavailable() => ErrorKind::Unavailable,
            Self::WriterEnded { .. }
            | Self::Closed(_)
            | Self::RuntimeEnded { .. }
            | Self::Trimmed { .. }
            | Self::Lost { .. } => ErrorKind::Ended,
            Self::Fenced(_) | Self::CursorMoved(_) => ErrorKind::Fenced,
            Self::Unknown { .. } => ErrorKind::Unknown,
            Self::LogNotFound(_)
            | Self::LogDeleted(_)
            | Self::LedgerNotFound(_)
            | Self::LedgerDeleted(_)
            | Self::BeyondEnd { .. } => ErrorKind::NotFound,
            Self::LogFull(_)
            | Self::AlreadyCreated { .. }
            | Self::EntryTooLarge(_)
            | Self::Invalid(_)
            | Self::Metastore(_)
            | Self::Metadata(_)
            | Self::Network(_) => ErrorKind::Invalid,
        }
    }

    /// Returns whether the same call may succeed when it is repeated, without a change of the program or
    /// the cluster's configuration.
    pub const fn is_retryable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable)
    }

    /// Returns whether this writer or reader has ended, and a new one may succeed.
    pub const fn has_ended(&self) -> bool {
        matches!(self.kind(), ErrorKind::Ended)
    }

    /// Returns whether another client has taken the log or ledger over, or has deleted it.
    pub const fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced(_))
    }

    /// Returns whether the call may have had its effect, or may still have it: a record may be in the log,
    /// or a log may be deleted.
    ///
    /// This is true of calls on logs. An unconfirmed append to a single ledger may be in it after any error
    /// but [`EntryTooLarge`](Self::EntryTooLarge).
    pub const fn may_have_happened(&self) -> bool {
        let is_unknown = matches!(
            self,
            Self::Unknown { .. } | Self::TimedOut { .. } | Self::RuntimeEnded { begun: true }
        );
        is_unknown || self.is_metastore_unavailable()
    }

    /// Returns whether the metastore could not be reached, or has not answered in time.
    pub const fn is_metastore_unavailable(&self) -> bool {
        use inkfast_metastore::Error as StoreError;
        matches!(
            self,
            Self::Metastore(MetastoreError(
                StoreError::Unavailable { .. } | StoreError::TimedOut { .. }
            ))
        )
    }

    /// Returns whether a read may succeed when it is tried again soon.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::NotEnoughBookies(_) => true,
            Self::Unreadable { lost, .. } => {
                lost.refusals.iter().any(|(_, refusal)| refusal.is_temporary())
            }
            _ => self.is_metastore_unavailable(),
        }
    }

    /// Returns whether a lease has ended that was to be used.
    pub(crate) const fn is_lease_ended(&self) -> bool {
        matches!(self, Self::Metastore(MetastoreError(inkfast_metastore::Error::LeaseNotFound)))
    }

    /// Makes the error of a writer to `target`, a ledger or a log.
    pub(crate) fn of_writer(target: String, error: WriteError) -> Self {
        match error {
            WriteError::Fenced => Self::Fenced(target),
            WriteError::NotEnoughBookies(_) | WriteError::MetastoreUnavailable(_) => {
                Self::NotEnoughBookies(error.to_string())
            }
            WriteError::InvalidMetadata(why) => Self::Invalid(why),
            WriteError::CloseUnknown => Self::TimedOut {
                what: format!("closing {target}; the next writer or a recovery settles its end"),
            },
            WriteError::Closed => Self::Closed(target),
            WriteError::TooLarge(bytes) => Self::EntryTooLarge(bytes),
        }
    }
}

fn end(last: Option<EntryId>) -> String {
    match last {
        Some(last) => format!("ends with entry {last}"),
        None => "has no entries".to_owned(),
    }
}
