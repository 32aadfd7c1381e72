//! Measures for how long a bookie has been behind the other bookies of a ledger.

use inkfast_protocol::EntryId;
use tokio::time::Instant;

/// How far the other bookies were at the times when an add session was found to be behind them.
#[derive(Default)]
pub(super) struct SessionLag(Vec<Sample>);

struct Sample {
    others_have: EntryId,
    at: Instant,
}

impl SessionLag {
    /// Notes the first entry that the bookie lacks, and the last that the others have.
    pub(super) fn sample(&mut self, missing: EntryId, others_have: Option<EntryId>, now: Instant) {
        self.0.retain(|sample| sample.others_have >= missing);
        let Some(others_have) = others_have else { return };
        let is_new = self.0.last().is_none_or(|last| last.others_have < others_have);
        if others_have >= missing && is_new {
            self.0.push(Sample { others_have, at: now });
        }
    }

    /// Returns when the others were first seen to have an entry.
    pub(super) fn behind_since(&self, entry: EntryId) -> Option<Instant> {
        self.0.iter().find(|sample| sample.others_have >= entry).map(|sample| sample.at)
    }
}
