//! The index of an archived log, which is a part or a summary of its folder's listing. It decides which objects a read
//! takes, and does no I/O. It can also have objects of the log's [origins](crate::lineage).
//!
//! After a rollback of the metastore, two epochs can have records at the same positions. If epoch 1 has 0..20 and epoch
//! 3 begins at 10, then 10..20 is a *divergence*. A *branch* chooses one of the two histories. A *part* is a range of
//! positions in one object.
//!
//! An *obstacle* is the error at which a read must stop, such as a hole in the archive.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity};
use inkfast_protocol::log::GAP;

use crate::names::{EpochStart, ObjectName};

/// The objects of one log.
#[derive(Clone, Debug)]
pub struct Index {
    /// The log.
    pub log: LogIdentity,
    starts: Vec<EpochStart>,
    /// The parts, ordered by their first position.
    parts: Vec<Part>,
    divergences: Vec<Divergence>,
}

/// Positions that an object has.
#[derive(Clone, Debug)]
pub(crate) struct Part {
    /// The log in whose folder the object is.
    pub(crate) log: Arc<LogIdentity>,
    pub(crate) object: ObjectName,
    pub(crate) positions: Range<u64>,
}

/// Positions that a lower epoch reaches, although a higher one has begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Divergence {
    /// The positions.
    pub positions: Range<u64>,
    /// The lower and the higher epoch.
    pub epochs: [u64; 2],
}

/// How to read a range.
pub(crate) struct Plan {
    /// The parts to read, which have consecutive positions.
    pub(crate) parts: Vec<Part>,
    /// The position after the last part.
    pub(crate) end: u64,
    /// Why `end` is before the end of the range, if it is. If no object follows, the error's position to resume at is
    /// the highest possible one.
    pub(crate) obstacle: Option<Error>,
}

impl Index {
    /// Indexes a log's objects, and finds their divergences. `starts` are the marked first positions of epochs, whose
    /// objects need not be among `objects`.
    pub(crate) fn new(
        log: LogIdentity,
        mut objects: Vec<ObjectName>,
        starts: Vec<EpochStart>,
    ) -> Self {
        objects.sort();
        let shared_log = Arc::new(log.clone());
        let to_part = |object: ObjectName| Part {
            log: Arc::clone(&shared_log),
            positions: object.first..object.end,
            object,
        };
        let parts: Vec<_> = objects.into_iter().map(to_part).collect();

        // An epoch diverges if it begins before the end of the lower epoch that reaches furthest.
        let mut divergences = Vec::new();
        let mut furthest_end = 0;
        let mut furthest_epoch = 0;
        for (epoch, positions) in epochs(&parts, &starts) {
            if positions.start < furthest_end {
                divergences.push(Divergence {
                    positions: positions.start..furthest_end,
                    epochs: [furthest_epoch, epoch],
                });
            }
            if positions.end >= furthest_end {
                furthest_end = positions.end;
                furthest_epoch = epoch;
            }
        }
        Self { log, starts, parts, divergences }
    }

    /// Returns the rivals of a branch: the later epochs that do not continue it, or that could continue both histories.
    /// Returns `None` if the branch names an epoch that is not a side of the first divergence.
    fn rivals(&self, branch: Branch) -> Option<BTreeSet<u64>> {
        // The newest branch has no rivals, because every later epoch wins.
        let Branch::Of(chosen) = branch else { return Some(BTreeSet::new()) };
        let first_divergence = self.divergences.first()?;
        if !first_divergence.epochs.contains(&chosen) {
            return None;
        }

        // For example, epoch 7 has 10..15 and is chosen, and epoch 8 has 10..20. An epoch 9 that begins at 15 continues
        // the branch. Epoch 8 is a rival, and so is an epoch 11 that begins at 20.
        let mut rivals = BTreeSet::new();
        let mut branch_end = 0;
        let mut other_ends = Vec::new();
        for (epoch, positions) in epochs(&self.parts, &self.starts) {
            // The epoch follows an end if it begins exactly there, or a whole number of gaps later.
            let follows = |end: &u64| *end <= positions.start && is_gap(&(*end..positions.start));
            let continues_only_branch =
                epoch > chosen && follows(&branch_end) && !other_ends.iter().any(follows);
            if epoch == chosen || continues_only_branch {
                branch_end = positions.end;
            } else {
                if epoch > chosen {
                    rivals.insert(epoch);
                }
                other_ends.push(positions.end);
            }
        }
        Some(rivals)
    }

    /// Resolves all divergences, if a branch was chosen. The rivals of the branch are left out, and each remaining
    /// epoch cuts off the lower epochs at its first position.
    ///
    /// If epoch 1 has 0..20 and epoch 3 has 10..15, the newest branch keeps 0..10 of epoch 1, and all of epoch 3.
    pub(crate) fn resolve(mut self, branch: Option<Branch>) -> Self {
        let Some(rivals) = branch.and_then(|branch| self.rivals(branch)) else { return self };
        self.parts.retain(|part| !rivals.contains(&part.object.epoch));
        self.starts.retain(|start| !rivals.contains(&start.epoch));

        // The cutoff of an epoch is the lowest position at which a higher epoch begins.
        let mut cutoffs = BTreeMap::new();
        let mut cutoff = u64::MAX;
        for (epoch, positions) in epochs(&self.parts, &self.starts).into_iter().rev() {
            cutoffs.insert(epoch, cutoff);
            cutoff = cutoff.min(positions.start);
        }
        self.parts.retain_mut(|Part { object, positions, .. }| {
            positions.end = positions.end.min(cutoffs[&object.epoch]);
            !positions.is_empty()
        });
        Self { divergences: Vec::new(), ..self }
    }

    /// Returns whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    /// Returns whether an epoch has a record.
    pub(crate) fn has_epoch(&self, epoch: u64) -> bool {
        self.parts.iter().any(|part| part.object.epoch == epoch)
    }

    /// Returns the position before which two resolved indexes have the same records, by the writers of these.
    pub(crate) fn shared_end(&self, other: &Self) -> u64 {
        let [own, other] = [self, other].map(|index| {
            let mut by_writer = BTreeMap::<_, Range<u64>>::new();
            for Part { log, object, positions } in &index.parts {
                let known =
                    by_writer.entry((log, object.epoch)).or_insert_with(|| positions.clone());
                known.end = known.end.max(positions.end);
            }
            by_writer
        });
        let difference = |writer| match (own.get(writer), other.get(writer)) {
            (Some(one), Some(two)) if one == two => None,
            (Some(one), Some(two)) if one.start == two.start => Some(one.end.min(two.end)),
            (one, two) => one.into_iter().chain(two).map(|positions| positions.start).min(),
        };
        own.keys().chain(other.keys()).filter_map(difference).min().unwrap_or(u64::MAX)
    }

    /// Returns the highest epoch that has a record.
    pub(crate) fn highest_epoch(&self) -> Option<u64> {
        self.parts.iter().map(|part| part.object.epoch).max()
    }

    /// Returns whether an epoch that is lower than this one has a record at or after a position.
    pub(crate) fn has_lower_epoch(&self, epoch: u64, position: u64) -> bool {
        self.parts.iter().any(|part| part.object.epoch < epoch && position < part.positions.end)
    }

    /// Returns the first position and the one after the last record.
    pub fn positions(&self) -> Range<u64> {
        let first = self.parts.first().map_or(0, |part| part.positions.start);
        first..self.parts.iter().map(|part| part.positions.end).max().unwrap_or(first)
    }

    /// Returns the ranges within [`Self::positions`] that no object has, except for the gaps of the log itself.
    pub fn holes(&self) -> Vec<Range<u64>> {
        let mut holes = Vec::new();
        let mut covered_end = self.positions().start;
        for Part { positions, .. } in &self.parts {
            let missing = covered_end..positions.start;
            if !missing.is_empty() && !is_gap(&missing) {
                holes.push(missing);
            }
            // A part may lie entirely within an earlier one.
            covered_end = covered_end.max(positions.end);
        }
        holes
    }

    /// Returns the position after the last hole that ends before a position, if there is one.
    pub(crate) fn after_last_hole(&self, before: u64) -> Option<u64> {
        self.holes().into_iter().map(|hole| hole.end).filter(|end| *end < before).max()
    }

    /// Returns the positions that an origin might supply: the holes, and those before and after all objects.
    fn lacking(&self) -> Vec<Range<u64>> {
        let Range { start, end } = self.positions();
        let mut lacking = self.holes();
        lacking.insert(0, 0..start);
        lacking.push(end..u64::MAX);
        lacking.retain(|range| !range.is_empty());
        lacking
    }

    /// Fills the positions that this index lacks with the records of an origin, up to `end`. The origin's divergences
    /// at those positions are inherited too.
    pub(crate) fn inherit(&mut self, origin: &Self, end: u64) {
        for lacking in self.lacking() {
            let wanted = lacking.start..lacking.end.min(end);
            for part in &origin.parts {
                if let Some(positions) = overlap(&part.positions, &wanted) {
                    self.parts.push(Part { positions, ..part.clone() });
                }
            }
            for divergence in &origin.divergences {
                if let Some(positions) = overlap(&divergence.positions, &wanted) {
                    self.divergences.push(Divergence { positions, epochs: divergence.epochs });
                }
            }
        }
        self.parts.sort_by_key(|part| part.positions.start);
    }

    /// Returns the first position at or after this one that has a record.
    pub(crate) fn next_record(&self, position: u64) -> Option<u64> {
        let part = self.parts.iter().find(|part| position < part.positions.end)?;
        Some(part.positions.start.max(position))
    }

    /// Returns the position after the last record before this one.
    pub fn end_before(&self, position: u64) -> Option<u64> {
        let earlier = self.parts.iter().filter(|it| it.positions.start < position);
        earlier.map(|it| it.positions.end.min(position)).max()
    }

    /// Returns the positions with two histories.
    pub fn divergences(&self) -> &[Divergence] {
        &self.divergences
    }

    /// Leaves an object out of further plans. The divergences stay.
    pub(crate) fn exclude(&mut self, object: &ObjectName) {
        self.parts.retain(|part| part.object != *object);
    }

    /// Chooses the fewest objects that have a range, as far as it can be read.
    pub(crate) fn plan(&self, Range { start, end }: Range<u64>) -> Plan {
        let ahead = self.divergences.iter().filter(|it| start < it.positions.end);
        let divergence = ahead.min_by_key(|it| it.positions.start);
        let limit = divergence.map_or(end, |it| it.positions.start.min(end));

        // Of the parts that begin at or before `next`, take the one that reaches furthest.
        let mut parts = Vec::new();
        let mut next = start;
        let mut rest = &self.parts[..];
        while next < limit {
            let begun_count = rest.partition_point(|part| part.positions.start <= next);
            let (begun, later) = rest.split_at(begun_count);
            rest = later;
            let Some(part) = begun.iter().max_by_key(|part| part.positions.end) else { break };
            if part.positions.end <= next {
                break;
            }
            let positions = next..part.positions.end.min(limit);
            next = positions.end;
            parts.push(Part { positions, ..part.clone() });
        }
        if next >= end {
            return Plan { parts, end: next, obstacle: None };
        }

        // The range cannot be read to its end. Find out why.
        let log = self.log.name.clone();
        let resume_at = rest.first().map_or(u64::MAX, |part| part.positions.start);
        let is_before_all_parts = rest.len() == self.parts.len();
        let obstacle = if let Some(Divergence { positions, epochs }) = divergence
            && positions.contains(&next)
        {
            Error::Diverged { log, from: next, to: positions.end, epochs: *epochs }
        } else if is_before_all_parts {
            Error::Trimmed { log, first: resume_at }
        } else {
            Error::Lost { log, from: next, to: resume_at }
        };
        Plan { parts, end: next, obstacle: Some(obstacle) }
    }
}

/// Returns whether these are the positions that takeovers skip after an uncertain end.
pub const fn is_gap(positions: &Range<u64>) -> bool {
    (positions.end - positions.start).is_multiple_of(GAP)
}

/// Returns the positions that are in both ranges, if there are any.
fn overlap(one: &Range<u64>, other: &Range<u64>) -> Option<Range<u64>> {
    let shared = one.start.max(other.start)..one.end.min(other.end);
    if shared.is_empty() { None } else { Some(shared) }
}

/// Returns the range of positions that each epoch spans.
fn epochs(parts: &[Part], starts: &[EpochStart]) -> BTreeMap<u64, Range<u64>> {
    let mut epochs = BTreeMap::new();
    for Part { object, positions, .. } in parts {
        // The parts are sorted, so the first part of an epoch has its lowest position.
        let span = epochs.entry(object.epoch).or_insert_with(|| positions.clone());
        span.end = positions.end.max(span.end);
    }

    // A marked start counts even if the epoch's first object is not among the parts.
    for &EpochStart { epoch, first } in starts {
        let span = epochs.entry(epoch).or_insert(first..first);
        span.start = span.start.min(first);
    }
    epochs
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Each object is its first position, its end and its epoch.
    pub(crate) fn index(objects: &[(u64, u64, u64)]) -> Index {
        let name = |&(first, end, epoch)| ObjectName { first, end, epoch, hash: String::new() };
        let log = LogIdentity { name: "log".to_owned(), cluster: uuid::Uuid::nil(), id: 1 };
        Index::new(log, objects.iter().map(name).collect(), Vec::new())
    }

    #[test]
    fn two_histories_share_the_records_before_they_diverge() {
        let shared_end = |objects, epoch| {
            let resolved = |branch| index(objects).resolve(Some(branch));
            resolved(Branch::Newest).shared_end(&resolved(Branch::Of(epoch)))
        };
        assert_eq!(shared_end(&[(0, 10, 1), (10, 20, 2)], 1), u64::MAX);
        let diverged = [(0, 20, 1), (10, 15, 3)];
        assert_eq!([shared_end(&diverged, 1), shared_end(&diverged, 3)], [10, u64::MAX]);
    }

    pub(crate) fn plan(index: &Index, positions: Range<u64>) -> String {
        let Plan { parts, obstacle, .. } = index.plan(positions);
        let parts = parts.iter().map(|it| format!("{:?}@{}", it.positions, it.object.epoch));
        let obstacle = obstacle.map(|error| match error {
            Error::Trimmed { first, .. } => format!("trimmed {first}"),
            Error::Lost { from, to, .. } => format!("lost {from}..{to}"),
            Error::Diverged { from, to, epochs, .. } => format!("diverged {from}..{to} {epochs:?}"),
            other => panic!("{other}"),
        });
        parts.chain(obstacle).collect::<Vec<_>>().join(", ")
    }

    #[test]
    fn each_position_is_read_once_and_no_hole_is_silent() {
        let index =
            index(&[(10, 15, 1), (10, 20, 1), (12, 14, 1), (15, 25, 1), (25, 30, 2), (40, 50, 2)]);
        assert_eq!(plan(&index, 11..28), "11..20@1, 20..25@1, 25..28@2");
        assert_eq!(plan(&index, 26..60), "26..30@2, lost 30..40");
        assert_eq!(plan(&index, 32..35), "lost 32..40");
        assert_eq!(plan(&index, 40..60), format!("40..50@2, lost 50..{}", u64::MAX));
        assert_eq!(plan(&index, 0..5), "trimmed 10");
        assert_eq!((index.positions(), index.holes().pop()), (10..50, Some(30..40)));
    }

    #[test]
    fn two_histories_are_an_error_unless_the_newest_is_chosen() {
        let index = index(&[(0, 20, 1), (20, 30, 2), (10, 15, 3), (35, 40, 3)]);
        assert_eq!(plan(&index, 0..40), "0..10@1, diverged 10..30 [2, 3]");
        assert_eq!(plan(&index, 25..26), "diverged 25..30 [2, 3]");
        assert_eq!(plan(&index, 0..10), "0..10@1");
        assert_eq!(plan(&index, 35..40), "35..40@3");
        assert_eq!(plan(&taking(&index, Branch::Newest), 0..40), "0..10@1, 10..15@3, lost 15..35");
    }

    fn taking(index: &Index, branch: Branch) -> Index {
        index.clone().resolve(Some(branch))
    }

    #[test]
    fn an_epoch_chooses_the_history_that_continues_it() {
        // The epochs 8 and 11 form one history, and 7 and 9 the other. Epoch 12 could continue either.
        let both =
            index(&[(0, 10, 5), (10, 15, 7), (10, 20, 8), (15, 30, 9), (20, 30, 11), (30, 40, 12)]);
        let read = |epoch| plan(&taking(&both, Branch::Of(epoch)), 0..30);
        assert_eq!(read(7), "0..10@5, 10..15@7, 15..30@9");
        assert_eq!(read(8), "0..10@5, 10..20@8, 20..30@11");
        assert_eq!([5, 9, 11].map(read), ["0..10@5, diverged 10..15 [7, 8]"; 3]);
        assert_eq!([7, 8].map(|it| taking(&both, Branch::Of(it)).positions().end), [30, 30]);
    }
}
