//! The streams of a recovery to the bookies, and their events.

use std::collections::BTreeMap;
use std::mem;
use std::ops::RangeInclusive;
use std::pin::pin;

use inkfast_protocol::messages::OpenSession;
use inkfast_protocol::recovery::Round;
use inkfast_protocol::{BookieId, Entry, EntryId, LedgerIdentity, Places, Refusal, Tenure};
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant, timeout};

use super::QUEUE_MAX;
use crate::bookies::recovery_stream::{self, ReadResponse, RecoveryStream, TransferTime};
use crate::bookies::{AddEvent, Bookies, HEDGING_DELAY, SendQueue};

/// A bookie's response, or the end of its stream.
pub(super) enum Event {
    Fenced { round: Round, place: usize, response: Result<Option<EntryId>, Refusal> },
    LateConfirmed { round: Round, place: usize, confirmed: Option<EntryId> },
    Read { round: Round, place: usize, response: ReadResponse },
    Written { target: WriteTarget, entries: RangeInclusive<EntryId> },
    NotWritten { target: WriteTarget, refusal: Refusal },
}

impl Event {
    /// Returns whether a bookie has given a definite response. That includes the response that an entry is absent.
    pub(super) const fn is_progress(&self) -> bool {
        match self {
            Self::Fenced { response, .. } => response.is_ok(),
            Self::Read { response, .. } => matches!(response.copy, Ok(_) | Err(Refusal::Absent)),
            Self::Written { .. } => true,
            Self::LateConfirmed { .. } | Self::NotWritten { .. } => false,
        }
    }
}

/// Where entries are written back to: a place, for as long as it has the same bookie.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteTarget {
    pub(super) round: Round,
    pub(super) place: usize,
    pub(super) tenure: Tenure,
}

/// The recovery stream of a place.
struct OpenReads {
    requests: mpsc::Sender<Vec<EntryId>>,
    opened_at: Instant,
    transferred_at: TransferTime,
}

/// The add session of a target.
struct OpenWrites {
    queue: SendQueue,
    opened_at: Instant,
}

/// The streams to the bookies. They end when this is dropped.
pub(super) struct Streams {
    bookies: Bookies,
    ledger: LedgerIdentity,
    events: mpsc::Sender<Event>,
    /// The requests to each place of a round.
    reads: BTreeMap<(Round, usize), OpenReads>,
    /// The entries to request next. A bookie fences the ledger for each request, not for each entry.
    pub(super) to_read: BTreeMap<(Round, usize, BookieId), Vec<EntryId>>,
    writes: BTreeMap<WriteTarget, OpenWrites>,
    /// The highest entry that each place has acknowledged in this round, in any tenure.
    last_written: BTreeMap<usize, EntryId>,
    /// How often bookies were asked again.
    pub(super) retries: u32,
}

impl Streams {
    pub(super) fn new(
        bookies: Bookies,
        ledger: LedgerIdentity,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            bookies,
            ledger,
            events,
            reads: BTreeMap::new(),
            to_read: BTreeMap::new(),
            writes: BTreeMap::new(),
            last_written: BTreeMap::new(),
            retries: 0,
        }
    }

    /// Returns the factor by which the deadlines have grown with the retries. With a fixed deadline, a slow bookie
    /// would time out on every retry.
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

    /// Sends a fence request to a bookie. Its response arrives as an event.
    pub(super) fn fence(&mut self, round: Round, place: usize, bookie: BookieId) {
        // Every round begins with fence requests, so the streams of the previous round can be dropped here.
        self.reads.clear();
        self.to_read.clear();
        self.writes.clear();
        self.last_written.clear();

        let connections = self.bookies.connections().clone();
        let deadline = connections.deadlines().add.saturating_mul(self.patience());
        let ledger = self.ledger;
        let events = self.events.clone();
        self.spawn(async move {
            let response = connections.fence(bookie, ledger, deadline).await;
            // The send fails only if the recovery has ended.
            let _ = events.send(Event::Fenced { round, place, response }).await;
        });
    }

    /// Asks a bookie for its last add confirmed. The close waits for the response for the hedging delay, unless the bookie
    /// is known to be down. A later response still counts while the recovery lasts.
    pub(super) fn ask_confirmed(&self, round: Round, place: usize, bookie: BookieId) {
        let connections = self.bookies.connections().clone();
        let ledger = self.ledger;
        let events = self.events.clone();
        // A send fails only if the recovery has ended.
        let report = async move |confirmed| {
            let _ = events.send(Event::LateConfirmed { round, place, confirmed }).await;
        };
        self.spawn(async move {
            let is_down = !connections.registry().down(&[bookie]).is_empty();
            let patience = if is_down { Duration::ZERO } else { HEDGING_DELAY };
            let mut request = pin!(connections.end_on(bookie, ledger));
            let response = match timeout(patience, &mut request).await {
                Ok(response) => response,
                Err(_) => {
                    report(None).await;
                    request.await
                }
            };
            report(response.ok().and_then(|end| end.confirmed)).await;
        });
    }

    /// Requests the entries of all read actions since the last call.
    pub(super) fn send_reads(&mut self) {
        for ((round, place, bookie), entries) in mem::take(&mut self.to_read) {
            self.read(round, place, bookie, entries);
        }
    }

    /// Requests entries on the recovery stream of a place. Opens a new stream if there is none that accepts the request.
    fn read(&mut self, round: Round, place: usize, bookie: BookieId, mut entries: Vec<EntryId>) {
        if let Some(reads) = self.reads.get(&(round, place)) {
            match reads.requests.try_send(entries) {
                Ok(()) => return,
                // The stream has ended, or its queue is full. The error hands the entries back.
                Err(error) => entries = error.into_inner(),
            }
        }

        let connections = self.bookies.connections().clone();
        let deadline = connections.deadlines().read.saturating_mul(self.patience());
        let stream = RecoveryStream { bookie, ledger: self.ledger, fence: true, deadline };
        let (sender, mut responses) = mpsc::channel(1);
        let (requests, request_receiver) = mpsc::channel(QUEUE_MAX);
        // The send cannot fail, because the queue is new.
        let _ = requests.try_send(entries);
        let transferred_at = TransferTime::default();
        self.spawn(recovery_stream::run(
            connections,
            stream,
            request_receiver,
            sender,
            transferred_at.clone(),
        ));
        self.reads.insert(
            (round, place),
            OpenReads { requests, opened_at: Instant::now(), transferred_at },
        );

        // A second task forwards the responses as events, until the stream or the recovery ends.
        let events = self.events.clone();
        self.spawn(async move {
            while let Some(batch) = responses.recv().await {
                for response in batch {
                    if events.send(Event::Read { round, place, response }).await.is_err() {
                        return;
                    }
                }
            }
        });
    }

    /// Writes an entry back to a bookie. The first entry for a target opens its add session.
    pub(super) fn write(&mut self, target: WriteTarget, bookie: BookieId, entry: &Entry) {
        let writes = self.writes.entry(target).or_insert_with(|| {
            let events = self.events.clone();
            let request = OpenSession::of_recovery(self.ledger);
            let queue = self.bookies.write_back(bookie, request, move |event| {
                // The channel cannot be full: it has room for one event per entry in flight.
                let _ = events.try_send(match event {
                    AddEvent::Added { first, last, .. } => {
                        Event::Written { target, entries: first..=last }
                    }
                    AddEvent::Ended(refusal) => Event::NotWritten { target, refusal },
                });
            });
            OpenWrites { queue, opened_at: Instant::now() }
        });

        // No error handling is needed: a session that has ended has already sent `NotWritten`.
        writes.queue.push_copy(entry.clone());
    }

    /// Returns whether any entry was written back in this round.
    pub(super) fn is_writing(&self) -> bool {
        !self.writes.is_empty()
    }

    /// Returns the targets at some places that have an add session.
    pub(super) fn write_targets(&self, places: Places) -> Vec<WriteTarget> {
        self.writes.keys().copied().filter(|target| places.contains(target.place)).collect()
    }

    /// Notes that a place has acknowledged an entry. Returns whether that is its highest so far.
    pub(super) fn advance_written(&mut self, place: usize, entry: EntryId) -> bool {
        let is_highest = self.last_written.get(&place).is_none_or(|last| entry > *last);
        if is_highest {
            self.last_written.insert(place, entry);
        }
        is_highest
    }

    /// Forgets the transfer that an event has ended.
    pub(super) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Fenced { .. } | Event::LateConfirmed { .. } | Event::Written { .. } => {}
            Event::Read { round, place, .. } => {
                if let Some(reads) = self.reads.get(&(*round, *place)) {
                    reads.transferred_at.set(None);
                }
            }
            Event::NotWritten { target, .. } => {
                self.writes.remove(target);
            }
        }
    }

    /// Returns when an entry last waited for a link that was moving, on any stream that was opened before a time.
    pub(super) fn transferred_at(&self, opened_before: Instant) -> Option<Instant> {
        let mut latest = None;
        for reads in self.reads.values().filter(|reads| reads.opened_at < opened_before) {
            latest = latest.max(reads.transferred_at.get());
        }
        for writes in self.writes.values().filter(|writes| writes.opened_at < opened_before) {
            latest = latest.max(writes.queue.link_progressed_at());
        }
        latest
    }
}
