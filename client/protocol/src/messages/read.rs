//! The messages of read streams and fences.

use super::{Fence, Read, bad, ledger};
use crate::{LedgerId, Refusal};

/// The maximum number of entries per [`Read`].
pub const READ_ENTRIES_MAX: usize = 1024;

impl Read {
    /// Returns the ledger id, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerId, Refusal> {
        if self.entries.is_empty() || self.entries.len() > READ_ENTRIES_MAX {
            return Err(bad(&format!("a read must request 1 to {READ_ENTRIES_MAX} entries")));
        }
        ledger(self.ledger)
    }
}

impl Fence {
    /// Returns the ledger id, or a refusal if it is out of range.
    pub fn parse(&self) -> Result<LedgerId, Refusal> {
        ledger(self.ledger)
    }
}

/// The maximum number of ledgers in one [`GetEnds`](super::GetEnds).
pub const ENDS_MAX: usize = 1000;
