//! Recent changes in the cluster, found by comparing consecutive checks.

use std::collections::{BTreeSet, HashMap, VecDeque};

use inkfast::ledger::BookieId;
use inkfast_control::bookies::Bookie;
use inkfast_control::cluster_scan::ClusterScan;
use inkfast_control::health::{Health, Member};
use serde::Serialize;

use crate::views::bookie::BookieView;

/// How many events are kept.
const EVENTS_MAX: usize = 50;
/// How many takeovers of one scan are kept, so that they do not displace all other events.
const TAKEOVERS_MAX: usize = 5;
/// The same for ensemble changes. The failure of one bookie can cause thousands.
const ENSEMBLE_CHANGES_MAX: usize = 5;

/// The newest first.
#[derive(Default, Serialize)]
pub(crate) struct Events(VecDeque<Event>);

#[derive(Serialize)]
struct Event {
    /// The time of the check that found it.
    time_ms: u64,
    #[serde(flatten)]
    change: Change,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
enum Change {
    Bookie {
        id: String,
        name: String,
        state: &'static str,
    },
    Member {
        address: String,
        reachable: bool,
    },
    Election {
        address: String,
        term: u64,
    },
    Takeover {
        log: String,
        epoch: u64,
    },
    /// The writer of a ledger has replaced the `removed` bookies with the `added` ones.
    #[serde(rename = "ensemble_change")]
    Replacement {
        ledger: u64,
        removed: Vec<NamedBookie>,
        added: Vec<NamedBookie>,
    },
    /// Checks have begun to fail, or succeed again.
    Availability {
        available: bool,
    },
    Rebalance {
        running: bool,
    },
    /// The metastore was recovered or restored.
    Recovered,
    /// No ledger is under-replicated any more.
    Repaired,
}

#[derive(Serialize)]
struct NamedBookie {
    id: String,
    name: String,
}

impl Events {
    pub(super) fn on_availability(&mut self, available: bool, time_ms: u64) {
        self.add(vec![Change::Availability { available }], time_ms);
    }

    /// Adds an event for each change that only a scan can show.
    pub(super) fn compare_scans(&mut self, previous: &ClusterScan, scan: &ClusterScan) {
        let mut changes: Vec<_> = scan
            .logs
            .iter()
            .filter(|log| previous.log(&log.log).is_some_and(|before| before.epoch != log.epoch))
            .map(|log| Change::Takeover { log: log.log.clone(), epoch: log.epoch })
            .take(TAKEOVERS_MAX)
            .collect();
        changes.extend(ensemble_changes(previous, scan));
        self.add(changes, scan.time_ms);
    }

    /// Adds an event for each change that a check of the health shows.
    pub(super) fn compare_checks(&mut self, before: &Health, now: &Health, time_ms: u64) {
        let mut changes = member_changes(before, now);
        changes.extend(bookie_changes(before, now));
        if before.rebalances.is_empty() != now.rebalances.is_empty() {
            changes.push(Change::Rebalance { running: !now.rebalances.is_empty() });
        }
        // A recovery or restore of the metastore sets a new id from which ledgers are numbered.
        if before.first_ledger != now.first_ledger {
            changes.push(Change::Recovered);
        }
        if !before.under_replicated.is_empty() && now.under_replicated.is_empty() {
            changes.push(Change::Repaired);
        }
        self.add(changes, time_ms);
    }

    fn add(&mut self, changes: Vec<Change>, time_ms: u64) {
        for change in changes {
            self.0.push_front(Event { time_ms, change });
        }
        self.0.truncate(EVENTS_MAX);
    }
}

/// Returns a change for each of the newest open ledgers that are written to other bookies than before.
fn ensemble_changes(previous: &ClusterScan, scan: &ClusterScan) -> Vec<Change> {
    let named = |&id: &BookieId| NamedBookie {
        id: id.to_string(),
        name: scan.health.bookies.get(id).map_or_else(|| id.to_string(), Bookie::name),
    };
    let mut changes = Vec::new();
    for ledger in scan.ledgers.iter().rev().filter(|ledger| ledger.is_open()) {
        let Some(earlier) = previous.ledgers.get(ledger.id()) else { continue };
        // Only a recovery of the metastore opens a ledger again, and that is no ensemble change.
        if !earlier.is_open() || earlier.current_bookies().eq(ledger.current_bookies()) {
            continue;
        }
        let before = BTreeSet::from_iter(earlier.current_bookies());
        let now = BTreeSet::from_iter(ledger.current_bookies());
        changes.push(Change::Replacement {
            ledger: ledger.id().get(),
            removed: before.difference(&now).map(named).collect(),
            added: now.difference(&before).map(named).collect(),
        });
        if changes.len() == ENSEMBLE_CHANGES_MAX {
            break;
        }
    }
    changes
}

/// Returns a change for each bookie that has joined, or has another state than before.
fn bookie_changes(previous: &Health, health: &Health) -> Vec<Change> {
    let state = |bookie: &Bookie| BookieView::new(bookie).state;
    let before: HashMap<_, _> = previous.bookies.iter().map(|it| (it.id, state(it))).collect();
    let mut changes = Vec::new();
    for bookie in health.bookies.iter() {
        let has_changed = match before.get(&bookie.id) {
            Some(earlier) => *earlier != state(bookie),
            // A new bookie is in the roster before it has registered. That is no outage.
            None => !bookie.is_down(),
        };
        if has_changed {
            let id = bookie.id.to_string();
            changes.push(Change::Bookie { id, name: bookie.name(), state: state(bookie) });
        }
    }
    changes
}

/// Returns a change for each member that has joined or has become reachable or unreachable, and one for an election.
fn member_changes(previous: &Health, health: &Health) -> Vec<Change> {
    let before = &previous.members;
    let now = &health.members;
    let mut changes = Vec::new();
    for Member { id, address, report, .. } in &now.all {
        // A member is reachable if the check got its report.
        let has_changed = match before.all.iter().find(|earlier| earlier.id == *id) {
            Some(earlier) => earlier.report.is_ok() != report.is_ok(),
            // A new member may still be starting. That is no outage.
            None => report.is_ok(),
        };
        if has_changed {
            changes.push(Change::Member { address: address.clone(), reachable: report.is_ok() });
        }

        let had_election = before.leader != now.leader || before.term != now.term;
        if had_election && now.leader == Some(*id) {
            changes.push(Change::Election { address: address.clone(), term: now.term });
        }
    }
    changes
}
