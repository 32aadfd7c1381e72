//! Range reads: drives the protocol's reader over read streams.

use std::collections::BTreeMap;
use std::mem;
use std::ops::{Bound, Range, RangeBounds, RangeInclusive};
use std::time::Duration;

use inkfast_protocol::reader::{Preferences, Reader, ReaderAction};
use inkfast_protocol::{BookieId, Entry, EntryId, LedgerId, RunSlice, Versioned};
use inkfast_wire::Backoff;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;
use tokio::time::Instant;

use super::delivery::{self, Delivery};
use super::reader::{End, HEDGING_DELAY, LedgerReader};
use crate::bookies::read_stream::{self, ReadResponse, ReadStream};
use crate::bookies::{Connections, denial};
use crate::items::bounds;
use crate::{Error, Items};

/// How many requests may wait for one stream: as many as the protocol's reader has entries under
/// way.
const REQUESTS_MAX: usize = 32_768;
/// How many batches of responses may wait for the driver. Then the streams stop reading from their
/// bookies.
const RESPONSES_MAX: usize = 16;
/// The backoff after a read has failed for a temporary reason.
const READ_BACKOFF: Backoff = Backoff::from_millis(100, 100);
/// The most bytes that are received while the user does not take entries, except for one more
/// batch.
const UNTAKEN_BYTES_MAX: usize = 8 << 20;
/// The read-ahead of a bookie that fetches its replica. It has a memory limit, and writes more slowly than it reads.
const REPLICA_WINDOW_BYTES: usize = 2 << 20;

impl LedgerReader {
    /// Reads a range of entries in order. A range without an upper bound stops at the [last add
    /// confirmed](Self::last_add_confirmed).
    ///
    /// The stream stops after the last entry, and [resumes](Items) after a retryable error. If the range extends past the
    /// readable entries, it fails with [`Error::BeyondEnd`] or [`Error::NotConfirmed`], and if it is reversed, with
    /// [`Error::Invalid`]. Each entry's checksum is verified; if
    /// a replica is corrupt or missing, the entry is read from another bookie. At an entry whose loss an admin has
    /// accepted, the stream fails with [`Error::EntriesLost`].
    ///
    /// While too many bookies or the metastore are unreachable, the read is retried until no new entry has
    /// arrived for [`Deadlines::quorum`](crate::Deadlines::quorum) (30 s by default).
    pub fn read(&self, entries: impl RangeBounds<EntryId>) -> Items<Entry> {
        delivery::unpack(self.read_runs(entries))
    }

    /// Like [`read`](Self::read), without a copy of each entry.
    pub(crate) fn read_runs(&self, entries: impl RangeBounds<EntryId>) -> Items<Vec<RunSlice>> {
        let number = |bound: Bound<&EntryId>| bound.map(|entry| entry.get());
        let first = match bounds(number(entries.start_bound()), number(entries.end_bound())) {
            Ok((first, _)) => first.map_or(EntryId::FIRST, EntryId::new),
            Err(error) => return Items::failed(error),
        };
        let end = entries.end_bound().cloned();
        let reader = self.clone();
        delivery::spawn(self.connections.runtime(), first, move |first, delivery| async move {
            let last = match end {
                Bound::Included(last) => Some(last),
                Bound::Excluded(end) => end.previous(),
                Bound::Unbounded => reader.last_add_confirmed().await?,
            };
            match last {
                Some(last) => read(&reader, first..=last, &delivery).await,
                None => Ok(()),
            }
        })
    }
}

/// Reads until all entries are delivered, and retries as long as appends would be retried.
pub(super) async fn read(
    reader: &LedgerReader,
    entries: RangeInclusive<EntryId>,
    delivery: &Delivery,
) -> Result<(), Error> {
    let (mut next, last) = entries.into_inner();
    let mut progress_at = Instant::now();
    let mut backoff = READ_BACKOFF;
    let patience_max = reader.connections.deadlines().read;
    let mut patience = reader.hedging_delay.min(patience_max);
    loop {
        let first = next;
        let tried = try_read(reader, &mut next, last, patience, delivery).await;
        let Err(error) = tried else { return Ok(()) };
        if next > first {
            progress_at = Instant::now();
        }
        if error.is_temporary() && patience < patience_max {
            patience = patience_max.min(4 * patience);
            continue;
        }
        let is_late = reader.connections.clock().has_passed(progress_at, reader.patience);
        if is_late || !error.is_temporary() {
            return Err(error);
        }
        tracing::warn!(log = reader.log_name(), ledger = %reader.id(), %error, "read failed, retrying");
        backoff.wait().await;
    }
}

/// Reads from `next` on. After an error, `next` is the first entry that was not delivered.
async fn try_read(
    reader: &LedgerReader,
    next: &mut EntryId,
    last: EntryId,
    patience: Duration,
    delivery: &Delivery,
) -> Result<(), Error> {
    check_readable(reader, last).await?;
    loop {
        let Versioned { version, value: metadata } = reader.versioned_metadata();
        let ledger = metadata.ledger;
        let (place, asked_last) = reader.replica.unzip();
        let lost_entries = metadata.lost_entries();
        let hole = lost_entries.hole_from(*next).filter(|it| it.start <= last && place.is_none());
        if let Some(Range { start: from, end: to }) = hole.clone().filter(|it| it.start == *next) {
            // An admin may have revoked the loss since the metadata was read.
            let newest = reader.catalog.ledger(ledger).await?;
            if newest.version > version && newest.value.lost_entries() != lost_entries {
                reader.note_metadata(newest);
                continue;
            }
            return Err(Error::EntriesLost { ledger, from, to });
        }
        let until = hole.as_ref().and_then(|hole| hole.start.previous()).unwrap_or(last);
        let mut avoided = Vec::from_iter(asked_last);
        let ensembles = metadata.fragments.iter().flat_map(|fragment| &fragment.ensemble);
        avoided.extend(reader.connections.registry().down(&ensembles.copied().collect()));
        let near = reader.connections.registry().near(&metadata);
        let window_bytes = place.map(|_| REPLICA_WINDOW_BYTES);
        let preferences = Preferences { unresponsive: avoided, near, window_bytes, place };
        let state = Reader::with(metadata.clone(), *next..=until, preferences);
        let mut driver = RangeDriver::new(&reader.connections, ledger, patience);
        (driver.asked_last, driver.log) = (asked_last, metadata.log.as_deref());
        let ended = driver.run(state, delivery).await;
        if let (Ok(()), Some(hole)) = (&ended, hole) {
            *next = hole.start;
            continue;
        }
        let Err(Error::Unreadable { lost, .. }) = &ended else { return ended };
        *next = lost.entry;
        if lost.refusals.iter().any(|(_, refusal)| denial(refusal).is_some()) {
            reader.confirm_denial().await?;
        }
        // The entry may have moved to another ensemble, or been given up, since the metadata was read.
        let newest = reader.catalog.ledger(ledger).await?;
        let ensemble = &newest.value.fragment_of(*next).ensemble;
        let has_changed = *ensemble != metadata.fragment_of(*next).ensemble
            || newest.value.lost_entries() != lost_entries;
        let is_newer = newest.version > version;
        reader.note_metadata(newest);
        if !(is_newer && has_changed) {
            return ended;
        }
        tracing::info!(log = metadata.log, %ledger, %lost, "entry unreadable on this ensemble, retrying on the new one");
    }
}

/// Makes sure that an entry is confirmed. Asks the bookies only if that is not known.
async fn check_readable(reader: &LedgerReader, entry: EntryId) -> Result<(), Error> {
    if reader.known_end().last >= Some(entry) {
        return Ok(());
    }
    let ledger = reader.id();
    let End { last, is_closed } = reader.find_end().await?;
    match is_closed {
        _ if last >= Some(entry) => Ok(()),
        true => Err(Error::BeyondEnd { ledger, entry, last }),
        false => Err(Error::NotConfirmed { ledger, entry, last }),
    }
}

/// Reads a range with metadata that does not change, and holds the streams to the bookies.
struct RangeDriver<'a> {
    connections: &'a Connections,
    ledger: LedgerId,
    /// The name of the ledger's log, for log messages.
    log: Option<&'a str>,
    /// How long a bookie may leave requests without any response.
    patience: Duration,
    /// A bookie that is known to be missing entries.
    asked_last: Option<BookieId>,
    /// The requests to each bookie that has a stream.
    streams: BTreeMap<BookieId, mpsc::Sender<Vec<EntryId>>>,
    /// Streams get clones of this end.
    response: mpsc::Sender<Vec<ReadResponse>>,
    responses: mpsc::Receiver<Vec<ReadResponse>>,
    /// Answers that the protocol's reader has not got yet.
    received: Vec<Vec<ReadResponse>>,
    /// Whether requests were cancelled, and the protocol's reader does not know yet.
    has_cancelled: bool,
}

impl<'a> RangeDriver<'a> {
    fn new(connections: &'a Connections, ledger: LedgerId, patience: Duration) -> Self {
        let (response, responses) = mpsc::channel(RESPONSES_MAX);
        Self {
            connections,
            ledger,
            log: None,
            patience,
            asked_last: None,
            streams: BTreeMap::new(),
            response,
            responses,
            received: Vec::new(),
            has_cancelled: false,
        }
    }

    async fn run(mut self, mut reader: Reader, delivery: &Delivery) -> Result<(), Error> {
        let ledger = self.ledger;
        loop {
            let mut ended = None;
            let mut ready = Vec::new();
            let mut requests = BTreeMap::<_, Vec<_>>::new();
            while let Some(action) = reader.next_action() {
                match action {
                    ReaderAction::Read { bookie, entries } => {
                        requests.entry(bookie).or_default().extend(EntryId::each(entries));
                    }
                    ReaderAction::Deliver(entries) => ready.push(entries),
                    ReaderAction::Done => ended = Some(Ok(())),
                    ReaderAction::Fail(lost) => {
                        ended = Some(Err(Error::Unreadable { ledger, lost }));
                    }
                }
            }
            for (bookie, entries) in requests {
                self.request(bookie, entries);
            }
            if !ready.is_empty() {
                self.deliver(ready, delivery).await;
            }
            if let Some(ended) = ended {
                return ended;
            }
            if self.received.is_empty() {
                // Each request gets an answer by its deadline, so this wait ends.
                self.responses.recv_many(&mut self.received, RESPONSES_MAX).await;
            }
            self.received.iter().for_each(|responses| self.log_refusals(responses));
            for responses in self.received.drain(..) {
                let late = responses.iter().find(|response| response.is_unresponsive);
                if let Some(ReadResponse { bookie, copy: Err(refusal), .. }) = late {
                    self.connections.on_late_read(*bookie, refusal);
                }
                if let Some(first) = responses.first() {
                    let copies =
                        responses.iter().filter_map(|response| response.copy.as_ref().ok());
                    self.connections.on_read(first.bookie, copies.map(RunSlice::encoded_bytes));
                }
                responses.into_iter().for_each(|response| on_response(&mut reader, response));
            }
            if mem::take(&mut self.has_cancelled) {
                reader.on_requests_cancelled();
            }
        }
    }

    /// Requests entries from a bookie, on a new stream if there is none.
    fn request(&mut self, bookie: BookieId, mut entries: Vec<EntryId>) {
        if let Some(stream) = self.streams.get(&bookie) {
            match stream.try_send(entries) {
                Ok(()) => return,
                Err(TrySendError::Full(unsent) | TrySendError::Closed(unsent)) => entries = unsent,
            }
        }
        let (requests, requested) = mpsc::channel(REQUESTS_MAX);
        // A new queue is not full.
        let _ = requests.try_send(entries);
        self.streams.insert(bookie, requests);
        let stream =
            ReadStream { bookie, ledger: self.ledger, fence: false, deadline: self.patience };
        let response = self.response.clone();
        tokio::spawn(read_stream::run(self.connections.clone(), stream, requested, response));
    }

    /// Hands entries to the user, and waits until the user has taken the previous ones.
    ///
    /// Answers are received meanwhile. If they stayed in the connection, they would fill its flow
    /// control window, which other readers share. After too many bytes the requests are cancelled,
    /// and made again later.
    async fn deliver(&mut self, entries: Vec<RunSlice>, delivery: &Delivery) {
        let mut untaken_bytes = 0;
        loop {
            tokio::select! {
                permit = delivery.reserve() => {
                    // It fails if the user has dropped the stream, which ends this task.
                    if let Ok(permit) = permit {
                        permit.send(Ok(entries));
                    }
                    return;
                }
                Some(responses) = self.responses.recv() => {
                    let copies = responses.iter().flat_map(|response| &response.copy);
                    untaken_bytes += copies.map(RunSlice::encoded_bytes).sum::<usize>();
                    self.received.push(responses);
                    if untaken_bytes > UNTAKEN_BYTES_MAX {
                        self.cancel_requests();
                        untaken_bytes = 0;
                    }
                }
            }
        }
    }

    /// Ends all streams. Their unanswered requests get no answer.
    fn cancel_requests(&mut self) {
        self.streams.clear();
        (self.response, self.responses) = mpsc::channel(RESPONSES_MAX);
        self.has_cancelled = true;
    }

    /// Logs the first refusal among answers that came together: the others mostly have the same cause.
    fn log_refusals(&self, responses: &[ReadResponse]) {
        let mut refusals = responses.iter().filter(|response| response.copy.is_err());
        if let Some(ReadResponse { bookie, entry, copy: Err(refusal), is_unresponsive }) =
            refusals.next()
        {
            let (log, more) = (self.log, refusals.count());
            let address = self.connections.registry().address(*bookie);
            // At first, bookies have so little time that a busy one is late now and then.
            let is_usual = *is_unresponsive && self.patience <= HEDGING_DELAY;
            if is_usual || self.asked_last == Some(*bookie) {
                tracing::debug!(log, %bookie, address, %entry, more, %refusal, "replica unreadable, trying another bookie");
            } else {
                tracing::warn!(log, %bookie, address, %entry, more, %refusal, "replica unreadable, trying another bookie");
            }
        }
    }
}

fn on_response(reader: &mut Reader, response: ReadResponse) {
    let ReadResponse { bookie, entry, copy, is_unresponsive } = response;
    let refusal = match copy {
        Ok(copy) => return reader.on_copy(copy),
        Err(refusal) => refusal,
    };
    if is_unresponsive {
        reader.on_unresponsive(bookie, entry, &refusal.to_string());
    } else {
        reader.on_refused(bookie, entry, refusal);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::StreamExt;
    use inkfast_protocol::messages::{FenceStatus, Read, kind};
    use inkfast_protocol::{EntryHeader, Refusal};
    use inkfast_wire::{Frame, Peer, Service, Stream as WireStream};
    use tokio::time::timeout;

    use super::*;
    use crate::bookies::test_bookie;
    use crate::test_ledger;

    /// A bookie with two entries. It cannot read the second one at first.
    #[derive(Clone, Default)]
    struct BusyBookie {
        has_refused: Arc<AtomicBool>,
    }

    impl BusyBookie {
        fn respond(&self, ledger: u64, id: u64) -> Frame {
            if id == 1 && !self.has_refused.swap(true, Ordering::Relaxed) {
                return Frame::message(
                    kind::REFUSED,
                    &Refusal::Unknown("busy".into()).to_message(),
                );
            }
            let header = EntryHeader {
                ledger: LedgerId::new(ledger).unwrap(),
                entry: EntryId::new(id),
                last_add_confirmed: None,
                length: 0,
                written_at_ms: 0,
            };
            Frame { kind: kind::ENTRY, body: Entry::encode(header, b"").bytes().clone() }
        }
    }

    impl Service for BusyBookie {
        async fn serve(&self, _: Arc<Peer>, mut stream: WireStream) {
            while let Ok(Some(frame)) = stream.receiver.next().await {
                let responses = if frame.kind == kind::READ {
                    let read: Read = frame.decode().unwrap();
                    read.entries.iter().map(|id| self.respond(read.ledger, *id)).collect()
                } else {
                    let status =
                        FenceStatus { last_add_confirmed: Some(1), ..FenceStatus::default() };
                    vec![Frame::message(kind::FENCE_STATUS, &status)]
                };
                for response in responses {
                    stream.sender.send(&response).await.unwrap();
                }
            }
            stream.sender.finish();
        }
    }

    #[tokio::test]
    async fn a_read_continues_with_the_entry_that_has_failed() {
        let (deadlines, budgets) = Default::default();
        let (bookies, catalog) =
            test_bookie::start(BusyBookie::default(), deadlines, budgets).await;
        let ledger = test_ledger::create_ledger(&catalog).await;
        let reader = LedgerReader::new(bookies.connections().clone(), catalog, ledger);
        let entries = reader.read(EntryId::FIRST..=EntryId::new(1));
        let ids: Vec<_> = entries.map(|entry| entry.unwrap().id().get()).collect().await;
        assert_eq!(ids, [0, 1]);
    }

    #[tokio::test]
    async fn entries_are_requested_on_a_new_stream_if_the_last_one_has_ended() {
        let (deadlines, budgets) = Default::default();
        let (bookies, _) = test_bookie::start(BusyBookie::default(), deadlines, budgets).await;
        let ledger = LedgerId::new(1).unwrap();
        let patience = Duration::from_secs(30);
        let mut driver = RangeDriver::new(bookies.connections(), ledger, patience);
        let (ended, _) = mpsc::channel(1);
        driver.streams.insert(test_bookie::BOOKIE, ended);
        driver.request(test_bookie::BOOKIE, vec![EntryId::FIRST]);
        let responses = timeout(Duration::from_secs(30), driver.responses.recv()).await;
        let responses = responses.expect("the entry is requested").unwrap();
        assert_eq!(responses[0].copy.as_ref().unwrap().ids().start, EntryId::FIRST);
    }
}
