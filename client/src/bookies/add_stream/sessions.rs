//! The add sessions that share one stream: their queues, and their entries that the bookie has not
//! acknowledged yet.

use std::collections::{BTreeMap, VecDeque};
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
use tokio::time::Instant;

use super::unacknowledged::Unacknowledged;
use super::{AddSession, OnAddEvent};
use crate::bookies::backlog::Backlog;
use crate::bookies::ready_list::ReadyList;
use crate::bookies::send_queue::{ReplicaQueue, SendBatch};

/// The most sessions that one stream has.
pub(super) const STREAM_SESSIONS_MAX: usize = if cfg!(test) { 3 } else { SESSIONS_MAX };
/// Sessions that are ready wait for the next turn once this many bytes of entries are gathered.
const GATHERED_BYTES: usize = 256 << 10;
/// After this many entries without an acknowledgement between them, more are probably about to follow.
const BURST_FROM: u64 = 4;
/// The bytes of the frames around the entries of a session: its number, and the last add confirmed.
const TURN_BYTES: usize = 2 * FRAME_HEADER_BYTES + size_of::<u32>() + size_of::<u64>();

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
}

pub(super) struct ActiveSession {
    pub(super) on_event: OnAddEvent,
    owner: Footprint,
    queue: ReplicaQueue,
    unacknowledged: Unacknowledged,
    /// Whether the bookie has acknowledged nothing yet.
    is_new: bool,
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

    /// Returns the sessions that wait for the bookie, each with the time since when it does, and whether it is new.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (u32, Instant, bool)> {
        self.active.iter().filter_map(|(number, session)| {
            Some((*number, session.unacknowledged.oldest()?, session.is_new))
        })
    }

    /// Gathers the frames to send next, if any: the entries of the ready sessions, and the frames that open and close
    /// sessions.
    pub(super) fn next_frames(&mut self, ready: &ReadyList) -> Vec<Bytes> {
        let (batches, closed_sessions) = self.take_batches(ready);
        let capacity_bytes =
            batches.iter().map(|(_, batch)| TURN_BYTES + batch.copied_bytes()).sum();
        let mut frames = FrameBatch::with_capacity(capacity_bytes);

        for (index, &(number, ref batch)) in batches.iter().enumerate() {
            // Prefetching brings a later batch into the CPU cache before it is copied.
            if let Some((_, later_batch)) = batches.get(index + LOOKAHEAD) {
                later_batch.prefetch();
            }

            // The bookie must learn of a session before its entries, and of all sessions in ascending order.
            open_up_to(number, &mut self.unopened, &mut frames);
            // A `SESSION` frame applies to all entries that follow, so it is sent only when the session changes.
            if !batch.is_empty() && self.current != Some(number) {
                self.current = Some(number);
                frames.push_copy(kind::SESSION, &encode_session(number));
            }
            batch.write_to(&mut frames);
        }

        // Sessions are closed last, because one may be opened, send its entries and end in the same frames.
        for number in closed_sessions {
            self.end(number);
        }
        for number in mem::take(&mut self.ended) {
            frames.push_copy(kind::CLOSE_SESSION, &encode_session(number));
        }
        frames.take()
    }

    /// Takes a batch from each session that is ready, and notes its entries as sent. Also returns the sessions
    /// whose queues are closed and empty.
    ///
    /// Stops once `GATHERED_BYTES` are gathered. The remaining sessions stay in `turns`, and are first in the next
    /// call.
    fn take_batches(&mut self, ready: &ReadyList) -> (Vec<(u32, SendBatch)>, Vec<u32>) {
        let mut batches = Vec::new();
        let mut closed = Vec::new();
        let mut gathered_bytes = 0;
        let now = Instant::now();
        while gathered_bytes < GATHERED_BYTES {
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

            // The session may have ended since it became ready.
            let Some(session) = self.active.get_mut(&number) else { continue };
            let Some(batch) = session.queue.take() else {
                closed.push(number);
                continue;
            };

            for run in batch.runs() {
                session.unacknowledged.push(run.first(), run.last(), now);
                self.sent_in_a_row += u64::from(run.count());
            }
            gathered_bytes += batch.bytes();
            batches.push((number, batch));
        }
        (batches, closed)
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
            let queue = SendQueue::new(1);
            let session = AddSession::single(OpenSession::default(), &queue, Arc::new(|_| ()));
            let backlog = Arc::new(Backlog::new(&Arc::default()));
            self.sessions.open(session, &self.ready, &backlog);
            queue
        }

        fn next_frames(&mut self) -> Bytes {
            self.sessions.next_frames(&self.ready).concat().into()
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
        let entry = Frame { kind: kind::ENTRY, body: entry().bytes().clone() };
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
