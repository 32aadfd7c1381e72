//! Named logs: chains of ledgers that form one sequence of records.
//!
//! # Glossary
//! | term | meaning |
//! |---|---|
//! | segment | one ledger of the log; all but the last are closed |
//! | record | an entry of a segment |
//! | position | a record's number in the log, counted from 0 across all segments, including trimmed ones |
//! | epoch | the id of a writer's first ledger, which is higher than the epoch of every earlier writer |
//! | gap | positions that are skipped because confirmed records may have been lost there |
//!
//! # Atomic updates
//! The metastore stores one [`LogMetadata`] value per log. Every change is a single [`LogTransaction`],
//! conditional on the version from which the new value was computed. The same transaction creates, closes
//! or deletes the affected ledgers, so the chain and its ledgers are always consistent.
//!
//! A transaction that gets no response may have been applied, or may be applied later. It is retried
//! unchanged until the metastore responds. After a conflict, the log is reread: if it ends with the
//! transaction's ledger, an earlier attempt succeeded. Otherwise the transaction can never be applied, and
//! the operation is reevaluated.
//!
//! # Operations
//! - A [`TakeOver`] recovers the last ledger and appends a new one. Among concurrent takeovers, one wins.
//! - A [`Roll`] closes the writer's ledger and appends a new one. The writer is
//!   [detached](crate::writer::Writer::detach) first, and afterwards resends all unconfirmed records at the
//!   same positions.
//! - A [`Settlement`] tells a fenced writer which of its records are in the log.
//! - A [`Lookup`] tells anyone whether a writer's record is in the log, and fences no writer.
//! - A [`Seal`] recovers the last ledger and marks the log, which then gets no more records.
//! - A [`Trim`] removes the oldest segments, and a [`Deletion`] removes the whole log. The last segment can be
//!   trimmed after a roll or, without a writer, after [`end_last_segment`].
//! - While a log is [`Restoring`] from an archive, all of these except a deletion are refused.
//!
//! Each operation has one request in flight at a time. Get the first from [`begin`](LogOperation::begin),
//! and pass each response to [`on_response`](LogOperation::on_response).

use std::fmt::Debug;

use crate::writer::CasOutcome;
use crate::{LedgerId, LedgerMetadata, MetadataVersion, Versioned, VersionedLedger};

pub use crate::log_name::{check_name, check_new_name};
pub use deletion::Deletion;
pub use ending::end_last_segment;
pub use lookup::{Found, Lookup, Outcome};
pub use metadata::{LogMetadata, RestoreCause, Segment};
pub use positions::Positions;
pub use relink::{Link, Relinked, relink};
pub use restoring::{Restoring, being_restored, replaced_name};
pub use roll::Roll;
pub use seal::Seal;
pub use settlement::{Fate, Fates, Settlement};
pub use take_over::TakeOver;
pub use trim::Trim;

mod deletion;
mod ending;
mod lookup;
mod metadata;
mod positions;
mod relink;
mod removal;
mod restoring;
mod roll;
mod seal;
mod settlement;
mod stored;
mod take_over;
mod trim;

/// The maximum number of segments per log. At this limit, takeovers and rolls fail until the log is
/// trimmed.
pub const SEGMENTS_MAX: usize = 30_000;
/// The number of positions skipped where records may have been lost.
pub const GAP: u64 = 1 << 32;
/// The newest format version of a log's metadata. Version 2 adds the seal.
pub const LOG_FORMAT_VERSION: u32 = 2;
/// The format version of a log that is not sealed.
const UNSEALED_VERSION: u32 = 1;

/// A log's metadata and its version.
pub type VersionedLog = Versioned<LogMetadata>;

/// An operation on a log, with one request in flight at a time.
pub trait LogOperation {
    /// The outcome.
    type Output: Debug;

    /// Whether the operation uses the last entry of the ledgers that it [recovers](LogRequest::Recover).
    const NEEDS_END: bool = true;

    /// Returns the first step.
    fn begin(&mut self) -> LogStep<Self::Output>;

    /// Handles the response to the last request, and returns the next step.
    ///
    /// # Panics
    /// If the response does not match the request.
    fn on_response(&mut self, response: LogResponse) -> LogStep<Self::Output>;
}

/// What an operation does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogStep<T> {
    /// Execute the request, and pass the response to [`LogOperation::on_response`].
    Request(LogRequest),
    /// The operation is finished.
    Done(T),
}

/// A request that an operation asks its caller to execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LogRequest {
    /// Read the log's metadata. The response is [`LogResponse::Log`].
    ReadLog,
    /// Read the metadata of ledgers. The response is [`LogResponse::Ledgers`].
    ReadLedgers(Vec<LedgerId>),
    /// Recover a ledger, or read its metadata if it is already closed. The response is [`LogResponse::Ledgers`].
    /// Unless the operation [needs the end](LogOperation::NEEDS_END), it is enough to fence the ledger.
    Recover(LedgerId),
    /// Allocate a ledger id and choose an ensemble. The response is [`LogResponse::Prepared`].
    PrepareLedger,
    /// Check that every bookie has registered since the metastore was restored from a backup. Until then, a
    /// bookie may still accept a writer that is unknown to the restored metastore. The response is
    /// [`LogResponse::BookiesRegistered`].
    CheckBookies,
    /// Commit a transaction. The response is [`LogResponse::Committed`].
    Commit(Box<LogTransaction>),
    /// Delete the cursors and the retention policy of the log with this id. The response is
    /// [`LogResponse::CursorsDeleted`].
    DeleteCursors(LedgerId),
}

/// The response to a [`LogRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LogResponse {
    /// The log, or `None` if it does not exist.
    Log(Option<VersionedLog>),
    /// The requested ledgers, excluding deleted ones.
    Ledgers(Vec<VersionedLedger>),
    /// The metadata for a new ledger, which is not stored yet.
    Prepared(LedgerMetadata),
    /// Every bookie has registered.
    BookiesRegistered,
    /// The outcome of the transaction.
    Committed(CasOutcome),
    /// The cursors are deleted.
    CursorsDeleted,
}

/// An atomic update of a log and its ledgers.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LogTransaction {
    /// The expected version of the log, or `None` if the log must not exist.
    pub version: Option<MetadataVersion>,
    /// The new metadata, or `None` to delete the log.
    pub log: Option<LogMetadata>,
    /// The changes to the log's ledgers.
    pub ledgers: Vec<LedgerChange>,
}

/// A change to a ledger within a [`LogTransaction`].
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum LedgerChange {
    /// Create the ledger, provided that it does not exist and was not deleted.
    Create(LedgerMetadata),
    /// Close the ledger with this metadata, provided that it has this version.
    Close(MetadataVersion, LedgerMetadata),
    /// Delete the ledger, provided that it has this version.
    Delete(MetadataVersion, LedgerMetadata),
}

/// The open last segment of a log, which its writer appends to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OpenSegment {
    /// The log.
    pub log: VersionedLog,
    /// The segment's ledger, which is open.
    pub ledger: VersionedLedger,
}

/// An error from a log operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum LogError {
    /// Another client has taken over or deleted the log.
    #[error("another client has taken over or deleted the log")]
    Fenced,
    /// The log has [`SEGMENTS_MAX`] segments.
    #[error("the log has reached the limit of {SEGMENTS_MAX} segments: trim it")]
    Full,
    /// The log does not exist.
    #[error("the log does not exist")]
    NotFound,
    /// The log is sealed.
    #[error("the log is sealed")]
    Sealed,
    /// The last records may be missing, which only the gap of a takeover tells the readers.
    #[error("the last records of the log may be missing: take it over first")]
    UncertainEnd,
    /// The log is [locked](LogMetadata::is_locked).
    #[error("the log is being restored from an archive")]
    Restoring,
}

fn commit<T>(transaction: &LogTransaction) -> LogStep<T> {
    LogStep::Request(LogRequest::Commit(Box::new(transaction.clone())))
}

/// Panics because the caller passed a response that does not match the request.
fn unexpected<T>(response: &LogResponse) -> LogStep<T> {
    panic!("the response does not match the last request: {response:?}")
}
