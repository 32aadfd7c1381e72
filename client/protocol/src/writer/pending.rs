//! The entries that were sent and are not confirmed.
//!
//! All entries of a pending run have the same acknowledgements. A run that is acknowledged in part is split first.

use std::mem;

use super::{Writer, WriterAction};
use crate::{EntryId, Places, Run};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PendingRun {
    pub(super) run: Run,
    /// All places that have acknowledged the run, even beyond the ack quorum, because an ensemble change discards the
    /// acknowledgements of replaced bookies.
    pub(super) acknowledged: Places,
}

impl Writer {
    /// Sends no entry after the run with which the ledger reaches this length. The later ones wait for the next ledger,
    /// or for a higher length.
    pub fn hold_after(&mut self, length: u64) {
        let is_limit_raised = length > self.hold_after;
        self.hold_after = length;
        if !is_limit_raised {
            return;
        }

        // The runs that the old limit has held back are sent now, until one of them reaches the new limit.
        let Some(first_held) = self.held_from.take() else { return };
        for PendingRun { run, .. } in
            self.pending.clone().into_iter().filter(|pending| pending.run.first() >= first_held)
        {
            self.send_unless_held(&run);
        }
    }

    pub(super) fn send_first_time(&mut self, run: Run) {
        self.send_unless_held(&run);
        self.pending.push_back(PendingRun { run, acknowledged: Places::default() });
    }

    /// Sends a run, unless entries are held back. If the run reaches the length `hold_after`, later ones are held back.
    fn send_unless_held(&mut self, run: &Run) {
        if self.held_from.is_none() {
            self.send(run, Places::default());
            self.sent_confirmed = self.sent_confirmed.max(run.last_add_confirmed());
            self.held_from = (run.length() >= self.hold_after).then(|| run.last().next());
        }
    }

    /// Sends a run to its write set, except to some places and to bookies that have failed.
    pub(super) fn send(&mut self, run: &Run, except: Places) {
        let write_set = self.metadata.replication.write_set(run.first().get());
        let gets_it = |place: &usize| !except.contains(*place) && self.tenure(*place).is_some();
        let places: Places = write_set.filter(gets_it).collect();
        if places != Places::default() {
            self.actions.push_back(WriterAction::Send { run: run.clone(), places });
        }
    }

    /// Records that a place has acknowledged the entries from `first` to `last`, as far as it is in their write sets.
    pub(super) fn acknowledge(&mut self, place: usize, first: EntryId, last: EntryId) {
        if first > last {
            return;
        }
        self.split_before(first);
        self.split_before(EntryId::new(last.get().saturating_add(1)));

        // After the two splits, each run is either wholly inside the range or wholly outside it.
        let first_index = self.pending.partition_point(|pending| pending.run.first() < first);
        for index in first_index.. {
            let Some(pending) =
                self.pending.get_mut(index).filter(|pending| pending.run.last() <= last)
            else {
                return;
            };
            if self.metadata.replication.write_set(pending.run.first().get()).any(|p| p == place) {
                pending.acknowledged.insert(place);
            }
        }
    }

    /// Confirms pending entries in order, as far as an ack quorum has acknowledged them.
    pub(super) fn confirm(&mut self) {
        let mut last_confirmed_run = None;
        while let Some(PendingRun { run, acknowledged }) = self.pending.front()
            && self.metadata.replication.is_written(run.first().get(), *acknowledged)
        {
            assert!(
                run.first() == EntryId::after(self.last_add_confirmed),
                "confirmed out of order"
            );
            self.last_add_confirmed = Some(run.last());
            last_confirmed_run = self.pending.pop_front();
        }

        // One action covers all runs that were confirmed above.
        if let Some(PendingRun { run, .. }) = last_confirmed_run {
            self.confirmed_length = run.length();
            self.overdue = false;
            self.actions.push_back(WriterAction::Confirm(run.last()));
        }
    }

    /// Makes `entry` the start of a run. If it is inside a run, that run is split into single entries.
    fn split_before(&mut self, entry: EntryId) {
        let index = self.pending.partition_point(|pending| pending.run.last() < entry);
        // There is nothing to split if `entry` is not pending, or already starts a run.
        if self.pending.get(index).is_none_or(|pending| pending.run.first() >= entry) {
            return;
        }

        // The queue is rebuilt from the earlier runs, the entries of the run at `index`, and the later runs.
        let mut old_runs = mem::take(&mut self.pending).into_iter();
        self.pending.extend(old_runs.by_ref().take(index));
        if let Some(PendingRun { run, acknowledged }) = old_runs.next() {
            self.pending.extend(
                run.entries().map(|single| PendingRun { run: single.into(), acknowledged }),
            );
        }
        self.pending.extend(old_runs);
    }
}
