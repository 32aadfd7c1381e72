//! Range reads: drives the protocol's reader over range streams.
//!
//! Each read has a task, whose memory is copied several times. So the large futures of the rare steps are boxed.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Range, RangeBounds};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use inkfast_protocol::reader::{
    Preferences, Reader, ReaderAction, Request, RequestId, WINDOW_BYTES,
};
use inkfast_protocol::{
    BookieId, Entry, EntryId, LedgerMetadata, Refusal, RunSlice, Stripes, Versioned,
};
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Duration, MissedTickBehavior, interval};

use super::delivery::{self, Delivery};
use super::reader::{End, LedgerReader};
use super::retries::Retries;
use crate::bookies::denial;
use crate::bookies::range_stream::{RangeEvent, RangeStream};
use crate::bookies::read_budget::ReadAllowance;
use crate::items::entry_range;
use crate::warnings::{Cause, warn_once};
use crate::{Error, Items};

/// How many events may wait for the driver, which takes them even while the user takes no entries.
const EVENTS_MAX: usize = 16;
/// The read-ahead of a bookie that fetches its replica. It has a memory limit, and writes more slowly than it reads.
const REPLICA_WINDOW_BYTES: u64 = 2 << 20;
/// How often the requests for the same entry are compared.
const COMPARISON_INTERVAL: Duration = Duration::from_millis(500);
/// How many times faster than its rival a request that is behind must be to continue.
const SPEEDUP_MIN: usize = 2;

impl LedgerReader {
    /// Reads a range of entries in order. A range without an upper bound stops at the [last add
    /// confirmed](Self::last_add_confirmed). If confirmed entries may follow, such a read then fails: with
    /// [`Error::Incomplete`] after a crash of the writer, and with [`Error::EntriesLost`] if the ledger was
    /// [force-closed](crate::ledger::LedgerMetadata::forced_end).
    ///
    /// The stream stops after the last entry, and [resumes](Items) after a retryable error. If the range extends past the
    /// readable entries, it fails with [`Error::BeyondEnd`] or [`Error::NotConfirmed`], and if it is reversed, with
    /// [`Error::Invalid`]. Each entry's checksum is verified; if
    /// a replica is corrupt or missing, the entry is read from another bookie. At an entry whose loss an admin has
    /// accepted, the stream fails with [`Error::EntriesLost`].
    ///
    /// While too many bookies or the metastore are unreachable, the read is retried until no new entry has
    /// arrived for [`Deadlines::quorum`](crate::Deadlines::quorum) (30 s by default). The time in which it waits
    /// behind other reads of this client does not count. The stream reads up to 8 MiB ahead, within the client's
    /// [budget](crate::Budgets::read_bytes).
    pub fn read(&self, entries: impl RangeBounds<EntryId>) -> Items<Entry> {
        delivery::unpack(self.read_runs(entries))
    }

    /// Like [`read`](Self::read), but returns the entries of a run together.
    pub(crate) fn read_runs(&self, entries: impl RangeBounds<EntryId>) -> Items<Vec<RunSlice>> {
        let short = entry_range(&entries).ok().and_then(|entries| self.read_short(entries));
        short.unwrap_or_else(|| self.read_range(entries))
    }

    /// Reads any range, in a task of its own.
    pub(super) fn read_range(&self, entries: impl RangeBounds<EntryId>) -> Items<Vec<RunSlice>> {
        // A reversed range is rejected here. The end is resolved in the task, because that may need requests.
        let first = match entry_range(&entries) {
            Ok(range) => range.start,
            Err(error) => return Items::failed(error),
        };

        let end = entries.end_bound().cloned();
        let reader = self.clone();
        delivery::spawn(self.connections.runtime(), first, move |mut delivery| async move {
            let (last, ledger_end) = match end {
                Bound::Included(last) => (Some(last), None),
                Bound::Excluded(end) => (end.previous(), None),
                Bound::Unbounded => {
                    let end = Box::pin(reader.last_to_read()).await?;
                    (end.last, Some(end))
                }
            };
            // Without a last entry, the range ends before entry 0, or the ledger has no confirmed entry.
            if let Some(last) = last {
                read(&reader, last, &mut delivery).await?;
            }
            ledger_end.map_or(Ok(()), |end| reader.check_complete(first, end))
        })
    }
}

/// Delivers the entries up to `last`, and retries after temporary errors.
pub(super) async fn read(
    reader: &LedgerReader,
    last: EntryId,
    delivery: &mut Delivery,
) -> Result<(), Error> {
    let mut retries = Retries::new(reader);
    loop {
        let next_before_try = delivery.next();
        let Err(error) = try_read(reader, last, delivery).await else { return Ok(()) };

        // This try has delivered entries, so the time allowed for retries starts again.
        if delivery.next() > next_before_try {
            retries = Retries::new(reader);
        }
        retries.after(error).await?;
    }
}

/// Delivers the entries up to `last`, and follows them if they have moved to other bookies.
async fn try_read(
    reader: &LedgerReader,
    last: EntryId,
    delivery: &mut Delivery,
) -> Result<(), Error> {
    check_readable(reader, last).await?;
    loop {
        let Versioned { version, value: metadata } = reader.versioned_metadata();
        let ledger = metadata.ledger;
        let next = delivery.next();

        // The read stops at the next range of lost entries, unless it fetches a replica, which leaves them out.
        let lost_entries = metadata.lost_entries();
        let lost_range = match reader.replica {
            Some(_) => None,
            None => lost_entries.hole_from(next).filter(|range| range.start <= last),
        };
        if let Some(Range { start: from, end: to }) = lost_range
            && from == next
        {
            // An admin may have revoked the loss since the metadata was read.
            let newest = Box::pin(reader.connections.catalog().ledger(ledger)).await?;
            if newest.version > version && newest.value.lost_entries() != lost_entries {
                reader.note_metadata(newest)?;
                continue;
            }
            return Err(Error::EntriesLost { ledger, from, to });
        }
        let last_before_loss =
            lost_range.as_ref().and_then(|lost_range| lost_range.start.previous()).unwrap_or(last);

        let preferences = preferences(reader, &metadata);
        let wanted_bytes = preferences.window_bytes.unwrap_or(WINDOW_BYTES);
        let protocol_reader = Reader::new(metadata.clone(), next..=last_before_loss, preferences);
        let outcome = RangeDriver::new(reader, protocol_reader, wanted_bytes).run(delivery).await;
        // The read has reached the lost range, which the next iteration reports.
        if outcome.is_ok() && lost_range.is_some() {
            continue;
        }

        // Only an unreadable entry needs more work. `lost` names that entry, and each bookie's refusal.
        let Err(Error::Unreadable { lost, .. }) = &outcome else { return outcome };
        if lost.refusals.iter().any(|(_, refusal)| denial(refusal).is_some()) {
            // This fails if the metastore agrees that the client lacks the permission.
            Box::pin(reader.confirm_denial()).await?;
        }

        // The entry may have moved to another ensemble, or been given up, since the metadata was read.
        let newest = Box::pin(reader.connections.catalog().ledger(ledger)).await?;
        let ensemble = &newest.value.fragment_of(lost.entry).ensemble;
        let has_changed = *ensemble != metadata.fragment_of(lost.entry).ensemble
            || newest.value.lost_entries() != lost_entries;
        let is_newer = newest.version > version;
        reader.note_metadata(newest)?;
        if !(is_newer && has_changed) {
            return outcome;
        }
        tracing::info!(log = metadata.log, %ledger, %lost, "entry unreadable on this ensemble, retrying on the new one");
    }
}

/// Returns which bookies a read prefers and avoids, and how far it reads ahead.
fn preferences(reader: &LedgerReader, metadata: &LedgerMetadata) -> Preferences {
    let mut ranking = reader.connections.ranking(&Vec::from_iter(metadata.bookies()));
    let Some((place, fetching_bookie)) = reader.replica else {
        return Preferences { ranking, window_bytes: reader.window_bytes, place: None };
    };
    // A bookie that fetches its missing replica needs only the entries of its place, and avoids asking itself.
    ranking.note_unresponsive(fetching_bookie);
    Preferences { ranking, window_bytes: Some(REPLICA_WINDOW_BYTES), place: Some(place) }
}

/// Makes sure that an entry is confirmed. Asks the bookies only if that is not known.
async fn check_readable(reader: &LedgerReader, entry: EntryId) -> Result<(), Error> {
    if reader.known_end().last.is_some_and(|last| entry <= last) {
        return Ok(());
    }

    let ledger = reader.id();
    let End { last, is_closed } = Box::pin(reader.find_end_for(entry)).await?;
    if last.is_some_and(|last| entry <= last) {
        Ok(())
    } else if is_closed {
        Err(Error::BeyondEnd { ledger, entry, last })
    } else {
        Err(Error::NotConfirmed { ledger, entry, last })
    }
}

/// Reads a range with metadata that does not change.
struct RangeDriver<'a> {
    reader: &'a LedgerReader,
    state: Reader,
    requests: BTreeMap<RequestId, OutstandingRequest>,
    /// Dropping the tasks ends the requests, also on the bookies.
    tasks: JoinSet<()>,
    /// The sender that each request clones to report its events.
    event: mpsc::Sender<(RequestId, RangeEvent)>,
    events: mpsc::Receiver<(RequestId, RangeEvent)>,
    /// Entries that the user has not taken yet.
    ready: VecDeque<RunSlice>,
    /// The window of the read if the client's budget has room.
    wanted_bytes: u64,
    allowance: ReadAllowance,
    /// Whether nothing is requested until the user asks for more.
    awaits_demand: bool,
}

struct OutstandingRequest {
    bookie: BookieId,
    stripes: Stripes,
    /// The entry that the bookie returns next.
    next: EntryId,
    partial_bytes: Arc<AtomicUsize>,
    /// The value of `partial_bytes` at the last comparison.
    compared_bytes: usize,
    task: AbortHandle,
}

/// The progress of a request within one frame.
struct Progress {
    request: RequestId,
    entry: EntryId,
    bytes: usize,
    /// The bytes since the last comparison.
    gain: usize,
}

impl Progress {
    /// Returns whether a rival has more of the same entry, and this request is not much faster.
    ///
    /// For example, a hedge and its rival have each gained 1 MiB. They probably share the client's link, so the hedge
    /// only halves the speed. Had the rival gained 100 KiB, its bookie would be the slow part.
    fn loses_to(&self, rival: &Self) -> bool {
        self.entry == rival.entry
            && self.bytes < rival.bytes
            && self.gain < rival.gain * SPEEDUP_MIN
    }
}

impl<'a> RangeDriver<'a> {
    fn new(reader: &'a LedgerReader, mut state: Reader, wanted_bytes: u64) -> Self {
        let allowance = reader.connections.read_budget().for_range(wanted_bytes);
        state.set_window_bytes(allowance.bytes());
        let (event, events) = mpsc::channel(EVENTS_MAX);
        Self {
            reader,
            state,
            requests: BTreeMap::new(),
            tasks: JoinSet::new(),
            event,
            events,
            ready: VecDeque::new(),
            wanted_bytes,
            allowance,
            awaits_demand: false,
        }
    }

    /// Reads the range, and hands its entries to the user. The entries that are ready are delivered before an error.
    async fn run(mut self, delivery: &mut Delivery) -> Result<(), Error> {
        let mut comparisons = interval(COMPARISON_INTERVAL);
        comparisons.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if let Some(outcome) = self.run_actions() {
                if outcome.is_err() {
                    self.tasks.abort_all();
                }
                // Close the channel before waiting for the user. A request that has delivered all its entries could
                // otherwise block on its last event, and keep its slot.
                self.events.close();
                delivery.send_all(self.ready).await;
                return outcome;
            }

            tokio::select! {
                biased;
                () = delivery.room(), if !self.ready.is_empty() => self.deliver(delivery),
                () = delivery.demand(), if self.awaits_demand => self.set_awaits_demand(false),
                // No timeout is needed here, because each request has its own deadline.
                Some((request, event)) = self.events.recv() => self.on_event(request, event),
                _ = comparisons.tick(), if self.requests.len() > 1 => self.cancel_losers(),
                // Propagate the panic of a request, because the reader would otherwise wait for it forever.
                Some(joined) = self.tasks.join_next() => {
                    if let Err(Ok(panic)) = joined.map_err(JoinError::try_into_panic) {
                        resume_unwind(panic);
                    }
                }
            }
        }
    }

    /// Hands the next batch to the user, and adapts the window to the client's other reads.
    fn deliver(&mut self, delivery: &mut Delivery) {
        let mut taken_bytes = 0;
        delivery.send(&mut self.ready, |entries| {
            taken_bytes += entries.run().bytes().len() as u64;
            self.state.on_taken(entries);
        });
        self.allowance.adapt(self.wanted_bytes, taken_bytes);
        self.set_awaits_demand(self.allowance.is_too_small_for(taken_bytes, self.wanted_bytes));
    }

    const fn set_awaits_demand(&mut self, awaits_demand: bool) {
        self.awaits_demand = awaits_demand;
        self.state.set_window_bytes(if awaits_demand { 0 } else { self.allowance.bytes() });
    }

    /// Carries out the actions of the protocol's reader. Returns the outcome if it has ended.
    fn run_actions(&mut self) -> Option<Result<(), Error>> {
        while let Some(action) = self.state.next_action() {
            match action {
                ReaderAction::Request(request) => self.request(request),
                ReaderAction::Cancel(request) => self.cancel(request),
                ReaderAction::Deliver(entries) => self.ready.push_back(entries),
                ReaderAction::Done => return Some(Ok(())),
                ReaderAction::Fail(lost) => {
                    return Some(Err(Error::Unreadable { ledger: self.reader.id(), lost }));
                }
            }
        }
        None
    }

    fn request(&mut self, request: Request) {
        let LedgerReader { connections, hedging_delay, .. } = self.reader;
        let ledger = self.reader.identity();
        let events = self.event.clone();
        let stream = RangeStream::new(connections, ledger, request, *hedging_delay, events);
        let outstanding = OutstandingRequest {
            bookie: request.bookie,
            stripes: request.stripes,
            next: request.from,
            partial_bytes: stream.partial_bytes(),
            compared_bytes: 0,
            task: self.tasks.spawn(stream.run()),
        };
        self.requests.insert(request.id, outstanding);
    }

    /// Compares the requests that receive the same large entry, and cancels those that only take bandwidth.
    fn cancel_losers(&mut self) {
        let mut receiving = Vec::new();
        for (&request, outstanding) in &mut self.requests {
            let bytes = outstanding.partial_bytes.load(Ordering::Relaxed);
            // A request is compared only once it has been receiving for a whole interval.
            if (1..=bytes).contains(&outstanding.compared_bytes) {
                let gain = bytes - outstanding.compared_bytes;
                receiving.push(Progress { request, entry: outstanding.next, bytes, gain });
            }
            outstanding.compared_bytes = bytes;
        }

        for progress in &receiving {
            if receiving.iter().any(|rival| progress.loses_to(rival)) {
                self.cancel(progress.request);
                // The next bookie of the write set gets its try, because both of these may have slow links.
                let why = "the entry arrived too slowly".to_owned();
                self.state.on_refused(progress.request, Refusal::Unknown(why));
            }
        }
    }

    fn cancel(&mut self, request: RequestId) {
        if let Some(outstanding) = self.requests.remove(&request) {
            outstanding.task.abort();
        }
    }

    /// Passes an event of a request to the protocol's reader.
    fn on_event(&mut self, request: RequestId, event: RangeEvent) {
        match event {
            RangeEvent::Entries(entries) => {
                // If the request fails later, the log message names the entry at which it has stopped.
                if let Some(outstanding) = self.requests.get_mut(&request)
                    && let Some(last) = entries.last()
                {
                    outstanding.next =
                        EntryId::new(outstanding.stripes.first_from(last.ids().end.get()));
                    self.reader.note_entry_bytes(&entries);
                }
                self.state.on_entries(request, entries);
            }
            RangeEvent::Late => self.state.on_late(request),
            RangeEvent::Finished => {
                self.requests.remove(&request);
                self.state.on_finished(request);
            }
            RangeEvent::Refused(refusal) => {
                self.on_failure(request, &refusal);
                self.state.on_refused(request, refusal);
            }
            RangeEvent::Unresponsive(refusal) => {
                self.on_failure(request, &refusal);
                self.state.on_unresponsive(request, &refusal.to_string());
            }
        }
    }

    /// Forgets a request that has failed, and logs why.
    fn on_failure(&mut self, request: RequestId, refusal: &Refusal) {
        let Some(OutstandingRequest { bookie, next: entry, .. }) = self.requests.remove(&request)
        else {
            // The request is no longer outstanding, for example because it was cancelled.
            return;
        };

        let log = self.reader.log_name();
        let address = self.reader.connections.registry().address(bookie);
        // Three failures are expected, and need no warning: a trim has deleted the ledger during the read, the bookie is
        // the one that is fetching its missing replica, or the writer has not sent the entry to this bookie.
        let is_fetching = self.reader.replica.is_some_and(|(_, fetching)| fetching == bookie);
        let is_unsent = *refusal == Refusal::Absent
            && self.reader.has_metadata(|ledger| {
                ledger.entry_count().is_none() && entry >= ledger.last_fragment().first
            });
        if *refusal == Refusal::Deleted || is_fetching || is_unsent {
            tracing::debug!(log, %bookie, address, %entry, %refusal, "replica unreadable, trying another bookie");
        } else if matches!(refusal, Refusal::Corrupt(_)) {
            tracing::warn!(log, %bookie, address, %entry, %refusal, "replica unreadable, trying another bookie");
        } else {
            let cause = Cause::refusal(bookie, refusal);
            warn_once!(self.reader.connections, cause, log, %bookie, address, %entry, %refusal, "replica unreadable, trying another bookie");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use futures::StreamExt;
    use inkfast_protocol::messages::{FenceStatus, Missing, OpenPush, kind};
    use inkfast_protocol::{EntryHeader, LedgerId};
    use inkfast_wire::{Frame, Peer, Service, Stream as WireStream};

    use super::*;
    use crate::bookies::test_bookie;
    use crate::test_ledger;

    /// A bookie with two entries. At first, it can neither report its status nor read the second entry.
    #[derive(Clone, Default)]
    struct FailingBookie {
        statuses: Arc<AtomicU32>,
        reads: Arc<AtomicU32>,
    }

    impl FailingBookie {
        fn status(&self) -> Frame {
            if self.statuses.fetch_add(1, Ordering::Relaxed) < 3 {
                return Frame::message(kind::REFUSED, &Refusal::Unknown("I/O".into()).to_message());
            }
            let status = FenceStatus { last_add_confirmed: Some(1), ..FenceStatus::default() };
            Frame::message(kind::FENCE_STATUS, &status)
        }

        fn entry(&self, ledger: u64, entry: u64) -> Frame {
            if entry == 1 && self.reads.fetch_add(1, Ordering::Relaxed) < 3 {
                let refused = Refusal::Unknown("I/O".into()).to_message();
                return Frame::message(kind::MISSING, &Missing { entry, refused });
            }
            let header = EntryHeader {
                ledger: LedgerId::new(ledger).unwrap(),
                entry: EntryId::new(entry),
                last_add_confirmed: None,
                length: 0,
                written_at_ms: 0,
            };
            Frame { kind: kind::ENTRY, body: Entry::encode(header, b"").encoded() }
        }
    }

    impl Service for FailingBookie {
        async fn serve(&self, _: Arc<Peer>, mut stream: WireStream) {
            let Ok(Some(frame)) = stream.receiver.next().await else { return };
            let responses = if frame.kind == kind::OPEN_PUSH {
                let OpenPush { ledger, from, to, .. } = frame.decode().unwrap();
                (from..=to.unwrap()).map(|entry| self.entry(ledger, entry)).collect()
            } else {
                vec![self.status()]
            };
            for response in responses {
                stream.sender.send(&response).await.unwrap();
            }
            stream.sender.finish();
        }
    }

    #[tokio::test]
    async fn a_read_retries_the_search_for_its_end_and_the_entry_that_has_failed() {
        let (deadlines, budgets) = Default::default();
        let (bookies, catalog) =
            test_bookie::start(FailingBookie::default(), deadlines, budgets).await;
        let ledger = test_ledger::create_ledger(&catalog).await;
        let reader = LedgerReader::new(bookies.connections().clone(), ledger);
        let ids: Vec<_> = reader.read(..).map(|entry| entry.unwrap().id().get()).collect().await;
        assert_eq!(ids, [0, 1]);
    }
}
