//! The messages of push streams.

use super::{OpenTail, bad, ledger};
use crate::{ENSEMBLE_MAX, LedgerId, Refusal};

impl OpenTail {
    /// Returns the ledger id, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerId, Refusal> {
        let stripes = usize::try_from(self.stripes).unwrap_or(usize::MAX);
        if !(1..=ENSEMBLE_MAX).contains(&stripes) || self.stripe >= self.stripes {
            return Err(bad(&format!(
                "a tail must have 1 to {ENSEMBLE_MAX} stripes, numbered from 0"
            )));
        }
        ledger(self.ledger)
    }
}
