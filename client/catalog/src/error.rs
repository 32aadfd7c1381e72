//! Errors of the catalog.

use inkfast_metastore::{Error as StoreError, Version};
use inkfast_protocol::{BookieId, LedgerId, MetadataError};

use crate::Key;

/// Why a read or a change of the catalog failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
    /// A key has changed since it was read, and nothing was written. Read it again.
    #[error("metastore key {key} has changed concurrently")]
    Conflict {
        /// The key of the first condition that did not hold.
        key: String,
        /// The key's current version, or `None` if it does not exist.
        found: Option<Version>,
    },
    /// A key or its value cannot be decoded.
    #[error("metastore key {key} is corrupt: {why}")]
    Corrupt {
        /// The key.
        key: String,
        /// The reason.
        why: String,
    },
    /// The caller lacks a permission, or is blocked. The text says how an admin can change that.
    #[error("permission denied: {0}")]
    PermissionDenied(String),
    /// The ledger was never created, or its deletion record has been removed.
    #[error("ledger {0} does not exist")]
    LedgerNotFound(LedgerId),
    /// The ledger was deleted.
    #[error("ledger {0} was deleted")]
    LedgerDeleted(LedgerId),
    /// A new ledger names a bookie that is leaving the cluster. Choose other bookies.
    #[error("bookie {0} was chosen for the new ledger, but is being drained or was removed")]
    BookieLeaving(BookieId),
    /// The metadata of a log or ledger is invalid, or has a newer format.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// Any other error of the metastore.
    #[error("metastore: {0}")]
    Metastore(StoreError),
}

impl From<StoreError> for CatalogError {
    fn from(error: StoreError) -> Self {
        if let Some(why) = error.denial()
            && !error.is_lease_lost()
        {
            return Self::PermissionDenied(why.to_owned());
        }
        match error {
            StoreError::Conflict { key, found } => Self::Conflict { key, found },
            other => Self::Metastore(other),
        }
    }
}

impl CatalogError {
    pub(crate) fn corrupt(key: &str, why: impl ToString) -> Self {
        Self::Corrupt { key: key.to_owned(), why: why.to_string() }
    }

    /// Returns the key that has caused a conflict.
    pub(crate) fn conflict(&self) -> Option<Key> {
        let Self::Conflict { key, .. } = self else { return None };
        Key::parse(key)
    }

    /// Returns whether the metastore was unreachable or timed out. A change may still take effect.
    pub const fn is_metastore_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Metastore(StoreError::Unavailable { .. } | StoreError::TimedOut { .. })
        )
    }

    /// Returns whether the request used a lease that its holder must [replace](StoreError::is_lease_lost).
    pub const fn is_lease_lost(&self) -> bool {
        matches!(self, Self::Metastore(error) if error.is_lease_lost())
    }
}
