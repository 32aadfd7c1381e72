//! The responses of a stream that reads entries: reads the next entries while earlier ones are sent.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use inkfast_protocol::messages::{RUN_COUNT_BYTES, kind};
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::{FRAME_HEADER_BYTES, FrameBatch, FrameSender, MinimumRate, SendTurns};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Duration, sleep};

use super::read_memory::{ReadMemory, Reservation};
use super::{Served, finish};
use crate::store::{LocatedRun, ReadOptions, ReadPart, Store, next_read};

/// Entries that were read are sent after this time, even if the rest of their batch is not read yet.
const FLUSH_INTERVAL: Duration = Duration::from_millis(20);
/// The most short read streams of a connection. Each holds the locations of its entries outside the memory for reads. A
/// client needs one, and the next before the bookie has noticed the end of that.
const SHORT_STREAMS_MAX: usize = 2;

/// What the streams of one connection share that read entries.
pub(super) struct ConnectionReads {
    pub(super) memory: ReadMemory,
    /// Has a permit for each further short read stream.
    pub(super) short_streams: Semaphore,
    turns: SendTurns,
}

/// How a stream's requests have ended: regularly, with the refusal of one, or with an error of the connection.
pub(super) type Ended = Result<Result<(), Refusal>, inkfast_wire::Error>;

/// Takes the frames of one stream.
pub(super) struct Outbox<'a> {
    /// Each item has the chunks of one batch of frames.
    queue: mpsc::Sender<Vec<Bytes>>,
    pub(super) memory: &'a ReadMemory,
}

/// The ledger that a stream reads, and how.
#[derive(Clone, Copy)]
pub(super) struct ReadSource<'a> {
    pub(super) store: &'a Store,
    pub(super) ledger: LedgerId,
    pub(super) options: ReadOptions,
}

impl ConnectionReads {
    pub(super) fn new(memory: ReadMemory) -> Arc<Self> {
        let short_streams = Semaphore::new(SHORT_STREAMS_MAX);
        Arc::new(Self { memory, short_streams, turns: SendTurns::default() })
    }
}

/// Sends what `respond` puts into an outbox, and ends the stream after it. If the client stops reading the stream,
/// `respond` is dropped at once, with its queued reads.
pub(super) async fn serve<'a, F: Future<Output = Ended>>(
    reads: &'a ConnectionReads,
    mut sender: FrameSender,
    respond: impl FnOnce(Outbox<'a>) -> F,
) -> Served {
    let (queue, mut queued) = mpsc::channel(1);
    let abandoned = sender.abandoned();
    let responding = respond(Outbox { queue, memory: &reads.memory });
    let sending = async {
        while let Some(chunks) = queued.recv().await {
            reads.turns.run(pin!(sender.send_response(chunks))).await?;
        }
        Ok(())
    };

    // When `responding` ends, it drops the outbox, so `sending` ends too once the queue is empty.
    let (ended, ()) = tokio::select! {
        biased;
        () = abandoned => return Ok(()),
        both = async { tokio::try_join!(biased; responding, sending) } => both?,
    };
    finish(&mut sender, ended).await?;
    // The client may still cancel the read, because another bookie has responded first.
    sender.reset_if_abandoned(MinimumRate::MESSAGE.timeout()).await;
    Ok(())
}

impl Outbox<'_> {
    /// Sends frames that have no entries.
    pub(super) async fn send(&self, mut frames: FrameBatch) {
        // The receiver ends before this side only with an error, which ends both.
        let _ = self.queue.send(frames.take()).await;
    }

    /// Sends frames that hold a reservation.
    pub(super) async fn send_reserved(
        &self,
        mut frames: FrameBatch,
        reservation: &Arc<Reservation>,
    ) {
        // The queue is closed only if the stream has failed.
        let _ = self.queue.send(take_reserved(&mut frames, reservation)).await;
    }

    /// Takes as many runs from the front of `runs` as one read covers, and sends their entries after `frames`. `encode`
    /// adds the frames of each part.
    pub(super) async fn read(
        &self,
        source: ReadSource<'_>,
        runs: &mut &[LocatedRun],
        mut frames: FrameBatch,
        mut encode: impl FnMut(ReadPart, &mut FrameBatch),
    ) {
        // We wait for room in the queue without taking it, so that we read only one batch ahead of the one being sent.
        drop(self.queue.reserve().await);
        let unread = *runs;
        let plan = |bytes_max| next_read(unread, bytes_max);
        let reservation = Arc::new(self.memory.reserve(source.options.is_urgent, plan).await);
        let runs = runs.split_off(..reservation.run_count).unwrap_or_default();

        {
            let mut reading = pin!(source.store.read_runs(source.ledger, runs, source.options));
            let mut flush = pin!(sleep(FLUSH_INTERVAL));
            loop {
                tokio::select! {
                    biased;
                    parts = reading.next() => {
                        let Some(parts) = parts else { break };
                        for part in parts {
                            encode(part, &mut frames);
                        }
                    }
                    // If the read is slow, we send the frames so far, provided that the queue has room.
                    // This must not wait for the client, because other reads may queue behind these.
                    () = &mut flush, if !frames.is_empty() => {
                        if let Ok(room) = self.queue.try_reserve() {
                            room.send(take_reserved(&mut frames, &reservation));
                        }
                        flush.set(sleep(FLUSH_INTERVAL));
                    }
                }
            }
        }

        self.send_reserved(frames, &reservation).await;
    }

    /// Tells the client after each interval that the disk is busy, or that other clients hold the memory. Otherwise
    /// stays silent, so that the client leaves a disk that hangs.
    pub(super) async fn report_busy(&self, store: &Store, interval: Duration) -> Infallible {
        loop {
            let reads_before = store.completed_reads();
            sleep(interval).await;
            let is_busy = store.completed_reads() != reads_before
                || store.is_transferring()
                || self.memory.waits_for_others();
            // If the queue is full, other frames are on their way to the client, so we skip the notice.
            if is_busy && let Ok(room) = self.queue.try_reserve() {
                let mut frames = FrameBatch::default();
                frames.push_copy(kind::BUSY, &[]);
                room.send(frames.take());
            }
        }
    }
}

/// Drains a batch, and returns chunks that hold the reservation for as long as QUIC buffers them.
fn take_reserved(frames: &mut FrameBatch, reservation: &Arc<Reservation>) -> Vec<Bytes> {
    frames.take().into_iter().map(|chunk| reservation.attach(chunk)).collect()
}

/// Adds the frame of a [`ReadPart`], and returns the size of its entry or run.
pub(super) fn push_entries(
    frames: &mut FrameBatch,
    entry_count: u16,
    mut bytes: BytesMut,
    options: ReadOptions,
) -> usize {
    let size_without_headroom = bytes.len() - options.headroom();
    // `bytes` begins with room for the frame header and, in a run, for the number of its entries.
    if options.keeps_runs {
        bytes[FRAME_HEADER_BYTES..][..RUN_COUNT_BYTES].copy_from_slice(&entry_count.to_le_bytes());
    }

    let frame_kind = if options.keeps_runs { kind::RUN } else { kind::ENTRY };
    frames.push_in_place(frame_kind, bytes);
    size_without_headroom
}
