//! What a writer appends to: a log or a ledger. A ledger's entries are records here, and their ids are positions.

use std::ops::Bound;
use std::sync::Arc;

use inkfast::ledger::{EntryId, LedgerWriter};
use inkfast::{Bytes, Error, LogWriter, Reserved, WriterStatus};

use crate::failure::Failure;
use crate::reader::Source;

#[expect(clippy::large_enum_variant, reason = "a box would cost each append of a log a cache miss")]
pub(crate) enum Target {
    Log(LogWriter),
    Ledger(Arc<LedgerWriter>),
}

impl Target {
    /// Returns the writer of a log, for an operation that ledgers lack.
    pub(crate) fn log(&self, operation: &str) -> Result<&LogWriter, Error> {
        match self {
            Self::Log(writer) => Ok(writer),
            Self::Ledger(writer) => Err(Error::Invalid(format!(
                "`{operation}` is only for logs, and this writer has ledger {}",
                writer.id()
            ))),
        }
    }

    /// Returns the writer of a ledger, for an operation that logs lack.
    pub(crate) fn ledger(&self, operation: &str) -> Result<&LedgerWriter, Error> {
        match self {
            Self::Log(writer) => Err(Error::Invalid(format!(
                "`{operation}` is only for ledgers, and this writer has log {}",
                writer.log().name()
            ))),
            Self::Ledger(writer) => Ok(writer),
        }
    }

    pub(crate) fn try_append(&self, record: Bytes) -> Result<u64, Error> {
        match self {
            Self::Log(writer) => Ok(writer.try_append(record)?.position()),
            Self::Ledger(writer) => Ok(writer.try_append(record)?.entry().get()),
        }
    }

    pub(crate) fn try_append_grouped(&self, record: Bytes) -> Result<u64, Error> {
        match self {
            Self::Log(writer) => Ok(writer.try_append_grouped(record)?.position()),
            Self::Ledger(writer) => Ok(writer.try_append_grouped(record)?.entry().get()),
        }
    }

    pub(crate) async fn reserve(&self, length: usize) -> Result<Reserved<'static>, Error> {
        match self {
            Self::Log(writer) => Ok(writer.reserve(length).await?.detach()),
            Self::Ledger(writer) => Reserved::in_ledger(writer, length).await,
        }
    }

    /// Waits for the outcome of the record at a position. This and the next two return the end of the confirmed ones.
    pub(crate) async fn confirmed(&self, position: u64) -> Result<u64, Error> {
        match self {
            Self::Log(writer) => writer.confirmed(position).await,
            Self::Ledger(writer) => writer.confirmed_end(position).await,
        }
    }

    pub(crate) async fn flush(&self) -> Result<u64, Error> {
        match self {
            Self::Log(writer) => writer.flush().await,
            Self::Ledger(writer) => Ok(EntryId::after(writer.flush().await?).get()),
        }
    }

    pub(crate) async fn close(&self) -> Result<u64, Error> {
        match self {
            Self::Log(writer) => writer.close().await,
            Self::Ledger(writer) => Ok(EntryId::after(writer.close().await?).get()),
        }
    }

    pub(crate) async fn closed(&self) -> Error {
        match self {
            Self::Log(writer) => writer.closed().await,
            Self::Ledger(writer) => writer.closed().await,
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        match self {
            Self::Log(writer) => writer.is_closed(),
            Self::Ledger(writer) => writer.is_closed(),
        }
    }

    pub(crate) fn status(&self) -> WriterStatus {
        match self {
            Self::Log(writer) => writer.status(),
            Self::Ledger(writer) => writer.status(),
        }
    }

    /// Returns the length of a ledger in bytes, or `None` for a log.
    pub(crate) fn length(&self) -> Option<u64> {
        match self {
            Self::Log(_) => None,
            Self::Ledger(writer) => Some(writer.length()),
        }
    }

    /// Returns the highest confirmed entry of a ledger, or `None` for a log.
    pub(crate) fn last_add_confirmed(&self) -> Option<u64> {
        match self {
            Self::Log(_) => None,
            Self::Ledger(writer) => writer.last_add_confirmed().map(EntryId::get),
        }
    }

    pub(crate) fn read(&self, (start, end): (Bound<u64>, Bound<u64>)) -> Source {
        match self {
            Self::Log(writer) => Source::Records(writer.read((start, end))),
            Self::Ledger(writer) => {
                let entries = (start.map(EntryId::new), end.map(EntryId::new));
                Source::Entries(writer.read(entries))
            }
        }
    }

    pub(crate) fn warn_of_unconfirmed(&self) {
        match self {
            Self::Log(writer) => writer.warn_of_unconfirmed(),
            Self::Ledger(writer) => writer.warn_of_unconfirmed(),
        }
    }

    /// Returns the error of a call that was still waiting when the writer was freed. `awaited_position` is the first
    /// record that the call has waited for, if any.
    pub(crate) fn freed_error(&self, awaited_position: Option<u64>) -> Failure {
        match (self, awaited_position) {
            (Self::Log(writer), Some(position)) => Failure::UnknownOutcome {
                error: Error::Unknown { epoch: writer.epoch(), position },
                cause: "the writer was aborted".to_owned(),
            },
            (Self::Log(writer), None) => {
                Error::Closed(format!("log {}", writer.log().name())).into()
            }
            (Self::Ledger(writer), _) => {
                let error = Error::Closed(format!("ledger {}", writer.id()));
                match awaited_position {
                    Some(_) => Failure::EntriesInDoubt(error),
                    None => error.into(),
                }
            }
        }
    }
}
