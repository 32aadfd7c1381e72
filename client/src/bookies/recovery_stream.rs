//! A stream on which a recovery reads entries of a ledger from one bookie, by their ids.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use inkfast_protocol::messages::{READ_ENTRIES_MAX, Read, decode_run, kind};
use inkfast_protocol::{
    BookieId, Entry, EntryError, EntryId, LedgerId, LedgerIdentity, Refusal, Run, RunSlice,
};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Frame, FrameReceiver, FrameSender, StallTimer, until_stalled};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

use super::congestion::CongestionDetector;
use super::connections::{Connections, no_response, refusal, unreachable};

/// The parameters of a stream.
#[derive(Clone, Copy)]
pub(crate) struct RecoveryStream {
    pub(crate) bookie: BookieId,
    pub(crate) ledger: LedgerIdentity,
    /// Whether each read fences the ledger first.
    pub(crate) fence: bool,
    /// How long the bookie may send nothing while it owes a response. Waiting for the link does not count.
    pub(crate) deadline: Duration,
}

/// A copy of one or more requested entries, or the refusal of one.
pub(crate) struct ReadResponse {
    /// The first of them.
    pub(crate) entry: EntryId,
    pub(crate) copy: Result<RunSlice, Refusal>,
    /// Whether the bookie did not respond. The refusal then comes from the client itself.
    pub(crate) is_unresponsive: bool,
}

/// When a stream last received a part of a response, or waited for the link behind other responses. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct TransferTime(Arc<Mutex<Option<Instant>>>);

impl TransferTime {
    pub(crate) fn get(&self) -> Option<Instant> {
        *self.0.lock()
    }

    pub(crate) fn set(&self, at: Option<Instant>) {
        *self.0.lock() = at;
    }
}

/// Reads the entries that are requested through a queue. Each gets exactly one answer, in the order
/// of the requests. The stream ends when the queue is closed, or when the bookie does not answer in
/// time.
///
/// Entries that are requested together are sent together, and answers that arrived together are
/// returned together: as many as few datagrams hold, or one large entry.
pub(crate) async fn run(
    connections: Connections,
    stream: RecoveryStream,
    mut requests: mpsc::Receiver<Vec<EntryId>>,
    responses: mpsc::Sender<Vec<ReadResponse>>,
    transferred_at: TransferTime,
) {
    let mut outstanding = VecDeque::new();
    let output = Output { responses: &responses, transferred_at: &transferred_at };
    let outcome = serve(&connections, stream, &mut requests, &mut outstanding, output).await;
    let Err(refusal) = outcome else { return };

    // Requests that were queued meanwhile get an answer too.
    requests.close();
    while let Ok(entries) = requests.try_recv() {
        outstanding.extend(entries);
    }
    let failure_of = |entry| {
        let copy = Err(refusal.clone());
        ReadResponse { entry, copy, is_unresponsive: true }
    };
    // Sending fails only if the reader has ended, and then nobody needs the responses.
    let _ = responses.send(outstanding.into_iter().map(failure_of).collect()).await;
}

/// What a stream tells its recovery.
struct Output<'a> {
    responses: &'a mpsc::Sender<Vec<ReadResponse>>,
    transferred_at: &'a TransferTime,
}

/// Sends requests and forwards responses, until the request queue is closed and every entry has a response. After an
/// error, `outstanding` holds the entries that have none.
async fn serve(
    connections: &Connections,
    stream: RecoveryStream,
    requests: &mut mpsc::Receiver<Vec<EntryId>>,
    outstanding: &mut VecDeque<EntryId>,
    Output { responses, transferred_at }: Output<'_>,
) -> Result<(), Refusal> {
    let deadline = stream.deadline;
    let opening = connections.open_reads(stream.bookie, stream.ledger.id.get());
    let mut wire = connections.within(deadline, opening).await?;

    let mut received = Vec::new();
    let mut congestion = CongestionDetector::new(connections, stream.bookie);
    let mut progressed_at = Instant::now();
    let mut is_queue_closed = false;
    while !is_queue_closed || !outstanding.is_empty() {
        let silence = until_stalled(move || {
            let timeout = deadline.saturating_add(connections.read_transit_time(stream.bookie));
            let timer = StallTimer::start(timeout, progressed_at);
            let link_progressed_at = connections.link_progressed_at(stream.bookie);
            if link_progressed_at > Some(progressed_at) {
                transferred_at.set(link_progressed_at);
            }
            connections.clock().expires_at(timer, link_progressed_at)
        });
        tokio::select! {
            entries = requests.recv(), if !is_queue_closed => {
                let Some(entries) = entries else {
                    is_queue_closed = true;
                    continue;
                };
                // The time in which the bookie owed no response does not count towards its deadline.
                if outstanding.is_empty() {
                    progressed_at = Instant::now();
                }
                outstanding.extend(&entries);
                connections.within(deadline, send(&mut wire.sender, stream, &entries)).await?;
            }
            outcome = receive(&mut wire.receiver, stream, outstanding, &mut received),
                if !outstanding.is_empty() =>
            {
                // Deliver the responses that arrived before a failure, and only then return the error.
                if !received.is_empty() {
                    let delivered = responses.send(mem::take(&mut received)).await;
                    if delivered.is_err() {
                        // The reader has ended, and needs no more responses.
                        return Ok(());
                    }
                }
                outcome?;
                congestion.on_received(&wire.receiver);
                progressed_at = Instant::now();
                if !wire.receiver.is_between_frames() {
                    transferred_at.set(Some(progressed_at));
                }
            }
            () = silence, if !outstanding.is_empty() => return Err(no_response(deadline)),
        }
    }
    Ok(())
}

/// Requests entries from the bookie, in as many messages as the limit of entries per message requires.
async fn send(
    sender: &mut FrameSender,
    stream: RecoveryStream,
    entries: &[EntryId],
) -> Result<(), Refusal> {
    for chunk in entries.chunks(READ_ENTRIES_MAX) {
        let entries = chunk.iter().map(|entry| entry.get()).collect();
        let ledger = stream.ledger.id.get();
        let creation = stream.ledger.creation_bytes();
        let read = Read { ledger, creation, entries, fence: stream.fence, accepts_runs: true };
        sender.send(&Frame::message(kind::READ, &read)).await.map_err(unreachable)?;
    }
    Ok(())
}

/// Waits for more data, and takes the answers that it completes, if any. Dropping the future
/// loses none. After an error the remaining entries have no answer.
///
/// Each answer removes its entries from `outstanding`, and is added to `received`.
async fn receive(
    receiver: &mut FrameReceiver,
    stream: RecoveryStream,
    outstanding: &mut VecDeque<EntryId>,
    received: &mut Vec<ReadResponse>,
) -> Result<(), Refusal> {
    let is_open = receiver.receive().await.map_err(unreachable)?;
    if !is_open {
        return Err(Refusal::Unknown("the bookie closed the recovery stream".to_owned()));
    }

    // The bookie responds in the order of the requests, so each frame starts at the oldest outstanding entry.
    while let Some(frame) = receiver.next_buffered().map_err(unreachable)? {
        let Some(&entry) = outstanding.front() else { return Err(refusal(&frame)) };
        let mut respond = |entry, copy| {
            received.push(ReadResponse { entry, copy, is_unresponsive: false });
        };
        match frame.kind {
            kind::RUN => split_run(stream.ledger.id, &frame.body, outstanding, respond)?,
            kind::ENTRY => {
                let copy = Entry::decode_as(stream.ledger.id, entry, frame.body).map_err(corrupt);
                outstanding.pop_front();
                respond(entry, copy.map(RunSlice::from));
            }
            // A refusal concerns one entry, whereas an unexpected frame ends the stream.
            kind::REFUSED => {
                outstanding.pop_front();
                respond(entry, Err(refusal(&frame)));
            }
            _ => return Err(refusal(&frame)),
        }
    }
    Ok(())
}

/// Handles a frame whose run responds to the first `count` outstanding entries: removes them, and calls `respond` for
/// each range of consecutive ids. Fails if the frame has no valid count.
///
/// The count is part of the frame. With a count of 3 and the outstanding entries 4, 5, 7 and 8, `respond` gets the
/// entries 4 and 5, and then entry 7. Entry 8 stays outstanding.
fn split_run(
    ledger: LedgerId,
    body: &Bytes,
    outstanding: &mut VecDeque<EntryId>,
    mut respond: impl FnMut(EntryId, Result<RunSlice, Refusal>),
) -> Result<(), Refusal> {
    let decoded = decode_run(body).filter(|(count, _)| *count <= outstanding.len());
    let (count, run_bytes) = decoded.ok_or_else(|| {
        Refusal::Unknown("the bookie sent entries that were not requested".to_owned())
    })?;

    // A corrupt run does not end the stream. `slice_of` turns the error into a refusal of the entries.
    let run = Run::decode(run_bytes);

    let answered = &outstanding.make_contiguous()[..count];
    for consecutive in answered.chunk_by(|id, following| id.next() == *following) {
        let first = consecutive[0];
        let last = consecutive[consecutive.len() - 1];
        match slice_of(&run, ledger, first..last.next()) {
            Ok(entries) => respond(first, Ok(entries)),
            Err(refusal) => {
                for &id in consecutive {
                    respond(id, Err(refusal.clone()));
                }
            }
        }
    }
    outstanding.drain(..count);
    Ok(())
}

/// Returns the expected entries of a received run, or a refusal that says why the run is corrupt.
///
/// `run` is the result of decoding. A run that lacks some of `ids`, or is of another ledger, counts as corrupt too.
pub(super) fn slice_of(
    run: &Result<Run, EntryError>,
    ledger: LedgerId,
    ids: Range<EntryId>,
) -> Result<RunSlice, Refusal> {
    let run = run.as_ref().map_err(corrupt)?;
    match run.slice(ids) {
        Some(entries) if run.ledger() == ledger => Ok(entries),
        _ => Err(corrupt("wrong ledger id or entry id")),
    }
}

fn corrupt(why: impl ToString) -> Refusal {
    Refusal::Corrupt(why.to_string())
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{EntryHeader, RunBuilder};

    use super::*;

    #[test]
    fn a_run_returns_only_the_entries_that_it_has_and_that_were_requested() {
        let [ledger, other] = [7, 8].map(|id| LedgerId::new(id).unwrap());
        let mut builder = RunBuilder::default();
        for id in 10..14 {
            let header = EntryHeader {
                ledger,
                entry: EntryId::new(id),
                last_add_confirmed: None,
                length: id,
                written_at_ms: 0,
            };
            builder
                .push(header, &[u8::try_from(id).unwrap()], |_| panic!("the entries are one run"));
        }
        let run = builder.finish().unwrap();
        let split = |ledger, count: u16, run: &[u8], ids: &[u64]| {
            let (mut outstanding, mut found) =
                (ids.iter().copied().map(EntryId::new).collect(), Vec::new());
            let body = [&count.to_le_bytes(), run].concat().into();
            let note = |_, copy: Result<RunSlice, _>| match copy {
                Ok(copy) => found.extend(copy.parts().map(|it| Some(it.payload()[0]))),
                Err(_) => found.push(None),
            };
            split_run(ledger, &body, &mut outstanding, note)
                .ok()
                .map(|()| (found, outstanding.len()))
        };
        let bytes = run.bytes();
        assert_eq!(split(ledger, 2, bytes, &[11, 13, 14]), Some((vec![Some(11), Some(13)], 1)));
        assert_eq!(split(ledger, 2, bytes, &[11, 12]), Some((vec![Some(11), Some(12)], 0)));
        assert_eq!(split(ledger, 2, bytes, &[13, 14]), Some((vec![None, None], 0)));
        assert_eq!(split(other, 1, bytes, &[10]), Some((vec![None], 0)));
        assert_eq!(
            split(ledger, 1, &[&bytes[..bytes.len() - 1], &[0]].concat(), &[10]),
            Some((vec![None], 0))
        );
        assert_eq!([0, 2].map(|count| split(ledger, count, bytes, &[10])), [None, None]);
        let inner = run.slice(EntryId::new(11)..EntryId::new(13)).unwrap();
        assert!(inner.entries().eq(run.entries().skip(1).take(2)));
    }
}
