//! If `drain` or `read-only` neither refuses nor warns, each writer of a plain ledger continues, and can create another
//! ledger with the same options.

use inkfast::Error;
use inkfast::ledger::LedgerId;

/// Checks what has become of a writer that had just created its ledger before the withdrawal.
pub(crate) fn check(
    ledger: LedgerId,
    appended: &Result<(), Error>,
    successor: &Result<(), Error>,
) -> Result<(), String> {
    if let Err(error) = appended {
        return Err(format!("a permitted withdrawal has stopped ledger {ledger}: {error}"));
    }
    if let Err(error) = successor {
        return Err(format!("a permitted withdrawal prevents a ledger like {ledger}: {error}"));
    }
    Ok(())
}
