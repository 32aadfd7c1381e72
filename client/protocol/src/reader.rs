//! The reader: reads a range of confirmed entries and delivers them in order.

use std::collections::VecDeque;
use std::mem;
use std::ops::{Range, RangeInclusive};

use crate::lost::LostEntries;
use crate::writer::list;
use crate::{BookieId, EntryId, LedgerMetadata, LedgerState, Refusal, RunSlice};

/// The most bytes that the reader holds before it can deliver them. It also requests about as many
/// bytes at a time.
const WINDOW_BYTES_MAX: usize = 8 << 20;
/// The most entries that are requested and not delivered.
const WINDOW_ENTRIES_MAX: usize = 32_768;
/// Until the first entry arrives, the entries of a closed ledger are assumed to have its average size, and at
/// least this one.
const CLOSED_ENTRY_BYTES_MIN: usize = 64 << 10;
/// The same for a ledger of unknown length. A guess that is too low fills every queue between the bookies and the
/// user; one that is too high costs a round trip.
const OPEN_ENTRY_BYTES_GUESS: usize = 1 << 20;
/// About this many bytes of consecutive entries are requested from one bookie, which reads them
/// from its disk at once, before another bookie takes its turn.
const BOOKIE_RUN_BYTES: usize = 512 << 10;
/// The most consecutive entries that are requested from one bookie, so that several bookies work at
/// the same time.
const BOOKIE_RUN_ENTRIES_MAX: usize = 4096;
/// The size of an entry limits the window until at least this many further entries have arrived.
const SIZE_MEMORY_ENTRIES: usize = 1024;

/// Reads a range of confirmed entries.
///
/// Pass events to the `on_*` methods, and drain [`next_action`](Self::next_action) after each call.
///
/// Each entry is requested from one bookie of its write set. If that bookie refuses, the next one is tried.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Reader {
    metadata: LedgerMetadata,
    /// The last entry to read.
    last: EntryId,
    /// The next entry to deliver.
    lowest: EntryId,
    /// The requested entries, beginning with the lowest.
    window: VecDeque<Slot>,
    /// The unresponsive bookies, ordered by their latest failure. They are tried in this order, and only after
    /// all others have refused.
    unresponsive: Vec<BookieId>,
    /// The bookies that are tried first, unless they are unresponsive.
    near: Vec<BookieId>,
    sizes: RecentSizes,
    /// The bytes of all entries that arrived and are not delivered yet.
    held_bytes: usize,
    /// The limit of the held bytes, and of the requested ones.
    window_bytes: usize,
    /// The place whose replica is read, and the entries that it does without.
    replica: Option<(usize, LostEntries)>,
    ended: bool,
    actions: VecDeque<ReaderAction>,
}

/// Which bookies a [`Reader`] prefers, and how far it reads ahead.
#[derive(Clone, Debug, Default)]
pub struct Preferences {
    /// The bookies to try last.
    pub unresponsive: Vec<BookieId>,
    /// The bookies to try first: those in the client's rack.
    pub near: Vec<BookieId>,
    /// About how many bytes are requested and held. The default is 8 MiB.
    pub window_bytes: Option<usize>,
    /// Restricts the read to the replica at this place: its share of the entries that are not lost.
    pub place: Option<usize>,
}

/// The state of a requested entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Slot {
    /// The bookie.
    Requested { bookie: BookieId, refusals: Vec<(BookieId, Refusal)> },
    /// The entry, and those that have arrived with it.
    Received(RunSlice),
    /// All bookies of the write set have refused.
    Unreadable(Vec<(BookieId, Refusal)>),
    /// The entry is delivered with an earlier one, or does not belong to the replica that is read.
    Skipped,
}

impl Slot {
    const fn is_requested(&self) -> bool {
        matches!(self, Self::Requested { .. })
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Received(copy) => copy.encoded_bytes(),
            Self::Requested { .. } | Self::Unreadable(_) | Self::Skipped => 0,
        }
    }
}

/// The size of the largest among the latest entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct RecentSizes {
    /// The largest size in the previous period.
    previous: Option<usize>,
    current: Option<usize>,
    /// The number of entries in the current period.
    count: usize,
}

impl RecentSizes {
    fn note(&mut self, entries: &RunSlice) {
        if self.count >= SIZE_MEMORY_ENTRIES {
            *self = Self { previous: self.current, ..Self::default() };
        }
        self.current = self.current.max(Some(entries.encoded_bytes().div_ceil(entries.count())));
        self.count += entries.count();
    }

    fn largest(&self) -> Option<usize> {
        self.previous.max(self.current)
    }
}

/// An action that the reader's caller must execute.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum ReaderAction {
    /// Read entries from a bookie, and call [`Reader::on_copy`], [`Reader::on_refused`] or
    /// [`Reader::on_unresponsive`] for all of them.
    Read {
        /// The bookie.
        bookie: BookieId,
        /// The entries.
        entries: Range<EntryId>,
    },
    /// Deliver entries to the user.
    Deliver(RunSlice),
    /// All entries are delivered. This is the last action.
    Done,
    /// An entry cannot be read. This is the last action.
    Fail(UnreadableEntry),
}

/// An entry that no bookie of its write set could return.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
#[error("entry {entry} cannot be read: {}", list(refusals))]
pub struct UnreadableEntry {
    /// The entry's id.
    pub entry: EntryId,
    /// The refusal of each bookie.
    pub refusals: Vec<(BookieId, Refusal)>,
}

impl Reader {
    /// Starts reading a range of entries, all of which must be confirmed. Bookies in `unresponsive` are tried
    /// last.
    pub fn new(
        metadata: LedgerMetadata,
        entries: RangeInclusive<EntryId>,
        unresponsive: Vec<BookieId>,
    ) -> Self {
        Self::with(metadata, entries, Preferences { unresponsive, ..Preferences::default() })
    }

    /// Like [`new`](Self::new), with further preferences.
    pub fn with(
        metadata: LedgerMetadata,
        entries: RangeInclusive<EntryId>,
        Preferences { unresponsive, near, window_bytes, place }: Preferences,
    ) -> Self {
        let mut reader = Self {
            replica: place.map(|place| (place, metadata.lost_entries())),
            metadata,
            last: *entries.end(),
            lowest: *entries.start(),
            window: VecDeque::new(),
            unresponsive,
            near,
            sizes: RecentSizes::default(),
            held_bytes: 0,
            window_bytes: window_bytes.unwrap_or(WINDOW_BYTES_MAX),
            ended: false,
            actions: VecDeque::new(),
        };
        reader.advance();
        reader
    }

    /// Handles entries that were read from any bookie and verified.
    pub fn on_copy(&mut self, entries: RunSlice) {
        let mut rest = Some(entries);
        while let Some(entries) = rest {
            // The entries are taken in parts, because some may have arrived before, or are not requested anymore.
            let is_requested =
                |id| self.index_of(id).is_some_and(|it| self.window[it].is_requested());
            let is_wanted = is_requested(entries.ids().start);
            let other = EntryId::each(entries.ids()).find(|id| is_requested(*id) != is_wanted);
            let end = other.unwrap_or_else(|| entries.ids().end);
            let part;
            (part, rest) = entries.split_at(end);
            if let Some(index) = self.index_of(part.ids().start).filter(|_| is_wanted) {
                self.receive(index, part);
                self.advance();
            }
        }
    }

    /// Handles a bookie's refusal to return an entry.
    pub fn on_refused(&mut self, bookie: BookieId, entry: EntryId, refusal: Refusal) {
        if let Some(index) = self.index_of(entry)
            && let Slot::Requested { bookie: requested, refusals } = &mut self.window[index]
            && *requested == bookie
        {
            let mut refusals = mem::take(refusals);
            refusals.push((bookie, refusal));
            self.window[index] = self.request(entry..entry.next(), refusals);
            self.advance();
        }
    }

    /// Handles a connection failure or timeout. From now on the bookie is tried last, even after bookies that
    /// failed earlier and may be back.
    pub fn on_unresponsive(&mut self, bookie: BookieId, entry: EntryId, why: &str) {
        self.unresponsive.retain(|other| *other != bookie);
        self.unresponsive.push(bookie);
        self.on_refused(bookie, entry, Refusal::Unknown(why.to_owned()));
    }

    /// Signals that all outstanding requests were cancelled. The missing entries are requested again, with a
    /// window based on the entry sizes seen so far.
    pub fn on_requests_cancelled(&mut self) {
        if let Some(first) = self.window.iter().position(Slot::is_requested) {
            self.actions.retain(|action| !matches!(action, ReaderAction::Read { .. }));
            self.drop_from(first);
            self.advance();
        }
    }

    /// Returns the next action, if there is one.
    pub fn next_action(&mut self) -> Option<ReaderAction> {
        self.actions.pop_front()
    }

    /// Returns the index of an entry in the window, if it is there.
    fn index_of(&self, entry: EntryId) -> Option<usize> {
        let index = usize::try_from(entry.get().checked_sub(self.lowest.get())?).ok()?;
        (index < self.window.len()).then_some(index)
    }

    /// Puts requested entries into the window, at the index of the first one.
    fn receive(&mut self, index: usize, entries: RunSlice) {
        self.sizes.note(&entries);
        if self.held_bytes + entries.encoded_bytes() > self.window_bytes && index > 0 {
            // The entries are larger than expected. Drop these and the following ones, and
            // request them again when there is room.
            return self.drop_from(index);
        }
        self.held_bytes += entries.encoded_bytes();
        self.window
            .range_mut(index + 1..index + entries.count())
            .for_each(|it| *it = Slot::Skipped);
        self.window[index] = Slot::Received(entries);
    }

    /// Drops all slots from an index on.
    fn drop_from(&mut self, index: usize) {
        for dropped in self.window.drain(index..) {
            self.held_bytes -= dropped.bytes();
        }
    }

    /// Delivers entries in order, and requests more as far as the limits allow.
    fn advance(&mut self) {
        self.step();
        while self.window.front() == Some(&Slot::Skipped) {
            self.step();
        }
    }

    fn step(&mut self) {
        while let Some(lowest) = self.window.pop_front_if(|slot| !slot.is_requested()) {
            self.held_bytes -= lowest.bytes();
            match lowest {
                Slot::Received(copy) => self.actions.push_back(ReaderAction::Deliver(copy)),
                Slot::Unreadable(refusals) => {
                    let unreadable = UnreadableEntry { entry: self.lowest, refusals };
                    self.actions.push_back(ReaderAction::Fail(unreadable));
                    self.window.clear();
                    self.ended = true;
                    return;
                }
                Slot::Requested { .. } | Slot::Skipped => {}
            }
            self.lowest = self.lowest.next();
        }
        let largest_bytes = self.sizes.largest().unwrap_or_else(|| self.guess_entry_bytes());
        let window_entries = (self.window_bytes / largest_bytes).clamp(1, WINDOW_ENTRIES_MAX);
        // Request many entries at a time, once a quarter of the window is free: a request for each
        // single entry would be expensive.
        if self.window.len() <= window_entries * 3 / 4 && !self.ended {
            self.fill_window(window_entries);
        }
        if self.window.is_empty() && !self.ended {
            self.ended = true;
            self.actions.push_back(ReaderAction::Done);
        }
    }

    fn fill_window(&mut self, entries: usize) {
        let [mut next, full] = [self.window.len(), entries]
            .map(|count| EntryId::new(self.lowest.get().saturating_add(count as u64)));
        let end = full.min(self.last.next());
        while next < end {
            let ids = next..self.end_of_request(next).min(end);
            let slot = match self.is_skipped(next) {
                true => Slot::Skipped,
                false => self.request(ids.clone(), Vec::new()),
            };
            next = ids.end;
            self.window.extend(EntryId::each(ids).map(|_| slot.clone()));
        }
    }

    /// Returns the end of the entries from this one on that are requested from the same bookies.
    fn end_of_request(&self, first: EntryId) -> EntryId {
        let has_holes = self.replica.as_ref().is_some_and(|(_, lost)| !lost.is_empty());
        if has_holes || self.metadata.replication.is_striped() {
            return first.next();
        }
        let turn = self.turn_entries();
        let end_of_turn = EntryId::new((first.get() - first.get() % turn).saturating_add(turn));
        self.metadata.next_fragment_after(first).map_or(end_of_turn, |next| next.min(end_of_turn))
    }

    fn is_skipped(&self, entry: EntryId) -> bool {
        self.replica.as_ref().is_some_and(|(place, lost)| {
            let mut write_set = self.metadata.replication.write_set(entry.get());
            lost.contains(entry) || !write_set.any(|due| due == *place)
        })
    }

    fn guess_entry_bytes(&self) -> usize {
        let LedgerState::Closed { last: Some(last), length } = self.metadata.state else {
            return OPEN_ENTRY_BYTES_GUESS;
        };
        let average = usize::try_from(length / last.next().get()).unwrap_or(usize::MAX);
        average.max(CLOSED_ENTRY_BYTES_MIN)
    }

    /// Requests entries from the next bookie of their write set.
    fn request(&mut self, ids: Range<EntryId>, refusals: Vec<(BookieId, Refusal)>) -> Slot {
        let entry = ids.start;
        let ensemble = &self.metadata.fragment_of(entry).ensemble;
        let preferred = self.preferred_place(entry);
        let wrapped = |place: usize| if place < preferred { ensemble.len() } else { 0 };
        let distance = |place: usize| place + wrapped(place) - preferred;
        let write_set = self.metadata.replication.write_set(entry.get());
        let write_set = write_set.map(|place| (distance(place), ensemble[place]));
        let untried = write_set.filter(|(_, b)| refusals.iter().all(|(tried, _)| tried != b));
        let noted = |bookie| self.unresponsive.iter().position(|other| *other == bookie);
        let next = untried.min_by_key(|(distance, bookie)| {
            (noted(*bookie), !self.near.contains(bookie), *distance)
        });
        match next.map(|(_, bookie)| bookie) {
            Some(bookie) => {
                self.actions.push_back(ReaderAction::Read { bookie, entries: ids });
                Slot::Requested { bookie, refusals }
            }
            None => Slot::Unreadable(refusals),
        }
    }

    /// Returns the place that should return an entry, if it is in the entry's write set; otherwise
    /// the next place takes its turn. The places take turns to spread the load.
    fn preferred_place(&self, entry: EntryId) -> usize {
        let turn = entry.get() / self.turn_entries();
        // The remainder is below the ensemble's size, so it fits.
        usize::try_from(turn % self.metadata.replication.ensemble() as u64).unwrap_or(0)
    }

    /// Returns how many consecutive entries are requested from one place.
    fn turn_entries(&self) -> u64 {
        let entries = self.sizes.largest().map_or(1, |bytes| BOOKIE_RUN_BYTES / bytes);
        entries.clamp(1, BOOKIE_RUN_ENTRIES_MAX) as u64
    }
}
