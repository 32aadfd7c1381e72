//! Sums over all ledgers and logs. They are computed once for each scan, so that no request has to.

use std::collections::HashMap;

use inkfast::ledger::BookieId;
use serde::Serialize;

use super::ledgers::Ledgers;
use super::logs::LogStats;
use super::rates::Rate;
use crate::health::Health;

/// How many of the busiest logs are listed.
const BUSIEST_MAX: usize = 5;

/// The sums of a scan. The field names are part of the JSON output.
#[derive(Serialize)]
pub struct Totals {
    logs: usize,
    ledgers: usize,
    /// The writes to all ledgers. Null in the first scan, and if a bookie's release cannot tell.
    pub records_per_second: Option<f64>,
    /// The payload bytes of these writes.
    pub bytes_per_second: Option<f64>,
    /// About how many payload bytes the missing replicas have. Null if only ledgers of unknown size have any.
    pub under_replicated_bytes: Option<u64>,
    under_replicated_logs: usize,
    misplaced_logs: usize,
    busiest_logs: Vec<LogStats>,
    #[serde(skip)]
    stored_bytes: HashMap<BookieId, u64>,
}

impl Totals {
    /// Sums up a scan. `rate` is the write rate of all ledgers together, if it is known.
    pub(super) fn new(
        health: &Health,
        ledgers: &Ledgers,
        logs: &[LogStats],
        rate: Option<Rate>,
    ) -> Self {
        let mut stored_bytes = HashMap::new();
        let mut missing_bytes = 0;
        let mut has_unknown_size = false;
        for bookie in health.bookies.iter() {
            let stored = stored_bytes.entry(bookie.id).or_default();
            for ledger in bookie.ledgers.iter().filter_map(|id| ledgers.get(*id)) {
                *stored += ledger.bytes_on(bookie.id);
                if bookie.lacks(ledger.id) {
                    missing_bytes += ledger.bytes_on(bookie.id);
                    has_unknown_size |= ledger.size().is_none();
                }
            }
        }

        // With an unknown size, the sum is a lower bound. A bound of 0 would suggest that nothing is missing.
        let under_replicated_bytes =
            if has_unknown_size && missing_bytes == 0 { None } else { Some(missing_bytes) };

        // Logs with an unknown rate sort last, after the idle ones.
        let rate_of = |log: &LogStats| log.records_per_second.unwrap_or(-1.0);
        let mut busiest = Vec::from_iter(logs);
        busiest.sort_by(|left, right| rate_of(right).total_cmp(&rate_of(left)));
        busiest.truncate(BUSIEST_MAX);
        Self {
            logs: logs.len(),
            ledgers: ledgers.count(),
            records_per_second: rate.map(|rate| rate.records),
            bytes_per_second: rate.map(|rate| rate.bytes),
            under_replicated_bytes,
            under_replicated_logs: logs
                .iter()
                .filter(|log| log.under_replicated_segments > 0)
                .count(),
            misplaced_logs: logs.iter().filter(|log| log.misplaced_segments > 0).count(),
            busiest_logs: busiest.into_iter().cloned().collect(),
            stored_bytes,
        }
    }

    /// Returns about how many payload bytes the replicas on a bookie have.
    pub fn stored_bytes(&self, bookie: BookieId) -> u64 {
        self.stored_bytes.get(&bookie).copied().unwrap_or_default()
    }
}
