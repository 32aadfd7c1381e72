//! Limits a client's warnings to one for each cause. An outage affects all of its logs, and each of their retries.

use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};

use inkfast_protocol::{BookieId, LedgerId, Refusal};
use inkfast_wire::sync::Mutex;
use tokio::time::{Duration, Instant};

/// After this time, a cause that persists or returns gets another warning.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5 * 60);

/// Logs an event as a warning, or at the debug level if this statement has recently warned of the same cause. The
/// arguments are the client's `Connections`, the [`Cause`], and then those of `tracing::warn!`.
macro_rules! warn_once {
    ($connections:expr, $cause:expr, $($event:tt)+) => {
        if $connections.warnings().admit(concat!(file!(), ":", line!()), $cause) {
            tracing::warn!($($event)+);
        } else {
            tracing::debug!($($event)+);
        }
    };
}
pub(crate) use warn_once;

/// What a warning is about. It omits the texts of errors, because they name logs and entries.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Cause {
    /// An error with this code.
    Error(u32),
    /// One kind of refusal by one bookie.
    Refusal(BookieId, Discriminant<Refusal>),
    /// A ledger that may have confirmed entries beyond the end that readers see.
    Incomplete(LedgerId),
    /// A ledger that approaches its limit of fragments.
    ManyFragments(LedgerId),
    /// A setting of the application that is not used as it is.
    Setting,
    /// A striped ledger has all bookies.
    NoSpare,
    /// This machine's clock is wrong.
    Clock,
}

impl Cause {
    pub(crate) const fn refusal(bookie: BookieId, refusal: &Refusal) -> Self {
        Self::Refusal(bookie, discriminant(refusal))
    }
}

/// The recent warnings of a client.
#[derive(Default)]
pub(crate) struct Warnings {
    warned_at: Mutex<HashMap<(&'static str, Cause), Instant>>,
}

impl Warnings {
    /// Returns whether a statement is to warn of a cause now, and if so, records that it has.
    pub(crate) fn admit(&self, statement: &'static str, cause: Cause) -> bool {
        let is_recent = |at: &Instant| at.elapsed() < REMINDER_INTERVAL;
        let mut warned_at = self.warned_at.lock();
        if warned_at.get(&(statement, cause)).is_some_and(is_recent) {
            return false;
        }
        warned_at.retain(|_, at| is_recent(at));
        warned_at.insert((statement, cause), Instant::now());
        true
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;
    use uuid::Uuid;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_cause_gets_one_warning_until_a_reminder_is_due() {
        let cause = |bookie, text: &str| {
            Cause::refusal(BookieId(Uuid::from_u128(bookie)), &Refusal::Unknown(text.to_owned()))
        };
        let warnings = Warnings::default();
        assert!(warnings.admit("write", cause(1, "ledger 7")));
        assert!(warnings.admit("write", cause(2, "ledger 7")));
        assert!(warnings.admit("read", cause(1, "ledger 7")));

        advance(REMINDER_INTERVAL / 2).await;
        assert!(!warnings.admit("write", cause(1, "ledger 8")));
        advance(REMINDER_INTERVAL / 2).await;
        assert!(warnings.admit("write", cause(1, "ledger 8")));
    }
}
