//! The stream of a client's short reads from one bookie. A read needs no task, stream or timer of its own, and concurrent
//! ones share their packets.
//!
//! A short read returns all of its entries, verified, or nothing. If one is late, or anything fails, all reads of the
//! stream return nothing, and the bookie gets none for a while. So refusals, hedges and retries are left to range reads.

use std::collections::VecDeque;
use std::mem;
use std::pin::pin;

use inkfast_protocol::messages::{ShortRead, ShortResponse, decode_run, kind};
use inkfast_protocol::policy::Wait;
use inkfast_protocol::{BookieId, EntryId, Run, RunSlice};
use inkfast_wire::{Frame, FrameBatch, FrameReceiver, Stream, let_others_run};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Duration, Instant, sleep};

use super::connections::{Connections, WeakConnections, no_response};
use super::lateness::Expiry;
use super::recovery_stream::slice_of;
use super::short_queues::{Queued, Waiting};

/// A stream ends once it has had no read for this long, so that its connection can be closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// No further request is sent while this many bytes are expected. More would only be late.
const OUTSTANDING_BYTES_MAX: u64 = 2 << 20;

/// The requests that were sent, and whose responses are not complete.
#[derive(Default)]
struct Outstanding {
    /// The requests from `first_tag` on, each with the time at which it was sent. The first one is outstanding.
    by_tag: VecDeque<Option<(Waiting, Instant)>>,
    first_tag: u32,
    count: usize,
    expected_bytes: u64,
    /// The response that is arriving, with the number of its frames that have not.
    arriving: Option<ShortResponse>,
    entries: Vec<RunSlice>,
}

impl Connections {
    /// Sends a short read. Returns `None`, or a receiver that fails, if the caller must use a range read instead.
    pub(crate) fn read_short(
        &self,
        bookie: BookieId,
        request: ShortRead,
        expected_bytes: u64,
    ) -> Option<oneshot::Receiver<Vec<RunSlice>>> {
        let ledger = request.ledger.id.get();
        let key = (bookie, self.lane(ledger));
        let (reply, response) = oneshot::channel();
        let waiting = Waiting { request, expected_bytes, reply };
        let mut requests = match self.short_queues().push(key, waiting)? {
            Queued::Behind => return Some(response),
            Queued::First(requests) => requests,
        };

        // The stream must not keep the client alive.
        let client = self.downgrade();
        self.runtime().spawn(async move {
            let has_failed = run(&client, bookie, ledger, &mut requests).await.is_none();
            if has_failed && let Some(connections) = client.upgrade() {
                tracing::debug!(%bookie, "short reads failed, using range reads");
                connections.short_queues().pause(key);
            }
        });
        Some(response)
    }

    /// Returns when a short read is late. Responses to other reads do not count, because a range read may do better.
    fn short_read_lateness(&self, bookie: BookieId, sent_at: Instant) -> Expiry {
        self.lateness(bookie, Wait::sent(sent_at.into()), self.read_limits())
    }
}

/// Serves a stream on the connection of a ledger until it is idle. Returns `None` after a failure.
async fn run(
    client: &WeakConnections,
    bookie: BookieId,
    ledger: u64,
    requests: &mut mpsc::Receiver<Waiting>,
) -> Option<()> {
    let Stream { mut sender, mut receiver } = open(&client.upgrade()?, bookie, ledger).await?;
    let mut outstanding = Outstanding::default();
    let mut used_at = Instant::now();
    // No read is late sooner, so a read need not set this timer.
    let check_interval = client.upgrade()?.read_limits().silence;
    let mut check = pin!(sleep(check_interval));
    loop {
        tokio::select! {
            biased;
            first = requests.recv(), if outstanding.has_room() => {
                // A caller wakes this task ahead of all others. Among concurrent reads, each would so get a packet.
                if outstanding.count > 0 && requests.is_empty() {
                    let_others_run().await;
                }
                used_at = Instant::now();
                let mut frames = outstanding.take_requests(first?, requests, used_at);
                // A bookie reads so few requests at once, so they always fit into the stream's window.
                sender.send_encoded(&mut frames.take()).await.ok()?;
            }
            is_open = receiver.receive() => {
                is_open.ok()?.then_some(())?;
                let completed = outstanding.take_responses(&mut receiver, &client.upgrade()?, bookie)?;
                // The callers run first, so that their next requests share a packet.
                if completed > 1 {
                    let_others_run().await;
                }
            }
            () = &mut check => match outstanding.oldest() {
                Some(sent_at) => {
                    let connections = client.upgrade()?;
                    let lateness = connections.short_read_lateness(bookie, sent_at);
                    if lateness.at <= Instant::now() {
                        connections.note_read_latency(bookie, sent_at.elapsed());
                        connections.on_late_read(bookie, &no_response(lateness.timeout));
                        return None;
                    }
                    check.as_mut().reset(lateness.at);
                }
                None if used_at.elapsed() >= IDLE_TIMEOUT => {
                    sender.finish();
                    return Some(());
                }
                None => check.as_mut().reset(Instant::now() + check_interval),
            },
        }
    }
}

async fn open(connections: &Connections, bookie: BookieId, ledger: u64) -> Option<Stream> {
    let now = Instant::now();
    let timeout = connections.short_read_lateness(bookie, now).at - now;
    let opened = connections.within(timeout, connections.open_reads(bookie, ledger)).await;
    opened.inspect_err(|refusal| connections.on_late_read(bookie, refusal)).ok()
}

impl Outstanding {
    const fn has_room(&self) -> bool {
        self.count < ShortRead::OUTSTANDING_MAX && self.expected_bytes < OUTSTANDING_BYTES_MAX
    }

    /// Returns when the oldest request was sent.
    fn oldest(&self) -> Option<Instant> {
        self.by_tag.front()?.as_ref().map(|(_, sent_at)| *sent_at)
    }

    /// Gives tags to as many requests as there is room for, and returns their frames.
    fn take_requests(
        &mut self,
        first: Waiting,
        others: &mut mpsc::Receiver<Waiting>,
        now: Instant,
    ) -> FrameBatch {
        let mut frames = FrameBatch::default();
        let mut next = Some(first);
        while let Some(waiting) = next {
            // A read that its caller has dropped would only delay the others.
            if !waiting.reply.is_closed() {
                #[expect(clippy::cast_possible_truncation, reason = "tags wrap around")]
                let tag = self.first_tag.wrapping_add(self.by_tag.len() as u32);
                frames.push_copy(kind::SHORT_READ, &waiting.request.encode(tag));
                self.count += 1;
                self.expected_bytes += waiting.expected_bytes;
                self.by_tag.push_back(Some((waiting, now)));
            }
            next = if self.has_room() { others.try_recv().ok() } else { None };
        }
        frames
    }

    /// Completes the reads whose responses have arrived, and returns their number. Returns `None` after a wrong frame.
    fn take_responses(
        &mut self,
        receiver: &mut FrameReceiver,
        connections: &Connections,
        bookie: BookieId,
    ) -> Option<usize> {
        let count_before = self.count;
        let mut earliest_sent_at = None;
        while let Some(frame) = receiver.next_buffered().ok()? {
            let response = self.decode(&frame)?;
            self.arriving = Some(response).filter(|response| response.frames > 0);
            if self.arriving.is_some() {
                continue;
            }

            let (waiting, sent_at) = self.remove(response.tag)?;
            earliest_sent_at = Some(sent_at.min(earliest_sent_at.unwrap_or(sent_at)));
            let entries = mem::take(&mut self.entries);
            if !entries.is_empty() {
                connections.on_read(bookie, entries.iter().map(RunSlice::encoded_bytes));
                // The caller may have dropped its read.
                let _ = waiting.reply.send(entries);
            }
        }
        if let Some(sent_at) = earliest_sent_at {
            connections.note_read_latency(bookie, sent_at.elapsed());
        }
        Some(count_before - self.count)
    }

    /// Verifies the next frame, and keeps its entries. Returns its response, with the number of frames that remain.
    fn decode(&mut self, frame: &Frame) -> Option<ShortResponse> {
        let Some(ShortResponse { tag, frames }) = self.arriving else {
            return ShortResponse::decode(&frame.body)
                .filter(|_| frame.kind == kind::SHORT_RESPONSE);
        };
        let (waiting, _) = self.by_tag.get(self.index_of(tag))?.as_ref()?;
        let ShortRead { ledger, first, last, stripes } = waiting.request;
        let (count, run) = decode_run(&frame.body).filter(|_| frame.kind == kind::RUN)?;

        let start = stripes.first_from(self.entries.last().map_or(first, |it| it.ids().end).get());
        let end = start + count as u64;
        let is_wanted = end <= last.next().get() && (start..end).all(|it| stripes.contains(it));
        let is_last = stripes.first_from(end) > last.get();
        if !is_wanted || is_last != (frames == 1) {
            return None;
        }
        let ids = EntryId::new(start)..EntryId::new(end);
        self.entries.push(slice_of(&Run::decode(run), ledger.id, ids).ok()?);
        Some(ShortResponse { tag, frames: frames - 1 })
    }

    fn remove(&mut self, tag: u32) -> Option<(Waiting, Instant)> {
        let index = self.index_of(tag);
        let (waiting, sent_at) = self.by_tag.get_mut(index)?.take()?;
        self.count -= 1;
        self.expected_bytes -= waiting.expected_bytes;
        while self.by_tag.pop_front_if(|oldest| oldest.is_none()).is_some() {
            self.first_tag = self.first_tag.wrapping_add(1);
        }
        Some((waiting, sent_at))
    }

    const fn index_of(&self, tag: u32) -> usize {
        tag.wrapping_sub(self.first_tag) as usize
    }
}
