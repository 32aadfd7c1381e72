//! Tailing reads: drives the protocol's tail over push streams.

use std::collections::VecDeque;
use std::mem;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_catalog::subscription::Subscription;
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::messages::OpenTail;
use inkfast_protocol::tail::{Tail, TailAction, TailError};
use inkfast_protocol::{BookieId, Entry, EntryId, LedgerId, MetadataVersion, RunSlice};
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep_until};

use super::delivery::{self, Delivery};
use super::range;
use super::reader::{HEDGING_DELAY, LedgerReader};
use super::stripe::Stripe;
use super::witness::{self, Witness};
use crate::bookies::denial;
use crate::bookies::push_stream::{self, PushEvent, PushEvents, PushStream};
use crate::{Error, Items};

/// The bytes that a tail holds for its user, over all stripes.
const CREDIT_BYTES: i64 = 4 << 20;
/// The least of them for one stripe.
const STRIPE_CREDIT_BYTES_MIN: i64 = 64 << 10;
/// The bytes of entries that are handed to the user at once, unless the first entry is larger.
const DELIVERED_BYTES: i64 = 256 << 10;
/// How many batches of events may wait for the driver. Then the streams stop reading from their
/// bookies.
const EVENTS_MAX: usize = 16;
/// The backoff after all bookies of an entry have failed.
const TAIL_BACKOFF: Backoff = Backoff::from_millis(100, 100);
/// How long a confirmed entry may be missing before its whole write set is asked once more.
const OVERDUE: Duration = Duration::from_secs(30);
/// After how long without an event all bookies are asked for their last add confirmed. The ones
/// that push may have lost the connection to the writer.
const QUIET: Duration = Duration::from_secs(10);
/// How often a tail returns to the bookies in its rack, if it has left them and they have caught up.
const NEAR_INTERVAL: Duration = Duration::from_secs(10);

impl LedgerReader {
    /// Tails the ledger starting at an entry, which need not exist yet. Yields each entry in order once it is
    /// confirmed, until the ledger is closed.
    ///
    /// The stream stops after the ledger's last entry, with [`Error::LedgerDeleted`] if the ledger was deleted, with
    /// [`Error::EntriesLost`] at an entry whose loss an admin has accepted, or
    /// with [`Error::PermissionDenied`] if the client is blocked or loses its permission. If no bookie can return
    /// a confirmed entry, it yields [`Error::Unreadable`] and then [tries again](Items). While no new entry is
    /// confirmed, it waits, even if all bookies and the metastore are unreachable.
    ///
    /// The bookies push the entries. If one fails, is slow or is missing an entry, another takes over. The
    /// stream buffers at most 4 MiB, or 64 KiB per bookie of the ensemble if that is more, plus one entry or
    /// run per bookie.
    ///
    /// ```
    /// use futures::TryStreamExt;
    /// use inkfast::{CreateOptions, EntryId};
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// let writer = client.create_ledger(CreateOptions::default()).await?;
    /// let reader = client.open_ledger(writer.id()).await?;
    /// let mut entries = reader.tail(EntryId::FIRST);
    ///
    /// writer.append("news").await?.await?;
    /// assert_eq!(entries.try_next().await?.unwrap().payload(), "news");
    ///
    /// writer.close().await?;
    /// assert!(entries.try_next().await?.is_none()); // the end of the ledger
    /// # Ok(())
    /// # }
    /// ```
    pub fn tail(&self, from: EntryId) -> Items<Entry> {
        delivery::unpack(self.tail_runs(from))
    }

    /// Like [`tail`](Self::tail), without a copy of each entry.
    pub(crate) fn tail_runs(&self, from: EntryId) -> Items<Vec<RunSlice>> {
        let reader = self.clone();
        delivery::spawn(self.connections.runtime(), from, move |from, delivery| async move {
            let has_losses = || !reader.metadata().lost_entries().is_empty();
            let mut next = from;
            if !has_losses() {
                match TailDriver::new(reader.clone(), from).run(&delivery).await {
                    Err(Error::Unreadable { lost, .. }) if has_losses() => next = lost.entry,
                    ended => return ended,
                }
            }
            // Only a closed ledger has lost entries, and a range read reports them.
            match reader.known_end().last.filter(|last| next <= *last) {
                Some(last) => range::read(&reader, next..=last, &delivery).await,
                None => Ok(()),
            }
        })
    }
}

struct TailDriver {
    reader: LedgerReader,
    ledger: LedgerId,
    tail: Tail,
    /// The version of the metadata that the tail has.
    version: MetadataVersion,
    metadata_watch: Subscription<VersionedLedger>,
    stripes: Vec<Stripe>,
    /// Streams get clones of this end.
    event: mpsc::Sender<PushEvents>,
    events: mpsc::Receiver<PushEvents>,
    requests: FuturesUnordered<BoxFuture<'static, Response>>,
    /// Whether the tail waits for the metadata that it has asked for.
    is_reading_metadata: bool,
    /// Whether the metastore is being asked to confirm a bookie's denial.
    is_confirming_denial: bool,
    /// Entries that the user has not taken yet.
    ready: VecDeque<RunSlice>,
    retry_at: Option<Instant>,
    backoff: Backoff,
    awaited: Option<Awaited>,
    quiet_since: Instant,
    /// When to look for bookies in the client's rack again.
    near_at: Instant,
    witness: Witness,
}

/// The next entry for the user: it is confirmed, and has not come.
#[derive(Clone, Copy)]
struct Awaited {
    entry: EntryId,
    stripe: usize,
    since: Instant,
    /// When another bookie is tried.
    late_at: Instant,
    /// When the whole write set is asked once more.
    overdue_at: Instant,
}

/// An answer of the metastore, or of the bookies of the last ensemble.
enum Response {
    Metadata(Result<VersionedLedger, Error>),
    LastConfirmed(Result<(), Error>),
    Permission(Result<(), Error>),
    Near(Vec<BookieId>),
}

impl TailDriver {
    fn new(reader: LedgerReader, from: EntryId) -> Self {
        // It may be old. The watch reports newer metadata.
        let VersionedLedger { version, value: metadata } = reader.versioned_metadata();
        let ledger = metadata.ledger;
        let near = reader.connections.registry().near(&metadata);
        let (event, events) = mpsc::channel(EVENTS_MAX);
        let lateness = reader.connections.deadlines().read;
        let replication = metadata.replication;
        // A single stripe has one witness, which is enough if the writer can leave only one bookie behind.
        let is_single =
            !replication.is_striped() && replication.write_quorum() <= replication.ack_quorum() + 1;
        let count = if is_single { 1 } else { replication.ensemble() };
        let tail = Tail::new(metadata, from, count, near);
        let stripes = (0..count).map(|_| Stripe::new(lateness));
        Self {
            metadata_watch: reader.catalog.subscribe_to_ledger(ledger),
            stripes: stripes.collect(),
            near_at: Instant::now() + NEAR_INTERVAL,
            witness: Witness::default(),
            tail,
            reader,
            ledger,
            version,
            event,
            events,
            requests: FuturesUnordered::new(),
            is_reading_metadata: false,
            is_confirming_denial: false,
            ready: VecDeque::new(),
            retry_at: None,
            backoff: TAIL_BACKOFF,
            awaited: None,
            quiet_since: Instant::now(),
        }
    }

    /// Follows the ledger until its end is delivered, or the user drops the stream.
    async fn run(mut self, delivery: &Delivery) -> Result<(), Error> {
        loop {
            if let Some(ended) = self.run_actions() {
                let mut ready = mem::take(&mut self.ready);
                // This ends the streams. Entries that they still push would otherwise wait in the
                // connection, which others share, until the user has taken everything.
                drop(self);
                while !ready.is_empty() && delivery.send(Ok(next_batch(&mut ready))).await.is_ok() {
                }
                return ended;
            }
            self.witness.choose_from(
                self.tail.witnesses(),
                (&self.reader.connections, self.ledger),
                &self.event,
            );
            self.note_awaited();
            let alarm_at = self.alarm_at();
            tokio::select! {
                Some(events) = self.events.recv() => {
                    self.on_events(events);
                    self.prefer_near();
                }
                permit = delivery.reserve(), if !self.ready.is_empty() => match permit {
                    Ok(permit) => permit.send(Ok(self.take_batch())),
                    Err(_) => return Ok(()),
                },
                // The tail has asked for newer metadata than the watch may have read.
                changed = self.metadata_watch.next(), if !self.is_reading_metadata => {
                    self.on_metadata(changed.map_err(Error::from))?;
                }
                Some(response) = self.requests.next() => self.on_response(response)?,
                () = sleep_until(alarm_at) => self.on_alarm(),
            }
        }
    }

    /// Carries out the actions of the protocol's tail. Returns the outcome if it has ended.
    fn run_actions(&mut self) -> Option<Result<(), Error>> {
        let ledger = self.ledger;
        while let Some(action) = self.tail.next_action() {
            tracing::trace!(%ledger, ?action);
            match action {
                TailAction::OpenStream { stream, bookie, stripe, from, to } => {
                    let number = |index: usize| u32::try_from(index).unwrap_or(u32::MAX);
                    let request = OpenTail {
                        ledger: ledger.get(),
                        from: from.get(),
                        to: to.map(EntryId::get),
                        stripes: number(self.stripes.len()),
                        stripe: number(stripe),
                        credit: 0,
                        accepts_runs: true,
                    };
                    self.open_stream(stripe, PushStream { id: stream, bookie, request });
                }
                TailAction::Deliver(entries) => {
                    self.reader.note_confirmed(entries.ids().end.previous());
                    self.ready.push_back(entries);
                }
                TailAction::ReadMetadata => {
                    self.is_reading_metadata = true;
                    let catalog = self.reader.catalog.clone();
                    let read = async move {
                        Response::Metadata(catalog.ledger(ledger).await.map_err(Error::from))
                    };
                    self.requests.push(Box::pin(read));
                }
                TailAction::Retry => {
                    self.retry_at = Some(Instant::now() + self.backoff.next_delay())
                }
                TailAction::Done => return Some(Ok(())),
                TailAction::Fail(TailError::Unreadable(lost)) => {
                    return Some(Err(Error::Unreadable { ledger, lost }));
                }
                TailAction::Fail(TailError::Deleted) => {
                    return Some(Err(Error::LedgerDeleted(ledger)));
                }
            }
        }
        None
    }

    /// Replaces the stream of a stripe.
    fn open_stream(&mut self, stripe: usize, stream: PushStream) {
        let limit = self.stripe_credit();
        let stripe = &mut self.stripes[stripe];
        if let Some(awaited) = &mut self.awaited
            && awaited.entry.get() == stream.request.from
        {
            awaited.late_at = Instant::now() + stripe.lateness();
        }
        let granted = stripe.begin_stream(limit);
        let connections = self.reader.connections.clone();
        tokio::spawn(push_stream::run(connections, stream, granted, self.event.clone()));
    }

    fn on_events(&mut self, PushEvents { stream, events }: PushEvents) {
        let ledger = self.ledger;
        if stream == witness::STREAM {
            if let Some(PushEvent::Confirmed(confirmed)) =
                events.iter().rfind(|it| matches!(it, PushEvent::Confirmed(_)))
            {
                self.tail.on_confirmed(*confirmed);
            }
            return;
        }
        if let Some((_, bookie)) = self.tail.source_of(stream) {
            let entries = events.iter().filter_map(|event| match event {
                PushEvent::Entries(entries) => Some(entries.encoded_bytes()),
                _ => None,
            });
            self.reader.connections.on_read(bookie, entries);
        }
        for event in events {
            // Events of a stream that was replaced do not count.
            let Some((stripe, bookie)) = self.tail.source_of(stream) else { return };
            if matches!(event, PushEvent::Entries(_) | PushEvent::Confirmed(_)) {
                self.quiet_since = Instant::now();
            }
            match event {
                PushEvent::Entries(entries) => {
                    self.stripes[stripe].on_pushed(credit_of(&entries));
                    self.tail.on_entries(stream, entries);
                }
                PushEvent::Confirmed(confirmed) => self.tail.on_confirmed(confirmed),
                PushEvent::Missing(entry, refusal) => {
                    let (log, registry) =
                        (self.reader.log_name(), self.reader.connections.registry());
                    let address = registry.address(bookie);
                    tracing::warn!(log, %ledger, %bookie, address, %entry, %refusal, "replica unreadable");
                    self.tail.on_missing(stream, entry, refusal);
                }
                PushEvent::Ended(refusal) => {
                    tracing::debug!(%ledger, %bookie, %refusal, "push stream closed");
                    if denial(&refusal).is_some()
                        && !mem::replace(&mut self.is_confirming_denial, true)
                    {
                        let reader = self.reader.clone();
                        let confirm =
                            async move { Response::Permission(reader.confirm_denial().await) };
                        self.requests.push(Box::pin(confirm));
                    }
                    self.tail.on_failed(stream, &refusal.to_string());
                }
            }
        }
    }

    fn prefer_near(&mut self) {
        if self.near_at <= self.quiet_since {
            self.near_at = self.quiet_since + NEAR_INTERVAL;
            let reader = self.reader.clone();
            self.requests
                .push(Box::pin(async move { Response::Near(reader.caught_up_near().await) }));
        }
    }

    fn on_metadata(&mut self, read: Result<VersionedLedger, Error>) -> Result<(), Error> {
        match read {
            Ok(found) if found.version > self.version => {
                self.version = found.version;
                self.reader.note_metadata(found.clone());
                self.tail.on_metadata(found.value);
            }
            Ok(_) => {}
            Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => self.tail.on_deleted(),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn on_response(&mut self, response: Response) -> Result<(), Error> {
        let ledger = self.ledger;
        match response {
            Response::Metadata(read) => {
                self.is_reading_metadata = false;
                match read {
                    // The tail has to know that nothing has changed.
                    Ok(found) if found.version == self.version => {
                        self.tail.on_metadata(found.value);
                    }
                    Ok(found) if found.version < self.version => {
                        self.tail.on_metadata_unavailable();
                    }
                    Err(error) if error.is_metastore_unavailable() => {
                        tracing::debug!(%ledger, %error, "failed to read metadata, using the cached version");
                        self.tail.on_metadata_unavailable();
                    }
                    read => return self.on_metadata(read),
                }
            }
            Response::Near(near) => self.tail.on_near(near),
            Response::Permission(outcome) => {
                self.is_confirming_denial = false;
                outcome?;
            }
            Response::LastConfirmed(outcome) => {
                if let Err(error) = outcome {
                    tracing::debug!(%ledger, %error, "failed to read last add confirmed from a quorum");
                }
                // Each answer counts, also if there were too few.
                if let Some(confirmed) = self.reader.known_end().last {
                    self.tail.on_confirmed(confirmed);
                }
            }
        }
        Ok(())
    }

    /// Returns when the next timer ends.
    fn alarm_at(&self) -> Instant {
        let awaited = self.awaited.map(|awaited| awaited.late_at.min(awaited.overdue_at));
        let due = self.retry_at.into_iter().chain(awaited);
        due.fold(self.quiet_since + QUIET, Instant::min)
    }

    fn on_alarm(&mut self) {
        let now = Instant::now();
        if self.retry_at.is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.tail.on_retry();
        }
        if let Some(awaited) = &mut self.awaited {
            let stripe = &mut self.stripes[awaited.stripe];
            if awaited.overdue_at <= now {
                // Not late at the same time: if this process was suspended, the entry may be among
                // the events that wait.
                awaited.overdue_at = now + OVERDUE;
                awaited.late_at = now + stripe.lateness();
                self.tail.on_overdue();
            } else if awaited.late_at <= now {
                stripe.on_late();
                awaited.late_at = now + stripe.lateness();
                self.tail.on_late();
            }
        }
        if self.quiet_since + QUIET <= now {
            self.quiet_since = now;
            let reader = self.reader.clone();
            self.requests.push(Box::pin(async move {
                Response::LastConfirmed(reader.read_last_confirmed(&reader.metadata()).await)
            }));
        }
    }

    /// Notes since when the next entry is awaited. It is not awaited while its stripe has no
    /// credit, because the user has not taken the entries before it.
    fn note_awaited(&mut self) {
        let next = self.tail.awaited_entry();
        let has_credit = |entry: &EntryId| self.stripes[self.tail.stripe_of(*entry)].has_credit();
        let entry = next.filter(has_credit);
        if self.awaited.map(|awaited| awaited.entry) == entry {
            return;
        }
        if let Some(arrived) = self.awaited.filter(|awaited| Some(awaited.entry) != next) {
            let least = self.reader.connections.deadlines().read;
            self.stripes[arrived.stripe].on_arrival(arrived.since.elapsed(), least);
        }
        let now = Instant::now();
        self.awaited = entry.map(|entry| {
            let stripe = self.tail.stripe_of(entry);
            // A near bookie was not chosen for its speed.
            let most = if self.tail.is_pushed_from_near() { HEDGING_DELAY } else { Duration::MAX };
            let late_at = now + self.stripes[stripe].lateness().min(most);
            Awaited { entry, stripe, since: now, late_at, overdue_at: now + OVERDUE }
        });
    }

    /// Takes the next batch for the user, and lets the bookies push as much again.
    fn take_batch(&mut self) -> Vec<RunSlice> {
        let batch = next_batch(&mut self.ready);
        for entries in &batch {
            self.stripes[self.tail.stripe_of(entries.ids().start)].on_taken(credit_of(entries));
        }
        let limit = self.stripe_credit();
        self.stripes.iter_mut().for_each(|stripe| stripe.grant(limit));
        batch
    }

    /// Returns how many bytes of one stripe may wait for the user.
    fn stripe_credit(&self) -> i64 {
        let stripes = i64::try_from(self.stripes.len()).unwrap_or(i64::MAX);
        (CREDIT_BYTES / stripes).max(STRIPE_CREDIT_BYTES_MIN)
    }
}

fn next_batch(ready: &mut VecDeque<RunSlice>) -> Vec<RunSlice> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while bytes < DELIVERED_BYTES
        && let Some(entries) = ready.pop_front()
    {
        bytes += credit_of(&entries);
        batch.push(entries);
    }
    batch
}

fn credit_of(entries: &RunSlice) -> i64 {
    i64::try_from(entries.run().bytes().len()).unwrap_or(i64::MAX)
}
