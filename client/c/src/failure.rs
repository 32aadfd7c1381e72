//! Errors, as codes and kinds.

use inkfast::{Error, ErrorKind};

pub(crate) const OK: i32 = 0;
pub(crate) const PENDING: i32 = 100;

/// The error of a function or a call.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    Library(Error),
    /// An [`Error::Unknown`], and why its writer has terminated.
    UnknownOutcome {
        error: Error,
        cause: String,
    },
    /// The error of appends to a ledger, whose entries may be in the ledger all the same.
    EntriesInDoubt(Error),
    ReaderFreed,
    BadHandle,
    Forked,
    Internal,
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Library(error)
    }
}

impl Failure {
    pub(crate) fn invalid(why: impl ToString) -> Self {
        Error::Invalid(why.to_string()).into()
    }

    /// Returns the error code, as `inkfast.h` defines it.
    pub(crate) fn code(&self) -> i32 {
        let code_of = |error: &Error| i32::try_from(error.code()).unwrap_or(i32::MAX);
        match self {
            // The runtime ends only with its client, so both cases mean that something was closed.
            Self::Library(Error::RuntimeEnded { .. })
            | Self::EntriesInDoubt(Error::RuntimeEnded { .. })
            | Self::ReaderFreed => code_of(&Error::Closed(String::new())),
            Self::Library(error)
            | Self::UnknownOutcome { error, .. }
            | Self::EntriesInDoubt(error) => code_of(error),
            Self::BadHandle => 101,
            Self::Forked => 102,
            Self::Internal => 103,
        }
    }

    pub(crate) fn message(&self) -> String {
        match self {
            Self::Library(Error::RuntimeEnded { .. }) => {
                "the client is disconnected; connect a new one".to_owned()
            }
            Self::Library(error) => error.to_string(),
            Self::UnknownOutcome { error, cause } => format!("{error}; cause: {cause}"),
            Self::EntriesInDoubt(error) => format!(
                "{}; unconfirmed entries may or may not be in the ledger: recover it to find out",
                Self::Library(error.clone()).message()
            ),
            Self::ReaderFreed => "the reader is closed".to_owned(),
            Self::BadHandle => "the handle was freed, or is of another type".to_owned(),
            Self::Forked => {
                "the handle belongs to the parent process; connect a new client after fork"
                    .to_owned()
            }
            Self::Internal => {
                "internal error in the Inkfast library; the call may have taken effect".to_owned()
            }
        }
    }

    /// Returns a numeric field of the error, or `None` if the error lacks it. A flag is 0 or 1.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        let (Self::Library(error)
        | Self::UnknownOutcome { error, .. }
        | Self::EntriesInDoubt(error)) = self
        else {
            return match name {
                "kind" if matches!(self, Self::ReaderFreed) => Some(kind(ErrorKind::Ended)),
                "kind" => Some(kind(ErrorKind::Invalid)),
                "retryable" => Some(0),
                // `Internal` stands for a panic, which may have come after the operation took effect.
                "may_have_happened" => Some(matches!(self, Self::Internal).into()),
                _ => None,
            };
        };

        match (name, error) {
            ("kind", _) => Some(kind(error.kind())),
            ("retryable", _) => Some(error.is_retryable().into()),
            ("may_have_happened", _) if matches!(self, Self::EntriesInDoubt(_)) => Some(1),
            ("may_have_happened", _) => Some(error.may_have_happened().into()),
            ("epoch", Error::Unknown { epoch: number, .. })
            | ("position", Error::Unknown { position: number, .. })
            | ("first", Error::Trimmed { first: number, .. })
            | ("from", Error::Lost { from: number, .. } | Error::Diverged { from: number, .. })
            | ("to", Error::Lost { to: number, .. } | Error::Diverged { to: number, .. }) => {
                Some(*number)
            }
            ("from", Error::EntriesLost { from: entry, .. })
            | ("to", Error::EntriesLost { to: entry, .. }) => Some(entry.get()),
            _ => None,
        }
    }
}

/// Returns the number of a kind in `inkfast.h`. A kind that the header lacks counts as `Invalid`.
const fn kind(kind: ErrorKind) -> u64 {
    match kind {
        ErrorKind::Unavailable => 1,
        ErrorKind::Ended => 2,
        ErrorKind::Fenced => 3,
        ErrorKind::Unknown => 4,
        ErrorKind::NotFound => 5,
        _ => 6,
    }
}
