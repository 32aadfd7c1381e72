//! The messages of push streams.

use super::{OpenPush, bad};
use crate::{ENSEMBLE_MAX, LedgerIdentity, Refusal, Stripes};

/// The entries that a push stream asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The ledger.
    pub ledger: LedgerIdentity,
    /// The stripe that a bookie pushes unless it applies the filter.
    pub stripe: Stripes,
    /// The stripes that the client wants, if these are several but not all.
    pub filter: Option<Stripes>,
}

impl OpenPush {
    /// Returns a request for some stripes. The caller sets the other fields.
    pub fn of_stripes(stripes: Stripes) -> Self {
        let period = u32::try_from(stripes.period()).expect("a period is at most 64");
        if stripes.count() == 1 {
            return Self { stripes: period, stripe: stripes.mask().ilog2(), ..Self::default() };
        }
        Self {
            stripes: 1,
            filter_period: period,
            filter_stripes: stripes.mask(),
            ..Self::default()
        }
    }

    /// Returns what is requested, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<Subscription, Refusal> {
        let stripe =
            1_u64.checked_shl(self.stripe).and_then(|mask| Stripes::new(self.stripes.into(), mask));
        let invalid =
            || bad(&format!("a tail must have 1 to {ENSEMBLE_MAX} stripes, numbered from 0"));
        let stripe = stripe.ok_or_else(invalid)?;
        let filter = match self.filter_stripes {
            0 => None,
            mask if stripe == Stripes::ALL => {
                Some(Stripes::new(self.filter_period.into(), mask).ok_or_else(invalid)?)
            }
            _ => return Err(bad("a tail with a filter must have one stripe")),
        };
        Ok(Subscription {
            ledger: LedgerIdentity::parse(self.ledger, &self.creation)?,
            stripe,
            filter,
        })
    }
}
