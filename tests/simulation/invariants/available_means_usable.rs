//! A ledger that the status does not name can be read, written and recovered.

use inkfast::Error;
use inkfast::ledger::LedgerId;
use inkfast_control::health::Health;

/// What a client has tried to do with a ledger.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Use {
    Read,
    Append,
    Recovery,
}

/// Checks the outcome of a call against the status just before it.
pub(crate) fn check(
    health: &Health,
    ledger: LedgerId,
    tried: Use,
    outcome: &Result<(), Error>,
) -> Result<(), String> {
    let named = match tried {
        Use::Read => &health.unavailable.unreadable,
        Use::Append => &health.unavailable.unwritable,
        Use::Recovery => &health.unavailable.unrecoverable,
    };
    match outcome {
        Err(error) if !named.contains(&ledger) => Err(format!(
            "{tried:?} of ledger {ledger} has failed ({error}), and the status has {:?}",
            health.findings
        )),
        _ => Ok(()),
    }
}
