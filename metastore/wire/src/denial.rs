//! Marks the reason of a refusal as a denial: the peer lacks a permission, or is blocked.

/// The target of the audit log.
pub const AUDIT: &str = "inkfast_audit";

/// Starts the reason. It is part of the protocol: clients recognize denials by it.
const DENIED: &str = "permission denied: ";

/// Marks the reason for refusing a request or closing a connection as a denial.
pub fn denied(why: &str) -> String {
    format!("{DENIED}{why}")
}

/// Returns a reason without its mark if it is that of a [denial](denied).
pub fn denial(reason: &str) -> Option<&str> {
    reason.strip_prefix(DENIED)
}
