//! The error type, and its classification by what the caller should do.

use inkfast_catalog::CatalogError;
use inkfast_metastore::ends_with;
use inkfast_protocol::log::being_restored;
use inkfast_protocol::reader::UnreadableEntry;
use inkfast_protocol::recovery::RecoveryError;
use inkfast_protocol::writer::WriteError;
use inkfast_protocol::{EntryId, LedgerId, MetadataError, PAYLOAD_BYTES_MAX};
use inkfast_text::shell::CommandLine;
use uuid::Uuid;

use crate::bookies::denial;

/// The error of a failed call. The documentation of each variant says what to do next.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Another client has taken over the log, recovered the ledger, or deleted either, or a recovery of the metastore has
    /// fenced all writers. Stop writing to it.
    ///
    /// If a log has a retention policy, the bookies also fence a writer that is frozen or cut off. The log then keeps
    /// its epoch, so a takeover [`after`](crate::TakeOver::after) that epoch succeeds.
    ///
    /// If an append to a log fails with this error, the record is not in the log, and only a recovery of a lost
    /// metastore can change that. Unconfirmed appends to a ledger may or may not be in the ledger:
    /// [recover](crate::Client::recover_ledger) it to find out.
    #[error(
        "fenced: {0} was {how}, or the metastore was recovered; stop writing to it",
        how = if is_ledger_target(.0.as_bytes()) {
            "recovered or deleted"
        } else {
            "taken over or deleted, or retention has closed its segment while this writer was frozen or cut off"
        }
    )]
    Fenced(String),
    /// The outcome of an append is unknown. Take the log over, or wait until another client has, and ask
    /// [`Log::outcome`](crate::Log::outcome). Until then the record may still appear, even if a read does not
    /// return it. The outcome can no longer be determined once the position is trimmed or the log is deleted.
    ///
    /// The writer has terminated. [`LogWriter::closed`](crate::LogWriter::closed) returns the reason, including
    /// the bookies that did not respond.
    #[error("the record may or may not be at position {position} of the log, with epoch {epoch}")]
    Unknown {
        /// The epoch of the writer.
        epoch: u64,
        /// The only position that the record can have.
        position: u64,
    },
    /// The records before position `first` were trimmed. Resume reading at `first`.
    #[error(
        "the records of log {log} before position {first} were trimmed; resume at {first}, or read them from an \
         archive that has them"
    )]
    Trimmed {
        /// The name of the log.
        log: String,
        /// The first remaining position.
        first: u64,
    },
    /// Records may have been lost, because an admin has accepted their loss, force-closed a ledger of the log or
    /// restored the metastore. Resume reading at `to` if you can skip them.
    #[error("log {log} may have lost records starting at position {from}; it continues at {to}")]
    Lost {
        /// The name of the log.
        log: String,
        /// The first position without a record.
        from: u64,
        /// The next position with a record.
        to: u64,
    },
    /// The log does not exist. The first takeover creates it.
    #[error("log {0} does not exist; the first writer creates it")]
    LogNotFound(String),
    /// The log was deleted. A log created later with the same name is a different log.
    #[error("log {0} was deleted")]
    LogDeleted(String),
    /// The log has reached the maximum number of segments. Trim it.
    #[error("log {0} has too many segments: trim it")]
    LogFull(String),
    /// Another consumer has moved the cursor. Read it again.
    #[error("another consumer has moved the cursor {0}; read it again")]
    CursorMoved(String),
    /// Too few bookies are reachable or writable. The message gives the cause; retry when it is resolved.
    #[error("{0}{advice}", advice = retry_advice(.0))]
    NotEnoughBookies(String),
    /// The ledger was never created, or was deleted more than an hour ago. Check the id.
    #[error("ledger {0} does not exist")]
    LedgerNotFound(LedgerId),
    /// The ledger was deleted.
    #[error("ledger {0} was deleted")]
    LedgerDeleted(LedgerId),
    /// The request id was already used by another client, or by an earlier call that returned a writer. Use a new id.
    #[error(
        "request {request} already created ledger {ledger}, which has a writer; use a new request id"
    )]
    AlreadyCreated {
        /// The request id.
        request: Uuid,
        /// The ledger that the request created.
        ledger: LedgerId,
    },
    /// The entry exceeds the size limit and was not appended. Split it; the writer remains usable.
    #[error("entry of {0} bytes exceeds the limit of {PAYLOAD_BYTES_MAX}; split it")]
    EntryTooLarge(usize),
    /// The range extends past the end of a closed ledger. Read up to `last`.
    #[error("entry {entry} is beyond the end of ledger {ledger}, which {}", end(*.last))]
    BeyondEnd {
        /// The ledger.
        ledger: LedgerId,
        /// The last entry of the range.
        entry: EntryId,
        /// The ledger's last entry, or `None` if the ledger is empty.
        last: Option<EntryId>,
    },
    /// The range extends past the last confirmed entry of a ledger that is not closed. Retry later, or follow
    /// the ledger with [`LedgerReader::tail`](crate::ledger::LedgerReader::tail).
    #[error("entry {entry} is not confirmed yet in ledger {ledger}, which so far {}", end(*.last))]
    NotConfirmed {
        /// The ledger.
        ledger: LedgerId,
        /// The last entry of the range.
        entry: EntryId,
        /// The highest entry that is known to be confirmed.
        last: Option<EntryId>,
    },
    /// No bookie in the entry's write set returned it. Retry if some of them were unreachable.
    #[error("ledger {ledger}: {lost}")]
    Unreadable {
        /// The ledger.
        ledger: LedgerId,
        /// The entry, and each bookie's response.
        lost: UnreadableEntry,
    },
    /// Recovery did not complete, and the ledger remains in recovery. Retry when the bookies named in the error
    /// are reachable. If they have deleted or lost its entries, an admin must close the ledger with
    /// `inkfast ledger recover --accept-loss`.
    #[error(
        "ledger {ledger} could not be recovered: {why}; it remains in recovery, {}",
        recovery_advice(*ledger, why)
    )]
    NotRecovered {
        /// The ledger.
        ledger: LedgerId,
        /// The cause, including the missing responses.
        why: RecoveryError,
    },
    /// The writer has failed permanently, because too many bookies or the metastore were unavailable for too
    /// long. Create a new writer: for a log, take it over again.
    #[error("the writer of {writer} has failed, and a new one is needed: {why}")]
    WriterEnded {
        /// The log or ledger.
        writer: String,
        /// The reason.
        why: String,
    },
    /// The writer was closed or dropped.
    #[error("the writer of {0} is closed")]
    Closed(String),
    /// The client was [closed](crate::Client::close), or its tokio runtime has shut down. Connect a new client.
    #[error("the client was closed, or its tokio runtime has shut down; connect a new client")]
    RuntimeEnded {
        /// Whether the call had started, in which case it may have taken effect.
        begun: bool,
    },
    /// The call timed out. It may have taken effect, or may still do so.
    #[error("timed out: {what}")]
    TimedOut {
        /// The operation.
        what: String,
    },
    /// The request or the stored data is invalid. The message gives the details.
    #[error("{0}")]
    Invalid(String),
    /// The metastore refused the request or is unreachable. Retry if it [is
    /// unavailable](Self::is_metastore_unavailable), or its disks [are full](Self::is_metastore_full).
    #[error("{}", name_metastore(.0))]
    Metastore(MetastoreError),
    /// This version of the library cannot use the stored metadata. Upgrade the program.
    #[error("{0}")]
    Metadata(String),
    /// A network or TLS error. Check the addresses and the certificates.
    #[error(transparent)]
    Network(NetworkError),
    /// The [budget](crate::Budgets::unconfirmed_bytes) for unconfirmed appends is full, or other appends are
    /// waiting for it. Await a confirmation, or use a call that waits.
    ///
    /// The budget also counts as full while the client verifies a jump of its clock by more than a minute.
    #[error("the budget for unconfirmed appends is full; wait for a confirmation")]
    BudgetFull,
    /// The client lacks a permission, or is blocked. The message has the command with which an admin can allow
    /// the call. A writer or reader has terminated: unconfirmed appends to a log fail with
    /// [`Unknown`](Self::Unknown), and those to a standalone ledger may or may not be in it.
    #[error("permission denied: {0}")]
    PermissionDenied(String),
    /// The log is [sealed](crate::Log::seal), and accepts no more writers. Write to another log.
    #[error("log {0} is sealed and accepts no more records; write to another log")]
    Sealed(String),
    /// Another client has changed the log's properties. Read them again.
    #[error("another client has changed the properties of log {0}; read them again")]
    PropertiesChanged(String),
    /// An admin has accepted the loss of entries of a ledger. Resume reading at `to` if you can skip them. Readers of
    /// a log get [`Lost`](Self::Lost) instead.
    ///
    /// A read to the end of a [force-closed](crate::ledger::LedgerMetadata::forced_end) ledger also ends with this
    /// error, because confirmed entries may have followed. Then `to` is `i64::MAX`, and a read from there is empty.
    #[error("{}", describe_loss(*ledger, *from, *to))]
    EntriesLost {
        /// The ledger.
        ledger: LedgerId,
        /// The first lost entry.
        from: EntryId,
        /// The first entry after it that is not lost, or the end of the ledger.
        to: EntryId,
    },
    /// The archive has failed, has timed out, or is not at its URL. Retry: the stream continues at the same record.
    #[error("{0}")]
    ArchiveUnavailable(String),
    /// The archive has two histories of a log, because its metastore was restored from a backup without the
    /// bookies. Resume reading at `to` if you can skip the positions between.
    #[error("the archive of log {log} has two histories from position {from} to {to}, with the epochs {} and {}", .epochs[0], .epochs[1])]
    Diverged {
        /// The name of the log.
        log: String,
        /// The first position that cannot be read.
        from: u64,
        /// The position after the last record of the lower epoch.
        to: u64,
        /// The lower and the higher epoch.
        epochs: [u64; 2],
    },
    /// The log is being restored from an archive, so it accepts no writer, and its end is unknown. Retry: a stream
    /// continues at the same record.
    #[error("{}", being_restored(.0))]
    Restoring(String),
    /// A read has returned all records that are known to be confirmed, but later ones may be confirmed too. The writer
    /// has crashed or is frozen, or the metastore is unreachable.
    ///
    /// Call [`take_over`](crate::Log::take_over), [`roll`](crate::Log::roll) or
    /// [`recover_ledger`](crate::Client::recover_ledger), and retry: a stream continues at the same record. To do
    /// without those records, use [`allow_incomplete`](crate::Items::allow_incomplete).
    #[error("{0}")]
    Incomplete(String),
}

/// The `to` of [`Error::EntriesLost`] if it is unknown how many entries a ledger has lost at its end.
pub const UNKNOWN_END: EntryId = EntryId::new(i64::MAX.unsigned_abs());

fn describe_loss(ledger: LedgerId, from: EntryId, to: EntryId) -> String {
    if to == UNKNOWN_END {
        let command = CommandLine::new("ledger show").arg(ledger);
        return format!(
            "ledger {ledger} was force-closed, and may have lost confirmed entries from entry {from} on: see `{command}`"
        );
    }
    format!(
        "ledger {ledger}: entry {from} cannot be read: an admin has accepted its loss; the ledger continues at {to}"
    )
}

/// The category of an [`Error`], by what the caller can do about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A server or resource is temporarily unreachable or busy. Retry the call.
    Unavailable,
    /// The writer or reader has terminated. Create a new one; a reader can resume at the position in the error.
    Ended,
    /// Another client has taken over the log, the ledger or the cursor, or has changed the properties.
    Fenced,
    /// The outcome of an append is unknown. [Look it up](crate::Log::outcome) after the next takeover.
    Unknown,
    /// The log, ledger or entry does not exist, or no longer exists.
    NotFound,
    /// Retrying cannot succeed until the program, its configuration or the cluster is changed.
    Invalid,
}

/// A metastore error. The message gives the details.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct MetastoreError(#[doc(hidden)] pub inkfast_metastore::Error);

/// A network or TLS error. The message gives the details.
#[derive(Clone, Debug, thiserror::Error)]
#[error(transparent)]
pub struct NetworkError(#[doc(hidden)] pub inkfast_wire::Error);

impl From<inkfast_metastore::Error> for Error {
    fn from(error: inkfast_metastore::Error) -> Self {
        match error.denial() {
            Some(why) if !error.is_lease_lost() => Self::PermissionDenied(why.to_owned()),
            _ => Self::Metastore(MetastoreError(error)),
        }
    }
}

impl From<CatalogError> for Error {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::LedgerNotFound(ledger) => Self::LedgerNotFound(ledger),
            CatalogError::LedgerDeleted(ledger) => Self::LedgerDeleted(ledger),
            CatalogError::BookieLeaving(_) => Self::NotEnoughBookies(error.to_string()),
            CatalogError::PermissionDenied(why) => Self::PermissionDenied(why),
            // A conflict has no variant of its own. `is_conflict` recognizes it in this form.
            CatalogError::Conflict { key, found } => {
                inkfast_metastore::Error::Conflict { key, found }.into()
            }
            CatalogError::Metadata(error) => error.into(),
            CatalogError::Metastore(error) => error.into(),
            error => Self::Invalid(error.to_string()),
        }
    }
}

impl From<inkfast_wire::Error> for Error {
    fn from(error: inkfast_wire::Error) -> Self {
        Self::Network(NetworkError(error))
    }
}

/// Lets `?` pass on the error of a validation, such as that of [`Replication::new`](crate::Replication::new).
impl From<String> for Error {
    fn from(why: String) -> Self {
        Self::Invalid(why)
    }
}

impl From<MetadataError> for Error {
    fn from(error: MetadataError) -> Self {
        Self::Metadata(error.to_string())
    }
}

/// Describes an error of the metastore, and names the metastore once.
fn name_metastore(error: &MetastoreError) -> String {
    use inkfast_metastore::Error::{TimedOut, Unavailable};
    match error.0 {
        Unavailable { .. } | TimedOut { .. } => error.to_string(),
        _ => format!("metastore: {error}"),
    }
}

impl Error {
    /// Returns the category of the error.
    pub const fn kind(&self) -> ErrorKind {
        use inkfast_wire::Error as WireError;
        match self {
            Self::NotEnoughBookies(_)
            | Self::NotRecovered { .. }
            | Self::Unreadable { .. }
            | Self::NotConfirmed { .. }
            | Self::TimedOut { .. }
            | Self::BudgetFull
            | Self::ArchiveUnavailable(_)
            | Self::Restoring(_)
            | Self::Incomplete(_)
            | Self::Network(NetworkError(
                WireError::Resolve { .. }
                | WireError::TimedOut { .. }
                | WireError::Unreachable { .. }
                | WireError::Lost { .. },
            )) => ErrorKind::Unavailable,
            Self::Metastore(_) if self.is_metastore_unavailable() || self.is_metastore_full() => {
                ErrorKind::Unavailable
            }
            Self::WriterEnded { .. }
            | Self::Closed(_)
            | Self::RuntimeEnded { .. }
            | Self::Trimmed { .. }
            | Self::EntriesLost { .. }
            | Self::Diverged { .. }
            | Self::Lost { .. } => ErrorKind::Ended,
            Self::Fenced(_) | Self::CursorMoved(_) | Self::PropertiesChanged(_) => {
                ErrorKind::Fenced
            }
            Self::Unknown { .. } => ErrorKind::Unknown,
            Self::LogNotFound(_)
            | Self::LogDeleted(_)
            | Self::LedgerNotFound(_)
            | Self::LedgerDeleted(_)
            | Self::BeyondEnd { .. } => ErrorKind::NotFound,
            // The temporary errors of the metastore and the network were matched above.
            Self::LogFull(_)
            | Self::Sealed(_)
            | Self::AlreadyCreated { .. }
            | Self::EntryTooLarge(_)
            | Self::Invalid(_)
            | Self::PermissionDenied(_)
            | Self::Metastore(_)
            | Self::Metadata(_)
            | Self::Network(_) => ErrorKind::Invalid,
        }
    }

    /// Returns a number for the variant, which is the same in every release.
    pub const fn code(&self) -> u32 {
        match self {
            Self::Fenced { .. } => 1,
            Self::Unknown { .. } => 2,
            Self::Trimmed { .. } => 3,
            Self::Lost { .. } => 4,
            Self::LogNotFound { .. } => 5,
            Self::LogDeleted { .. } => 6,
            Self::LogFull { .. } => 7,
            Self::CursorMoved { .. } => 8,
            Self::NotEnoughBookies { .. } => 9,
            Self::LedgerNotFound { .. } => 10,
            Self::LedgerDeleted { .. } => 11,
            Self::AlreadyCreated { .. } => 12,
            Self::EntryTooLarge { .. } => 13,
            Self::BeyondEnd { .. } => 14,
            Self::NotConfirmed { .. } => 15,
            Self::Unreadable { .. } => 16,
            Self::NotRecovered { .. } => 17,
            Self::WriterEnded { .. } => 18,
            Self::Closed { .. } => 19,
            Self::RuntimeEnded { .. } => 20,
            Self::TimedOut { .. } => 21,
            Self::Invalid { .. } => 22,
            Self::Metastore { .. } => 23,
            Self::Metadata { .. } => 24,
            Self::Network { .. } => 25,
            Self::BudgetFull => 26,
            Self::PermissionDenied { .. } => 27,
            Self::Sealed { .. } => 28,
            Self::PropertiesChanged { .. } => 29,
            Self::EntriesLost { .. } => 30,
            Self::ArchiveUnavailable { .. } => 31,
            Self::Diverged { .. } => 32,
            Self::Restoring { .. } => 33,
            Self::Incomplete { .. } => 34,
        }
    }

    /// Returns whether a retry may succeed without a change to the program or the cluster's configuration.
    pub const fn is_retryable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable)
    }

    /// Returns whether the error is of the kind [`Ended`](ErrorKind::Ended).
    ///
    /// A writer also terminates with errors of other kinds. To decide whether to step down, ask
    /// [`LogWriter::is_closed`](crate::LogWriter::is_closed).
    pub const fn has_ended(&self) -> bool {
        matches!(self.kind(), ErrorKind::Ended)
    }

    /// Returns whether another client has taken over or deleted the log or ledger.
    pub const fn is_fenced(&self) -> bool {
        matches!(self, Self::Fenced(_))
    }

    /// Returns whether the client lacks a permission, or is blocked.
    pub const fn is_permission_denied(&self) -> bool {
        matches!(self, Self::PermissionDenied(_))
    }

    /// Returns whether the call may have taken effect, or may still do so: for example, the record may be in
    /// the log, or the log may be deleted.
    ///
    /// It is true if a ledger's writer was fenced, has failed or is closed, because the unconfirmed entries may be in
    /// the ledger. That also holds for an append that has got its entry id and then fails with any other error.
    pub const fn may_have_happened(&self) -> bool {
        let is_unknown = match self {
            Self::Unknown { .. } | Self::TimedOut { .. } | Self::RuntimeEnded { begun: true } => {
                true
            }
            // The writer of a log finds out what became of its records, and the writer of a ledger does not.
            Self::Fenced(target)
            | Self::Closed(target)
            | Self::WriterEnded { writer: target, .. } => is_ledger_target(target.as_bytes()),
            Self::PermissionDenied(why) | Self::Invalid(why) => {
                ends_with(why.as_str(), ENTRIES_IN_DOUBT)
            }
            _ => false,
        };
        is_unknown || self.is_metastore_unavailable()
    }

    /// Turns the failure of a ledger's writer into the error of the entries that it had sent.
    pub(crate) fn with_entries_in_doubt(self) -> Self {
        match self {
            Self::RuntimeEnded { .. } => Self::RuntimeEnded { begun: true },
            Self::PermissionDenied(why) => Self::PermissionDenied(why + ENTRIES_IN_DOUBT),
            Self::Invalid(why) => Self::Invalid(why + ENTRIES_IN_DOUBT),
            error => error,
        }
    }

    /// Returns whether the metastore was unreachable or timed out.
    pub const fn is_metastore_unavailable(&self) -> bool {
        use inkfast_metastore::Error as StoreError;
        matches!(
            self,
            Self::Metastore(MetastoreError(
                StoreError::Unavailable { .. } | StoreError::TimedOut { .. }
            ))
        )
    }

    /// Returns whether the metastore has refused a change because its disks are nearly full.
    pub const fn is_metastore_full(&self) -> bool {
        matches!(self, Self::Metastore(MetastoreError(error)) if error.is_out_of_space())
    }

    /// Returns whether a read may succeed if it is retried soon.
    pub(crate) fn is_temporary(&self) -> bool {
        match self {
            Self::NotEnoughBookies(_) | Self::ArchiveUnavailable(_) => true,
            // One bookie that may yet return the entry suffices. That includes a bookie that has denied the read,
            // because its ACLs may be out of date.
            Self::Unreadable { lost: entry, .. } => entry
                .refusals
                .iter()
                .any(|(_, refusal)| refusal.is_temporary() || denial(refusal).is_some()),
            _ => self.is_metastore_unavailable(),
        }
    }

    /// Returns whether metadata has changed since it was read.
    #[doc(hidden)]
    pub const fn is_conflict(&self) -> bool {
        matches!(self, Self::Metastore(MetastoreError(inkfast_metastore::Error::Conflict { .. })))
    }

    /// Converts the error of a writer to `target`, a ledger or a log. `target` names it in messages, for example "log
    /// orders".
    pub(crate) fn of_writer(target: String, error: WriteError) -> Self {
        match error {
            WriteError::Fenced => Self::Fenced(target),
            WriteError::NotEnoughBookies(_) | WriteError::MetastoreUnavailable(_) => {
                Self::NotEnoughBookies(error.to_string())
            }
            WriteError::InvalidMetadata(why) => Self::Invalid(why),
            // A timeout tells the caller that the close may have taken effect.
            WriteError::CloseUnknown => Self::TimedOut {
                what: format!(
                    "closing {target}; the next writer or a recovery will determine its last entry"
                ),
            },
            WriteError::Closed => Self::Closed(target),
            WriteError::TooLarge(bytes) => Self::EntryTooLarge(bytes),
        }
    }
}

/// Returns how the errors of a standalone ledger's writer name that ledger.
pub(crate) fn ledger_target(ledger: LedgerId) -> String {
    format!("ledger {ledger}")
}

/// Returns whether a name comes from [`ledger_target`]. The released variants have no other field that could tell.
const fn is_ledger_target(target: &[u8]) -> bool {
    matches!(target, [b'l', b'e', b'd', b'g', b'e', b'r', b' ', ..])
}

/// The end of the reason of a variant that otherwise means that nothing has happened.
const ENTRIES_IN_DOUBT: &str = "; the unconfirmed entries may be in the ledger";

fn retry_advice(shortage: &str) -> &'static str {
    if shortage.contains(crate::placement::IMPOSSIBLE) {
        ""
    } else {
        "; retry when this is resolved"
    }
}

fn recovery_advice(ledger: LedgerId, why: &RecoveryError) -> String {
    if why.is_permanent() {
        let command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss");
        format!("until an admin runs `{command}`")
    } else if let RecoveryError::NotWritten { .. } = why {
        "start the missing bookies, make read-only ones writable, or add a spare one, and try again"
            .to_owned()
    } else {
        "try again".to_owned()
    }
}

fn end(last: Option<EntryId>) -> String {
    match last {
        Some(last) => format!("ends with entry {last}"),
        None => "has no entries".to_owned(),
    }
}

#[cfg(test)]
mod tests;
