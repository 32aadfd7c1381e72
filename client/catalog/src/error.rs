//! Errors of the catalog.

use inkfast_metastore::Error as StoreError;
use inkfast_protocol::{BookieId, LedgerId, MetadataError};

/// Why a read or a change of the catalog failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CatalogError {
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
    Metastore(#[from] StoreError),
}

impl CatalogError {
    /// Returns whether the metastore was unreachable or timed out. A change may still take effect.
    pub const fn is_metastore_unavailable(&self) -> bool {
        matches!(
            self,
            Self::Metastore(StoreError::Unavailable { .. } | StoreError::TimedOut { .. })
        )
    }

    /// Returns whether the request used a lease that has expired or was revoked.
    pub const fn is_lease_ended(&self) -> bool {
        matches!(self, Self::Metastore(StoreError::LeaseNotFound))
    }
}
