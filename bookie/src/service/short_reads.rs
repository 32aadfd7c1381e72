//! Short read streams, which last for as long as a client reads, and have requests for any ledgers.
//!
//! The requests that arrive together form a batch. The stream's task responds at once to those that need only memory.
//! The others become [`Job`]s, which run concurrently and hold up no later request. Each request passes the same checks
//! as a range read, and takes memory from the same accounts.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::channel::mpsc;
use futures::{FutureExt, StreamExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::LedgerId;
use inkfast_protocol::messages::{ShortRead, ShortResponse, kind};
use inkfast_wire::{Frame, FrameBatch, FrameReceiver, Stream, let_others_run};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::outbox::{self, Ended, Outbox, push_entries};
use super::read_memory::Reservation;
use super::{BookieService, Served, bad_request};
use crate::store::{Awaited, LocatedRun, PendingRead, ShortLookup, Store, read_bytes};

/// The most requests of a batch. The client works on its responses, and appends pass, before the next one begins.
const BATCH_REQUESTS_MAX: usize = 32;
/// The responses of a batch are sent once they have read this many bytes.
const GROUP_BYTES: usize = 512 << 10;
/// The most ledgers whose directory a stream remembers.
const KNOWN_STORES_MAX: usize = 1 << 14;

struct Request<'a> {
    tag: u32,
    read: ShortRead,
    /// Bounds the requests of a stream, and so its jobs.
    _slot: SemaphorePermit<'a>,
}

/// What some requests wait for. A number is that of a store.
enum Job<'a> {
    /// The ledger's log or namespace, or its directory, is not known yet.
    Admit(Request<'a>),
    LoadRows(usize, Vec<Request<'a>>),
    /// The system is fetching all that these reads lack.
    Fetch(usize, Vec<(Request<'a>, PendingRead)>, Arc<Reservation>),
    /// The read waits for the throttle.
    Read(usize, Request<'a>, Box<PendingRead>, Arc<Reservation>),
}

/// Responds on one stream.
struct Responder<'a> {
    service: &'a BookieService,
    outbox: Outbox<'a>,
    jobs: mpsc::UnboundedSender<Job<'a>>,
    /// The store of each ledger that was read lately, if the bookie has several. A wrong one only declines.
    known_stores: Mutex<BTreeMap<LedgerId, usize>>,
}

impl BookieService {
    /// Responds to short reads until the client ends the stream.
    pub(super) async fn serve_short_reads(&self, first: Frame, stream: Stream) -> Served {
        let Stream { sender, receiver } = stream;
        let slots = &Semaphore::new(ShortRead::OUTSTANDING_MAX);
        let respond = |outbox| async move {
            let Ok(_permit) = self.reads.short_streams.try_acquire() else {
                return Ok(Err(bad_request("the connection has too many short read streams")));
            };
            let (jobs, queued_jobs) = mpsc::unbounded();
            let responder =
                Responder { service: self, outbox, jobs, known_stores: Mutex::default() };
            tokio::select! {
                biased;
                ended = responder.receive(first, receiver, slots) => ended,
                () = queued_jobs.for_each_concurrent(None, |job| responder.run(job)) => Ok(Ok(())),
            }
        };
        outbox::serve(&self.reads, sender, respond).await
    }
}

impl<'a> Responder<'a> {
    /// Takes the requests in batches.
    async fn receive(
        &self,
        first: Frame,
        mut receiver: FrameReceiver,
        slots: &'a Semaphore,
    ) -> Ended {
        let mut next = Some(first);
        while next.is_some() {
            let mut batch = Vec::new();
            while let Some(frame) = next.take() {
                let (kind::SHORT_READ, Some((tag, read))) =
                    (frame.kind, ShortRead::decode(&frame.body))
                else {
                    return Ok(Err(bad_request("the stream accepts only valid short reads")));
                };
                let _slot = slots.acquire().await.expect("the semaphore is never closed");
                batch.push(Request { tag, read, _slot });
                if batch.len() < BATCH_REQUESTS_MAX {
                    next = receiver.next_buffered()?;
                }
            }
            let is_full = batch.len() == BATCH_REQUESTS_MAX;
            self.admit(batch).await;
            if is_full {
                let_others_run().await;
            }
            next = receiver.next().await?;
        }
        Ok(Ok(()))
    }

    /// Checks the permissions of a batch, and divides it among the stores.
    async fn admit(&self, batch: Vec<Request<'a>>) {
        let mut by_store = BTreeMap::<usize, Vec<_>>::new();
        let mut declined = Vec::new();
        for request in batch {
            let ledger = request.read.ledger.id;
            let permission = self.service.access.check(ledger, &[Right::Read]).now_or_never();
            match (permission, self.known_store(ledger)) {
                (Some(Ok(())), Some(store)) => by_store.entry(store).or_default().push(request),
                (Some(Err(_)), _) => declined.push(request),
                (None, _) | (_, None) => self.start(Job::Admit(request)),
            }
        }
        self.decline(declined).await;
        for (store, requests) in by_store {
            let not_cached = self.respond(store, requests).await;
            if !not_cached.is_empty() {
                self.start(Job::LoadRows(store, not_cached));
            }
        }
    }

    async fn run(&self, job: Job<'a>) {
        match job {
            Job::Admit(request) => {
                let Ok(store) = self.service.store_for(request.read.ledger, &[Right::Read]).await
                else {
                    return self.decline(vec![request]).await;
                };
                self.note_store(request.read.ledger.id, store.number());
                self.start(Job::LoadRows(store.number(), vec![request]));
            }
            Job::LoadRows(store, mut requests) => {
                let reads = requests.iter().map(|request| request.read).collect();
                if self.store(store).cache_rows(reads).await.is_ok() {
                    requests = self.respond(store, requests).await;
                }
                self.decline(requests).await;
            }
            Job::Fetch(store, mut reads, reservation) => {
                self.store(store).await_begun(reads.iter_mut().map(|(_, read)| read)).await;
                self.outbox.send_reserved(self.encode(store, reads).await, &reservation).await;
            }
            Job::Read(store, request, read, reservation) => {
                let frames = self.encode(store, vec![(request, *read)]).await;
                self.outbox.send_reserved(frames, &reservation).await;
            }
        }
    }

    /// Locates and reads the entries of some requests. Returns those that need rows of the index.
    async fn respond(&self, store: usize, requests: Vec<Request<'a>>) -> Vec<Request<'a>> {
        let lookups = self.store(store).locate_short(requests.iter().map(|request| request.read));
        let mut not_cached = Vec::new();
        let mut declined = Vec::new();
        let mut group = Vec::new();
        let mut group_bytes = 0;
        for (request, lookup) in requests.into_iter().zip(lookups) {
            match lookup {
                ShortLookup::Found(runs) => {
                    group_bytes += read_bytes(&runs);
                    group.push((request, runs));
                }
                ShortLookup::NotCached => not_cached.push(request),
                ShortLookup::Declined => declined.push(request),
            }
            if group_bytes >= GROUP_BYTES {
                declined.extend(self.read(store, group.split_off(0), group_bytes).await);
                group_bytes = 0;
                let_others_run().await;
            }
        }
        if !group.is_empty() {
            declined.extend(self.read(store, group, group_bytes).await);
        }
        self.decline(declined).await;
        not_cached
    }

    /// Sends the entries that are in memory, and starts the jobs for the others. Returns the requests to decline.
    async fn read(
        &self,
        store: usize,
        group: Vec<(Request<'a>, Vec<LocatedRun>)>,
        bytes: usize,
    ) -> Vec<Request<'a>> {
        // A read that has begun holds up those of other clients. So all waits for this client come before it, or after.
        let reservation = Arc::new(self.outbox.memory.reserve(false, |_| (1, bytes)).await);
        let mut ready = Vec::with_capacity(group.len());
        let mut fetching = Vec::new();
        let mut declined = Vec::new();
        for (request, runs) in group {
            let Some(read) = self.store(store).begin_short(&request.read, runs) else {
                declined.push(request);
                continue;
            };
            match read.awaited() {
                Awaited::Nothing => ready.push((request, read)),
                Awaited::Fetch => fetching.push((request, read)),
                Awaited::Admission => {
                    self.start(Job::Read(store, request, Box::new(read), Arc::clone(&reservation)));
                }
            }
        }
        if !fetching.is_empty() {
            self.start(Job::Fetch(store, fetching, Arc::clone(&reservation)));
        }
        if !ready.is_empty() {
            self.outbox.send_reserved(self.encode(store, ready).await, &reservation).await;
        }
        declined
    }

    /// Finishes some reads, and returns the frames of their responses.
    async fn encode(&self, store: usize, reads: Vec<(Request<'a>, PendingRead)>) -> FrameBatch {
        let mut frames = FrameBatch::default();
        for (Request { tag, .. }, read) in reads {
            let options = read.options;
            let mut parts = self.store(store).finish_short(read).await;
            if parts.iter().any(|part| part.bytes.is_err()) {
                parts.clear();
            }
            let count = u32::try_from(parts.len()).expect("a short read has few entries");
            frames.push_copy(kind::SHORT_RESPONSE, &ShortResponse { tag, frames: count }.encode());
            for part in parts {
                if let Ok(bytes) = part.bytes {
                    push_entries(&mut frames, part.count, bytes, options);
                }
            }
        }
        frames
    }

    async fn decline(&self, requests: Vec<Request<'a>>) {
        let mut frames = FrameBatch::default();
        for Request { tag, read, .. } in &requests {
            self.known_stores.lock().remove(&read.ledger.id);
            frames
                .push_copy(kind::SHORT_RESPONSE, &ShortResponse { tag: *tag, frames: 0 }.encode());
        }
        if !frames.is_empty() {
            self.outbox.send(frames).await;
        }
    }

    fn start(&self, job: Job<'a>) {
        // The receiver ends only together with this responder.
        let _ = self.jobs.unbounded_send(job);
    }

    fn store(&self, number: usize) -> &'a Store {
        self.service.directories.store_with_number(number)
    }

    fn known_store(&self, ledger: LedgerId) -> Option<usize> {
        if self.service.directories.is_single() {
            return Some(0);
        }
        self.known_stores.lock().get(&ledger).copied()
    }

    fn note_store(&self, ledger: LedgerId, store: usize) {
        let mut known_stores = self.known_stores.lock();
        if known_stores.len() >= KNOWN_STORES_MAX {
            // The oldest ledger is the least likely to be read again.
            known_stores.pop_first();
        }
        known_stores.insert(ledger, store);
    }
}
