//! The messages of recovery streams and fences.

use super::{Fence, Read, bad};
use crate::{LedgerIdentity, Refusal};

/// The maximum number of entries per [`Read`].
pub const READ_ENTRIES_MAX: usize = 1024;

impl Read {
    /// Returns the ledger, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerIdentity, Refusal> {
        if self.entries.is_empty() || self.entries.len() > READ_ENTRIES_MAX {
            return Err(bad(&format!("a read must request 1 to {READ_ENTRIES_MAX} entries")));
        }
        LedgerIdentity::parse(self.ledger, &self.creation)
    }
}

impl Fence {
    /// Returns the ledger, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerIdentity, Refusal> {
        LedgerIdentity::parse(self.ledger, &self.creation)
    }
}

/// The maximum number of ledgers in one [`GetEnds`](super::GetEnds).
pub const ENDS_MAX: usize = 1000;
