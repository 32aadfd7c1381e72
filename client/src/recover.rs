//! Ledger recovery: drives the protocol's recovery over the network.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::ops::RangeInclusive;

use inkfast_catalog::access::{Right, Subject};
use inkfast_catalog::{Catalog, METASTORE_BACKOFF};
use inkfast_protocol::log::VersionedLedger;
use inkfast_protocol::messages::OpenSession;
use inkfast_protocol::recovery::{Recovery, RecoveryAction, Round};
use inkfast_protocol::{
    BookieId, Entry, EntryId, LedgerId, LedgerMetadata, LedgerState, Refusal, Tenure,
};
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::Error;
use crate::bookies::read_stream::{self, ReadResponse, ReadStream};
use crate::bookies::{AddEvent, Bookies, Connections, SendQueue, denial, unconfirmed};
use crate::placement::{self, Purpose, Rule, Vacancies};

pub(crate) mod forced_end;
mod losses;

/// How many requests may wait for one bookie, and how many events for the driver. The protocol
/// reads or writes back at most 1024 entries at once, each at 64 bookies or fewer.
const QUEUE_MAX: usize = 128 << 10;
/// The backoff before requests to bookies that gave no definite response are retried.
const BOOKIE_BACKOFF: Backoff = Backoff::from_millis(100, 1600);

/// Closes a ledger unless it is already closed, and returns its versioned metadata. Requests to unresponsive
/// bookies and to the metastore are retried until the recovery deadline.
pub(crate) async fn recover(
    bookies: &Bookies,
    catalog: &Catalog,
    ledger: LedgerId,
) -> Result<VersionedLedger, Error> {
    run(bookies, catalog, ledger, Goal::Closed).await
}

/// Runs a recovery only until the ledger's writer is fenced. Reads no entry, and may leave the ledger in recovery.
pub(crate) async fn fence(
    bookies: &Bookies,
    catalog: &Catalog,
    ledger: LedgerId,
) -> Result<VersionedLedger, Error> {
    run(bookies, catalog, ledger, Goal::Fenced).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Fenced,
    Closed,
}

async fn run(
    bookies: &Bookies,
    catalog: &Catalog,
    ledger: LedgerId,
    goal: Goal,
) -> Result<VersionedLedger, Error> {
    let connections = bookies.connections();
    let metadata = StoredMetadata { connections, catalog, ledger, begun_at: Instant::now() };
    let known = metadata.read().await?;
    let mut recovery = Recovery::new(known.version, known.value.clone());
    let (sender, mut events) = mpsc::channel(QUEUE_MAX);
    let streams = Streams::new(bookies.clone(), ledger, sender);
    let mut driver =
        RecoveryDriver { metadata, known, streams, retry_at: None, backoff: BOOKIE_BACKOFF };
    loop {
        while let Some(action) = recovery.next_action() {
            tracing::trace!(%ledger, ?action);
            // Reads begin when no ack quorum is left to the writer.
            if goal == Goal::Fenced && matches!(action, RecoveryAction::Read { .. }) {
                return Ok(driver.known);
            }
            if let Some(closed) = driver.act(&mut recovery, action).await? {
                return Ok(closed);
            }
        }
        // Once all answers are taken, so that the next entries are requested together.
        if events.is_empty() {
            driver.streams.send_reads();
        }
        let retry_at = driver.retry_at;
        tokio::select! {
            Some(mut event) = events.recv() => {
                driver.check_denial(&mut event, goal).await?;
                on_event(&mut recovery, event);
            }
            () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {
                driver.retry_at = None;
                driver.streams.retries += 1;
                recovery.on_retry();
            }
            () = driver.metadata.deadline_passed() => recovery.on_deadline(),
        }
    }
}

struct RecoveryDriver<'a> {
    metadata: StoredMetadata<'a>,
    /// The newest metadata that was read or written.
    known: VersionedLedger,
    streams: Streams,
    /// When to retry the bookies that gave no definite response, if there are any.
    retry_at: Option<Instant>,
    backoff: Backoff,
}

impl RecoveryDriver<'_> {
    /// Fails if an event is a denial that the metastore confirms. Makes any other denial a temporary refusal.
    async fn check_denial(&self, event: &mut Event, goal: Goal) -> Result<(), Error> {
        let (Event::Fenced { response: Err(refusal), .. }
        | Event::Read { response: ReadResponse { copy: Err(refusal), .. }, .. }
        | Event::NotWritten { refusal, .. }) = event
        else {
            return Ok(());
        };
        let Some(why) = denial(refusal) else { return Ok(()) };
        *refusal = unconfirmed(why);
        let rights: &[_] = match goal {
            Goal::Fenced => &[Right::Delete, Right::Write],
            Goal::Closed => &[Right::Write],
        };
        self.metadata.connections.confirm_denial(rights, &Subject::of(&self.known.value)).await
    }

    /// Carries out an action of the protocol's recovery. Returns the ledger's metadata once it is
    /// closed.
    async fn act(
        &mut self,
        recovery: &mut Recovery,
        action: RecoveryAction,
    ) -> Result<Option<VersionedLedger>, Error> {
        let ledger = self.metadata.ledger;
        match action {
            RecoveryAction::Fence { round, place, bookie } => {
                self.streams.fence(round, place, bookie);
            }
            RecoveryAction::Read { round, place, bookie, entry } => {
                self.streams.to_read.entry((round, place, bookie)).or_default().push(entry);
            }
            RecoveryAction::WriteBack { round, place, tenure, bookie, entry } => {
                self.streams.write(WriteTarget { round, place, tenure }, bookie, &entry);
            }
            RecoveryAction::Backoff => {
                self.retry_at = Some(Instant::now() + self.backoff.next_delay())
            }
            RecoveryAction::ChooseBookies { round } => {
                let chosen = choose_bookies(&self.streams.bookies, recovery);
                recovery.on_chosen(round, &chosen);
            }
            RecoveryAction::ReadMetadata => {
                let read = self.metadata.read().await;
                self.known = read.map_err(|error| match recovery.failing() {
                    Some(why) if error.is_metastore_unavailable() => {
                        Error::NotRecovered { ledger, why: why.clone() }
                    }
                    _ => error,
                })?;
                recovery.on_metadata(self.known.version, self.known.value.clone());
            }
            RecoveryAction::Cas { version, metadata } => {
                self.metadata.check_deadline()?;
                let incomplete = self.incomplete_bookies(recovery, &metadata);
                let catalog = self.metadata.catalog;
                let replaced =
                    catalog.replace_and_mark(&mut self.known, version, metadata, &incomplete);
                recovery.on_cas(replaced.await?);
            }
            RecoveryAction::Done(version, value) => {
                return Ok(Some(VersionedLedger { version, value }));
            }
            RecoveryAction::Fail(why) => return Err(Error::NotRecovered { ledger, why }),
        }
        Ok(None)
    }

    /// Returns the bookies that may miss entries of a ledger which is to be closed with this metadata. The
    /// dead writer may have gone on without any of its last ones, and a recovery does not read what was
    /// confirmed before. So each of them compares its replica.
    fn incomplete_bookies(
        &self,
        recovery: &Recovery,
        metadata: &LedgerMetadata,
    ) -> BTreeSet<BookieId> {
        let mut incomplete = recovery.incomplete_bookies();
        if matches!(metadata.state, LedgerState::Closed { last: Some(_), .. }) {
            incomplete.extend(&self.known.value.last_fragment().ensemble);
        }
        incomplete
    }
}

/// A bookie's response, or the end of its stream.
enum Event {
    Fenced { round: Round, place: usize, response: Result<Option<EntryId>, Refusal> },
    Read { round: Round, place: usize, response: ReadResponse },
    Written { target: WriteTarget, entries: RangeInclusive<EntryId> },
    NotWritten { target: WriteTarget, refusal: Refusal },
}

/// Where entries are written back to: a place, for as long as it has the same bookie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WriteTarget {
    round: Round,
    place: usize,
    tenure: Tenure,
}

fn on_event(recovery: &mut Recovery, event: Event) {
    match event {
        Event::Fenced { round, place, response: Ok(confirmed) } => {
            recovery.on_fenced(round, place, confirmed);
        }
        Event::Fenced { round, place, response: Err(refusal) } => {
            recovery.on_fence_refused(round, place, refusal);
        }
        Event::Read { round, place, response: ReadResponse { entry, copy, .. } } => match copy {
            Ok(copy) => recovery.on_copy(round, copy),
            Err(refusal) => recovery.on_read_refused(round, place, entry, refusal),
        },
        Event::Written { target: WriteTarget { round, place, tenure }, entries } => {
            recovery.on_written(round, place, tenure, entries);
        }
        Event::NotWritten { target: WriteTarget { round, place, tenure }, refusal } => {
            recovery.on_write_refused(round, place, tenure, refusal);
        }
    }
}

/// Chooses bookies for the vacant places: others, or their own if these respond again.
fn choose_bookies(bookies: &Bookies, recovery: &Recovery) -> BTreeMap<usize, BookieId> {
    let registry = bookies.connections().registry();
    let excluded = recovery.excluded_bookies();
    let ensemble = recovery.ensemble();
    let mut candidates = registry.candidates(ensemble);
    candidates.retain(|candidate| !excluded.contains(&candidate.bookie));
    let vacancies =
        Vacancies { ensemble, sites: &registry.sites(ensemble), places: recovery.vacant_places() };
    let rule = Rule { replication: recovery.replication(), placement: recovery.placement() };
    placement::replacements(&candidates, rule, &vacancies, Purpose::Repair)
}

/// The ledger's metadata in the metastore, which may be unavailable for a while.
struct StoredMetadata<'a> {
    connections: &'a Connections,
    catalog: &'a Catalog,
    ledger: LedgerId,
    /// When the recovery has begun.
    begun_at: Instant,
}

impl StoredMetadata<'_> {
    /// Reads the metadata. Retries while the metastore is unavailable, until the recovery deadline.
    async fn read(&self) -> Result<VersionedLedger, Error> {
        let mut backoff = METASTORE_BACKOFF;
        loop {
            match self.catalog.ledger(self.ledger).await {
                Err(error) if error.is_metastore_unavailable() && self.check_deadline().is_ok() => {
                    tracing::warn!(ledger = %self.ledger, %error, "failed to read metadata, retrying");
                    backoff.wait().await;
                }
                read => return Ok(read?),
            }
        }
    }

    /// Fails once the recovery deadline has passed.
    fn check_deadline(&self) -> Result<(), Error> {
        let deadline = self.connections.deadlines().recovery;
        if !self.connections.clock().has_passed(self.begun_at, deadline) {
            return Ok(());
        }
        let what = format!("recovering ledger {} ({deadline:?}); try again", self.ledger);
        Err(Error::TimedOut { what })
    }

    async fn deadline_passed(&self) {
        let deadline = self.connections.deadlines().recovery;
        self.connections.clock().passed(self.begun_at, deadline).await;
    }
}

/// The streams to the bookies. They end when this is dropped.
struct Streams {
    bookies: Bookies,
    ledger: LedgerId,
    events: mpsc::Sender<Event>,
    /// The requests to each place of a round.
    reads: BTreeMap<(Round, usize), mpsc::Sender<Vec<EntryId>>>,
    /// The entries to request next. A bookie fences the ledger for each request, not for each entry.
    to_read: BTreeMap<(Round, usize, BookieId), Vec<EntryId>>,
    writes: BTreeMap<WriteTarget, SendQueue>,
    /// How often bookies were asked again.
    retries: u32,
}

impl Streams {
    fn new(bookies: Bookies, ledger: LedgerId, events: mpsc::Sender<Event>) -> Self {
        let (reads, to_read, writes) = Default::default();
        Self { bookies, ledger, events, reads, to_read, writes, retries: 0 }
    }

    /// Returns the factor by which bookies get more time than at first. A bookie that is too slow
    /// for one deadline would be too slow for it each time.
    fn patience(&self) -> u32 {
        1 << self.retries.min(4)
    }

    /// Runs a task that ends with the recovery.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let events = self.events.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = work => {}
                () = events.closed() => {}
            }
        });
    }

    fn fence(&mut self, round: Round, place: usize, bookie: BookieId) {
        // Each round begins with this, and needs no stream of an earlier one.
        self.reads.clear();
        self.to_read.clear();
        self.writes.clear();
        let connections = self.bookies.connections().clone();
        let deadline = connections.deadlines().add.saturating_mul(self.patience());
        let ledger = self.ledger;
        let events = self.events.clone();
        self.spawn(async move {
            let response = connections.fence(bookie, ledger, deadline).await;
            let _ = events.send(Event::Fenced { round, place, response }).await;
        });
    }

    /// Requests the entries of all read actions since the last call.
    fn send_reads(&mut self) {
        for ((round, place, bookie), entries) in mem::take(&mut self.to_read) {
            self.read(round, place, bookie, entries);
        }
    }

    fn read(&mut self, round: Round, place: usize, bookie: BookieId, mut entries: Vec<EntryId>) {
        if let Some(requests) = self.reads.get(&(round, place)) {
            match requests.try_send(entries) {
                Ok(()) => return,
                Err(error) => entries = error.into_inner(),
            }
        }
        let (requests, requested) = mpsc::channel(QUEUE_MAX);
        // A new queue is not full.
        let _ = requests.try_send(entries);
        self.reads.insert((round, place), requests);
        let connections = self.bookies.connections().clone();
        let deadline = connections.deadlines().read.saturating_mul(self.patience());
        let stream = ReadStream { bookie, ledger: self.ledger, fence: true, deadline };
        let (sender, mut responses) = mpsc::channel(1);
        self.spawn(read_stream::run(connections, stream, requested, sender));
        let events = self.events.clone();
        self.spawn(async move {
            while let Some(responses) = responses.recv().await {
                for response in responses {
                    if events.send(Event::Read { round, place, response }).await.is_err() {
                        return;
                    }
                }
            }
        });
    }

    fn write(&mut self, target: WriteTarget, bookie: BookieId, entry: &Entry) {
        let queue = self.writes.entry(target).or_insert_with(|| {
            let events = self.events.clone();
            let request = OpenSession { ledger: self.ledger.get(), ..OpenSession::default() };
            self.bookies.write_back(bookie, request, move |event| {
                // The channel has room for as many events as there are entries under way.
                let _ = events.try_send(match event {
                    AddEvent::Added { first, last, .. } => {
                        Event::Written { target, entries: first..=last }
                    }
                    AddEvent::Ended(refusal) => Event::NotWritten { target, refusal },
                });
            })
        });
        // If the session has ended, its event has been sent.
        queue.push_copy(entry.clone());
    }
}

#[cfg(test)]
mod tests;
