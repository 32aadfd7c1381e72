//! `inkfast bench append`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::future::{FutureExt, TryFutureExt};
use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt, iter};
use inkfast::ledger::{EntryAppend, LedgerWriter};
use inkfast::{Append, Client, Error, Log, LogWriter};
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
    type Position = inkfast::ledger::EntryId;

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

/// Measures appends to new logs, which are deleted at the end. `tasks` is the value of `--tasks`, if that was given.
pub(super) async fn measure_logs(
    load: &LoadArgs,
    tasks: Option<usize>,
    client: &Client,
    log_count: usize,
) -> Result<Measurement, CommandError> {
    let run_id = Uuid::new_v4();
    let options = load.replication.log_options()?;
    let log_with_number =
        |number| client.log(&format!("bench-{run_id}-{number}")).with_options(options);
    let logs: Vec<_> = (0..log_count).map(log_with_number).collect();

    // The first takeover of a log creates it.
    let takeovers = iter(&logs).map(Log::take_over).buffer_unordered(CONCURRENT_LEDGERS_MAX);
    // The takeovers finish outside `with_logs`, where Ctrl-C does not drop them. A dropped takeover could still create
    // its log after the logs were deleted.
    let writers: Result<Vec<_>, _> = takeovers.try_collect().await;
    with_logs(&logs, async { measure(load, tasks, writers?).await }).await
}

/// Measures appends with the writers, and closes them.
///
/// With `tasks`, that many tasks each await one append at a time. Without it, the writers and the window (the number of
/// appends in flight) are split into parts, at most one for each core.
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
    // Each part needs at least one writer, and room for one append in flight.
    let parts = cores().min(writers.len()).min(load.window);
    let drive_part = |part| {
        // With 3 parts, part 1 gets the writers 1, 4, 7 and so on.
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
    let appenders = writers.iter().cycle().take(tasks).map(|writer| {
        let writer = Arc::clone(writer);
        let payload = payload.clone();
        let schedule = Arc::clone(schedule);
        let latencies = Arc::clone(&latencies);
        async move {
            while let Some(due_at) = schedule.next().await {
                // The first await submits the entry, and the second waits for its confirmation.
                writer.append(payload.clone()).await?.await?;
                let latency = due_at.elapsed();
                latencies.lock().record(latency);
            }
            Ok(())
        }
    });

    run_all(appenders).await?;
    Ok(std::mem::take(&mut latencies.lock()))
}

/// Keeps up to `window` appends in flight, with the writers in turn, until the schedule ends and all are confirmed.
/// Each time that the schedule yields, up to `burst` appends start, whose latencies all count from that time.
async fn append_in_turn<W: Writer>(
    writers: Vec<Arc<W>>,
    payload: Bytes,
    schedule: Arc<Schedule>,
    window: usize,
    burst: usize,
) -> Result<Latencies, Error> {
    let mut latencies = Latencies::default();
    let mut pending = PendingAppends::<W>::new(writers.len());
    let mut writer_indexes = (0..writers.len()).cycle();
    let mut has_schedule_ended = false;
    while !has_schedule_ended || pending.count > 0 {
        // Confirmations have priority, so that new appends do not inflate the recorded latencies.
        tokio::select! {
            biased;
            confirmed = pending.confirmed(&mut latencies), if pending.count > 0 => confirmed?,
            since = schedule.next(), if !has_schedule_ended && pending.count < window => {
                let Some(since) = since else {
                    has_schedule_ended = true;
                    continue;
                };
                let burst = burst.min(window - pending.count);
                for ledger in writer_indexes.by_ref().take(burst) {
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

    /// Adds an unconfirmed append. A ledger confirms in order, so only its oldest append is polled, in `first`. The
    /// others wait in `later`.
    fn push(&mut self, append: PendingAppend<W>) {
        self.count += 1;
        match &mut self.later[append.ledger] {
            Some(later) => later.push_back(append),
            None => {
                // A queue, even an empty one, marks that the ledger has an append in `first`.
                self.later[append.ledger] = Some(VecDeque::new());
                self.first.push(append);
            }
        }
    }

    /// Waits until a ledger confirms, and records the latencies of all its confirmed appends.
    async fn confirmed(&mut self, latencies: &mut Latencies) -> Result<(), Error> {
        // `first` has the oldest pending append of each ledger, and `later` those behind it.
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
                // The ledger has nothing pending, so `push` must put its next append into `first`.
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
