//! The public API of a ledger's writer.

use std::fmt;
use std::ops::{Range, RangeBounds};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::prefetch::Footprint;
use inkfast_protocol::writer::WriteError;
use inkfast_protocol::{
    Entry, EntryId, LedgerId, LedgerMetadata, MetadataVersion, PAYLOAD_BYTES_MAX, VersionedLedger,
};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{StallTimer, until_stalled};
use tokio::sync::{Notify, RwLock};
use tokio::task::AbortHandle;
use tokio::task::coop::{consume_budget, has_budget_remaining};
use tokio::time::Instant;

use super::WriterStatus;
use super::confirmations::{Confirmations, PendingAppend};
use super::driver::group::Sending;
use super::driver::succession::Succession;
use super::driver::{NewLedger, WriterDriver};
use super::fence_watch::watch_fence;
use super::{spans, tasks};
use crate::bookies::{Bookies, Charge, Connections, InFlightBudget, InFlightPermit};
use crate::error::ledger_target;
use crate::items::entry_range;
use crate::ledger::LedgerReader;
use crate::{Error, Items};

/// How many bytes of appends take one unit of a task's cooperative budget.
const BUDGET_UNIT_BYTES: usize = 1 << 10;

/// The only writer of an open ledger.
///
/// End it with [`close`](Self::close). Dropping it leaves the ledger open, as a crash does; another
/// client can then recover it. Appends that are still unconfirmed fail with [`Error::Closed`], and may or may not be
/// in the ledger.
pub struct LedgerWriter {
    driver: Arc<Mutex<WriterDriver>>,
    connections: Connections,
    budget: InFlightBudget,
    changed: Arc<Notify>,
    failed: Arc<Notify>,
    /// Held while an append waits for the budget. The lock is fair, so entries are numbered in the
    /// order of the calls.
    append_turn: tokio::sync::Mutex<()>,
    /// How many appends wait for the budget. No other append overtakes them.
    waiting: AtomicUsize,
    /// The bytes that were appended since a task's cooperative budget was last consumed.
    spent: AtomicUsize,
    /// Watches the ledger's metadata, from the first call of [`closed`](Self::closed) on.
    fence_watch: OnceLock<AbortHandle>,
    /// Serves [`read`](Self::read), and keeps what it learns, such as newer metadata.
    reader: OnceLock<LedgerReader>,
}

/// Counts an append that waits for the budget, until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

/// An in-flight append whose entry has an id.
///
/// This future resolves when the entry is confirmed: it and every earlier entry are durable on an ack quorum of
/// bookies. If it fails, for whatever reason, the entry may or may not be in the ledger:
/// [recovery](crate::Client::recover_ledger) decides that.
#[derive(Debug)]
#[must_use = "an append is confirmed only when this future resolves to Ok"]
pub struct EntryAppend(PendingAppend);

impl EntryAppend {
    /// Returns the entry's id.
    pub const fn entry(&self) -> EntryId {
        EntryId::new(self.0.position())
    }
}

impl Future for EntryAppend {
    type Output = Result<EntryId, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context).map_ok(EntryId::new)
    }
}

impl LedgerWriter {
    /// Starts the writer of a new standalone ledger. `unwritable` are its bookies that were down or read-only.
    pub(crate) fn start(
        bookies: &Bookies,
        created: VersionedLedger,
        unwritable: Vec<UnwritableBookie>,
    ) -> Self {
        let ledger = created.value.ledger;
        let outcome_if_dropped = move |_| Err(Error::Closed(ledger_target(ledger)));
        let first_position = 0;
        let confirmations = Confirmations::new(first_position, outcome_if_dropped);
        Self::start_with(
            bookies,
            NewLedger { created, unwritable, label: None },
            confirmations,
            None,
        )
    }

    /// Starts the writer of a new ledger, standalone or in a log, and its background tasks.
    pub(crate) fn start_with(
        bookies: &Bookies,
        ledger: NewLedger,
        confirmations: Confirmations,
        succession: Option<Succession>,
    ) -> Self {
        let driver = tasks::start(bookies, ledger, confirmations, succession);
        let budget = driver.lock().budget();
        let changed = driver.lock().changed();
        let failed = driver.lock().failed();
        let connections = bookies.connections().clone();
        let append_turn = tokio::sync::Mutex::default();
        Self {
            driver,
            connections,
            reader: OnceLock::new(),
            budget,
            changed,
            failed,
            append_turn,
            waiting: AtomicUsize::new(0),
            spent: AtomicUsize::new(0),
            fence_watch: OnceLock::new(),
        }
    }

    /// Returns the ledger's id.
    pub fn id(&self) -> LedgerId {
        self.driver.lock().ledger()
    }

    /// Appends an entry. Returns once the entry has an id and is in flight, with a future that resolves when it
    /// is confirmed.
    ///
    /// Ids are assigned in call order. The call waits while the [budget](crate::Budgets::unconfirmed_bytes) for
    /// unconfirmed entries is full; each entry counts as at least 1 KiB. Dropping the returned future does not
    /// cancel the append.
    ///
    /// Failed bookies are replaced, or used again once they respond. Meanwhile the writer continues with an ack
    /// quorum. If nothing is confirmed for [`Deadlines::quorum`](crate::Deadlines::quorum) (30 s by default),
    /// the appends fail. After any error other than [`Error::EntryTooLarge`], the writer can only be closed.
    ///
    /// ```
    /// use inkfast::ledger::CreateOptions;
    ///
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// let writer = client.create_ledger(CreateOptions::default()).await?;
    ///
    /// // One at a time: each append waits for its confirmation.
    /// writer.append("first").await?.await?;
    ///
    /// // Pipelined: all are sent, and confirmed in order.
    /// let mut appends = Vec::new();
    /// for number in 0..100 {
    ///     appends.push(writer.append(format!("entry {number}")).await?);
    /// }
    /// for append in appends {
    ///     append.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn append(&self, payload: impl Into<Bytes>) -> Result<EntryAppend, Error> {
        self.send(payload.into()).await.map(EntryAppend)
    }

    /// Appends several entries in order, like [`append`](Self::append). Entries from concurrent calls may be
    /// interleaved with them.
    ///
    /// Entries are confirmed in order, so it is enough to await the last one. If one is too large, none is appended.
    /// If the call fails otherwise or is dropped, a prefix of the entries may have been appended.
    pub async fn append_all<P: Into<Bytes>>(
        &self,
        payloads: impl IntoIterator<Item = P>,
    ) -> Result<Vec<EntryAppend>, Error> {
        let payloads: Vec<Bytes> = payloads.into_iter().map(Into::into).collect();
        payloads.iter().try_for_each(check_size)?;

        let mut appends = Vec::new();
        for payload in payloads {
            match self.append(payload).await {
                Ok(append) => appends.push(append),
                Err(error) if appends.is_empty() || error.may_have_happened() => return Err(error),
                Err(error) => return Err(error.with_entries_in_doubt()),
            }
        }
        Ok(appends)
    }

    /// Appends an entry without waiting. Fails with [`Error::BudgetFull`] if the budget is full, or another append is
    /// waiting for it. The writer then remains usable.
    pub fn try_append(&self, payload: impl Into<Bytes>) -> Result<EntryAppend, Error> {
        self.try_send(&payload.into(), Sending::Prompt).map(EntryAppend)
    }

    /// Waits until the budget has room for an entry of this size, so that a refused [`try_append`](Self::try_append) can
    /// be repeated. It reserves nothing, so another append may take the room first.
    pub async fn writable(&self, bytes: usize) -> Result<(), Error> {
        if bytes > PAYLOAD_BYTES_MAX {
            return Err(Error::EntryTooLarge(bytes));
        }
        self.reserve(bytes).await.map(drop)
    }

    /// Like [`try_append`](Self::try_append), for a binding in which many threads are blocked on this writer. The
    /// entry may be sent only when earlier ones are confirmed, together with those that follow it.
    #[doc(hidden)]
    pub fn try_append_grouped(&self, payload: impl Into<Bytes>) -> Result<EntryAppend, Error> {
        self.try_send(&payload.into(), Sending::Grouped).map(EntryAppend)
    }

    /// Appends an entry as soon as the budget has room for it.
    pub(crate) async fn send(&self, payload: Bytes) -> Result<PendingAppend, Error> {
        check_size(&payload)?;
        // The driver is locked below, so begin to load it into the CPU cache.
        Footprint::of(&*self.driver).prefetch();
        let span = spans::begin(payload.len());

        // This step uses tokio's cooperative budget, which makes a busy task yield to others.
        // Once one call of a task yields, its later ones must yield too, or they would overtake it.
        let may_yield = !has_budget_remaining() || self.count_towards_yield(payload.len());
        if may_yield {
            consume_budget().await;
        }

        // If the budget for unconfirmed entries has room, and no earlier append waits for it, append at once.
        if let Some(charge) = self.try_charge(payload.len()) {
            return self.driver.lock().append(&payload, charge, span, Sending::Prompt);
        }
        let append = |permit: InFlightPermit| {
            self.driver.lock().append(&payload, permit.into(), span, Sending::Prompt)
        };
        self.with_permit(payload.len(), append).await
    }

    /// Adds an append to `spent`. Returns true, and starts over, once that amounts to one unit of the task's
    /// cooperative budget. If each append took a unit, a burst of small records would yield, and so end its run, too
    /// often.
    fn count_towards_yield(&self, bytes: usize) -> bool {
        // Concurrent appends may lose an update, which does no harm.
        let spent = self.spent.load(Ordering::Relaxed) + bytes.max(BUDGET_UNIT_BYTES / 8);
        self.spent.store(if spent < BUDGET_UNIT_BYTES { spent } else { 0 }, Ordering::Relaxed);
        spent >= BUDGET_UNIT_BYTES
    }

    /// Appends an entry if the budget has room for it, and no other append waits for that.
    pub(crate) fn try_send(
        &self,
        payload: &Bytes,
        sending: Sending,
    ) -> Result<PendingAppend, Error> {
        check_size(payload)?;
        let Some(charge) = self.try_charge(payload.len()) else {
            return Err(self.driver.lock().failure().unwrap_or(Error::BudgetFull));
        };
        self.driver.lock().append(payload, charge, spans::begin(payload.len()), sending)
    }

    /// Waits until the budget has room for an entry of this size.
    pub(crate) async fn reserve(&self, bytes: usize) -> Result<InFlightPermit, Error> {
        consume_budget().await;
        self.with_permit(bytes, Ok).await
    }

    /// Appends an entry for which the budget has room.
    pub(crate) fn send_reserved(
        &self,
        payload: &Bytes,
        permit: InFlightPermit,
    ) -> Result<PendingAppend, Error> {
        check_size(payload)?;
        let span = spans::begin(payload.len());
        self.driver.lock().append(payload, permit.into(), span, Sending::Prompt)
    }

    fn try_charge(&self, bytes: usize) -> Option<Charge> {
        if !self.is_next() {
            return None;
        }
        self.budget.try_charge(bytes)
    }

    /// Returns whether no other append waits for the budget.
    fn is_next(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) == 0
    }

    /// Waits until the budget has room for an entry, and uses it before any later call does.
    async fn with_permit<T>(
        &self,
        bytes: usize,
        use_permit: impl FnOnce(InFlightPermit) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if self.is_next()
            && let Some(permit) = self.budget.try_acquire(bytes)
        {
            return use_permit(permit);
        }

        // Later calls queue behind this one, because the lock is fair. Dropping `_waiting` undoes the increment.
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _waiting = Waiting(&self.waiting);
        let _turn = self.append_turn.lock().await;

        // A writer with entries in flight waits for its own confirmations, so a stalled one takes no more.
        let try_admit = |driver: &WriterDriver| {
            let permit = self.budget.try_acquire(bytes);
            let keeps_waiting = permit.is_none()
                && driver.confirmed() < driver.next()
                && driver.failure().is_none();
            // `Some(None)` ends this wait without a permit.
            if keeps_waiting { None } else { Some(permit) }
        };
        if let Some(permit) = self.wait_for(try_admit).await {
            return use_permit(permit);
        }

        // The writer has nothing in flight, or has failed. Wait until the budget has room, or return the failure.
        tokio::select! {
            biased;
            Some(permit) = self.budget.acquire(bytes) => use_permit(permit),
            failure = self.failure() => Err(failure),
        }
    }

    /// Returns whether the writer has stopped accepting entries, for any reason. [`closed`](Self::closed) returns
    /// the reason. Sends no request: an idle writer learns of a recovery asynchronously, from the first call on.
    pub fn is_closed(&self) -> bool {
        self.watch_fence(Arc::default, None);
        self.has_failed()
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.driver.lock().failure().is_some()
    }

    /// Returns the ledger's metadata, with this writer's ensemble changes and its close. Sends no request.
    pub fn metadata(&self) -> LedgerMetadata {
        self.driver.lock().metadata().value
    }

    /// Returns the writer's current status.
    pub fn status(&self) -> WriterStatus {
        self.driver.lock().status()
    }

    /// Returns the total size of the payloads that were appended so far, confirmed or not, in bytes. Once the writer
    /// [is closed](Self::is_closed), only the confirmed ones count.
    pub fn length(&self) -> u64 {
        self.driver.lock().length()
    }

    /// Reads a range of entries, up to the last one that is confirmed to this writer now. Unlike a
    /// [`LedgerReader`], it need not ask the metastore or the bookies where the ledger ends.
    pub fn read(&self, entries: impl RangeBounds<EntryId>) -> Items<Entry> {
        let Range { start: first, end } = match entry_range(&entries) {
            Ok(range) => range,
            Err(error) => return Items::failed(error),
        };

        let driver = self.driver.lock();
        let new_reader = || LedgerReader::new(self.connections.clone(), driver.metadata());
        let reader = self.reader.get_or_init(new_reader);
        if reader.version() < driver.writer().version()
            && let Err(error) = reader.note_metadata(driver.metadata())
        {
            return Items::failed(error);
        }
        let last_confirmed = driver.last_add_confirmed();
        drop(driver);

        reader.note_confirmed(last_confirmed);
        let end = end.min(EntryId::after(last_confirmed));
        reader.read(first.min(end)..end)
    }

    /// Returns the highest confirmed entry, or `None` if no entry is confirmed yet.
    pub fn last_add_confirmed(&self) -> Option<EntryId> {
        self.driver.lock().last_add_confirmed()
    }

    /// Waits until an entry above `known` is confirmed, and returns the highest confirmed entry.
    pub async fn confirmed_beyond(&self, known: Option<EntryId>) -> Result<EntryId, Error> {
        let beyond = |driver: &WriterDriver| match driver.last_add_confirmed() {
            Some(confirmed) if Some(confirmed) > known => Some(Ok(confirmed)),
            _ => driver.failure().map(Err),
        };
        self.wait_for(beyond).await
    }

    /// Waits until every entry appended so far is confirmed. Returns the last add confirmed, or `None` if
    /// nothing was ever appended.
    pub async fn flush(&self) -> Result<Option<EntryId>, Error> {
        let next = self.driver.lock().next();
        self.outcome(0..next).await?;
        Ok(self.last_add_confirmed())
    }

    /// Waits for the outcome of the append at a position, and returns the position after the last confirmed one. In a
    /// standalone ledger, a position is an entry's id.
    #[doc(hidden)]
    pub async fn confirmed_end(&self, position: u64) -> Result<u64, Error> {
        if position >= self.driver.lock().next() {
            return Err(Error::Invalid(format!(
                "no record has been appended at position {position} yet"
            )));
        }
        self.outcome(position..position + 1).await?;
        Ok(self.driver.lock().known_end().max(position + 1))
    }

    /// Logs the warning of a writer that is dropped now, for a caller whose drop comes later.
    #[doc(hidden)]
    pub fn warn_of_unconfirmed(&self) {
        self.driver.lock().warn_of_unconfirmed();
    }

    /// Waits for the outcome of the appends at some positions. Fails like the first one that fails.
    pub(crate) async fn outcome(&self, positions: Range<u64>) -> Result<(), Error> {
        self.wait_for(|driver| driver.outcome(positions.clone())).await
    }

    pub(crate) const fn driver(&self) -> &Arc<Mutex<WriterDriver>> {
        &self.driver
    }

    /// Waits until another client recovers or deletes the ledger, or until the writer fails or is closed. Returns the
    /// error with which further appends fail.
    pub async fn closed(&self) -> Error {
        self.watch_fence(Arc::default, None);
        self.failure().await
    }

    /// Like [`closed`](Self::closed), but does not watch the metadata.
    pub(crate) async fn failure(&self) -> Error {
        self.wait_on(&self.failed, WriterDriver::failure).await
    }

    /// Starts the task that lets an idle writer notice that it was fenced, unless that task is running.
    pub(crate) fn watch_fence(
        &self,
        switching: impl FnOnce() -> Arc<RwLock<()>>,
        created: Option<MetadataVersion>,
    ) {
        self.fence_watch.get_or_init(|| {
            let catalog = self.connections.catalog().clone();
            let watch = watch_fence(catalog, Arc::downgrade(&self.driver), switching(), created);
            self.connections.runtime().spawn(watch).abort_handle()
        });
    }

    /// Waits until all entries that were appended before the call are confirmed, and closes the ledger. Returns its last
    /// entry, or `None` if it is empty.
    ///
    /// If an append has failed, the call fails with the same error. It still tries to close the ledger after its last
    /// confirmed entry, and [`Client::recover_ledger`](crate::Client::recover_ledger) tells where the ledger ends.
    /// After a timeout, calling it again continues the close.
    pub async fn close(&self) -> Result<Option<EntryId>, Error> {
        let close = async {
            let flushed = self.flush().await;
            let closed = self.close_at_confirmed().await;
            flushed.and(closed)
        };
        self.connections.runtime().run(self.within_close_deadline(close)).await
    }

    /// The same as [`close`](Self::close).
    pub async fn flush_and_close(&self) -> Result<Option<EntryId>, Error> {
        self.close().await
    }

    /// Runs a flush and a close until the `close` deadline. That restarts as long as the last entries wait for a link
    /// that makes progress.
    pub(crate) async fn within_close_deadline<T>(
        &self,
        close: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut timer = StallTimer::start(self.connections.deadlines().close, Instant::now());
        let timeout = until_stalled(|| {
            if let Some(progressed_at) = self.driver.lock().link_progressed_at() {
                timer.on_progress(progressed_at);
            }
            self.connections.clock().expires_at(timer, None)
        });

        tokio::select! {
            biased;
            closed = close => closed,
            () = timeout => Err(Error::of_writer(self.driver.lock().target(), WriteError::CloseUnknown)),
        }
    }

    /// Closes the ledger at the last add confirmed, without waiting for later entries, and returns that entry.
    ///
    /// **Unconfirmed appends fail, although this call succeeds,** and a warning with their number is logged. Use
    /// [`close`](Self::close) to include them.
    ///
    /// [`Error::Fenced`] means that another client has recovered or deleted the ledger. After a timeout,
    /// calling it again continues the close. Otherwise it returns the same result.
    pub async fn close_at_last_add_confirmed(&self) -> Result<Option<EntryId>, Error> {
        self.driver.lock().warn_of_appends_failed_by_close();
        self.close_at_confirmed().await
    }

    async fn close_at_confirmed(&self) -> Result<Option<EntryId>, Error> {
        self.driver.lock().close();
        let close = async {
            let deadline = self.connections.deadlines().close;
            let closed = self.wait_for(WriterDriver::closed);
            let outcome = self.connections.clock().timeout(deadline, closed).await;

            // After a timeout, the close may still take effect, so its outcome is unknown.
            let target = || ledger_target(self.id());
            outcome.unwrap_or_else(|| Err(Error::of_writer(target(), WriteError::CloseUnknown)))
        };
        self.connections.runtime().run(close).await
    }

    /// Waits until the driver's state has a value.
    async fn wait_for<T>(&self, value: impl Fn(&WriterDriver) -> Option<T>) -> T {
        self.wait_on(&self.changed, value).await
    }

    /// Waits until `check` returns something for the driver's state. It is called again after each notification.
    async fn wait_on<T>(&self, notify: &Notify, check: impl Fn(&WriterDriver) -> Option<T>) -> T {
        loop {
            // Subscribe first: a change between the look and the wait must not be missed.
            let changed = notify.notified();
            let value = check(&self.driver.lock());
            if let Some(value) = value {
                return value;
            }
            changed.await;
        }
    }
}

impl Drop for LedgerWriter {
    fn drop(&mut self) {
        if let Some(fence_watch) = self.fence_watch.get() {
            fence_watch.abort();
        }
    }
}

impl fmt::Debug for LedgerWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LedgerWriter").field("ledger", &self.id()).finish_non_exhaustive()
    }
}

fn check_size(payload: &Bytes) -> Result<(), Error> {
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Error::EntryTooLarge(payload.len()));
    }
    Ok(())
}
