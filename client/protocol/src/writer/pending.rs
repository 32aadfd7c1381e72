//! The entries that were sent and are not confirmed.
//!
//! A run has consecutive entries, so with striping they have different write sets. Each bookie gets only its own
//! entries of a run, and each entry is confirmed by its own write set. So the first pending run may be confirmed in part.

use super::{ByPlace, Writer, WriterAction};
use crate::{EntryId, Places, Run, Stripes};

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
        for run in self.pending.clone().into_iter().filter(|run| run.first() >= first_held) {
            self.send_unless_held(&run);
        }
    }

    pub(super) fn send_first_time(&mut self, run: Run) {
        self.send_unless_held(&run);
        self.pending.push_back(run);
    }

    /// Sends a run, unless entries are held back. If the run reaches the length `hold_after`, later ones are held back.
    fn send_unless_held(&mut self, run: &Run) {
        if self.held_from.is_none() {
            self.send(run, Places::default());
            self.sent_confirmed = self.sent_confirmed.max(run.last_add_confirmed());
            self.held_from = (run.length() >= self.hold_after).then(|| run.last().next());
        }
    }

    /// Sends a run to the write sets of its entries, except to some places and to bookies that have failed.
    pub(super) fn send(&mut self, run: &Run, except: Places) {
        let replication = self.metadata.replication;
        // The write sets of consecutive entries start at consecutive places.
        let place_count = replication.write_quorum() + usize::from(run.count()) - 1;
        let ensemble = replication.ensemble();
        let first_place = replication.write_set(run.first().get()).next().unwrap_or(0);
        let covered =
            (0..place_count.min(ensemble)).map(|distance| (first_place + distance) % ensemble);

        let gets_it = |place: &usize| !except.contains(*place) && self.tenure(*place).is_some();
        let places: Places = covered.filter(gets_it).collect();
        if places != Places::default() {
            self.actions.push_back(WriterAction::Send { run: run.clone(), places });
        }
    }

    /// Returns the pending entries, without the confirmed part of the first run.
    pub(super) fn unconfirmed(&self) -> Vec<Run> {
        let first = EntryId::after(self.last_add_confirmed);
        let mut runs = Vec::new();
        for run in self.pending.iter() {
            run.select(Stripes::ALL, first, |unconfirmed| runs.push(unconfirmed));
        }
        runs
    }

    /// Records that a place has acknowledged its entries from `first` to `last`, as far as they were sent.
    pub(super) fn acknowledge(&mut self, place: usize, first: EntryId, last: EntryId) {
        let start = first.max(EntryId::after(self.last_add_confirmed)).get();
        let end = last.get().saturating_add(1).min(self.sent_end().get());
        self.places[place].unconfirmed.insert(start..end);
    }

    /// Confirms pending entries in order, as far as an ack quorum of each one's write set has acknowledged it.
    pub(super) fn confirm(&mut self) {
        let first_unconfirmed = EntryId::after(self.last_add_confirmed);
        let end = self.written_end(first_unconfirmed);
        assert!(end <= self.sent_end(), "an entry would be confirmed before it was sent");
        if end <= first_unconfirmed {
            return;
        }
        let Some(last) = end.previous() else { return };

        while self.pending.front().is_some_and(|run| run.last() < last) {
            self.pending.pop_front();
        }
        let run = self.pending.front().expect("the confirmed entry was pending");
        let last_part = run.parts().find(|part| part.header().entry == last);
        self.confirmed_length = last_part.expect("the run has the entry").header().length;
        if run.last() == last {
            self.pending.pop_front();
        }

        self.places.iter_mut().for_each(|place| place.unconfirmed.forget_before(end.get()));
        self.last_add_confirmed = Some(last);
        self.overdue = false;
        self.actions.push_back(WriterAction::Confirm(last));
    }

    /// Returns the first entry from `first` on that is not written.
    fn written_end(&self, first: EntryId) -> EntryId {
        let mut next = first.get();
        // A bookie that lacks one entry may have later ones. These count once other bookies have confirmed that one.
        while next < self.sent_end().get() {
            let missing: ByPlace<u64> =
                self.places.iter().map(|place| place.unconfirmed.first_missing(next)).collect();
            match self.metadata.replication.written_end(next, &missing) {
                end if end > next => next = end,
                _ => break,
            }
        }
        EntryId::new(next)
    }

    /// Returns the entry after the last one that was sent.
    fn sent_end(&self) -> EntryId {
        let last_run = self.pending.get(self.pending.len().wrapping_sub(1));
        let pending_end = last_run.map(|run| run.last().next());
        self.held_from.or(pending_end).unwrap_or_else(|| EntryId::after(self.last_add_confirmed))
    }
}
