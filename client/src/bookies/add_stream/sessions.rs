//! The add sessions that share one stream: their queues, and their entries that the bookie has not
//! acknowledged yet.
//!
//! Three kinds of sessions share the link equally: those that have just become ready, *busy* ones with more entries than
//! one turn takes, and the one that sends a large entry in parts. So a quiet log never waits for the queues of others.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use foldhash::fast::RandomState;
use indexmap::IndexMap;
use inkfast_protocol::EntryId;
use inkfast_protocol::messages::{OpenSession, SESSIONS_MAX, encode_session, kind};
use inkfast_protocol::prefetch::{Footprint, LOOKAHEAD};
use inkfast_wire::{FRAME_HEADER_BYTES, FrameBatch};
use prost::Message;
use tokio::time::{Duration, Instant};

use super::lag::SessionLag;
use super::unacknowledged::Unacknowledged;
use super::{AddSession, OnAddEvent};
use crate::bookies::backlog::Backlog;
use crate::bookies::ready_list::ReadyList;
use crate::bookies::send_queue::{Part, ReplicaQueue, Rest, SendBatch, TurnLimits};

/// The most sessions that one stream has.
pub(super) const STREAM_SESSIONS_MAX: usize = if cfg!(test) { 3 } else { SESSIONS_MAX };
/// After this many entries without an acknowledgement between them, more are probably about to follow.
const BURST_FROM: u64 = 4;
/// The bytes of the frames around the entries of a session: its number, and the last add confirmed.
const FRAMING_BYTES: usize = 2 * FRAME_HEADER_BYTES + size_of::<u32>() + size_of::<u64>();

/// The sessions of one stream, by number.
#[derive(Default)]
pub(super) struct Sessions {
    active: IndexMap<u32, ActiveSession, RandomState>,
    /// The requests of sessions that the bookie does not know yet.
    unopened: BTreeMap<u32, OpenSession>,
    /// Sessions that have ended, which the bookie does not know yet.
    ended: Vec<u32>,
    next_number: u32,
    /// How many entries were sent since the last acknowledgement.
    sent_in_a_row: u64,
    /// The session of the last entries that were sent. Entries that follow belong to it too.
    current: Option<u32>,
    /// The sessions that were taken from the ready list, and wait for their turn.
    turns: VecDeque<u32>,
    /// The sessions that have had a turn, and need another.
    busy: VecDeque<u32>,
    /// The sessions whose next entry is large. Only the first sends parts, because the bookie assembles one entry at a
    /// time.
    large: VecDeque<u32>,
}

/// Whether busy sessions and large entries get a turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Bulk {
    Send,
    Hold,
}

/// The batches of the next frames.
#[derive(Default)]
struct Gathered {
    batches: Vec<(u32, SendBatch)>,
    bytes: usize,
    /// The sessions whose queues are closed and empty.
    closed: Vec<u32>,
}

pub(super) struct ActiveSession {
    pub(super) on_event: OnAddEvent,
    owner: Footprint,
    pub(super) queue: ReplicaQueue,
    pub(super) unacknowledged: Unacknowledged,
    pub(super) lag: SessionLag,
    /// The last entry that was begun in parts.
    pub(super) large_entry: Option<EntryId>,
    /// Whether the bookie has acknowledged nothing yet.
    pub(super) is_new: bool,
}

impl Sessions {
    /// Returns whether there may be another session.
    pub(super) fn has_capacity(&self) -> bool {
        // The bookie counts a session until it knows that the session has ended.
        let count = self.active.len() + self.ended.len();
        count < STREAM_SESSIONS_MAX && self.next_number < u32::MAX
    }

    /// Returns whether the next entries are likely to be followed by more.
    pub(super) const fn is_in_burst(&self) -> bool {
        self.sent_in_a_row >= BURST_FROM
    }

    /// Adds a session under the next number. The bookie is informed with the next frames.
    pub(super) fn open(
        &mut self,
        session: AddSession<'_>,
        ready: &Arc<ReadyList>,
        backlog: &Arc<Backlog>,
    ) {
        let number = self.next_number;
        self.next_number += 1;
        let AddSession { request, queue, place, on_event, owner } = session;
        self.unopened.insert(number, OpenSession { session: number, ..request });

        let mut ready_flag = ready.flag(number);
        // Mark the session as ready even without entries, so that the bookie learns at once that the ledger has a
        // writer.
        ready_flag.set();

        // The session gets its own end of the writer's queue, which sets the flag whenever entries arrive.
        let queue = queue.replica(place, ready_flag, Arc::clone(backlog));
        let session = ActiveSession {
            on_event,
            owner,
            queue,
            unacknowledged: Unacknowledged::default(),
            lag: SessionLag::default(),
            large_entry: None,
            is_new: true,
        };
        self.active.insert(number, session);
    }

    /// Removes a session. The bookie is informed with the next frames.
    pub(super) fn end(&mut self, number: u32) -> Option<ActiveSession> {
        let session = self.active.swap_remove(&number)?;
        let is_known_to_bookie = self.unopened.remove(&number).is_none();
        if is_known_to_bookie {
            self.ended.push(number);
        }
        Some(session)
    }

    /// Removes all sessions of a stream that has ended.
    pub(super) fn take_all(&mut self) -> Vec<ActiveSession> {
        mem::take(&mut self.active).into_values().collect()
    }

    /// Has every session send its writer's last add confirmed. Returns whether any has one.
    pub(super) fn announce_confirmed(&self) -> bool {
        let mut is_queued = false;
        for session in self.active.values() {
            is_queued |= session.queue.announce_confirmed();
        }
        is_queued
    }

    /// Notes that the bookie has stored a range of entries. Returns the callback to notify, and when the first
    /// of them was sent; none if the session has ended meanwhile.
    pub(super) fn acknowledge(
        &mut self,
        number: u32,
        first: EntryId,
        last: EntryId,
    ) -> Option<(OnAddEvent, Instant)> {
        let session = self.active.get_mut(&number)?;
        session.is_new = false;

        // Any acknowledgement ends a burst: see `is_in_burst`.
        self.sent_in_a_row = 0;

        // If the entries were not outstanding, their send time is unknown. It is only used for a latency metric.
        let sent_at = session.unacknowledged.remove(first, last).unwrap_or_else(Instant::now);
        Some((Arc::clone(&session.on_event), sent_at))
    }

    /// Prefetches the memory that an event of a session uses.
    pub(super) fn prefetch_owner(&self, number: u32) {
        if let Some(session) = self.active.get(&number) {
            Footprint::of_arc(&session.on_event).prefetch();
            session.owner.prefetch();
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Returns whether a busy session or a large entry waits for a turn.
    pub(super) fn has_bulk(&self) -> bool {
        !self.busy.is_empty() || !self.large.is_empty()
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut ActiveSession> {
        self.active.get_mut(&number)
    }

    pub(super) fn get(&self, number: u32) -> Option<&ActiveSession> {
        self.active.get(&number)
    }

    /// Returns the sessions that have unacknowledged entries, each with the time when the oldest was sent.
    pub(super) fn unacknowledged(&self) -> impl Iterator<Item = (u32, Instant)> {
        let sessions = self.active.iter();
        sessions.filter_map(|(number, session)| Some((*number, session.unacknowledged.oldest()?)))
    }

    /// Returns the sessions that wait for a turn. Some may have ended.
    pub(super) fn queued(&mut self, ready: &ReadyList) -> BTreeSet<u32> {
        ready.move_to(&mut self.turns);
        self.turns.iter().chain(&self.busy).chain(&self.large).copied().collect()
    }

    /// Keeps only the sessions with the least to send among those that have just become ready, up to `bytes` in all. The
    /// others become busy. Otherwise a quiet log would wait for a turn of each of 200 logs that began a burst together.
    pub(super) fn limit_ready(&mut self, bytes: usize) {
        let mut by_size = Vec::new();
        for number in &self.turns {
            if let Some(session) = self.active.get(number) {
                by_size.push((session.queue.queued_bytes(), *number));
            }
        }
        by_size.sort_unstable();

        self.turns.clear();
        let mut kept_bytes = 0;
        for (queued_bytes, number) in by_size {
            if kept_bytes < bytes {
                self.turns.push_back(number);
                kept_bytes += queued_bytes;
            } else {
                self.busy.push_back(number);
            }
        }
    }

    /// Gives the next turns to the sessions that are behind the other bookies, and first to those that have been behind
    /// for longest.
    pub(super) fn prefer(&mut self, behind_for: &BTreeMap<u32, Duration>) {
        // The sort is stable, so the other sessions keep their order.
        let rank = |number: &u32| Reverse(behind_for.get(number));
        self.busy.make_contiguous().sort_by_key(rank);
        // The large entry that is being sent stays first.
        if let [_sending, waiting @ ..] = self.large.make_contiguous() {
            waiting.sort_by_key(rank);
        }
    }

    /// Gathers the frames to send next, if any: entries, and the frames that open and close sessions.
    pub(super) fn next_frames(
        &mut self,
        ready: &ReadyList,
        limits: TurnLimits,
        bulk: Bulk,
        now: Instant,
    ) -> Vec<Bytes> {
        let Gathered { batches, closed, .. } = self.gather(ready, limits, bulk, now);
        let capacity_bytes =
            batches.iter().map(|(_, batch)| FRAMING_BYTES + batch.copied_bytes()).sum();
        let mut frames = FrameBatch::with_capacity(capacity_bytes);

        for (index, &(number, ref batch)) in batches.iter().enumerate() {
            // Prefetching brings a later batch into the CPU cache before it is copied.
            if let Some((_, later_batch)) = batches.get(index + LOOKAHEAD) {
                later_batch.prefetch();
            }

            // The bookie must learn of a session before its entries, and of all sessions in ascending order.
            open_up_to(number, &mut self.unopened, &mut frames);
            if !batch.is_empty() {
                self.select(number, &mut frames);
                batch.write_to(&mut frames);
            }
        }
        if bulk == Bulk::Send
            && let Some((number, part)) = self.take_part(limits, now)
        {
            self.select(number, &mut frames);
            part.write_to(&mut frames);
        }

        // Sessions are closed last, because one may be opened, send its entries and end in the same frames.
        for number in closed {
            self.end(number);
        }
        for number in mem::take(&mut self.ended) {
            frames.push_copy(kind::CLOSE_SESSION, &encode_session(number));
        }
        frames.take()
    }

    /// Makes a session the one to which the following entries belong.
    fn select(&mut self, number: u32, frames: &mut FrameBatch) {
        if self.current != Some(number) {
            self.current = Some(number);
            frames.push_copy(kind::SESSION, &encode_session(number));
        }
    }

    /// Takes the bytes of one turn from the sessions that have become ready, and as many from the busy ones. The
    /// remaining sessions are first in the next call.
    fn gather(
        &mut self,
        ready: &ReadyList,
        limits: TurnLimits,
        bulk: Bulk,
        now: Instant,
    ) -> Gathered {
        let mut gathered = Gathered::default();
        while gathered.bytes < limits.bytes {
            if self.turns.is_empty() {
                ready.move_to(&mut self.turns);
            }
            let Some(number) = self.turns.pop_front() else { break };
            // Prefetching brings a later session's queue into the CPU cache before its turn.
            if let Some(later_number) = self.turns.get(LOOKAHEAD)
                && let Some(later_session) = self.active.get(later_number)
            {
                later_session.queue.prefetch();
            }
            self.take_batch(number, limits, now, &mut gathered);
        }
        if bulk == Bulk::Hold {
            return gathered;
        }

        let total_bytes = gathered.bytes + limits.bytes;
        while gathered.bytes < total_bytes
            && let Some(number) = self.busy.pop_front()
        {
            self.take_batch(number, limits, now, &mut gathered);
        }
        gathered
    }

    /// Takes a batch from a session, notes its entries as sent, and schedules the session's next turn.
    fn take_batch(
        &mut self,
        number: u32,
        limits: TurnLimits,
        now: Instant,
        gathered: &mut Gathered,
    ) {
        // The session may have ended since it became ready.
        let Some(session) = self.active.get_mut(&number) else { return };
        let Some(batch) = session.queue.take(limits) else {
            gathered.closed.push(number);
            return;
        };

        for run in batch.runs() {
            session.unacknowledged.push(run.first(), run.last(), now);
            self.sent_in_a_row += u64::from(run.count());
        }
        match batch.rest {
            Rest::Nothing => {}
            Rest::More => self.busy.push_back(number),
            Rest::LargeEntry => self.large.push_back(number),
        }
        gathered.bytes += batch.bytes();
        gathered.batches.push((number, batch));
    }

    /// Takes the next part of the first large entry, and returns it with its session.
    fn take_part(&mut self, limits: TurnLimits, now: Instant) -> Option<(u32, Part)> {
        let number = self.large.pop_front()?;
        let session = self.active.get_mut(&number)?;
        let Some(part) = session.queue.take_part(limits.bytes, now) else {
            // The queue has ended, which the session learns in its next turn.
            self.busy.push_back(number);
            return None;
        };

        session.large_entry = Some(part.entry.first());
        if part.is_last() {
            session.unacknowledged.push(part.entry.first(), part.entry.last(), now);
            self.busy.push_back(number);
        } else {
            self.large.push_front(number);
        }
        Some((number, part))
    }
}

/// Opens all sessions up to one at the bookie. Numbers must be opened in ascending order, but the
/// session with the lowest number is not always the first that is ready.
fn open_up_to(number: u32, unopened: &mut BTreeMap<u32, OpenSession>, frames: &mut FrameBatch) {
    while let Some(first) = unopened.first_entry()
        && *first.key() <= number
    {
        frames.push(kind::OPEN_SESSION, &first.remove().encode_to_vec().into());
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{Entry, EntryHeader, LedgerId};
    use inkfast_wire::Frame;

    use super::*;
    use crate::bookies::send_queue::SendQueue;

    struct Stream {
        sessions: Sessions,
        ready: Arc<ReadyList>,
    }

    impl Stream {
        fn new() -> Self {
            Self { sessions: Sessions::default(), ready: Arc::default() }
        }

        /// Opens a session, and returns the queue of its entries.
        fn open(&mut self) -> SendQueue {
            let queue = SendQueue::single();
            let session = AddSession::single(OpenSession::default(), &queue, Arc::new(|_| ()));
            let backlog = Arc::new(Backlog::new(&Arc::default()));
            self.sessions.open(session, &self.ready, &backlog);
            queue
        }

        fn next_frames(&mut self) -> Bytes {
            let limits = TurnLimits { bytes: 1 << 10, whole_entry_bytes: 1 << 10 };
            self.sessions
                .next_frames(&self.ready, limits, Bulk::Send, Instant::now())
                .concat()
                .into()
        }
    }

    fn entry() -> Entry {
        let header = EntryHeader {
            ledger: LedgerId::new(7).unwrap(),
            entry: EntryId::new(0),
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        Entry::encode(header, b"x")
    }

    fn push(queue: &SendQueue) {
        queue.push_copy(entry());
    }

    fn open_frame(session: u32) -> Bytes {
        let request = OpenSession { session, ..OpenSession::default() };
        Frame::message(kind::OPEN_SESSION, &request).encode()
    }

    /// The frames that send the entry of a session.
    fn entry_frames(session: u32) -> Bytes {
        let body = Bytes::copy_from_slice(&encode_session(session));
        let session = Frame { kind: kind::SESSION, body };
        let entry = Frame { kind: kind::ENTRY, body: entry().encoded() };
        [session.encode(), entry.encode()].concat().into()
    }

    #[test]
    fn sessions_are_opened_in_order_before_they_have_entries() {
        let mut stream = Stream::new();
        let [_first, second, third] = [(); 3].map(|()| stream.open());
        push(&second);
        let expected = [open_frame(0), open_frame(1), entry_frames(1), open_frame(2)].concat();
        assert_eq!(stream.next_frames(), expected);
        push(&third);
        assert_eq!(stream.next_frames(), entry_frames(2));
    }

    #[test]
    fn a_burst_lasts_until_an_acknowledgement() {
        let mut stream = Stream::new();
        for _ in 0..BURST_FROM {
            assert!(!stream.sessions.is_in_burst());
            push(&stream.open());
            stream.next_frames();
        }
        let _open = stream.open();
        assert!(stream.sessions.is_in_burst());
        let number = stream.sessions.next_number - 1;
        stream.sessions.acknowledge(number, EntryId::FIRST, EntryId::FIRST);
        assert!(!stream.sessions.is_in_burst());
    }

    #[test]
    fn a_session_whose_queue_is_closed_at_once_is_opened_for_its_entries() {
        let mut stream = Stream::new();
        push(&stream.open());
        let close = Frame { kind: kind::CLOSE_SESSION, body: encode_session(0).to_vec().into() };
        assert_eq!(stream.next_frames(), [open_frame(0), entry_frames(0), close.encode()].concat());
    }

    #[test]
    fn a_full_stream_has_capacity_once_the_bookie_knows_that_a_session_has_ended() {
        let mut stream = Stream::new();
        let mut queues: Vec<_> = (0..STREAM_SESSIONS_MAX).map(|_| stream.open()).collect();
        assert!(!stream.sessions.has_capacity());
        push(&queues[0]);
        stream.next_frames();
        drop(queues.remove(0));
        assert!(!stream.sessions.has_capacity());
        stream.next_frames();
        assert!(stream.sessions.has_capacity());
    }
}
