//! `inkfast bench tail`: measures the time from the confirmation of an entry to its delivery by a tail.
//!
//! The *window* limits the number of unconfirmed appends, over all ledgers.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::{TryFutureExt, try_join, try_join_all};
use futures::{Stream, TryStreamExt};
use inkfast::ledger::{Entry, EntryAppend, EntryId, LedgerWriter};
use inkfast::{Client, Error};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::schedule::Schedule;
use super::tasks::{cores, run_all, share};
use super::{Latencies, LoadArgs, Measurement};
use crate::error::CommandError;

/// Entries per second, unless `--rate` is given.
const RATE_DEFAULT: u32 = 1000;
/// The most confirmations that may wait for the delivery of their entries. Beyond it the writer
/// waits.
const UNDELIVERED_MAX: usize = 1 << 16;

/// Appends to all ledgers at the same time, each followed by a tail, and closes them.
pub(super) async fn measure(
    load: &LoadArgs,
    client: &Client,
    writers: Vec<LedgerWriter>,
) -> Result<Measurement, CommandError> {
    let payload = &Bytes::from(vec![b'x'; load.entry_bytes]);
    let mut ledgers = Vec::new();
    for writer in writers {
        writer.append(payload.clone()).await?.await?;
        let reader = client.open_ledger(writer.id()).await?;
        ledgers.push((writer, Box::pin(reader.tail(EntryId::FIRST))));
    }
    // The first entries open the connections and streams before the measurement.
    try_join_all(ledgers.iter_mut().map(|(_, tail)| tail.try_next())).await?;

    let window = Arc::new(Semaphore::new(load.window));
    let start = Instant::now();
    let schedule =
        Arc::new(Schedule::start(load.duration(), Some(load.rate.unwrap_or(RATE_DEFAULT))));

    // The ledgers are split into at most one part per core. In each part, `append_in_turn` passes the appends to their
    // ledger's `await_confirmations`, which passes the confirmation times to `follow`. Closing a ledger ends its tail.
    let ledger_count = ledgers.len();
    let parts = cores().min(ledger_count);
    let mut ledgers = ledgers.into_iter();
    let mut drive_part = |part| {
        let mut writers = Vec::new();
        let mut followers = Vec::new();
        for (writer, tail) in ledgers.by_ref().take(share(ledger_count, parts, part)) {
            let writer = Arc::new(writer);
            let (append_sender, appends) = mpsc::channel(load.window);
            let (confirmation_sender, confirmations) = mpsc::channel(UNDELIVERED_MAX);
            writers.push((Arc::clone(&writer), append_sender));
            let closing = async move {
                await_confirmations(appends, confirmation_sender).await?;
                writer.close().await
            };
            let following = follow(tail, confirmations);
            followers.push(try_join(closing, following).map_ok(|(_, latencies)| latencies));
        }
        let appending =
            append_in_turn(writers, payload.clone(), Arc::clone(&window), Arc::clone(&schedule));
        try_join(appending, try_join_all(followers)).map_ok(|((), latencies)| latencies)
    };

    let latencies = match parts {
        // In a task, a single ledger's load would yield to the network after every few entries, and reach half the rate.
        1 => vec![drive_part(0).await?],
        _ => run_all((0..parts).map(drive_part)).await?,
    };
    let elapsed = start.elapsed();
    let latencies = Latencies::merged(latencies.into_iter().flatten());
    Ok(Measurement::of_entries(latencies, elapsed, load.entry_bytes))
}

/// An unconfirmed append. It occupies a permit of the window until it is dropped.
struct WindowedAppend {
    append: EntryAppend,
    _permit: OwnedSemaphorePermit,
}

/// Appends with the writers in turn, on schedule and as far as the window allows, until the measurement is over.
async fn append_in_turn(
    writers: Vec<(Arc<LedgerWriter>, mpsc::Sender<WindowedAppend>)>,
    payload: Bytes,
    window: Arc<Semaphore>,
    schedule: Arc<Schedule>,
) -> Result<(), Error> {
    for (writer, append_sender) in writers.iter().cycle() {
        let Ok(permit) = Arc::clone(&window).acquire_owned().await else { break };
        if schedule.next().await.is_none() {
            break;
        }
        let append = writer.append(payload.clone()).await?;
        // This never waits, because the channel has the capacity of the window. The receiver is dropped only after an
        // error, which ends this future too.
        let _ = append_sender.send(WindowedAppend { append, _permit: permit }).await;
    }
    Ok(())
}

/// Sends the time at which each append was confirmed.
async fn await_confirmations(
    mut appends: mpsc::Receiver<WindowedAppend>,
    confirmation_sender: mpsc::Sender<Instant>,
) -> Result<(), Error> {
    while let Some(WindowedAppend { append, .. }) = appends.recv().await {
        append.await?;
        // The receiver is dropped only after an error, which ends this future too.
        let _ = confirmation_sender.send(Instant::now()).await;
    }
    Ok(())
}

/// Records the time from the confirmation of each entry to its delivery. It is 0 for an entry that
/// is delivered before its writer receives the confirmation.
async fn follow(
    mut tail: Pin<Box<impl Stream<Item = Result<Entry, Error>>>>,
    mut confirmations: mpsc::Receiver<Instant>,
) -> Result<Latencies, Error> {
    let mut latencies = Latencies::default();
    while tail.try_next().await?.is_some() {
        let delivered_at = Instant::now();
        // Entries and confirmations arrive in the same order, so the next time belongs to this entry.
        if let Some(confirmed_at) = confirmations.recv().await {
            latencies.record(delivered_at.saturating_duration_since(confirmed_at));
        }
    }
    Ok(latencies)
}
