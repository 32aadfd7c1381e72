//! Plans a rebalance: moves of closed ledgers from the fullest bookies to the emptiest.
//!
//! Usage is computed from the metadata, relative to each bookie's capacity. Unlike free space, it does not depend on
//! other files, or on compaction that has yet to run. The measured free space only limits what a target receives. Every
//! replica is considered once, so planning ends.
//!
//! Sizes are estimated as if small records were stored in runs, so records that were appended one by one take more.

use std::collections::{BTreeMap, BTreeSet};

use inkfast::placement::{Rule, Site};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata};

use crate::planner::plans::{self, is_harmless};

/// The difference in usage that is left alone, as a share of the mean usage.
const TOLERANCE: f64 = 0.02;

/// A running bookie.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    /// The bookie's labels.
    pub(crate) site: Site,
    /// The size of its disks. It is not zero.
    pub(crate) capacity_bytes: u64,
    /// How many more bytes it may receive.
    pub(crate) room_bytes: u64,
}

/// The moves of a rebalance, and their effect.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The ledgers to move.
    pub moves: BTreeMap<LedgerId, Move>,
    /// The bytes on each bookie now, without the fragments that are being written.
    pub before: BTreeMap<BookieId, u64>,
    /// The same after the moves.
    pub after: BTreeMap<BookieId, u64>,
    /// The ledgers that could not be considered, because a replica is unproven or a failed intent is still stored.
    pub(super) unsettled: BTreeSet<LedgerId>,
    /// The bytes that move to each bookie. Those that leave it free their space only later.
    received: BTreeMap<BookieId, u64>,
}

/// The moves of one ledger.
#[derive(Clone, Debug, Default)]
pub struct Move {
    /// The new bookie of each replica that moves, by its old one.
    pub targets: BTreeMap<BookieId, BookieId>,
    /// The bytes to copy.
    pub bytes: u64,
}

/// Plans a rebalance. Ledgers that are `pinned` or not closed count, but stay where they are.
pub(crate) fn plan(
    ledgers: &[LedgerMetadata],
    pinned: &BTreeSet<LedgerId>,
    disks: &BTreeMap<BookieId, Disk>,
) -> Plan {
    let mut before: BTreeMap<_, _> = disks.keys().map(|bookie| (*bookie, 0)).collect();
    let mut movable_replicas = BTreeMap::<BookieId, Vec<(u64, &LedgerMetadata)>>::new();
    for ledger in ledgers {
        let is_movable = ledger.entry_count().is_some() && !pinned.contains(&ledger.ledger);
        for (bookie, bytes) in replica_bytes(ledger) {
            // A bookie that is not in `disks` takes no part in the rebalance.
            let Some(used_bytes) = before.get_mut(&bookie) else { continue };
            *used_bytes += bytes;
            if is_movable && bytes > 0 {
                movable_replicas.entry(bookie).or_default().push((bytes, ledger));
            }
        }
    }

    // Replicas are popped from the end, so the largest move first, and the small ones even out the rest.
    for of_bookie in movable_replicas.values_mut() {
        of_bookie.sort_by_key(|(bytes, _)| *bytes);
    }

    // Each step considers the largest replica of the fullest bookie that has any left.
    let mut plan = Plan { after: before.clone(), before, ..Plan::default() };
    let tolerances = plan.tolerances(disks);
    while let Some(source) = movable_replicas
        .keys()
        .copied()
        .max_by(|a, b| plan.usage(disks, a).total_cmp(&plan.usage(disks, b)))
    {
        let Some((bytes, ledger)) = movable_replicas.get_mut(&source).and_then(Vec::pop) else {
            movable_replicas.remove(&source);
            continue;
        };

        let tolerance = tolerances[&disks[&source].site.group];
        if let Some(target) = plan.target(disks, ledger, source, bytes, tolerance) {
            let planned = plan.moves.entry(ledger.ledger).or_default();
            planned.targets.insert(source, target);
            planned.bytes += bytes;
            plan.after.entry(source).and_modify(|used_bytes| *used_bytes -= bytes);
            plan.after.entry(target).and_modify(|used_bytes| *used_bytes += bytes);
            *plan.received.entry(target).or_default() += bytes;
        }
    }
    plan
}

impl Plan {
    /// Returns the bytes that all moves copy.
    pub fn bytes(&self) -> u64 {
        self.moves.values().map(|planned| planned.bytes).sum()
    }

    fn usage(&self, disks: &BTreeMap<BookieId, Disk>, bookie: &BookieId) -> f64 {
        self.after[bookie] as f64 / disks[bookie].capacity_bytes as f64
    }

    /// Returns the difference in usage that each group tolerates. That is a share of the group's mean usage: at a mean
    /// of 50%, it is one percentage point. The key `None` stands for the bookies without a group.
    fn tolerances<'a>(
        &self,
        disks: &'a BTreeMap<BookieId, Disk>,
    ) -> BTreeMap<&'a Option<String>, f64> {
        let mut sums_by_group = BTreeMap::<_, (f64, f64)>::new();
        for (bookie, disk) in disks {
            let (used_bytes, capacity_bytes) = sums_by_group.entry(&disk.site.group).or_default();
            *used_bytes += self.before[bookie] as f64;
            *capacity_bytes += disk.capacity_bytes as f64;
        }
        sums_by_group
            .into_iter()
            .map(|(group, (used_bytes, capacity_bytes))| {
                (group, TOLERANCE * used_bytes / capacity_bytes)
            })
            .collect()
    }

    /// Returns the emptiest bookie that may take a replica, if the move narrows the difference between it and the
    /// source.
    fn target(
        &self,
        disks: &BTreeMap<BookieId, Disk>,
        ledger: &LedgerMetadata,
        source: BookieId,
        bytes: u64,
        tolerance: f64,
    ) -> Option<BookieId> {
        let planned_targets =
            self.moves.get(&ledger.ledger).map(|it| it.targets.clone()).unwrap_or_default();
        let replica_holders: BTreeSet<_> =
            ledger.bookies().into_iter().chain(planned_targets.values().copied()).collect();
        let rule = Rule::of(ledger);
        let site_of = |bookie: &BookieId| disks.get(bookie).map(|disk| &disk.site);
        let source_usage = self.usage(disks, &source);
        let source_decrease = bytes as f64 / disks[&source].capacity_bytes as f64;

        let mut best = None;
        // `disks` and `after` have the same keys, so the zip pairs each disk with its own bytes.
        for ((bookie, disk), used_bytes) in disks.iter().zip(self.after.values()) {
            let received_bytes = self.received.get(bookie).copied().unwrap_or(0);
            if received_bytes + bytes > disk.room_bytes || replica_holders.contains(bookie) {
                continue;
            }

            let imbalance = source_usage - *used_bytes as f64 / disk.capacity_bytes as f64;
            let target_increase = bytes as f64 / disk.capacity_bytes as f64;
            // We skip a replica that is so large that the move would reverse the imbalance, and leave more than half of
            // it. With usages of 60% and 40%, a move may lead to 45% and 55%, but no further.
            let narrows =
                imbalance > tolerance && source_decrease + target_increase <= 1.5 * imbalance;
            let is_emptiest = best.is_none_or(|(best_imbalance, _)| imbalance > best_imbalance);
            if !narrows || !is_emptiest {
                continue;
            }

            // Each target publishes its own move, and the ledger's other moves may fail. So this move must be
            // harmless both alone and together with them.
            let alone = BTreeMap::from([(source, *bookie)]);
            let mut together = planned_targets.clone();
            together.insert(source, *bookie);
            let keeps_placement = ledger.fragments.iter().all(|fragment| {
                is_harmless(rule, fragment, &alone, site_of)
                    && is_harmless(rule, fragment, &together, site_of)
            });
            if keeps_placement {
                best = Some((imbalance, *bookie));
            }
        }
        best.map(|(_, bookie)| bookie)
    }
}

/// Returns about how many bytes of a ledger each of its bookies stores. A fragment that is still being written does not
/// count.
fn replica_bytes(ledger: &LedgerMetadata) -> BTreeMap<BookieId, u64> {
    let mut bytes_by_bookie = BTreeMap::<_, u64>::new();
    for fixed @ (fragment, _) in ledger.fixed_fragments() {
        let bytes_per_bookie = plans::replica_bytes(ledger, fixed);
        for bookie in &fragment.ensemble {
            *bytes_by_bookie.entry(*bookie).or_default() += bytes_per_bookie;
        }
    }
    bytes_by_bookie
}
