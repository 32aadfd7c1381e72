//! The [outlines](RunOutline) of the runs that short reads have used. The next read of such a run copies and verifies about
//! 1 KiB for an entry, instead of 16 KiB.
//!
//! An outline takes about 1.5 % of the size of a full run, and the entries stay in the page cache. None is ever
//! invalidated: it is found only by a location that the index has returned, and accepts only the bytes of its own run.

use foldhash::fast::RandomState;
use indexmap::IndexMap;
use inkfast_protocol::{LedgerId, RunExcerpt, RunOutline};
use parking_lot::Mutex;

use super::located::LocatedRun;
use crate::journal::RecordLocation;

/// The memory of an outline, with its key, its hash and its slots in the table.
const OUTLINE_BYTES: usize = size_of::<(u64, RecordLocation, RunOutline)>() + 48;

pub(super) struct Outlines {
    count_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    by_record: IndexMap<RecordLocation, RunOutline, RandomState>,
    /// The position of the oldest outline, once there are as many as fit.
    oldest: usize,
}

/// Returns whether a read wants so few of its records' entries that excerpts pay.
pub(super) fn wants_excerpts(runs: &[LocatedRun]) -> bool {
    let mut wanted_count = 0;
    let mut stored_count = 0;
    for run in runs {
        match run.location {
            Ok(location) if location.is_packed() && run.consecutive_ids().is_some() => {
                wanted_count += u32::from(run.count);
                stored_count += u32::from(location.entries);
            }
            _ => return false,
        }
    }
    4 * wanted_count <= 3 * stored_count
}

impl Outlines {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { count_max: (bytes_max / OUTLINE_BYTES).max(1), state: Mutex::default() }
    }

    /// Returns the excerpt with the entries of a run, if the outline of its record is known.
    pub(super) fn excerpt(&self, ledger: LedgerId, run: &LocatedRun) -> Option<RunExcerpt> {
        let record = run.location.as_ref().ok()?.record;
        self.state.lock().by_record.get(&record)?.excerpt(ledger, run.consecutive_ids()?)
    }

    /// Keeps the outline of a record, and returns the same as [`excerpt`](Self::excerpt).
    pub(super) fn add(
        &self,
        ledger: LedgerId,
        run: &LocatedRun,
        payload: &[u8],
    ) -> Option<RunExcerpt> {
        let record = run.location.as_ref().ok()?.record;
        let outline = RunOutline::of(payload)?;
        let excerpt = outline.excerpt(ledger, run.consecutive_ids()?);

        let State { by_record, oldest } = &mut *self.state.lock();
        if by_record.len() == by_record.capacity() {
            // Doubling the capacity could exceed the budget.
            by_record.reserve_exact(by_record.len().min(self.count_max + 1 - by_record.len()));
        }
        by_record.insert(record, outline);
        if by_record.len() > self.count_max {
            // The new outline is the last one, and takes the place of the evicted one.
            by_record.swap_remove_index(*oldest);
            *oldest = (*oldest + 1) % self.count_max;
        }
        excerpt
    }
}
