//! `inkfast bench append`.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use futures::future::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt, TryStreamExt, iter};
use inkfast::{EntryAppend, Error, LedgerWriter};

use super::schedule::Schedule;
use super::{CONCURRENT_LEDGERS_MAX, Latencies, LoadArgs, Measurement};
use crate::error::CommandError;

/// Appends to the ledgers in turn, and closes them.
pub(super) async fn measure(
    load: &LoadArgs,
    writers: Vec<LedgerWriter>,
) -> Result<Measurement, CommandError> {
    // In a task, as most applications append. The main thread is no worker of the runtime, and to
    // wake it costs as much as an append.
    let measuring = tokio::spawn(append_in_turn(load.clone(), writers));
    measuring
        .await
        .map_err(|error| CommandError::Failed(format!("the benchmark failed: {error}")))?
}

async fn append_in_turn(
    load: LoadArgs,
    writers: Vec<LedgerWriter>,
) -> Result<Measurement, CommandError> {
    let payload = Bytes::from(vec![b'x'; load.entry_bytes]);
    // One append each opens the connections and streams before the measurement.
    let warm_up = async |writer: &LedgerWriter| writer.append(payload.clone()).await?.await;
    iter(&writers)
        .map(warm_up)
        .buffer_unordered(CONCURRENT_LEDGERS_MAX)
        .try_for_each(async |_| Ok(()))
        .await?;
    let mut latencies = Latencies::new();
    let start = Instant::now();
    let schedule = Schedule::start(load.duration(), load.rate);
    let mut pending = PendingAppends::new(writers.len());
    let mut ledgers = (0..writers.len()).cycle();
    let mut over = false;
    while !over || pending.count > 0 {
        tokio::select! {
            biased;
            confirmed = pending.confirmed(&mut latencies), if pending.count > 0 => confirmed?,
            since = schedule.next(), if !over && pending.count < load.window => {
                if let (Some(since), Some(ledger)) = (since, ledgers.next()) {
                    let append = writers[ledger].append(payload.clone()).await?;
                    pending.push(PendingAppend { ledger, append, since });
                } else {
                    over = true;
                }
            }
        }
    }
    let elapsed = start.elapsed();
    iter(writers)
        .map(|writer| async move { writer.close().await })
        .buffer_unordered(CONCURRENT_LEDGERS_MAX)
        .try_for_each(async |_| Ok(()))
        .await?;
    Ok(Measurement::of_entries(latencies, elapsed, load.entry_bytes))
}

/// The unconfirmed appends. A ledger confirms in order, so only its first append is polled.
struct PendingAppends {
    first: FuturesUnordered<PendingAppend>,
    /// The later appends of each ledger. `None` if the ledger has no append in `first`.
    later: Vec<Option<VecDeque<PendingAppend>>>,
    count: usize,
}

struct PendingAppend {
    ledger: usize,
    append: EntryAppend,
    since: Instant,
}

impl Future for PendingAppend {
    type Output = (usize, Instant, Result<(), Error>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmed = ready!(self.append.poll_unpin(context));
        Poll::Ready((self.ledger, self.since, confirmed.map(drop)))
    }
}

impl PendingAppends {
    fn new(ledgers: usize) -> Self {
        let later = (0..ledgers).map(|_| None).collect();
        Self { first: FuturesUnordered::new(), later, count: 0 }
    }

    fn push(&mut self, append: PendingAppend) {
        self.count += 1;
        match &mut self.later[append.ledger] {
            Some(later) => later.push_back(append),
            none => {
                *none = Some(VecDeque::new());
                self.first.push(append);
            }
        }
    }

    /// Waits until a ledger confirms, and records the latencies of all its confirmed appends.
    async fn confirmed(&mut self, latencies: &mut Latencies) -> Result<(), Error> {
        let Some((ledger, mut since, mut confirmed)) = self.first.next().await else {
            return Ok(());
        };
        let now = Instant::now();
        loop {
            confirmed?;
            self.count -= 1;
            latencies.record(now - since);
            let next = self.later[ledger].as_mut().and_then(VecDeque::pop_front);
            let Some(mut next) = next else {
                self.later[ledger] = None;
                return Ok(());
            };
            match (&mut next).now_or_never() {
                Some(ready) => (_, since, confirmed) = ready,
                None => {
                    self.first.push(next);
                    return Ok(());
                }
            }
        }
    }
}
