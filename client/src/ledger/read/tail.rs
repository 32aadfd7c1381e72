//! Tailing reads: drives the protocol's tail over push streams.
//!
//! The entries are divided into *stripes*, and one bookie at a time pushes the entries of each. A stripe's *credit* is
//! the number of bytes that its bookie may still push. A *near* bookie is one in the client's rack.
//!
//! A tail that is far behind reads its backlog as a range, which spreads the load over the disks of all replicas, and
//! reads the stripes of a bookie together. For example, a tail starts 40 MiB behind. One bookie pushes 4 MiB, and gets no further credit, so that no entry is sent
//! twice. A range read fetches the other 36 MiB. Then a bookie pushes again, and if the writer is still far ahead, this
//! repeats. A range read also takes over if no bookie pushes a confirmed entry, and decides whether that is unreadable.

use std::collections::VecDeque;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_catalog::subscription::Subscription;
use inkfast_protocol::messages::OpenPush;
use inkfast_protocol::policy::Patience;
use inkfast_protocol::tail::{Tail, TailAction};
use inkfast_protocol::{
    BookieId, Entry, EntryId, LedgerId, MetadataVersion, Refusal, RunSlice, Stripes,
    VersionedLedger,
};
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, sleep_until};

use super::delivery::{self, Delivery};
use super::range;
use super::reader::LedgerReader;
use super::stripe::StripeFlow;
use super::witness::{self, Witness};
use crate::bookies::denial;
use crate::bookies::push_stream::{self, PushEvent, PushEvents, PushStream};
use crate::bookies::read_budget::ReadAllowance;
use crate::warnings::{Cause, warn_once};
use crate::{Error, Items};

use backlog::BacklogEstimator;
use timers::Awaited;

mod backlog;
mod timers;

/// The most bytes that a tail holds for its user, over all stripes.
const CREDIT_BYTES: u64 = 4 << 20;
/// The minimum credit of one stripe, in bytes.
const STRIPE_CREDIT_BYTES_MIN: i64 = 64 << 10;
/// How many batches of events may wait for the driver. Then the streams stop reading from their
/// bookies.
const EVENTS_MAX: usize = 16;
/// The backoff after all bookies of an entry have failed.
const TAIL_BACKOFF: Backoff = Backoff::from_millis(100, 100);
/// How often a tail returns to the bookies in its rack, if it has left them and they have caught up. A stripe also gets
/// one early change of its bookie in this time.
const NEAR_INTERVAL: Duration = Duration::from_secs(10);

impl LedgerReader {
    /// Tails the ledger starting at an entry, which need not exist yet. Yields each entry in order once it is
    /// confirmed, until the ledger is closed.
    ///
    /// The stream stops after the ledger's last entry, with [`Error::LedgerDeleted`] if the ledger was deleted, with
    /// [`Error::EntriesLost`] at an entry whose loss an admin has accepted and at the end of a force-closed ledger, or
    /// with [`Error::PermissionDenied`] if the client is blocked or loses its permission. If no bookie can return
    /// a confirmed entry, it yields [`Error::Unreadable`] and then [tries again](Items). While no new entry is
    /// confirmed, it waits, even if all bookies and the metastore are unreachable.
    ///
    /// The bookies push the entries. If one fails, is slow or is missing an entry, another takes over. The
    /// stream buffers at most 4 MiB, or 64 KiB per bookie of the ensemble if that is more, plus one entry or
    /// run per bookie. A tail that is far behind catches up from all replicas, as a [`read`](Self::read) does, with
    /// about the same 4 MiB.
    ///
    /// ```
    /// use futures::TryStreamExt;
    /// use inkfast::ledger::{CreateOptions, EntryId};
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
        let reader = self.clone();
        let runs =
            delivery::spawn(self.connections.runtime(), from, move |mut delivery| async move {
                deliver_to_end(&reader, &mut delivery).await?;
                reader.check_forced_end(from)
            });
        delivery::unpack(runs)
    }

    /// Like [`tail`](Self::tail), for the reader of a log, which reports a forced end as a gap. It copies no entry.
    pub(crate) fn tail_runs(&self, from: EntryId) -> Items<Vec<RunSlice>> {
        let reader = self.clone();
        delivery::spawn(self.connections.runtime(), from, move |mut delivery| async move {
            deliver_to_end(&reader, &mut delivery).await
        })
    }
}

/// Delivers the entries until the ledger is closed, and reports those that are lost.
async fn deliver_to_end(reader: &LedgerReader, delivery: &mut Delivery) -> Result<(), Error> {
    if reader.metadata().lost_entries().is_empty() {
        return follow(reader, delivery).await;
    }

    // The ledger has lost entries, so it is closed. Continue with a range read, which reports the losses.
    match reader.known_end().last.filter(|last| delivery.next() <= *last) {
        Some(last) => range::read(reader, last, delivery).await,
        // No entry is left to deliver.
        None => Ok(()),
    }
}

/// Delivers the entries up to the end of the ledger: from push streams, and from range reads where those do not suffice.
async fn follow(reader: &LedgerReader, delivery: &mut Delivery) -> Result<(), Error> {
    let mut earlier = None;
    loop {
        let mut allowance = reader.connections.read_budget().for_tail(CREDIT_BYTES);
        let mut driver = TailDriver::new(reader.clone(), delivery.next(), earlier);
        let outcome = driver.run(delivery, &mut allowance).await;
        // This ends the streams. Entries that they still push would otherwise wait in the connection, which others
        // share, until the user has taken everything.
        let (ready, experience) = driver.stop();
        if !outcome.as_ref().is_err_and(Error::is_permission_denied) {
            delivery.send_all(ready).await;
        }
        let Stopped::BeforeBacklog { last } = outcome? else { return Ok(()) };

        drop(allowance);
        earlier = Some(experience);
        // The future is boxed, because most tails never need its memory.
        Box::pin(read_backlog(reader, last, delivery)).await?;
    }
}

/// Reads the confirmed entries up to `last` as a range. Returns `Ok` if the tail is to continue from where that has ended.
async fn read_backlog(
    reader: &LedgerReader,
    last: EntryId,
    delivery: &mut Delivery,
) -> Result<(), Error> {
    reader.note_confirmed(Some(last));
    let mut backlog_reader = reader.clone();
    backlog_reader.window_bytes = Some(CREDIT_BYTES);
    match range::read(&backlog_reader, last, delivery).await {
        Err(Error::LedgerNotFound(ledger)) => Err(Error::LedgerDeleted(ledger)),
        // A tail waits for the metastore without a deadline. The read has waited for its own, so this does not spin.
        Err(error) if error.is_metastore_unavailable() => {
            tracing::debug!(ledger = %reader.id(), %error, "failed to read backlog, resuming the tail");
            Ok(())
        }
        // An admin has closed the ledger at an earlier entry meanwhile.
        Err(Error::BeyondEnd { .. }) => Ok(()),
        outcome => outcome,
    }
}

/// Why a driver has stopped.
enum Stopped {
    /// The ledger is closed, and has no further entry.
    AtEnd,
    /// The confirmed entries up to `last` are to be read as a range.
    BeforeBacklog { last: EntryId },
}

/// What a tail has learned about its bookies and its link. Without it, the tail would wait for an unresponsive bookie
/// again after each range read, and fall behind again meanwhile.
struct Experience {
    tail: Tail,
    patience: Vec<Patience>,
    near_at: Instant,
}

struct TailDriver {
    reader: LedgerReader,
    ledger: LedgerId,
    tail: Tail,
    /// The version of the metadata that the tail has.
    version: MetadataVersion,
    metadata_watch: Subscription<VersionedLedger>,
    stripes: Vec<StripeFlow>,
    /// How long each stripe's bookie may take.
    patience: Vec<Patience>,
    /// The sender that each stream clones to report its events.
    event: mpsc::Sender<PushEvents>,
    events: mpsc::Receiver<PushEvents>,
    requests: FuturesUnordered<BoxFuture<'static, Response>>,
    /// Whether the metastore is being asked to confirm a bookie's denial.
    is_confirming_denial: bool,
    /// Entries that the user has not taken yet.
    ready: VecDeque<RunSlice>,
    /// Whether no credit is granted until the user asks for more.
    awaits_demand: bool,
    retry_at: Option<Instant>,
    backoff: Backoff,
    awaited: Option<Awaited>,
    quiet_since: Instant,
    /// When to look for bookies in the client's rack again.
    near_at: Instant,
    witness: Witness,
    estimator: BacklogEstimator,
}

/// An answer of the metastore, or of the bookies of the last ensemble.
enum Response {
    LastConfirmed(Result<(), Error>),
    Permission(Result<(), Error>),
    Near(Vec<BookieId>),
}

impl TailDriver {
    fn new(reader: LedgerReader, first_entry: EntryId, earlier: Option<Experience>) -> Self {
        // The cached metadata may be stale. That is fine, because the watch reports any newer version.
        let VersionedLedger { version, value: metadata } = reader.versioned_metadata();
        let ledger = metadata.ledger;
        let (event, events) = mpsc::channel(EVENTS_MAX);
        let replication = metadata.replication;

        // Without striping, one bookie can push all entries, while a second one, the witness, reveals whether it lags.
        // That is enough only if the writer can leave at most one bookie behind, so that they cannot both lag.
        let has_single_source =
            !replication.is_striped() && replication.write_quorum() <= replication.ack_quorum() + 1;
        let stripe_count = if has_single_source { 1 } else { replication.ensemble() };
        let Experience { tail, patience, near_at } = match earlier {
            Some(earlier) => {
                Experience { tail: earlier.tail.resume(metadata, first_entry), ..earlier }
            }
            None => {
                let ranking = reader.connections.ranking(&Vec::from_iter(metadata.bookies()));
                Experience {
                    tail: Tail::new(metadata, first_entry, stripe_count, ranking),
                    patience: vec![Patience::new(reader.connections.read_limits()); stripe_count],
                    near_at: Instant::now() + NEAR_INTERVAL,
                }
            }
        };
        Self {
            metadata_watch: reader.connections.catalog().subscribe_to_ledger(ledger),
            stripes: (0..stripe_count).map(|_| StripeFlow::default()).collect(),
            patience,
            near_at,
            witness: Witness::default(),
            estimator: BacklogEstimator::default(),
            tail,
            reader,
            ledger,
            version,
            event,
            events,
            requests: FuturesUnordered::new(),
            is_confirming_denial: false,
            ready: VecDeque::new(),
            awaits_demand: false,
            retry_at: None,
            backoff: TAIL_BACKOFF,
            awaited: None,
            quiet_since: Instant::now(),
        }
    }

    /// Follows the ledger until its end has arrived, a range read has to take over, or the user drops the stream.
    async fn run(
        &mut self,
        delivery: &mut Delivery,
        allowance: &mut ReadAllowance,
    ) -> Result<Stopped, Error> {
        loop {
            if let Some(outcome) = self.run_actions(allowance) {
                return outcome;
            }

            let lacks_credit = |entry| !self.stripes[self.tail.stripe_of(entry)].has_credit();
            let is_drained = self.ready.is_empty()
                && !self.awaits_demand
                && self.tail.awaited_entry().is_some_and(lacks_credit);
            if is_drained && let Some(last) = self.end_of_large_backlog() {
                return Ok(Stopped::BeforeBacklog { last });
            }

            // The witness is another bookie, whose last add confirmed reveals whether the pushing bookies lag.
            self.witness.choose_from(
                self.tail.witnesses(),
                &self.reader.connections,
                self.reader.identity(),
                &self.event,
            );
            self.note_awaited();
            let alarm_at = self.alarm_at();

            tokio::select! {
                Some(events) = self.events.recv() => {
                    self.on_events(events);
                    self.prefer_near();
                }
                () = delivery.room(), if !self.ready.is_empty() => self.deliver(delivery, allowance),
                () = delivery.demand(), if self.awaits_demand => {
                    self.awaits_demand = false;
                    self.grant_credit(allowance);
                }
                changed = self.metadata_watch.next() => {
                    self.on_metadata(changed.map_err(Error::from))?;
                }
                Some(response) = self.requests.next() => self.on_response(response)?,
                () = sleep_until(alarm_at) => self.on_alarm(),
            }
        }
    }

    /// Ends the streams. Returns the entries that the user has not taken, and what the next driver needs.
    fn stop(self) -> (VecDeque<RunSlice>, Experience) {
        (self.ready, Experience { tail: self.tail, patience: self.patience, near_at: self.near_at })
    }

    /// Carries out the actions of the protocol's tail. Returns the outcome if it has ended.
    fn run_actions(&mut self, allowance: &ReadAllowance) -> Option<Result<Stopped, Error>> {
        let ledger = self.ledger;
        while let Some(action) = self.tail.next_action() {
            tracing::trace!(%ledger, ?action);
            match action {
                TailAction::OpenStream { stream, bookie, stripe, from, to } => {
                    let stripes = Stripes::of_entries(self.stripes.len() as u64, [stripe as u64]);
                    let request = OpenPush {
                        ledger: ledger.get(),
                        creation: self.reader.identity().creation_bytes(),
                        from: from.get(),
                        to: to.map(EntryId::get),
                        accepts_runs: true,
                        notice_interval_ms: self.on_new_stream(from),
                        // The stream fills in the credit when it opens.
                        ..OpenPush::of_stripes(stripes)
                    };
                    self.open_stream(stripe, PushStream { id: stream, bookie, request }, allowance);
                }
                TailAction::Deliver(entries) => {
                    // A tail delivers only confirmed entries, so other reads need not ask the bookies about these.
                    self.reader.note_confirmed(entries.ids().end.previous());
                    self.estimator.on_received(entries.count(), entries.encoded_bytes());
                    self.ready.push_back(entries);
                }
                TailAction::Retry => {
                    self.retry_at = Some(Instant::now() + self.backoff.next_delay())
                }
                TailAction::Done => return Some(Ok(Stopped::AtEnd)),
                TailAction::ReadRange(last) => return Some(Ok(Stopped::BeforeBacklog { last })),
                TailAction::Deleted => return Some(Err(Error::LedgerDeleted(ledger))),
            }
        }
        None
    }

    /// Replaces the stream of a stripe.
    fn open_stream(&mut self, stripe: usize, stream: PushStream, allowance: &ReadAllowance) {
        let limit = self.stripe_credit(allowance);
        let granted = self.stripes[stripe].begin_stream(limit);
        let connections = self.reader.connections.clone();
        tokio::spawn(push_stream::run(connections, stream, granted, self.event.clone()));
    }

    /// Passes the events of one stream to the protocol's tail. From the witness, only the last add confirmed counts.
    fn on_events(&mut self, PushEvents { stream, events }: PushEvents) {
        let ledger = self.ledger;
        if stream == witness::STREAM {
            let newest = events.iter().rfind(|event| matches!(event, PushEvent::Confirmed(_)));
            if let Some(PushEvent::Confirmed(confirmed)) = newest {
                self.tail.on_confirmed(*confirmed);
            }
            return;
        }
        if let Some((_, bookie)) = self.tail.source_of(stream) {
            let sizes = events.iter().filter_map(|event| match event {
                PushEvent::Entries(entries) => Some(entries.encoded_bytes()),
                _ => None,
            });
            self.reader.connections.on_read(bookie, sizes);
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
                PushEvent::Busy => self.on_busy(stripe),
                PushEvent::Partial => self.on_partial(stripe),
                PushEvent::Missing(entry, refusal) => {
                    let log = self.reader.log_name();
                    let registry = self.reader.connections.registry();
                    let address = registry.address(bookie);
                    if matches!(refusal, Refusal::Corrupt(_)) {
                        tracing::warn!(log, %ledger, %bookie, address, %entry, %refusal, "replica unreadable");
                    } else {
                        let cause = Cause::refusal(bookie, &refusal);
                        warn_once!(self.reader.connections, cause, log, %ledger, %bookie, address, %entry, %refusal, "replica unreadable");
                    }
                    self.tail.on_missing(stream, entry);
                }
                PushEvent::Ended(refusal) => {
                    tracing::debug!(%ledger, %bookie, %refusal, "push stream closed");
                    if denial(&refusal).is_some() && !self.is_confirming_denial {
                        self.is_confirming_denial = true;
                        let reader = self.reader.clone();
                        let confirm =
                            async move { Response::Permission(reader.confirm_denial().await) };
                        self.requests.push(Box::pin(confirm));
                    }
                    self.tail.on_failed(stream);
                }
            }
        }
    }

    /// Looks for bookies in the client's rack that have caught up, at most once per `NEAR_INTERVAL`. The time of the
    /// last event, `quiet_since`, serves as the current time.
    fn prefer_near(&mut self) {
        if self.near_at <= self.quiet_since {
            self.near_at = self.quiet_since + NEAR_INTERVAL;
            for patience in &mut self.patience {
                patience.renew();
            }
            let reader = self.reader.clone();
            self.requests
                .push(Box::pin(async move { Response::Near(reader.caught_up_near().await) }));
        }
    }

    /// Passes metadata on to the reader's cache. Fails if the metadata is not older than the tail's, and belongs to
    /// another ledger with the same id.
    fn check_and_cache(&self, found: VersionedLedger) -> Result<VersionedLedger, Error> {
        let is_other = found.value.writer != self.reader.identity().creation;
        if is_other && found.version >= self.version {
            return Err(Error::LedgerNotFound(self.ledger));
        }
        self.reader.note_metadata(found.clone())?;
        Ok(found)
    }

    /// Tells the protocol's tail about newer metadata, or about the deletion of the ledger. Other versions are ignored.
    fn on_metadata(&mut self, read: Result<VersionedLedger, Error>) -> Result<(), Error> {
        match read.and_then(|metadata| self.check_and_cache(metadata)) {
            Ok(metadata) if metadata.version > self.version => {
                self.version = metadata.version;
                self.tail.on_metadata(metadata.value);
            }
            Ok(_) => {}
            Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => self.tail.on_deleted(),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Handles the response to one of the background `requests`. An error ends the tail.
    fn on_response(&mut self, response: Response) -> Result<(), Error> {
        let ledger = self.ledger;
        match response {
            Response::Near(near) => self.tail.on_near(near),
            Response::Permission(outcome) => {
                self.is_confirming_denial = false;
                // An error means that the metastore has confirmed a bookie's denial.
                outcome?;
            }
            Response::LastConfirmed(outcome) => {
                if let Err(error) = outcome {
                    tracing::debug!(%ledger, %error, "failed to read last add confirmed from a quorum");
                }
                // Even if too few bookies have responded, the reader has recorded the responses that it got, so use
                // them.
                if let Some(confirmed) = self.reader.known_end().last {
                    self.tail.on_confirmed(confirmed);
                }
            }
        }
        Ok(())
    }

    /// Hands the next batch to the user, and lets the bookies push as much again.
    fn deliver(&mut self, delivery: &mut Delivery, allowance: &mut ReadAllowance) {
        let mut taken_bytes = 0;
        delivery.send(&mut self.ready, |entries| {
            taken_bytes += credit_of(entries).unsigned_abs();
            let stripe = self.tail.stripe_of(entries.ids().start);
            self.stripes[stripe].on_taken(credit_of(entries));
        });
        allowance.adapt(CREDIT_BYTES, taken_bytes);
        self.awaits_demand = allowance.is_too_small_for(taken_bytes, CREDIT_BYTES);
        self.grant_credit(allowance);
    }

    /// Lets the bookies push what the allowance has room for, unless a range read is to follow.
    fn grant_credit(&mut self, allowance: &ReadAllowance) {
        if self.awaits_demand || self.end_of_large_backlog().is_some() {
            return;
        }
        let credit_max = self.stripe_credit(allowance);
        for stripe in &mut self.stripes {
            stripe.grant(credit_max);
        }
    }

    /// Returns the last confirmed entry, if the tail is so far behind that it should read up to there as a range.
    fn end_of_large_backlog(&self) -> Option<EntryId> {
        let (first, last) = self.tail.backlog()?.into_inner();
        if self.estimator.is_large(last.get() - first.get() + 1) { Some(last) } else { None }
    }

    /// Returns how many bytes of one stripe may wait for the user.
    fn stripe_credit(&self, allowance: &ReadAllowance) -> i64 {
        let bytes = allowance.bytes() / self.stripes.len() as u64;
        bytes.cast_signed().max(STRIPE_CREDIT_BYTES_MIN)
    }
}

fn credit_of(entries: &RunSlice) -> i64 {
    i64::try_from(entries.run().bytes().len()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests;
