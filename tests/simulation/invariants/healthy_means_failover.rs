//! Whenever the status is healthy, every log that is not sealed can be taken over. So can each log that an unhealthy
//! status does not name, and the status names no other.

use inkfast::{Error, LogWriter};
use inkfast_control::failover::Obstacle;
use inkfast_control::health::Health;

/// Checks the outcome of a takeover against the status just before it.
pub(crate) fn check(
    health: &Health,
    log: &str,
    outcome: &Result<LogWriter, Error>,
) -> Result<(), String> {
    let findings = &health.findings;
    match (health.blocked_logs.get(log), outcome) {
        (Some(why), _) if health.is_healthy() => {
            Err(format!("the status is healthy, and log {log} is blocked: {why}"))
        }
        (None, Err(error)) => Err(format!(
            "log {log} cannot be taken over ({error}), and the status has {findings:?}"
        )),
        // A recovery may succeed against expectation, if it has no entry to write back.
        (Some(Obstacle::Ensemble(why)), Ok(_)) => {
            Err(format!("log {log} was taken over, and the status says: {why}"))
        }
        _ => Ok(()),
    }
}
