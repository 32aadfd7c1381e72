//! Parts of the messages about health.

use inkfast_protocol::LedgerId;

/// How many ledgers a message names.
pub(super) const NAMED_LEDGERS_MAX: usize = 3;

/// Formats a count with a noun that has a regular plural, such as `1 ledger` or `2 ledgers`.
pub fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Describes a number of bytes in MB, rounded up so that it is 0 only if nothing is left.
pub fn megabytes(bytes: u64) -> String {
    format!("{} MB", bytes.div_ceil(1 << 20))
}

/// Describes an upper bound of missing bytes, to follow other text. Open ledgers have none.
pub fn up_to(bytes: u64) -> String {
    if bytes == 0 { String::new() } else { format!(", up to {}", megabytes(bytes)) }
}

pub(super) fn ledger(ledger: LedgerId, log: Option<&str>) -> String {
    log.map_or_else(|| format!("ledger {ledger}"), |log| format!("ledger {ledger} of log {log}"))
}

/// Describes `count` ledgers by the names of the first ones.
pub(super) fn ledgers(count: usize, names: &[String]) -> String {
    let more = if count > names.len() { ", ..." } else { "" };
    format!("{} ({}{more})", counted(count, "ledger"), names.join(", "))
}
