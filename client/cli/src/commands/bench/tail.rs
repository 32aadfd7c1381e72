//! `inkfast bench tail`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use futures::future::try_join_all;
use futures::{Stream, TryStreamExt};
use inkfast::{Client, Entry, EntryAppend, EntryId, Error, LedgerWriter};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::schedule::Schedule;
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
    let window = &Arc::new(Semaphore::new(load.window));
    let start = Instant::now();
    let schedule = &Schedule::start(load.duration(), Some(load.rate.unwrap_or(RATE_DEFAULT)));
    let ledgers = ledgers.into_iter().map(|(writer, tail)| {
        let (appended, appends) = mpsc::channel(load.window);
        let (confirmed, confirmations) = mpsc::channel(UNDELIVERED_MAX);
        let writing = async move {
            let appending = append(&writer, payload, window, schedule, appended);
            tokio::try_join!(appending, await_confirmations(appends, confirmed))?;
            writer.close().await
        };
        async { tokio::try_join!(writing, follow(tail, confirmations)) }
    });
    let mut latencies = Latencies::new();
    for (_, of_ledger) in try_join_all(ledgers).await? {
        latencies.merge(&of_ledger);
    }
    Ok(Measurement::of_entries(latencies, start.elapsed(), load.entry_bytes))
}

/// An unconfirmed append. It occupies a permit of the window until it is dropped.
struct WindowedAppend {
    append: EntryAppend,
    _permit: OwnedSemaphorePermit,
}

/// Appends on schedule, as far as the window allows, until the measurement is over.
async fn append(
    writer: &LedgerWriter,
    payload: &Bytes,
    window: &Arc<Semaphore>,
    schedule: &Schedule,
    appended: mpsc::Sender<WindowedAppend>,
) -> Result<(), Error> {
    loop {
        let Ok(permit) = Arc::clone(window).acquire_owned().await else { return Ok(()) };
        if schedule.next().await.is_none() {
            return Ok(());
        }
        let append = writer.append(payload.clone()).await?;
        // Never waits: the channel has the capacity of the window.
        let _ = appended.send(WindowedAppend { append, _permit: permit }).await;
    }
}

/// Sends the time at which each append was confirmed.
async fn await_confirmations(
    mut appends: mpsc::Receiver<WindowedAppend>,
    confirmed: mpsc::Sender<Instant>,
) -> Result<(), Error> {
    while let Some(WindowedAppend { append, .. }) = appends.recv().await {
        append.await?;
        // The receiver is dropped only after an error, which ends this future too.
        let _ = confirmed.send(Instant::now()).await;
    }
    Ok(())
}

/// Records the time from the confirmation of each entry to its delivery. It is 0 for an entry that
/// is delivered before its writer receives the confirmation.
async fn follow(
    mut tail: Pin<Box<impl Stream<Item = Result<Entry, Error>>>>,
    mut confirmations: mpsc::Receiver<Instant>,
) -> Result<Latencies, Error> {
    let mut latencies = Latencies::new();
    while tail.try_next().await?.is_some() {
        let delivered = Instant::now();
        if let Some(confirmed) = confirmations.recv().await {
            latencies.record(delivered.saturating_duration_since(confirmed));
        }
    }
    Ok(latencies)
}
