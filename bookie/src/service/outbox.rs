//! The responses of a read stream or a push stream: reads the next entries while earlier ones are sent.

use std::convert::Infallible;
use std::mem;
use std::pin::pin;

use bytes::BytesMut;
use futures::StreamExt;
use inkfast_protocol::messages::{RUN_COUNT_BYTES, kind};
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::{FRAME_HEADER_BYTES, FrameBatch, FrameSender, SendTurns};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};
use tokio::time::{Duration, sleep};

use super::sending::{SEND_TIMEOUT, send};
use super::{Served, finish};
use crate::store::{LocatedRun, ReadOptions, ReadPart, Store, next_read};

/// About how many bytes of entries are read at once.
const READ_BYTES_MAX: usize = 1 << 20;
/// The most bytes of long reads that one connection has begun and not sent yet.
pub(super) const UNSENT_BYTES_MAX: usize = 8 << 20;
/// The same for short reads.
const SHORT_UNSENT_BYTES_MAX: usize = 4 << 20;
/// The most bytes of a short read.
const SHORT_BYTES_MAX: usize = 64 << 10;
/// Entries that were read are sent after this time, even if the rest of their batch is not read yet.
const FLUSH_INTERVAL: Duration = Duration::from_millis(20);

/// The memory for the entries of one connection, from before they are read until they are sent. Each connection has
/// its own, so that a slow client delays only itself.
pub(super) struct UnsentBudget {
    pub(super) long: Semaphore,
    /// Single reads, and tails that have caught up, do not wait behind a replay.
    short: Semaphore,
    turns: SendTurns,
}

/// How a stream's requests have ended: regularly, with the refusal of one, or with an error of the connection.
pub(super) type Ended = Result<Result<(), Refusal>, inkfast_wire::Error>;

/// Takes the frames of one stream.
pub(super) struct Outbox<'a> {
    queue: mpsc::Sender<Unsent<'a>>,
    budget: &'a UnsentBudget,
}

/// The ledger that a stream reads, and how.
#[derive(Clone, Copy)]
pub(super) struct ReadSource<'a> {
    pub(super) store: &'a Store,
    pub(super) ledger: LedgerId,
    pub(super) options: ReadOptions,
}

/// Frames to be sent, with the memory budget of their entries.
struct Unsent<'a> {
    frames: FrameBatch,
    _budget: Option<SemaphorePermit<'a>>,
}

impl UnsentBudget {
    pub(super) fn new() -> Self {
        Self {
            long: Semaphore::new(UNSENT_BYTES_MAX),
            short: Semaphore::new(SHORT_UNSENT_BYTES_MAX),
            turns: SendTurns::default(),
        }
    }

    /// Takes the runs of the next read, once there is memory for them. Hold the permit until they are sent.
    pub(super) async fn reserve<'r>(
        &self,
        runs: &mut &'r [LocatedRun],
    ) -> (&'r [LocatedRun], Option<SemaphorePermit<'_>>) {
        let (run_count, bytes) = next_read(runs, READ_BYTES_MAX);
        let budget = if bytes <= SHORT_BYTES_MAX { &self.short } else { &self.long };
        // A read that exceeds the whole budget reserves just all of it. Otherwise it would wait forever.
        let reserved_bytes = u32::try_from(bytes.min(UNSENT_BYTES_MAX)).unwrap_or(u32::MAX);
        let taken_runs = runs.split_off(..run_count).unwrap_or_default();

        // The semaphore is never closed, so this cannot fail.
        let permit = budget.acquire_many(reserved_bytes).await.ok();
        (taken_runs, permit)
    }
}

/// Sends what `respond` puts into an outbox, and ends the stream after it. If the client stops reading the stream,
/// `respond` is dropped at once, with its queued reads.
pub(super) async fn serve<'a, F: Future<Output = Ended>>(
    budget: &'a UnsentBudget,
    mut sender: FrameSender,
    respond: impl FnOnce(Outbox<'a>) -> F,
) -> Served {
    let (queue, mut queued) = mpsc::channel(1);
    let abandoned = sender.abandoned();
    let responding = respond(Outbox { queue, budget });
    let sending = async {
        while let Some(mut unsent) = queued.recv().await {
            budget.turns.run(pin!(send(&mut sender, &mut unsent.frames))).await?;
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
    sender.reset_if_abandoned(SEND_TIMEOUT).await;
    Ok(())
}

impl Outbox<'_> {
    /// Sends frames that have no entries.
    pub(super) async fn send(&self, frames: FrameBatch) {
        // The receiver ends before this side only with an error, which ends both.
        let _ = self.queue.send(Unsent { frames, _budget: None }).await;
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
        let (runs, _budget) = self.budget.reserve(runs).await;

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
                            room.send(Unsent { frames: mem::take(&mut frames), _budget: None });
                        }
                        flush.set(sleep(FLUSH_INTERVAL));
                    }
                }
            }
        }

        // The last frames hold the budget until they are sent. The queue is closed only if the stream has failed.
        let _ = self.queue.send(Unsent { frames, _budget }).await;
    }

    /// Tells the client after each interval that the disk is busy. Stays silent while the disk completes no read, so
    /// that the client leaves a disk that hangs.
    pub(super) async fn report_busy(&self, store: &Store, interval: Duration) -> Infallible {
        loop {
            let reads_before = store.completed_reads();
            sleep(interval).await;
            // If the queue is full, other frames are on their way to the client, so we skip the notice.
            if store.completed_reads() != reads_before
                && let Ok(room) = self.queue.try_reserve()
            {
                let mut frames = FrameBatch::default();
                frames.push_copy(kind::BUSY, &[]);
                room.send(Unsent { frames, _budget: None });
            }
        }
    }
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
