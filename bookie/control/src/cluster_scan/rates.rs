//! How fast the ledgers have grown between two scans.

use std::collections::HashMap;
use std::time::Duration;

use super::ledgers::Ledgers;
use crate::ends::Size;
use crate::health::Health;

/// Writes per second.
#[derive(Clone, Copy, Default)]
pub(super) struct Rate {
    pub(super) records: f64,
    /// Payload bytes.
    pub(super) bytes: f64,
}

/// The sums of the ledgers' rates. A sum is `None` if one of the scans lacks the size of a ledger.
#[derive(Default)]
pub(super) struct Rates<'a> {
    pub(super) total: Option<Rate>,
    /// This includes a segment that began after its log was read.
    pub(super) by_log: HashMap<&'a str, Option<Rate>>,
}

impl<'a> Rates<'a> {
    pub(super) fn between(
        previous: &Ledgers,
        ledgers: &'a Ledgers,
        elapsed: Duration,
        health: &Health,
    ) -> Self {
        let is_up = |bookie| health.bookies.get(bookie).is_some_and(|bookie| !bookie.is_down());
        let zero = Some(Rate::default());
        let mut rates = Self { total: zero, by_log: HashMap::new() };
        for ledger in ledgers.iter() {
            let size_before = match previous.get(ledger.id) {
                Some(earlier) => earlier.size(),
                // The ledger is new, so it has grown from nothing.
                None => Some(Size::default()),
            };
            let rate = growth(size_before, ledger.size(), elapsed);

            if let Some(log) = ledger.log() {
                let of_log = rates.by_log.entry(log).or_insert(zero);
                *of_log = sum(*of_log, rate);
            }
            // An unknown rate does not count if the ledger's bookies are all down, because nobody writes to it then.
            if rate.is_some() || ledger.current_bookies().any(is_up) {
                rates.total = sum(rates.total, rate);
            }
        }
        rates
    }
}

fn growth(before: Option<Size>, now: Option<Size>, elapsed: Duration) -> Option<Rate> {
    let (before, now) = before.zip(now)?;
    let per_second = |from, to: u64| to.saturating_sub(from) as f64 / elapsed.as_secs_f64();
    Some(Rate {
        records: per_second(before.confirmed, now.confirmed),
        bytes: per_second(before.bytes, now.bytes),
    })
}

fn sum(left: Option<Rate>, right: Option<Rate>) -> Option<Rate> {
    let (left, right) = left.zip(right)?;
    Some(Rate { records: left.records + right.records, bytes: left.bytes + right.bytes })
}
