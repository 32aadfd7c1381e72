//! What a repair or a drain waits for. The bookies plan the moves on their own, so this is derived from a scan.
//!
//! A *holder* of a ledger is a bookie that has a replica of it.

use std::collections::BTreeMap;
use std::time::Duration;

use inkfast::ledger::{BookieId, LedgerId};
use inkfast_control::bookies::{Bookie, Bookies};
use inkfast_control::cluster_scan::ClusterScan;
use serde::Serialize;
use tokio::time::Instant;

use crate::output::to_ms;

/// How many ledgers of a task wait for what. A ledger counts only for the first reason that applies.
#[derive(Clone, Copy, Default, Serialize)]
pub(super) struct Waits {
    /// All bookies of these ledgers are down.
    for_source: usize,
    /// Too few bookies are left for an ensemble of these ledgers.
    for_spare: usize,
    /// The bookies that lack these ledgers are down, and still have time to return.
    pub(super) for_delay: usize,
    /// The setting of the repair delay.
    delay_ms: u64,
}

/// Since when each bookie has been without a registration, as far as this daemon has seen it.
#[derive(Default)]
pub(super) struct Absences(BTreeMap<BookieId, Instant>);

impl Absences {
    pub(super) fn update(&mut self, bookies: &Bookies, now: Instant) {
        let earlier = std::mem::take(&mut self.0);
        for bookie in bookies.iter().filter(|bookie| !bookie.entry.is_running) {
            self.0.insert(bookie.id, earlier.get(&bookie.id).copied().unwrap_or(now));
        }
    }

    /// Returns whether a bookie is down, but its replicas are not due to move yet. The delay begins when its
    /// registration ends, and a drain skips it.
    fn is_awaited(&self, bookie: &Bookie, delay: Duration, now: Instant) -> bool {
        let is_overdue = self.0.get(&bookie.id).is_some_and(|since| now - *since >= delay);
        bookie.is_down() && !is_overdue && !bookie.entry.is_drained && !bookie.entry.awaits_drain
    }
}

impl Waits {
    /// Counts what some ledgers wait for. `needs_work` tells whether the task concerns a bookie's replica of a ledger.
    pub(super) fn count<'a>(
        scan: &ClusterScan,
        absences: &Absences,
        ledgers: impl Iterator<Item = &'a LedgerId>,
        needs_work: impl Fn(&Bookie, LedgerId) -> bool,
    ) -> Self {
        let bookies = &scan.health.bookies;
        let delay = bookies.roster().repair.delay();
        let mut waits = Self { delay_ms: to_ms(delay), ..Self::default() };
        let is_leaving = |bookie: &Bookie| bookie.is_down() || bookie.entry.is_drained;

        for &id in ledgers {
            let Some(ledger) = scan.ledgers.get(id) else { continue };
            let holders: Vec<_> = bookies.iter().filter(|it| it.has_replica_of(id)).collect();
            let concerned = || holders.iter().filter(|bookie| needs_work(bookie, id));
            // A bookie that stays fetches its missing entries at once.
            if !concerned().any(|bookie| is_leaving(bookie)) {
                continue;
            }

            // For example, an ensemble of 3 with one bookie down has 2 that stay, so it needs 1 spare.
            let staying = holders.iter().filter(|bookie| !is_leaving(bookie)).count();
            let needed = ledger.ensemble().saturating_sub(staying);
            let spares = bookies.iter().filter(|bookie| {
                let is_in_group = bookie.entry.registration.group.as_deref() == ledger.group();
                bookie.is_writable() && is_in_group && !bookie.has_replica_of(id)
            });

            if holders.iter().all(|bookie| bookie.is_down()) {
                waits.for_source += 1;
            } else if spares.take(needed).count() < needed {
                waits.for_spare += 1;
            } else if concerned().all(|bookie| absences.is_awaited(bookie, delay, scan.taken_at)) {
                waits.for_delay += 1;
            }
        }
        waits
    }
}
