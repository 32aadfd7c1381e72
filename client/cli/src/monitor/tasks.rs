//! The progress of repairs, drains, placement corrections and rebalances.
//!
//! Only a rebalance knows its total. For the others, the work done is the sum of all decreases of the remaining work,
//! except by deleted ledgers.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use inkfast::ledger::{BookieId, LedgerId};
use inkfast_control::bookies::Bookie;
use inkfast_control::cluster_scan::ClusterScan;
use serde::Serialize;
use tokio::time::Instant;

use super::waits::{Absences, Waits};

/// The work for a ledger besides its entries, in bytes. So empty ledgers also make progress.
const LEDGER_BYTES: u64 = 4096;
/// The time over which the speed is measured.
const WINDOW: Duration = Duration::from_secs(300);

/// An estimate needs this much progress, or this much time. Small ledgers finish first.
const ESTIMATE_PROGRESS_MIN: f64 = 0.05;
const ESTIMATE_TIME_MIN: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Tasks {
    all: BTreeMap<Kind, Task>,
    absences: Absences,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Repair,
    Drain(BookieId),
    Placement,
    Rebalance,
}

#[derive(Clone, Copy, Default)]
struct Work {
    bytes: u64,
    /// Unknown for a rebalance.
    ledgers: Option<usize>,
    /// The work done, if the task reports it.
    done: Option<u64>,
}

#[derive(Default)]
struct Task {
    remaining: Work,
    /// The work done at each scan, beginning with the last one before any progress.
    done: VecDeque<(Instant, u64)>,
    waits: Waits,
}

#[derive(Serialize)]
pub(crate) struct TaskView {
    kind: &'static str,
    /// The bookie that is being drained.
    bookie: Option<String>,
    remaining_bytes: u64,
    remaining_ledgers: Option<usize>,
    /// From 0 to 1.
    progress: f64,
    /// Null until there is enough recent progress.
    seconds_left: Option<f64>,
    waits: Waits,
}

impl Tasks {
    /// Updates the tasks from a new scan, and drops those without remaining work.
    pub(super) fn update(&mut self, previous: Option<&ClusterScan>, scan: &ClusterScan) {
        self.absences.update(&scan.health.bookies, scan.taken_at);
        let mut previous_tasks = std::mem::take(&mut self.all);
        // Compute the earlier work without the ledgers that were deleted since, so that a deletion is not progress.
        let earlier_work =
            previous.map(|previous| remaining(previous, |id| scan.ledgers.get(*id).is_some()));
        let earlier_work: BTreeMap<_, _> = earlier_work.into_iter().flatten().collect();

        for (kind, work) in remaining(scan, |_| true) {
            let mut task = previous_tasks.remove(&kind).unwrap_or_default();
            // The update measures progress as the decrease from this value.
            task.remaining = earlier_work.get(&kind).copied().unwrap_or_default();
            task.update(scan.taken_at, work);
            task.waits = self.waits(kind, scan);
            // This daemon may have noticed an outage late. Steady progress shows that the delay is over.
            if task.seconds_left().is_some() {
                task.waits.for_delay = 0;
            }
            self.all.insert(kind, task);
        }
    }

    fn waits(&self, kind: Kind, scan: &ClusterScan) -> Waits {
        match kind {
            Kind::Repair => {
                let ledgers = scan.health.under_replicated.iter();
                Waits::count(scan, &self.absences, ledgers, Bookie::lacks)
            }
            Kind::Drain(id) => {
                let drained = scan.health.bookies.get(id);
                let ledgers = drained.into_iter().flat_map(|bookie| bookie.ledgers.iter());
                Waits::count(scan, &self.absences, ledgers, |bookie, _| bookie.id == id)
            }
            Kind::Placement | Kind::Rebalance => Waits::default(),
        }
    }

    pub(crate) fn views(&self) -> Vec<TaskView> {
        let view = |(kind, task): (&Kind, &Task)| {
            let (kind, bookie) = match kind {
                Kind::Repair => ("repair", None),
                Kind::Drain(bookie) => ("drain", Some(bookie.to_string())),
                Kind::Placement => ("placement", None),
                Kind::Rebalance => ("rebalance", None),
            };
            TaskView {
                kind,
                bookie,
                remaining_bytes: task.remaining.bytes,
                remaining_ledgers: task.remaining.ledgers,
                progress: task.progress(),
                seconds_left: task.seconds_left(),
                waits: task.waits,
            }
        };
        self.all.iter().map(view).collect()
    }
}

/// Returns the tasks that have work left. Ledgers for which `is_included` is false are ignored.
fn remaining(scan: &ClusterScan, is_included: impl Fn(&LedgerId) -> bool) -> Vec<(Kind, Work)> {
    let ClusterScan { health, ledgers, .. } = scan;
    let rebalances = &health.rebalances;
    let included_ledger = |id: &LedgerId| if is_included(id) { ledgers.get(*id) } else { None };

    let missing_bytes = health.under_replicated.iter().filter_map(|id| {
        included_ledger(id).map(|ledger| {
            health.bookies.that_lack(*id).map(|bookie| ledger.bytes_on(bookie.id)).sum()
        })
    });
    let mut tasks = vec![(Kind::Repair, Work::of_ledgers(missing_bytes))];

    for bookie in health.bookies.iter().filter(|bookie| bookie.entry.is_drained) {
        let stored_bytes =
            bookie.ledgers.iter().filter_map(included_ledger).map(|it| it.bytes_on(bookie.id));
        tasks.push((Kind::Drain(bookie.id), Work::of_ledgers(stored_bytes)));
    }

    let misplaced_bytes =
        health.misplaced.keys().filter_map(included_ledger).map(|ledger| ledger.bytes_min());
    tasks.push((Kind::Placement, Work::of_ledgers(misplaced_bytes)));

    let bytes =
        rebalances.iter().map(|it| it.planned_bytes.saturating_sub(it.finished_bytes)).sum();
    let done = Some(rebalances.iter().map(|it| it.finished_bytes).sum());
    tasks.push((Kind::Rebalance, Work { bytes, ledgers: None, done }));

    tasks.retain(|(_, work)| work.total() > 0);
    tasks
}

impl Work {
    fn of_ledgers(sizes: impl Iterator<Item = u64>) -> Self {
        let mut bytes = 0_u64;
        let mut ledgers = 0;
        for size in sizes {
            bytes = bytes.saturating_add(size);
            ledgers += 1;
        }
        Self { bytes, ledgers: Some(ledgers), done: None }
    }

    fn total(self) -> u64 {
        self.bytes.saturating_add(self.ledgers.unwrap_or_default() as u64 * LEDGER_BYTES)
    }
}

impl Task {
    /// Records the work done up to `now`. Unless the task reports that itself, it grows by the decrease of the
    /// remaining work.
    fn update(&mut self, now: Instant, remaining: Work) {
        let decrease = self.remaining.total().saturating_sub(remaining.total());
        let done = remaining.done.unwrap_or_else(|| self.done().saturating_add(decrease));

        // Until there is progress, keep only the newest point, so that the wait does not lower the measured speed.
        if done == 0 {
            self.done.clear();
        }
        // The previous point stays, because the scans of a large cluster are further apart than the window.
        while self.done.len() > 1 && now - self.done[0].0 > WINDOW {
            self.done.pop_front();
        }
        self.done.push_back((now, done));
        self.remaining = remaining;
    }

    fn done(&self) -> u64 {
        self.done.back().map_or(0, |(_, done)| *done)
    }

    fn progress(&self) -> f64 {
        self.done() as f64 / (self.done() as f64 + self.remaining.total() as f64)
    }

    /// Estimates the time left from the speed between the oldest and the newest point. Returns `None` if there was no
    /// progress between them, or if it is too early for an estimate.
    fn seconds_left(&self) -> Option<f64> {
        let (oldest_at, done_before) = *self.done.front()?;
        let (newest_at, done_now) = *self.done.back()?;
        let elapsed = newest_at - oldest_at;
        let is_reliable = self.progress() >= ESTIMATE_PROGRESS_MIN || elapsed >= ESTIMATE_TIME_MIN;
        if done_now <= done_before || !is_reliable {
            return None;
        }

        let speed = (done_now - done_before) as f64 / elapsed.as_secs_f64();
        Some(self.remaining.total() as f64 / speed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_the_remaining_work_at_the_recent_speed() {
        let (mut task, start) = (Task::default(), Instant::now());
        let mut after = |seconds, bytes| {
            task.update(start + Duration::from_secs(seconds), Work { bytes, ..Work::default() });
            (task.progress(), task.seconds_left())
        };
        assert_eq!(after(0, 1000), (0.0, None));
        assert_eq!(after(60, 1000), (0.0, None));
        assert_eq!(after(62, 990), (0.01, None));
        assert_eq!(after(70, 750), (0.25, Some(30.0)));
        // Another bookie fails.
        assert_eq!(after(80, 2250), (0.1, Some(180.0)));
        assert_eq!(after(375, 2250), (0.1, None), "no progress for five minutes");
        assert_eq!(after(1375, 1250), (0.5, Some(1250.0)), "scans are rare");
    }
}
