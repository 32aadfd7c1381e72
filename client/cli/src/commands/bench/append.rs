//! `inkfast bench append`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::future::{FutureExt, TryFutureExt};
use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt, iter};
use inkfast::{Append, Client, EntryAppend, Error, LedgerWriter, Log, LogWriter};
use parking_lot::Mutex;
use uuid::Uuid;

use super::cleanup::with_logs;
use super::schedule::Schedule;
use super::tasks::{cores, run_all, share};
use super::{CONCURRENT_LEDGERS_MAX, Latencies, LoadArgs, Measurement};
use crate::error::CommandError;

/// The most appends between two checks for confirmations.
const BURST: usize = 16;

/// The writer of a ledger or of a log.
pub(super) trait Writer: Send + Sync + 'static {
    type Append: Future<Output = Result<Self::Position, Error>> + Send + Unpin;
    type Position: Send;

    fn append(&self, payload: Bytes) -> impl Future<Output = Result<Self::Append, Error>> + Send;
    fn close(&self) -> impl Future<Output = Result<(), Error>> + Send;
}

impl Writer for LedgerWriter {
    type Append = EntryAppend;
    type Position = inkfast::EntryId;

    fn append(&self, payload: Bytes) -> impl Future<Output = Result<EntryAppend, Error>> + Send {
        self.append(payload)
    }

    async fn close(&self) -> Result<(), Error> {
        Self::close(self).await.map(drop)
    }
}

impl Writer for LogWriter {
    type Append = Append;
    type Position = u64;

    fn append(&self, payload: Bytes) -> impl Future<Output = Result<Append, Error>> + Send {
        self.append(payload)
    }

    async fn close(&self) -> Result<(), Error> {
        Self::close(self).await.map(drop)
    }
}

/// Measures with new logs, which are deleted at the end.
pub(super) async fn measure_logs(
    load: &LoadArgs,
    tasks: Option<usize>,
    client: &Client,
    count: usize,
) -> Result<Measurement, CommandError> {
    let run = Uuid::new_v4();
    let options = load.replication.log_options()?;
    let log = |number| client.log(&format!("bench-{run}-{number}")).with_options(options);
    let logs: Vec<_> = (0..count).map(log).collect();
    let takeovers = iter(&logs).map(Log::take_over).buffer_unordered(CONCURRENT_LEDGERS_MAX);
    // The takeovers finish outside `with_logs`, where Ctrl-C does not drop them. A dropped takeover could still create
    // its log after the logs were deleted.
    let writers: Result<Vec<_>, _> = takeovers.try_collect().await;
    with_logs(&logs, async { measure(load, tasks, writers?).await }).await
}

/// Appends with the writers, and closes them. Without `tasks`, each core has a part of the writers and of the window.
pub(super) async fn measure<W: Writer>(
    load: &LoadArgs,
    tasks: Option<usize>,
    writers: Vec<W>,
) -> Result<Measurement, CommandError> {
    let writers = Vec::from_iter(writers.into_iter().map(Arc::new));
    let payload = Bytes::from(vec![b'x'; load.entry_bytes]);

    // One append each opens the connections and streams before the measurement.
    let mut warm_ups = iter(0..writers.len())
        .map(|index| writers[index].append(payload.clone()).try_flatten())
        .buffer_unordered(CONCURRENT_LEDGERS_MAX);
    while let Some(confirmed) = warm_ups.next().await {
        confirmed?;
    }

    let start = Instant::now();
    let schedule = Arc::new(Schedule::start(load.duration(), load.rate));
    let parts = cores().min(writers.len()).min(load.window);
    let drive_part = |part| {
        let writers = writers.iter().skip(part).step_by(parts).cloned().collect();
        let window = share(load.window, parts, part);
        // Reading the clock costs a tenth of an append. So without a rate, a burst of appends shares one start time.
        let burst = if load.rate.is_some() { 1 } else { BURST };
        append_in_turn(writers, payload.clone(), Arc::clone(&schedule), window, burst)
    };
    let latencies = match tasks {
        Some(tasks) => append_from_tasks(&writers, &payload, &schedule, tasks).await?,
        None => Latencies::merged(run_all((0..parts).map(drive_part)).await?),
    };
    let elapsed = start.elapsed();

    let mut closes = iter(0..writers.len())
        .map(|index| writers[index].close())
        .buffer_unordered(CONCURRENT_LEDGERS_MAX);
    while let Some(closed) = closes.next().await {
        closed?;
    }
    Ok(Measurement::of_entries(latencies, elapsed, load.entry_bytes))
}

/// Runs tasks that each append one entry at a time, to one of the writers.
async fn append_from_tasks<W: Writer>(
    writers: &[Arc<W>],
    payload: &Bytes,
    schedule: &Arc<Schedule>,
    tasks: usize,
) -> Result<Latencies, CommandError> {
    // A histogram for each task would not fit into the processor's cache.
    let latencies = Arc::new(Mutex::new(Latencies::default()));
    let handlers = writers.iter().cycle().take(tasks).map(|writer| {
        let writer = Arc::clone(writer);
        let payload = payload.clone();
        let schedule = Arc::clone(schedule);
        let latencies = Arc::clone(&latencies);
        async move {
            while let Some(since) = schedule.next().await {
                writer.append(payload.clone()).await?.await?;
                let latency = since.elapsed();
                latencies.lock().record(latency);
            }
            Ok(())
        }
    });
    run_all(handlers).await?;
    Ok(std::mem::take(&mut latencies.lock()))
}

/// Keeps a window of appends in flight, with the writers in turn.
async fn append_in_turn<W: Writer>(
    writers: Vec<Arc<W>>,
    payload: Bytes,
    schedule: Arc<Schedule>,
    window: usize,
    burst: usize,
) -> Result<Latencies, Error> {
    let mut latencies = Latencies::default();
    let mut pending = PendingAppends::<W>::new(writers.len());
    let mut ledgers = (0..writers.len()).cycle();
    let mut is_over = false;
    while !is_over || pending.count > 0 {
        tokio::select! {
            biased;
            confirmed = pending.confirmed(&mut latencies), if pending.count > 0 => confirmed?,
            since = schedule.next(), if !is_over && pending.count < window => {
                let Some(since) = since else {
                    is_over = true;
                    continue;
                };
                let burst = burst.min(window - pending.count);
                for ledger in ledgers.by_ref().take(burst) {
                    let append = writers[ledger].append(payload.clone()).await?;
                    pending.push(PendingAppend { ledger, append, since });
                }
            }
        }
    }
    Ok(latencies)
}

/// The unconfirmed appends. A ledger confirms in order, so only its first append is polled.
struct PendingAppends<W: Writer> {
    first: FuturesUnordered<PendingAppend<W>>,
    /// The later appends of each ledger. `None` if the ledger has no append in `first`.
    later: Vec<Option<VecDeque<PendingAppend<W>>>>,
    count: usize,
}

struct PendingAppend<W: Writer> {
    ledger: usize,
    append: W::Append,
    since: Instant,
}

struct FinishedAppend {
    ledger: usize,
    since: Instant,
    result: Result<(), Error>,
}

impl<W: Writer> Future for PendingAppend<W> {
    type Output = FinishedAppend;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmed = ready!(self.append.poll_unpin(context));
        Poll::Ready(FinishedAppend {
            ledger: self.ledger,
            since: self.since,
            result: confirmed.map(drop),
        })
    }
}

impl<W: Writer> PendingAppends<W> {
    fn new(ledgers: usize) -> Self {
        let later = (0..ledgers).map(|_| None).collect();
        Self { first: FuturesUnordered::new(), later, count: 0 }
    }

    /// Queues an append behind the others of its ledger, or polls it from now on if there are none.
    fn push(&mut self, append: PendingAppend<W>) {
        self.count += 1;
        match &mut self.later[append.ledger] {
            Some(later) => later.push_back(append),
            None => {
                self.later[append.ledger] = Some(VecDeque::new());
                self.first.push(append);
            }
        }
    }

    /// Waits until a ledger confirms, and records the latencies of all its confirmed appends.
    async fn confirmed(&mut self, latencies: &mut Latencies) -> Result<(), Error> {
        let Some(mut finished) = self.first.next().await else {
            return Ok(());
        };
        let ledger = finished.ledger;
        let now = Instant::now();
        loop {
            finished.result?;
            self.count -= 1;
            latencies.record(now - finished.since);

            let next = self.later[ledger].as_mut().and_then(VecDeque::pop_front);
            let Some(mut next) = next else {
                self.later[ledger] = None;
                return Ok(());
            };
            // If the ledger's next append is confirmed too, record it now. Otherwise it becomes the one to poll.
            match (&mut next).now_or_never() {
                Some(ready) => finished = ready,
                None => {
                    self.first.push(next);
                    return Ok(());
                }
            }
        }
    }
}
