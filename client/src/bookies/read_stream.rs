//! A stream on which one reader, or one recovery, reads entries of a ledger from one bookie.

use std::collections::VecDeque;
use std::mem;

use inkfast_protocol::messages::{READ_ENTRIES_MAX, Read, kind};
use inkfast_protocol::{BookieId, Entry, EntryId, LedgerId, Refusal};
use inkfast_wire::{Frame, FrameReceiver, FrameSender};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};

use super::connections::{Connections, refusal, unreachable};

/// The parameters of a stream.
#[derive(Clone, Copy)]
pub(crate) struct ReadStream {
    pub(crate) bookie: BookieId,
    pub(crate) ledger: LedgerId,
    /// Whether each read fences the ledger first.
    pub(crate) fence: bool,
    /// How long the bookie may leave requests without any response.
    pub(crate) deadline: Duration,
}

/// The response to a request for one entry.
pub(crate) struct ReadResponse {
    pub(crate) bookie: BookieId,
    pub(crate) entry: EntryId,
    pub(crate) copy: Result<Entry, Refusal>,
    /// Whether the bookie did not respond. The refusal is then the client's.
    pub(crate) is_unresponsive: bool,
}

/// Reads the entries that are requested through a queue. Each gets exactly one answer, in the order
/// of the requests. The stream ends when the queue is closed, or when the bookie does not answer in
/// time.
///
/// Entries that are requested together are sent together, and answers that arrived together are
/// returned together: as many as few datagrams hold, or one large entry.
pub(crate) async fn run(
    connections: Connections,
    stream: ReadStream,
    mut requests: mpsc::Receiver<Vec<EntryId>>,
    responses: mpsc::Sender<Vec<ReadResponse>>,
) {
    let mut outstanding = VecDeque::new();
    let ended = serve(&connections, stream, &mut requests, &mut outstanding, &responses).await;
    let Err(refusal) = ended else { return };
    // Requests that were queued meanwhile get an answer too.
    requests.close();
    while let Ok(entries) = requests.try_recv() {
        outstanding.extend(entries);
    }
    let response = |entry| {
        let copy = Err(refusal.clone());
        ReadResponse { bookie: stream.bookie, entry, copy, is_unresponsive: true }
    };
    // The reader may have ended.
    let _ = responses.send(outstanding.into_iter().map(response).collect()).await;
}

async fn serve(
    connections: &Connections,
    stream: ReadStream,
    requests: &mut mpsc::Receiver<Vec<EntryId>>,
    outstanding: &mut VecDeque<EntryId>,
    responses: &mpsc::Sender<Vec<ReadResponse>>,
) -> Result<(), Refusal> {
    let deadline = stream.deadline;
    let opening = connections.open_reads(stream.bookie, stream.ledger.get());
    let mut opened = connections.within(deadline, opening).await?;
    let mut received = Vec::new();
    let mut waiting_since = Instant::now();
    let mut is_closed = false;
    while !(is_closed && outstanding.is_empty()) {
        let silence = connections.clock().passed(waiting_since, deadline);
        tokio::select! {
            entries = requests.recv(), if !is_closed => {
                let Some(entries) = entries else {
                    is_closed = true;
                    continue;
                };
                if outstanding.is_empty() {
                    waiting_since = Instant::now();
                }
                outstanding.extend(&entries);
                connections.within(deadline, send(&mut opened.sender, stream, &entries)).await?;
            }
            outcome = receive(&mut opened.receiver, stream, outstanding, &mut received),
                if !outstanding.is_empty() =>
            {
                // Answers that came before a failure count.
                if !received.is_empty() && responses.send(mem::take(&mut received)).await.is_err() {
                    return Ok(());
                }
                outcome?;
                waiting_since = Instant::now();
            }
            () = silence, if !outstanding.is_empty() => {
                return Err(Refusal::Unknown(format!("no response within {deadline:?}")));
            }
        }
    }
    Ok(())
}

async fn send(
    sender: &mut FrameSender,
    stream: ReadStream,
    entries: &[EntryId],
) -> Result<(), Refusal> {
    for entries in entries.chunks(READ_ENTRIES_MAX) {
        let entries = entries.iter().map(|entry| entry.get()).collect();
        let read = Read { ledger: stream.ledger.get(), entries, fence: stream.fence };
        sender.send(&Frame::message(kind::READ, &read)).await.map_err(unreachable)?;
    }
    Ok(())
}

/// Waits for an answer, and takes all answers that have arrived behind it. Dropping the future
/// loses none. After an error the remaining entries have no answer.
async fn receive(
    receiver: &mut FrameReceiver,
    stream: ReadStream,
    outstanding: &mut VecDeque<EntryId>,
    received: &mut Vec<ReadResponse>,
) -> Result<(), Refusal> {
    let mut next = receiver.next().await.map_err(unreachable)?;
    if next.is_none() {
        return Err(Refusal::Unknown("the bookie closed the read stream".to_owned()));
    }
    while let (Some(frame), Some(entry)) = (next.take(), outstanding.front().copied()) {
        let copy = match frame.kind {
            kind::ENTRY => Entry::decode_as(stream.ledger, entry, frame.body)
                .map_err(|error| Refusal::Corrupt(error.to_string())),
            kind::REFUSED => Err(refusal(&frame)),
            _ => return Err(refusal(&frame)),
        };
        outstanding.pop_front();
        received.push(ReadResponse { bookie: stream.bookie, entry, copy, is_unresponsive: false });
        if !outstanding.is_empty() {
            next = receiver.next_buffered().map_err(unreachable)?;
        }
    }
    Ok(())
}
