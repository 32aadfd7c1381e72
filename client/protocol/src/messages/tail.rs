//! The messages of push streams.

use super::{OpenTail, bad};
use crate::{ENSEMBLE_MAX, LedgerIdentity, Refusal};

impl OpenTail {
    /// Returns the ledger, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerIdentity, Refusal> {
        let stripes = usize::try_from(self.stripes).unwrap_or(usize::MAX);
        if !(1..=ENSEMBLE_MAX).contains(&stripes) || self.stripe >= self.stripes {
            return Err(bad(&format!(
                "a tail must have 1 to {ENSEMBLE_MAX} stripes, numbered from 0"
            )));
        }
        LedgerIdentity::parse(self.ledger, &self.creation)
    }
}
