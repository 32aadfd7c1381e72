//! Decides which positions a restore copies, and how its log ends. It does no I/O.

use std::ops::Range;

use inkfast::Error;
use inkfast::internal::{Branch, LogIdentity, Origin};
use inkfast_catalog::settings::PlannedEnd;
use inkfast_protocol::log::{GAP, Restoring};

use crate::index::{Index, Plan, is_gap};
use crate::lineage::{Lineage, Source};

/// The highest position that a restore accepts. It leaves room for the records and gaps of later writers.
pub(crate) const POSITION_MAX: u64 = 1 << 62;

/// What a restore copies.
#[derive(Debug)]
pub struct RestorePlan {
    pub(super) index: Index,
    pub(crate) source: Source,
    /// The link from the new log to its origin. Until the restore ends, the link ends at the log's first position.
    pub(crate) origin: Origin,
    /// The ranges of positions to copy, separated by the gaps of the original log. There is at least one range, which
    /// is empty if there is nothing to copy, or if the log begins with a gap.
    ranges: Vec<Range<u64>>,
    /// The position at which the archive continues, if the restore ends at a hole.
    pub hole_end: Option<u64>,
    /// The end of the positions that the next writer must not use.
    used_end: u64,
    pub(crate) ending: Ending,
    /// Whether the log takes the place of another one. Only such a plan continues a replacement.
    pub(crate) is_replacement: bool,
}

/// What follows the last record of a restored log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The next writer leaves a gap.
    Gap,
    /// The next writer continues at the next position.
    NoGap,
    /// The log is sealed. A gap precedes the seal if the original log had more records.
    Seal { has_gap: bool },
}

impl Ending {
    pub(crate) const fn new(is_sealed: bool, has_gap: bool) -> Self {
        match (is_sealed, has_gap) {
            (true, _) => Self::Seal { has_gap },
            (false, true) => Self::Gap,
            (false, false) => Self::NoGap,
        }
    }
}

impl RestorePlan {
    /// Plans the restore of a log: from a position or the first one in its own folder, up to a position, the end or the
    /// first hole. The next writer avoids the positions of all logs of the lineage.
    ///
    /// If the archive has 0..10 and 15..20, a restore from 0 copies 0..10, and `hole_end` is 15. If a gap of the
    /// original log separated the two ranges instead, it would copy both.
    pub fn new(
        lineage: &Lineage,
        log: &LogIdentity,
        branch: Option<Branch>,
        (from, before): (Option<u64>, Option<u64>),
    ) -> Result<Self, Error> {
        let index = lineage.index(log, branch);
        let archived = index.positions();
        let first = from.unwrap_or_else(|| lineage.own_first(log));
        let before = before.unwrap_or(archived.end).min(archived.end);
        if before <= first || archived.end > POSITION_MAX {
            return Err(Error::Invalid(format!(
                "cannot restore these positions: the archive has log {} from position {} and before {}",
                log.name, archived.start, archived.end
            )));
        }

        // The restore continues after each gap of the original log, and ends at the first hole.
        let mut ranges = Vec::new();
        let mut range_start = first;
        // A gap at the beginning is kept too. Otherwise, readers would take its lost records for trimmed.
        if let Some(first_record) = index.next_record(first)
            && first < first_record
            && first_record < before
            && is_gap(&(first..first_record))
        {
            ranges.push(first..first);
            range_start = first_record;
        }
        let hole_end = loop {
            let Plan { end, obstacle, .. } = index.plan(range_start..before);
            ranges.push(range_start..end);
            let has_records = range_start < end;
            match obstacle {
                // `Lost` stands for both gaps and holes. A restore that would begin inside one fails below.
                Some(Error::Lost { to, .. }) if has_records => {
                    let continues_after_gap = to < before && is_gap(&(end..to));
                    if !continues_after_gap {
                        break Some(to);
                    }
                    range_start = to;
                }
                Some(error) => return Err(error),
                None => break None,
            }
        };
        Ok(Self { ranges, hole_end, ..Self::empty(lineage, log, branch, first) })
    }

    /// Plans a log without records, which begins at a position and has the archived ones before that as its history.
    pub(crate) fn empty(
        lineage: &Lineage,
        log: &LogIdentity,
        branch: Option<Branch>,
        first: u64,
    ) -> Self {
        let origin = match lineage.origins(log).next() {
            // Link directly to the log's own origin. The log has no objects, so a reader could not follow the chain
            // through its folder.
            Some(origin) if !lineage.has_objects(log) => {
                Origin { end: origin.end.min(first), branch: origin.branch.or(branch), ..origin }
            }
            _ => Origin { log: log.clone(), end: first, branch },
        };

        let mut plan = Self {
            index: lineage.index(log, branch),
            source: lineage.source(log, branch),
            origin,
            // A plan always has a range, even if that is empty.
            ranges: Vec::from_iter(Some(first..first)),
            hole_end: None,
            used_end: first,
            ending: Ending::Gap,
            is_replacement: false,
        };
        // The next writer must not reuse a position that any log of the lineage has archived.
        plan.avoid(lineage.used_end());
        plan
    }

    /// Extends the gap beyond a position, unless no log can have reached that.
    pub fn avoid(&mut self, end: u64) {
        if end <= POSITION_MAX {
            self.used_end = self.used_end.max(end);
        }
    }

    /// Begins with positions that the log has got already, and that the archive no longer has.
    pub(crate) fn keep_copied(&mut self, copied: Range<u64>) {
        assert!(copied.end <= self.positions().start, "the ranges would overlap");
        self.ranges.insert(0, copied);
    }

    /// Lets the next writer of the complete log continue at the next position.
    pub const fn leave_no_gap(&mut self) {
        self.ending = Ending::NoGap;
    }

    /// Returns how the log ends, for a process that continues the restore.
    pub(crate) fn planned_end(&self) -> PlannedEnd {
        PlannedEnd {
            is_sealed: matches!(self.ending, Ending::Seal { .. }),
            has_gap: matches!(self.ending, Ending::Gap | Ending::Seal { has_gap: true }),
            used_end: self.used_end,
        }
    }

    /// Ends the log as its replacement has planned.
    ///
    /// If the metastore was restored since, the log `may_be_rolled_back`: its restore may have ended, and a writer may have
    /// confirmed later positions.
    pub(crate) fn adopt(&mut self, planned: PlannedEnd, may_be_rolled_back: bool) {
        self.avoid(planned.used_end);
        let may_have_had_writer = may_be_rolled_back && !planned.is_sealed;
        if may_have_had_writer && planned.has_gap {
            // That writer has begun after the planned gap.
            self.avoid(self.last_segment_at(self.positions().end, Ending::Gap) + GAP);
        }
        let has_gap = planned.has_gap || may_have_had_writer;
        self.ending = Ending::new(planned.is_sealed, has_gap);
    }

    /// Ends the log with a gap that covers the positions before `used_end`, whose records are given up.
    pub(crate) fn leave_gap_beyond(&mut self, used_end: u64) {
        self.avoid(used_end);
        self.ending = Ending::new(self.planned_end().is_sealed, true);
    }

    /// Returns the ranges of positions to copy.
    pub(crate) fn ranges(&self) -> &[Range<u64>] {
        &self.ranges
    }

    /// Returns the first position and the one after the last record.
    pub fn positions(&self) -> Range<u64> {
        self.ranges[0].start..self.ranges[self.ranges.len() - 1].end
    }

    /// Returns the number of records.
    pub fn records(&self) -> u64 {
        self.records_before(u64::MAX)
    }

    pub(crate) fn records_before(&self, end: u64) -> u64 {
        self.ranges.iter().map(|range| range.end.min(end).saturating_sub(range.start)).sum()
    }

    /// Returns the position after the last hole that ends before a position, if there is one.
    pub fn after_last_hole(&self, before: Option<u64>) -> Option<u64> {
        self.index.after_last_hole(before.unwrap_or(u64::MAX))
    }

    pub(crate) fn state(&self) -> Restoring {
        Restoring { end: self.positions().end, records: self.records(), is_locked: true }
    }

    /// Returns whether this plan can continue a restore with this first position, state and origin.
    pub(crate) fn continues(&self, first: u64, state: Restoring, origin: &Origin) -> bool {
        let Range { start, end } = self.positions();
        first == start
            && origin.log == self.origin.log
            && origin.branch == self.origin.branch
            && state.end <= end
    }

    /// Returns whether a restore can have left a log whose records end at a position.
    pub(crate) fn reaches(&self, end: u64) -> bool {
        self.ranges.iter().any(|range| (range.start..=range.end).contains(&end))
    }

    /// Returns the positions to copy next, after the records before `end`.
    pub(crate) fn next_range(&self, end: u64) -> Option<Range<u64>> {
        let mut rest = self.ranges.iter().map(|range| range.start.max(end)..range.end);
        rest.find(|range| !range.is_empty())
    }

    /// Returns the link of a log whose records end at a position.
    pub(crate) fn link(&self, end: u64) -> Origin {
        assert!(self.reaches(end), "a link would include records that were not copied");
        // A link that ends before the first position bypasses a log without objects (see `empty`). It keeps its end,
        // because that log never had the origin's later records.
        let end = if self.origin.end < self.positions().start { self.origin.end } else { end };
        Origin { end, ..self.origin.clone() }
    }

    /// Returns the highest position at which the next writer can begin, wherever the restore is interrupted. Returns
    /// `None` if no gap is planned.
    pub(crate) fn next_writer_max(&self) -> Option<u64> {
        let latest_in = |range: &Range<u64>| {
            // The start rises with the end of the records, but falls back by a gap whenever it has reached this limit.
            let limit = self.used_end + GAP / 2 + GAP;
            let at_start = self.last_segment_at(range.start, Ending::Gap) + GAP;
            (at_start + (range.end - range.start)).min(limit)
        };
        self.ranges.iter().map(latest_in).max().filter(|_| self.ending == Ending::Gap)
    }

    /// Returns the position of the last segment of a log whose records end at a position.
    ///
    /// Suppose that `GAP` were 100, the records ended at 10, and the original log had used the positions up to 130.
    /// With `Ending::Gap`, the empty last segment would be at 110, and the next writer would begin at 210.
    pub(crate) fn last_segment_at(&self, end: u64, ending: Ending) -> u64 {
        // The next writer skips one gap, but the original log may have had gaps too, and used positions beyond that. So
        // skip enough whole gaps that the writer starts at least half a gap after `used_end`, which leaves room for
        // records that were never archived.
        let skipped = (self.used_end + GAP / 2).saturating_sub(end) / GAP * GAP;
        assert!(end + skipped + GAP > self.used_end, "the next writer would reuse a position");
        match ending {
            Ending::Gap => end + skipped,
            // A sealed log has no next writer to leave the final gap.
            Ending::Seal { has_gap: true } => end + skipped + GAP,
            Ending::NoGap | Ending::Seal { has_gap: false } => end,
        }
    }
}
