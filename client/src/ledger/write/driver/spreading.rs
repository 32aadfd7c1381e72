//! Moves an open ledger to better racks, or back to its group.
//!
//! A bookie that fails is replaced by whichever one is available, so a restart of rack a can leave a ledger in the
//! racks b, b and c. Only the writer may change the last fragment. So it reviews its ensemble every few seconds for as
//! long as that is not ideal, and moves to better bookies once they have passed their probation. The bookies then move
//! the earlier fragments.
//!
//! Each move lowers the [cost](Rule::cost), so the moves end in a stable cluster. A move must not stall the appends, and
//! so the writer first connects to the new bookies, and then checks the metastore.

use std::collections::BTreeMap;
use std::mem;

use futures::future::try_join_all;
use inkfast_protocol::{BookieId, Places};
use inkfast_wire::Backoff;
use tokio::time::Instant;

use super::WriterDriver;
use crate::bookies::FailureCause;
use crate::placement::{self, Candidate, Rule, Site};

/// The time between two reviews. Its jitter spreads the moves of a client's ledgers.
const REVIEW_INTERVAL: Backoff = Backoff::from_millis(10_000, 10_000);

#[derive(Default)]
pub(super) struct Spreading {
    /// The time of the next review; none while the ensemble is ideal.
    review_at: Option<Instant>,
    /// The better bookies, by place. They are connected, and wait for the check of the metastore.
    moves: BTreeMap<usize, BookieId>,
}

impl Spreading {
    pub(super) const fn review_at(&self) -> Option<Instant> {
        self.review_at
    }
}

impl WriterDriver {
    /// Schedules a review, because the ensemble is new or is about to change.
    pub(super) fn review_placement_later(&mut self) {
        if self.spreading.review_at.is_none() {
            let mut interval = REVIEW_INTERVAL;
            self.spreading.review_at = Some(Instant::now() + interval.next_delay());
            self.timers.wake();
        }
    }

    /// Looks for better bookies, and begins to connect to them.
    pub(super) fn review_placement_if_due(&mut self, now: Instant) {
        if self.spreading.review_at.take_if(|review_at| *review_at <= now).is_none() {
            return;
        }
        let metadata = self.writer.metadata();
        let rule = Rule::of(metadata);
        let ensemble = &metadata.last_fragment().ensemble;
        let sites = self.bookies.connections().registry().sites(ensemble);
        let is_changing = !self.writer.may_change() || self.writer.is_choosing();
        if !is_changing && !rule.may_improve(&Vec::from_iter(sites.iter().map(Option::as_ref))) {
            return;
        }

        let moves = placement::improvement(&self.move_targets(), rule, (ensemble, &sites));
        if self.is_improvement(&moves) {
            self.connect_to(moves);
        }
        if !self.ending.has_failed() {
            self.review_placement_later();
        }
    }

    /// Connects to the bookies of some moves in the background, and then prepares the change.
    fn connect_to(&self, moves: BTreeMap<usize, BookieId>) {
        let connections = self.bookies.connections().clone();
        let driver = self.this.clone();
        self.bookies.connections().runtime().spawn(async move {
            let reach = async |bookie: &BookieId| {
                let reached = connections.reach(*bookie).await;
                reached.inspect_err(|refusal| {
                    connections.on_failure(*bookie, refusal, FailureCause::Lost)
                })
            };
            if try_join_all(moves.values().map(reach)).await.is_ok()
                && let Some(driver) = driver.upgrade()
            {
                let mut driver = driver.lock();
                driver.spreading.moves = moves;
                driver.prepare_change();
            }
        });
    }

    /// Returns the moves that have waited for the check of the metastore, unless they are outdated.
    pub(super) fn take_moves(&mut self) -> BTreeMap<usize, BookieId> {
        let moves = mem::take(&mut self.spreading.moves);
        let is_connected = |bookie: &BookieId| self.bookies.connections().is_connected(*bookie);
        if !self.is_improvement(&moves) || !moves.values().all(is_connected) {
            return BTreeMap::new();
        }
        let log = &self.writer.metadata().log;
        tracing::info!(log, ledger = %self.ledger(), ?moves, "moving the ledger to better bookies");
        moves
    }

    /// Returns whether some moves can be made now, and lower the cost of the ensemble.
    fn is_improvement(&self, moves: &BTreeMap<usize, BookieId>) -> bool {
        let has_vacancy = self.writer.vacant_places() != Places::default();
        if moves.is_empty() || has_vacancy || !self.may_change_voluntarily() {
            return false;
        }

        let metadata = self.writer.metadata();
        let ensemble = &metadata.last_fragment().ensemble;
        let known_sites = self.bookies.connections().registry().sites(ensemble);
        let before: Vec<Option<&Site>> = known_sites.iter().map(Option::as_ref).collect();
        let targets = self.move_targets();
        let mut after = before.clone();
        for (&place, bookie) in moves {
            let Some(target) = targets.iter().find(|target| target.bookie == *bookie) else {
                return false;
            };
            after[place] = Some(&target.site);
        }
        let rule = Rule::of(metadata);
        rule.cost(&after) < rule.cost(&before)
    }

    /// Returns the spare bookies that the ledger may move to.
    fn move_targets(&self) -> Vec<Candidate> {
        let ensemble = &self.writer.metadata().last_fragment().ensemble;
        let mut targets = self.bookies.connections().registry().stable_candidates(ensemble);
        targets.retain(|target| {
            !ensemble.contains(&target.bookie)
                && !self.writer.excluded_bookies().contains(&target.bookie)
        });
        targets
    }
}
