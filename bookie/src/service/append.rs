//! Streams of adds. One stream serves all ledgers that a client writes to this bookie.
//!
//! Adds stay together on their way, so that many entries cost one hand-over each: consecutive
//! entries of a session become one request, and all requests for the same store are submitted at
//! once. No entry waits for others to arrive.
//!
//! A *session* carries the adds to one ledger, from its writer or from a recovery or repair, and has a number within
//! its stream. A *store* holds the ledgers of one data directory. Refusing a session ends only that session, whereas an
//! error of `receive` ends the stream.

use std::collections::BTreeMap;
use std::future::ready;
use std::mem;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::RandomState;
use futures::future::{BoxFuture, FutureExt, OptionFuture};
use futures::stream::{FuturesUnordered, StreamExt};
use indexmap::IndexMap;
use inkfast_catalog::access::Right;
use inkfast_protocol::admission::Applicant;
use inkfast_protocol::messages::{
    LOOKUP_NOTICE, OpenSession, Receipt, SESSIONS_MAX, decode_number, decode_session, kind,
};
use inkfast_protocol::{EntryId, Refusal, Run};
use inkfast_wire::{Frame, FrameReceiver, Stream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use super::access::LedgerAccess;
use super::outcomes::send_outcomes;
use super::writers::Writers;
use super::{BookieService, Served, bad_request, decode, finish};
use crate::cluster::history::HistoryCheck;
use crate::directories::{BY_OPERATOR, LedgerDirectories};
use crate::store::{AddRequest, Outcome, Outcomes, Share};

use large_entry::LargeEntry;
use session::{AddSession, Destination};

mod large_entry;
mod session;

/// The most frames whose entries are submitted at once.
pub(super) const FRAMES_MAX: usize = 512;
/// The most bytes that are submitted at once, unless a single entry is larger.
const SUBMITTED_BYTES_MAX: usize = 256 << 10;
/// The most bytes of entries that wait until the stores of their ledgers are found. Past it the
/// stream is not read.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// How long a store without free memory budget may hold up the stream, whose other ledgers may be
/// in idle stores. It is less than a client waits for an add.
const STALL_TIMEOUT: Duration = Duration::from_millis(if cfg!(test) { 50 } else { 2000 });
/// How often the client is told that sessions wait for the metastore.
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);

impl BookieService {
    /// Takes adds and answers them, until the client ends the stream or breaks the protocol.
    pub(super) async fn serve_adds(&self, first_frame: Frame, stream: Stream) -> Served {
        let Stream { mut sender, mut receiver } = stream;
        // The channel needs no bound: until it is received, each outcome holds a permit of its store's memory budget,
        // or of the refusals.
        let (outcome_sender, outcome_receiver) = mpsc::unbounded_channel();
        let mut adds = AddStream::new(self, outcome_sender);
        let receipts = adds.receipt.subscribe();
        let receive_result = tokio::select! {
            receive_result = adds.receive(first_frame, &mut receiver) => receive_result,
            send_result = send_outcomes(outcome_receiver, receipts, &mut sender) => return send_result,
        };
        finish(&mut sender, receive_result).await
    }
}

/// The receiving side of a stream of adds. An error of its methods ends the stream.
pub(super) struct AddStream {
    directories: LedgerDirectories,
    writers: Writers,
    history: Option<HistoryCheck>,
    access: LedgerAccess,
    /// Finds the sessions whose client may not write their ledgers any more.
    checking: FuturesUnordered<BoxFuture<'static, (u32, Result<(), Refusal>)>>,
    sessions: IndexMap<u32, AddSession, RandomState>,
    /// Higher than the numbers of all sessions that were opened.
    next_session: u32,
    /// The session that arriving entries belong to.
    current: u32,
    /// Entries of the current session that are in no request yet.
    entries: Vec<Run>,
    /// The requests to be submitted next, by the number of their store.
    pub(super) requests: BTreeMap<usize, Vec<AddRequest>>,
    /// The frames that have arrived since requests were last submitted, and their bytes.
    frames: usize,
    frame_bytes: usize,
    /// Sessions that have ended since then. They hold the stores of their ledgers: a ledger may get
    /// another store as long as no record of it was submitted.
    ended: Vec<AddSession>,
    /// Finds the stores of sessions that were just opened.
    opening: FuturesUnordered<BoxFuture<'static, (u32, Result<Destination, Refusal>)>>,
    /// Each future in `opening` holds a clone of this while it may be waiting for the metastore.
    lookups: Arc<()>,
    /// When the client is next told that sessions wait for the metastore.
    notice_at: Instant,
    /// What the stream may have in flight in each store.
    shares: BTreeMap<usize, Share>,
    /// The bytes of entries whose store is not found yet.
    waiting_bytes: usize,
    /// When each store that has no free memory budget is given up.
    stalled_until: BTreeMap<usize, Instant>,
    outcomes: Outcomes,
    /// For the refusals of sessions that are not sent yet.
    refusals: Arc<Semaphore>,
    /// The last receipt that the client has requested.
    receipt: watch::Sender<Receipt>,
    large_entry: Option<LargeEntry>,
}

impl AddStream {
    /// Creates a stream without sessions. Acknowledgements and refusals for the client go to `outcomes`.
    pub(super) fn new(bookie: &BookieService, outcomes: Outcomes) -> Self {
        Self {
            directories: bookie.directories.clone(),
            writers: bookie.writers.clone(),
            history: bookie.history.clone(),
            access: bookie.access.clone(),
            checking: FuturesUnordered::new(),
            sessions: IndexMap::default(),
            next_session: 0,
            current: 0,
            entries: Vec::new(),
            requests: BTreeMap::new(),
            frames: 0,
            frame_bytes: 0,
            ended: Vec::new(),
            opening: FuturesUnordered::new(),
            lookups: Arc::default(),
            notice_at: Instant::now(),
            shares: BTreeMap::new(),
            waiting_bytes: 0,
            stalled_until: BTreeMap::new(),
            outcomes,
            refusals: Arc::new(Semaphore::new(SESSIONS_MAX)),
            receipt: watch::Sender::new(Receipt::default()),
            large_entry: None,
        }
    }

    /// Handles frames, beginning with `first_frame`, until the client ends the stream. Submits what has arrived before
    /// each wait for the next frame or event.
    async fn receive(
        &mut self,
        first_frame: Frame,
        receiver: &mut FrameReceiver,
    ) -> Result<(), Refusal> {
        let to_refusal = |error: inkfast_wire::Error| bad_request(error.to_string());
        let mut next_frame = Some(first_frame);
        let mut acl_changes = self.access.changes();
        let mut read_only_by_operator = self.directories.read_only_by_operator();
        loop {
            while let Some(frame) = next_frame {
                match frame.kind {
                    kind::LARGE_ENTRY => self.begin_large_entry(&frame, receiver).await?,
                    kind::ENTRY_PART => self.on_entry_part(&frame).await?,
                    _ => self.on_frame(frame).await?,
                }
                next_frame = receiver.next_buffered().map_err(to_refusal)?;
            }
            self.submit().await?;

            let part_due_at =
                self.large_entry.as_mut().map(|entry| entry.rate.wait_until(Instant::now()));
            let part_timeout = OptionFuture::from(part_due_at.map(sleep_until));

            // Only the last branch yields a frame. It is disabled while too many entries wait for their stores, which
            // bounds their memory.
            next_frame = tokio::select! {
                Some((session, store)) = self.opening.next() => {
                    self.on_store_found(session, store).await?;
                    None
                }
                () = sleep_until(self.notice_at), if self.has_lookups() => {
                    self.on_slow_lookup()?;
                    None
                }
                Some(()) = part_timeout => {
                    return Err(bad_request("timed out waiting for the next part of an entry"));
                }
                () = acl_changes.next() => {
                    self.check_sessions();
                    None
                }
                Ok(()) = read_only_by_operator.changed() => {
                    self.dismiss_writers(self.sessions.keys().copied().collect())?;
                    None
                }
                Some((session, checked)) = self.checking.next() => {
                    if let Err(refusal) = checked {
                        self.refuse(session, refusal)?;
                    }
                    None
                }
                frame = receiver.next(), if self.waiting_bytes < WAITING_BYTES_MAX => {
                    match frame.map_err(to_refusal)? {
                        Some(frame) => Some(frame),
                        None => return Ok(()),
                    }
                }
            };
        }
    }

    async fn begin_large_entry(
        &mut self,
        frame: &Frame,
        receiver: &FrameReceiver,
    ) -> Result<(), Refusal> {
        // While the stream waits for memory, it must hold none, and earlier entries must not wait with it.
        self.large_entry = None;
        self.submit().await?;
        self.large_entry = Some(LargeEntry::begin(self.current, &frame.body, receiver).await?);
        Ok(())
    }

    /// Collects a part. After the last one, the entry is handled like any that has arrived in one frame.
    async fn on_entry_part(&mut self, part: &Frame) -> Result<(), Refusal> {
        let Some(entry) = &mut self.large_entry else {
            return Err(bad_request("a part must follow the length of its entry"));
        };
        let Some(body) = entry.push(self.current, &part.body)? else { return Ok(()) };
        self.large_entry = None;
        self.on_frame(Frame { kind: kind::ENTRY, body }).await
    }

    /// Handles one frame. First submits the earlier ones if they have reached the limits of a submission.
    ///
    /// Frames for a session that was refused are ignored, because the client may not know of the refusal yet.
    pub(super) async fn on_frame(&mut self, frame: Frame) -> Result<(), Refusal> {
        let bytes = frame.body.len();
        let is_full = self.frames > 0 && self.frame_bytes + bytes > SUBMITTED_BYTES_MAX;
        if is_full || self.frames >= FRAMES_MAX {
            self.submit().await?;
        }
        self.frames += 1;
        self.frame_bytes += bytes;
        // Entries collect in `self.entries`. Before a session is switched or closed, `gather` makes a request of them.
        match frame.kind {
            kind::ENTRY => {
                let number = self.current;
                let Some(session) = self.current_session()? else { return Ok(()) };
                match session.take_run(frame.body) {
                    Ok(run) => self.entries.push(run),
                    Err(refusal) => self.refuse(number, refusal)?,
                }
            }
            kind::CONFIRMED => {
                let confirmed = decode_number(&frame.body).map(EntryId::new);
                if confirmed.is_none() {
                    return Err(bad_request("a last add confirmed is too short"));
                }
                if let Some(session) = self.current_session()? {
                    // The value is applied after entries that were sent later. That does no harm: their
                    // own last add confirmed is at least as high.
                    session.confirmed = session.confirmed.max(confirmed);
                }
            }
            kind::SESSION => {
                self.gather();
                self.current = session_number(&frame)?;
            }
            kind::RECEIPT => {
                let Some(number) = decode_number(&frame.body) else {
                    return Err(bad_request("the number of a receipt is too short"));
                };
                let share_bytes = self.limiting_share_bytes();
                self.receipt.send_replace(Receipt { number, share_bytes });
            }
            kind::OPEN_SESSION => self.open(&decode(&frame)?).await?,
            kind::CLOSE_SESSION => {
                self.gather();
                let number = session_number(&frame)?;
                if self.large_entry.as_ref().is_some_and(|entry| entry.session == number) {
                    self.large_entry = None;
                }
                match self.sessions.get_mut(&number) {
                    // Its entries still wait for the store, so `on_store_found` removes the session later.
                    Some(session) if session.store.is_none() => session.closed = true,
                    _ => {
                        if let Some(session) = self.sessions.swap_remove(&number) {
                            self.ended.push(session);
                        }
                    }
                }
            }
            other => {
                return Err(bad_request(format!(
                    "unexpected frame of kind {other} on an add stream"
                )));
            }
        }
        Ok(())
    }

    /// Returns the size of the largest share for which the stream has lately waited, if there is one.
    fn limiting_share_bytes(&self) -> Option<u64> {
        let limiting = self.shares.iter().filter(|(_, share)| share.is_limiting());
        limiting.map(|(store, _)| self.directories.store(*store).share_bytes() as u64).max()
    }

    /// Returns the session that entries arrive for. There is none after it was refused: the client
    /// may not know that yet.
    fn current_session(&mut self) -> Result<Option<&mut AddSession>, Refusal> {
        if self.current >= self.next_session {
            return Err(bad_request("the add session was not opened"));
        }
        Ok(self.sessions.get_mut(&self.current))
    }

    /// Opens a session, and begins to admit it and to find its store. Its entries wait until that is done.
    pub(super) async fn open(&mut self, open: &OpenSession) -> Result<(), Refusal> {
        let number = open.session;
        // `LOOKUP_NOTICE` is a number that is reserved for notices to the client.
        if number < self.next_session || number == LOOKUP_NOTICE {
            return Err(bad_request("add sessions must have ascending numbers"));
        }
        // Sessions that the client has closed count until their stores are found.
        while self.sessions.len() >= SESSIONS_MAX
            && let Some((session, store)) = self.opening.next().await
        {
            self.on_store_found(session, store).await?;
        }
        if self.sessions.len() >= SESSIONS_MAX {
            let why = format!("a stream is limited to {SESSIONS_MAX} concurrent add sessions");
            return Err(bad_request(why));
        }

        self.next_session = number + 1;
        let session = match AddSession::new(open) {
            Ok(session) => session,
            Err(refusal) => return self.refuse(number, refusal),
        };
        let ledger = session.ledger;
        let resumes_at = session.resumes_at;
        let is_writer = session.is_writer();
        tracing::debug!(%ledger, "add session opened");
        self.sessions.insert(number, session);

        // Finding the store may take a look at every disk, and admitting a writer a read of the metastore. The
        // other sessions must not wait for that.
        if !self.has_lookups() {
            self.notice_at = Instant::now() + NOTICE_INTERVAL;
        }

        // `has_lookups` is true for as long as such a clone exists.
        let lookup_guard = Arc::clone(&self.lookups);
        let directories = self.directories.clone();
        let access = self.access.clone();
        let writers = self.writers.clone();
        let history = self.history.clone();
        let era = open.era;
        let find_store = async move {
            // The ledger's era must belong to the history of the catalog that this bookie follows.
            if let Some(history) = history {
                history.admit(era).await?;
            }
            let is_known = async {
                // This waits for a disk, so the client must not be told that the session waits for the metastore.
                drop(lookup_guard);
                directories.knows(ledger).await
            };
            access.check_change(ledger, &[Right::Write], is_known).await?;
            let store = directories.assign(ledger).await?;
            if !is_writer {
                writers.admit_repair(ledger)?;
                return Ok(Destination::of_recovery(store, ledger).await);
            }
            let is_in_limbo = store.limbo().contains(ledger);
            writers.admit(Applicant { ledger, resumes_at, is_in_limbo }).await?;
            Ok(Destination::new(store))
        };

        let mut find_store = async move { (number, find_store.await) }.boxed();
        // We poll once, so that a session whose store is found at once never has waiting entries.
        match (&mut find_store).now_or_never() {
            Some((session, store)) => self.on_store_found(session, store).await?,
            None => self.opening.push(find_store),
        }

        // This refuses the new session only if it is a writer's, and an operator has made the bookie read-only.
        self.dismiss_writers(vec![number])
    }

    /// Returns whether any new session may be waiting for the metastore.
    fn has_lookups(&self) -> bool {
        Arc::strong_count(&self.lookups) > 1
    }

    /// Tells the client that new sessions wait for the metastore. Refuses them if their entries hold up the others.
    ///
    /// They do so at `WAITING_BYTES_MAX`, where the stream is no longer read, even for sessions that have a store.
    fn on_slow_lookup(&mut self) -> Result<(), Refusal> {
        self.notice_at = Instant::now() + NOTICE_INTERVAL;
        // The notice has the form of a refusal, with a reserved session number.
        let mut numbers = vec![LOOKUP_NOTICE];
        if self.waiting_bytes >= WAITING_BYTES_MAX
            && self.sessions.values().any(|it| it.store.is_some())
        {
            let waiting = self.sessions.iter().filter(|(_, session)| !session.waiting.is_empty());
            numbers.extend(waiting.map(|(number, _)| number));
        }
        let refusal = Refusal::Unknown("new sessions are waiting for the metastore".to_owned());
        for number in numbers {
            self.refuse(number, refusal.clone())?;
        }
        Ok(())
    }

    /// Refuses the writers among some sessions if an operator has made the bookie read-only or drains it. So
    /// they replace the bookie without waiting for their next append.
    fn dismiss_writers(&mut self, numbers: Vec<u32>) -> Result<(), Refusal> {
        if !*self.directories.read_only_by_operator().borrow() {
            return Ok(());
        }
        for number in numbers {
            if self.sessions.get(&number).is_some_and(AddSession::is_writer) {
                self.refuse(number, Refusal::ReadOnly(BY_OPERATOR.to_owned()))?;
            }
        }
        Ok(())
    }

    /// Begins to check whether the client may still write the ledgers of its sessions.
    fn check_sessions(&mut self) {
        for (&number, session) in &self.sessions {
            let access = self.access.clone();
            let ledger = session.ledger;
            let check = async move {
                // Only the ACLs have changed, so we skip the check that the ledger exists.
                let is_known = ready(true);
                (number, access.check_change(ledger, &[Right::Write], is_known).await)
            };
            self.checking.push(check.boxed());
        }
    }

    /// Submits the requests that have waited for a session's store.
    ///
    /// Refuses the session if `destination` is an error, and does nothing if the session was refused meanwhile.
    async fn on_store_found(
        &mut self,
        number: u32,
        destination: Result<Destination, Refusal>,
    ) -> Result<(), Refusal> {
        // Entries that are in no request yet must stay behind the waiting ones.
        self.gather();
        let Some(session) = self.sessions.get_mut(&number) else { return Ok(()) };
        let waiting = mem::take(&mut session.waiting);
        self.waiting_bytes -= waiting.iter().map(AddRequest::entry_bytes).sum::<usize>();
        let store_number = match destination {
            Ok(destination) => session.accept(destination, &self.writers),
            Err(refusal) => return self.refuse(number, refusal),
        };

        let is_closed_by_client = session.closed;
        for request in waiting {
            // The request before may have been refused.
            if self.sessions.contains_key(&number) {
                self.requests.entry(store_number).or_default().push(request);
                self.submit().await?;
            }
        }

        // The session was kept only until its waiting requests were submitted.
        if is_closed_by_client {
            self.sessions.swap_remove(&number);
        }
        Ok(())
    }

    /// Makes one request of the entries that have arrived for the current session. It joins the batch of its
    /// store, or waits until the store is found.
    fn gather(&mut self) {
        // There is no request to make if the session has ended, or if nothing has arrived for it.
        let Some(session) = self.sessions.get_mut(&self.current) else { return };
        let Some(request) = session.request(self.current, &mut self.entries) else { return };
        match &session.store {
            Some(store) => self.requests.entry(store.number()).or_default().push(request),
            None => {
                self.waiting_bytes += request.entry_bytes();
                session.waiting.push(request);
            }
        }
    }

    /// Submits everything that has arrived to the stores.
    async fn submit(&mut self) -> Result<(), Refusal> {
        self.gather();
        while let Some((store_number, mut requests)) = self.requests.pop_first() {
            self.admit(store_number, &mut requests)?;
            if !requests.is_empty()
                && let Err(refusal) = self.submit_to(store_number, &mut requests).await
            {
                self.refuse_all(requests, &refusal)?;
            }
        }

        // Ended sessions were kept so that their ledgers stayed assigned to their stores until this submission.
        self.ended.clear();
        self.frames = 0;
        self.frame_bytes = 0;
        Ok(())
    }

    /// Removes and refuses the requests whose entries a directory does not take. All streams share the directory's
    /// lock, so it is asked once for the writers and once for the recoveries.
    fn admit(
        &mut self,
        store_number: usize,
        requests: &mut Vec<AddRequest>,
    ) -> Result<(), Refusal> {
        for is_writer in [true, false] {
            let is_in_this_pass = |request: &AddRequest| {
                request.entries.is_some() && request.source.is_writer() == is_writer
            };
            let pass_requests = requests.iter().filter(|request| is_in_this_pass(request));
            let Some(first) = pass_requests.clone().next() else { continue };

            let mut bytes = 0;
            for request in pass_requests {
                // A recovery also writes back entries that the store has already. `new_bytes` leaves these out on a
                // nearly full disk, so that the ledger can still be recovered.
                if !is_writer && let Some(session) = self.sessions.get(&request.session) {
                    bytes += session.new_bytes(request);
                } else {
                    bytes += request.entry_bytes();
                }
            }
            if let Err(refusal) = self.directories.store(store_number).admit(&first.source, bytes) {
                let refused = requests.extract_if(.., |request| is_in_this_pass(request)).collect();
                self.refuse_all(refused, &refusal)?;
            }
        }
        Ok(())
    }

    /// Submits requests to one store, and gives up if it has had no free memory budget for too
    /// long.
    async fn submit_to(
        &mut self,
        store_number: usize,
        requests: &mut Vec<AddRequest>,
    ) -> Result<(), Refusal> {
        let store = self.directories.store(store_number);
        // The share limits how much this stream may have in flight in the store.
        let share = self.shares.entry(store_number).or_default();
        let mut adding = pin!(store.add_within(share, requests, &self.outcomes));
        // We poll once, so that a store with free budget needs no timer.
        let added = match adding.as_mut().now_or_never() {
            Some(added) => added,
            None => {
                // The deadline stays until the store takes requests again, or each of them would
                // hold up the stream for that long again.
                let deadline = self.stalled_until.entry(store_number);
                let deadline = *deadline.or_insert_with(|| Instant::now() + STALL_TIMEOUT);
                let why = "the disk cannot keep up with the writes";
                let timed_out = |_| Refusal::Unknown(why.to_owned());
                timeout_at(deadline, adding).await.map_err(timed_out)?
            }
        };
        self.stalled_until.remove(&store_number);
        added
    }

    fn refuse_all(&mut self, requests: Vec<AddRequest>, refusal: &Refusal) -> Result<(), Refusal> {
        for AddRequest { session, .. } in requests {
            // A session may have several requests, and is refused once.
            if self.sessions.contains_key(&session) {
                self.refuse(session, refusal.clone())?;
            }
        }
        Ok(())
    }

    /// Refuses a session. Entries that the client still sends for it are ignored.
    fn refuse(&mut self, number: u32, refusal: Refusal) -> Result<(), Refusal> {
        if let Some(session) = self.sessions.swap_remove(&number) {
            tracing::debug!(ledger = %session.ledger, %refusal, "add session refused");
            let waiting = session.waiting.iter().map(AddRequest::entry_bytes);
            self.waiting_bytes -= waiting.sum::<usize>();
            self.ended.push(session);
        }
        if self.current == number {
            self.entries.clear();
        }

        // Each unsent refusal holds a permit. If a client does not read them, the permits run out and the stream ends.
        let permit = Arc::clone(&self.refusals).try_acquire_owned();
        let permit = permit.map_err(|_| bad_request("refusals of add sessions must be read"))?;
        // The sending side may have ended.
        let _ = self.outcomes.send(Outcome::new(number, Err(refusal), Arc::new(permit)));
        Ok(())
    }
}

fn session_number(frame: &Frame) -> Result<u32, Refusal> {
    decode_session(&frame.body).ok_or_else(|| bad_request("a session number is too short"))
}
