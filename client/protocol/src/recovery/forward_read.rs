//! The second phase of a recovery: reads forward from the last add confirmed, writes the entries back, and
//! stops at the first entry that was certainly never written.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use super::write_back::WriteBacks;
use super::{LedgerEnd, RecoveryAction, RecoveryError, Round, refusals_of};
use crate::{Entry, EntryId, Fragment, LedgerMetadata, Places, Refusal, Replication};

/// How many entries are read or written back at the same time at first.
const WINDOW_FIRST: usize = 32;
/// The largest window, for small entries.
const WINDOW_MAX: usize = 1024;
/// The smallest window, for large entries: one is read while the one before it is written back.
const WINDOW_MIN: usize = 2;
/// The most bytes in a window of more than [`WINDOW_MIN`] entries, if each of them is as large as the
/// largest so far. Bookies run recoveries too, within their memory limit.
const WINDOW_BYTES: usize = 8 << 20;
/// A window that has grown is refilled once one of this many parts is free. Each request costs a bookie a disk
/// read, so small entries that are requested one by one advance at the disk's latency.
const WINDOW_PARTS: usize = 4;

/// Reads always from the ensemble that the metadata named when the round began, even if its bookies
/// are replaced for write-backs.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ForwardRead {
    replication: Replication,
    round: Round,
    fragment: Fragment,
    /// The last add confirmed when the reading began. Entries up to it need no write-back. It never changes, because the
    /// write-backs must be consecutive: a bookie that replaces another one gets no other entries.
    fenced_at: Option<EntryId>,
    /// The highest entry that is known to be confirmed. The ledger does not end before it.
    confirmed: Option<EntryId>,
    /// The places whose last add confirmed the close waits for.
    pub(super) awaited: Places,
    /// The last entry that was found.
    last: Option<EntryId>,
    /// The ledger's length in payload bytes up to `last`.
    length: u64,
    /// The first entry that was certainly never written.
    end: Option<EntryId>,
    /// The entries above `last` that are being read.
    pending: BTreeMap<EntryId, Responses>,
    /// Whether a read was refused for a temporary reason. Until then, no entry waits for a retry.
    was_refused: bool,
    /// How many entries were found.
    found_count: usize,
    /// The size of the largest entry so far.
    largest_bytes: usize,
    pub(super) write_backs: WriteBacks,
}

/// The responses for one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Responses {
    copy: Option<Entry>,
    /// The latest refusal of each place.
    refused: BTreeMap<usize, Refusal>,
    /// The places to ask at the next retry.
    places_to_ask: Places,
}

impl ForwardRead {
    /// Starts after the highest last add confirmed that a fenced bookie knows.
    ///
    /// All entries before the last fragment are confirmed in any case, because the fragment was
    /// added after them.
    pub(super) fn new(
        round: Round,
        metadata: &LedgerMetadata,
        last_add_confirmed: Option<EntryId>,
    ) -> Self {
        let replication = metadata.replication;
        let fragment = metadata.last_fragment().clone();
        // `None` means "no entry", and is less than any `Some`.
        let confirmed = last_add_confirmed.max(fragment.first.previous());
        let mut forward_read = Self {
            replication,
            round,
            fenced_at: confirmed,
            confirmed,
            awaited: Places::default(),
            last: fragment.first.previous(),
            length: fragment.length_before,
            end: None,
            pending: BTreeMap::new(),
            was_refused: false,
            found_count: 0,
            // `window` divides by this size, so it must not be 0.
            largest_bytes: 1,
            write_backs: WriteBacks::new(round, replication, fragment.ensemble.clone()),
            fragment,
        };

        // The last confirmed entry is read as well: its header has the ledger's length.
        // Reading starts after `last`. If the fragment starts at 10 and entry 14 is confirmed, `last` becomes 13.
        if forward_read.confirmed > forward_read.last {
            forward_read.last = forward_read.confirmed.and_then(EntryId::previous);
        }
        forward_read
    }

    /// Notes that an entry is confirmed. If the ledger seemed to end before it, the reading continues.
    pub(super) fn note_confirmed(&mut self, confirmed: Option<EntryId>) {
        self.confirmed = self.confirmed.max(confirmed);
        if self.end <= self.confirmed {
            self.end = None;
        }
    }

    pub(super) fn on_copy(&mut self, entry: Entry) {
        self.note_confirmed(entry.header().last_add_confirmed);
        self.largest_bytes = self.largest_bytes.max(entry.encoded_bytes());
        if let Some(responses) = self.pending.get_mut(&entry.id()) {
            responses.copy = Some(entry);
        }
    }

    pub(super) fn on_refused(&mut self, place: usize, entry: EntryId, refusal: Refusal) {
        if let Some(responses) = self.pending.get_mut(&entry) {
            if refusal.is_temporary() {
                responses.places_to_ask.insert(place);
                self.was_refused = true;
            }
            responses.refused.insert(place, refusal);
        }
    }

    /// Makes as much progress as the responses allow. Returns the ledger's end once it is known, all entries
    /// before it are written, and no bookie is awaited.
    pub(super) fn advance(
        &mut self,
        actions: &mut VecDeque<RecoveryAction>,
    ) -> Result<Option<LedgerEnd>, RecoveryError> {
        while self.end.is_none() && self.decide_next(actions)? {}
        self.write_backs.advance(actions);

        if self.end.is_some() {
            if self.write_backs.unwritten_count() > 0 || self.awaited != Places::default() {
                return Ok(None);
            }
            assert!(self.last >= self.confirmed, "a confirmed entry would be cut off");
            let changes = self.write_backs.changes();
            let incomplete = self.write_backs.incomplete_bookies();
            return Ok(Some(LedgerEnd {
                last: self.last,
                length: self.length,
                changes,
                incomplete,
            }));
        }

        // The end is not known yet, so reading continues. The window limits how many entries are being read or written
        // back at a time.
        let window = self.window();
        // If large entries have shrunk the window, drop the reads beyond it. They are repeated later.
        while self.pending.len() > window {
            self.pending.pop_last();
        }
        let free_slots =
            window.saturating_sub(self.pending.len() + self.write_backs.unwritten_count());
        // A large window is refilled in batches: see `WINDOW_PARTS`.
        if window > WINDOW_FIRST && free_slots < window / WINDOW_PARTS {
            return Ok(None);
        }

        for _ in 0..free_slots {
            let last_requested =
                self.pending.last_key_value().map(|(entry, _)| *entry).or(self.last);
            let entry = EntryId::after(last_requested);
            let places_to_ask = self.replication.write_set(entry.get()).collect();
            self.pending.insert(entry, Responses { places_to_ask, ..Responses::default() });
            self.ask(entry, actions);
        }
        Ok(None)
    }

    /// Returns how many entries are read or written back at the same time: more and more, because
    /// most ledgers have few entries after the last add confirmed.
    fn window(&self) -> usize {
        let fitting = WINDOW_BYTES / self.largest_bytes;
        self.found_count.max(WINDOW_FIRST).min(fitting).clamp(WINDOW_MIN, WINDOW_MAX)
    }

    /// Returns whether progress depends on a retry.
    pub(super) fn needs_retry(&self) -> bool {
        self.write_backs.is_stuck() || (self.was_refused && self.unread().next().is_some())
    }

    /// Retries the bookies that have not responded conclusively.
    pub(super) fn retry(&mut self, actions: &mut VecDeque<RecoveryAction>) {
        for entry in self.unread().collect::<Vec<_>>() {
            self.ask(entry, actions);
        }
        self.write_backs.retry();
    }

    /// Returns an error that lists the bookies whose responses are missing. It blames the write-backs if they are
    /// stuck, or if no read is pending. Otherwise it blames the read of the next entry.
    pub(super) fn missing(&self) -> RecoveryError {
        let next_entry = EntryId::after(self.last);
        let is_reading = self.end.is_none() && self.pending.contains_key(&next_entry);
        if let Some(write_back_error) = self.write_backs.missing()
            && (!is_reading || self.write_backs.is_stuck())
        {
            return write_back_error;
        }
        self.undecided(next_entry)
    }

    /// Returns the entries that have not been found and have places to retry.
    fn unread(&self) -> impl Iterator<Item = EntryId> {
        self.pending.iter().filter_map(|(entry, responses)| {
            let is_wanted = self.end.is_none() && responses.copy.is_none();
            let can_retry = responses.places_to_ask != Places::default();
            if is_wanted && can_retry { Some(*entry) } else { None }
        })
    }

    /// Requests an entry from its `places_to_ask`, and clears them.
    fn ask(&mut self, entry: EntryId, actions: &mut VecDeque<RecoveryAction>) {
        let Some(responses) = self.pending.get_mut(&entry) else { return };
        let round = self.round;
        let places_to_ask = mem::take(&mut responses.places_to_ask);
        let places =
            self.replication.write_set(entry.get()).filter(|place| places_to_ask.contains(*place));

        actions.extend(places.map(|place| {
            let bookie = self.fragment.ensemble[place];
            RecoveryAction::Read { round, place, bookie, entry }
        }));
    }

    /// Decides whether the entry after the last one exists. Returns false if more responses are needed.
    ///
    /// If the entry exists, it becomes `last`. If it was never written, it becomes `end`. Fails if all of its bookies
    /// have refused permanently, and the refusals do not prove that it was never written.
    fn decide_next(
        &mut self,
        actions: &mut VecDeque<RecoveryAction>,
    ) -> Result<bool, RecoveryError> {
        let next = EntryId::after(self.last);
        let Some(responses) = self.pending.get_mut(&next) else { return Ok(false) };

        if let Some(entry) = responses.copy.take() {
            self.pending.remove(&next);
            self.last = Some(next);
            self.found_count += 1;
            let length_before = mem::replace(&mut self.length, entry.header().length);
            // A confirmed entry has already reached an ack quorum, and needs no write-back.
            if Some(next) > self.fenced_at {
                self.write_backs.add(entry, length_before, actions);
            }
            return Ok(true);
        }

        let absent_at = absent_places(&responses.refused);
        // A confirmed entry was written, even if no bookie has it any more.
        if self.replication.is_unwritten(next.get(), absent_at) && Some(next) > self.confirmed {
            self.end = Some(next);
            return Ok(true);
        }

        let may_respond =
            |place: usize| responses.refused.get(&place).is_none_or(Refusal::is_temporary);
        if self.replication.write_set(next.get()).any(may_respond) {
            return Ok(false);
        }
        Err(self.undecided(next))
    }

    /// Returns the error for an entry that no bookie has returned: unreadable if it is confirmed, and otherwise
    /// undecided.
    fn undecided(&self, entry: EntryId) -> RecoveryError {
        let refusals_by_place = self.pending.get(&entry).map(|responses| &responses.refused);
        let refusals_by_place = refusals_by_place.cloned().unwrap_or_default();
        let write_set = self.replication.write_set(entry.get());
        let refusals = refusals_of(&self.fragment.ensemble, write_set, &refusals_by_place);

        let is_confirmed = Some(entry) <= self.confirmed;
        if is_confirmed {
            return RecoveryError::Unreadable { entry, refusals };
        }
        let needed =
            self.replication.absences_needed(entry.get(), absent_places(&refusals_by_place));
        RecoveryError::Undecided { entry, needed, refusals }
    }
}

/// Returns the places that never stored the entry.
fn absent_places(refused: &BTreeMap<usize, Refusal>) -> Places {
    let absent = refused.iter().filter(|(_, refusal)| **refusal == Refusal::Absent);
    absent.map(|(place, _)| *place).collect()
}

#[cfg(test)]
mod tests {
    use super::super::write_back::tests::{entry, largest};
    use super::*;
    use crate::Tenure;

    /// Has entries of this size found and written back until as many were. Returns how many were
    /// read at the same time in the end.
    fn find(forward_read: &mut ForwardRead, count: usize, payload: &[u8]) -> usize {
        let end = forward_read.found_count + count;
        loop {
            forward_read.advance(&mut VecDeque::new()).unwrap();
            let reading: Vec<_> = forward_read.pending.keys().copied().collect();
            if forward_read.found_count >= end {
                return reading.len();
            }
            for id in &reading {
                forward_read.on_copy(entry(usize::try_from(id.get()).unwrap(), payload));
            }
            forward_read.advance(&mut VecDeque::new()).unwrap();
            let written = reading[0]..=reading[reading.len() - 1];
            forward_read.write_backs.on_written(0, Tenure::default(), &written);
        }
    }

    #[test]
    fn entries_are_requested_in_batches_even_if_they_are_acknowledged_one_by_one() {
        let mut forward_read = ForwardRead::new(Round(1), &largest(), None);
        assert_eq!(find(&mut forward_read, 10_000, b"small"), WINDOW_MAX);
        let mut requests = 0;
        for id in forward_read.pending.keys().copied().collect::<Vec<_>>() {
            forward_read.on_copy(entry(usize::try_from(id.get()).unwrap(), b"small"));
            forward_read.advance(&mut VecDeque::new()).unwrap();
            forward_read.write_backs.on_written(0, Tenure::default(), &(id..=id));
            let mut actions = VecDeque::new();
            forward_read.advance(&mut actions).unwrap();
            requests += usize::from(!actions.is_empty());
        }
        assert_eq!(requests, WINDOW_PARTS);
    }

    #[test]
    fn the_window_grows_with_what_was_found_and_shrinks_with_large_entries() {
        let mut forward_read = ForwardRead::new(Round(1), &largest(), None);
        assert_eq!(find(&mut forward_read, 0, b""), WINDOW_FIRST);
        assert_eq!(find(&mut forward_read, 100, b"small"), 128);
        assert_eq!(find(&mut forward_read, 10_000, b"small"), WINDOW_MAX);
        assert_eq!(find(&mut forward_read, 1, &[0; 1 << 17]), 63);
        assert_eq!(find(&mut forward_read, 1, &[0; 1 << 20]), 7);
        assert_eq!(find(&mut forward_read, 1, &vec![0; 16 << 20]), WINDOW_MIN);
    }

    #[test]
    fn large_entries_of_the_first_window_are_dropped_as_they_arrive() {
        let mut forward_read = ForwardRead::new(Round(1), &largest(), None);
        forward_read.advance(&mut VecDeque::new()).unwrap();
        for id in (0..WINDOW_FIRST).rev() {
            forward_read.on_copy(entry(id, &[0; 1 << 20]));
            forward_read.advance(&mut VecDeque::new()).unwrap();
            let read = forward_read.pending.values().filter(|it| it.copy.is_some()).count();
            let held = read + forward_read.write_backs.unwritten_count();
            assert!(held << 20 <= WINDOW_BYTES, "{held} entries are in memory");
        }
    }
}
