//! The writer of a log.

use std::fmt;
use std::ops::RangeBounds;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::log::{OpenSegment, Seal};
use inkfast_protocol::writer::Writer;
use inkfast_protocol::{LedgerId, LedgerState, MetadataVersion};
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tokio::task::AbortHandle;

use super::Log;
use super::announcer::Announcer;
use super::chain::Chain;
use super::operations::run;
use super::records::{self, Records};
use super::succession;
use super::task::{LogTask, failed};
use crate::Error;
use crate::ledger::LedgerWriter;
use crate::ledger::write::{Confirmations, PendingAppend, Sending, WriterStatus};

/// Appends what a wrapper of the writer has accepted, and waits for the outcome.
type Drain = Box<dyn Fn() -> BoxFuture<'static, Result<u64, Error>> + Send + Sync>;

/// The only writer of a log, until another client [takes over](Log::take_over).
///
/// A writer recovers from failures automatically where it can. It terminates when another client takes over
/// ([`Error::Fenced`]), or when too many bookies or the metastore are unavailable for longer than the
/// [deadlines](crate::Deadlines::quorum) allow ([`Error::WriterEnded`]). It also terminates when the client is
/// blocked or loses its permission ([`Error::PermissionDenied`]). To write again, take over again.
/// [`is_closed`](Self::is_closed) is true after each of these, and [`closed`](Self::closed) returns the reason.
///
/// Dropping a writer without calling [`close`](Self::close) is like a crash: the next writer has to recover the
/// last ledger, which takes a few more milliseconds. Appends that are still unconfirmed fail with
/// [`Error::Unknown`], and a warning with their number is logged.
pub struct LogWriter {
    chain: Chain,
    epoch: LedgerId,
    pub(super) writer: Arc<LedgerWriter>,
    /// Held for writing while the log continues in another ledger.
    rolling: Arc<RwLock<()>>,
    task: AbortHandle,
    /// Dropping this sender withdraws the announcement. The channel closes once the announcement is withdrawn.
    announced: Option<watch::Sender<()>>,
    pub(super) before_close: OnceLock<Drain>,
}

/// An in-flight append whose record has a position.
///
/// This future resolves when the record is confirmed: it and every earlier record are durable on an ack quorum
/// of bookies. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "an append is confirmed only when this future resolves to Ok"]
pub struct Append(pub(super) PendingAppend);

impl Append {
    /// Returns the record's position.
    pub const fn position(&self) -> u64 {
        self.0.position()
    }
}

impl Future for Append {
    /// The record's position, or an error. After [`Error::Fenced`], the record is not in the log; after
    /// [`Error::Unknown`], it may be.
    type Output = Result<u64, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl LogWriter {
    /// Starts the writer of a segment that a takeover has just added, and its background tasks.
    pub(super) fn start(
        log: Log,
        segment: OpenSegment,
        unwritable: Vec<UnwritableBookie>,
        options: super::LogOptions,
        announcer: Option<Announcer>,
    ) -> Self {
        let log_metadata = segment.log.clone();
        let epoch = log_metadata.value.epoch;
        let ledger_version = segment.ledger.version;

        // If the writer is dropped, its unconfirmed records may or may not be in the log.
        let outcome_if_dropped =
            move |position| Err(Error::Unknown { epoch: epoch.get(), position });
        let confirmations = Confirmations::new(log_metadata.value.last().first, outcome_if_dropped);
        let wake = Arc::default();
        let writer = LedgerWriter::start_with(
            log.client.bookies(),
            succession::new_ledger(segment, unwritable),
            confirmations,
            Some(succession::of_log(&wake)),
        );

        // The log's task rolls the log, and determines the outcome of unconfirmed records after a failure.
        let chain = Chain::new(log);
        let rolling = Arc::default();
        let task = LogTask::new(
            chain.clone(),
            options,
            log_metadata,
            writer.driver(),
            wake,
            Arc::clone(&rolling),
        );
        let task = chain.log.client.runtime().spawn(task.run()).abort_handle();

        let mut writer = Self {
            chain,
            epoch,
            writer: Arc::new(writer),
            rolling,
            task,
            announced: None,
            before_close: OnceLock::new(),
        };
        if let Some(announcer) = announcer {
            writer.announced = Some(writer.keep_announced(announcer));
            // An idle writer must notice a takeover too. Otherwise it would keep its announcement, and still look
            // like the leader.
            writer.watch_fence(Some(ledger_version));
        }
        writer
    }

    /// Keeps the announcement until the writer fails, is closed or is dropped.
    ///
    /// Dropping the returned sender withdraws the announcement.
    fn keep_announced(&self, announcer: Announcer) -> watch::Sender<()> {
        // The channel carries no values. `dropped` notices when the writer drops the sender, and dropping `running`
        // tells the writer that the withdrawal has finished.
        let announced = watch::Sender::new(());
        let mut dropped = announced.subscribe();
        let running = announced.subscribe();

        let driver = Arc::downgrade(self.writer.driver());
        let rolling = Arc::clone(&self.rolling);
        let writer_ended = async move {
            tokio::select! {
                _ = dropped.changed() => {}
                () = failed(driver) => {}
            }
            // Keep the announcement until a close or a seal in progress has finished. A standby would otherwise take
            // over and fence it.
            drop(rolling.write().await);
        };

        let epoch = self.epoch;
        self.log().client.runtime().spawn(async move {
            announcer.run(epoch, writer_ended).await;
            drop(running);
        });
        announced
    }

    /// Returns the log.
    pub const fn log(&self) -> &Log {
        &self.chain.log
    }

    /// Returns the writer's epoch. It is higher than that of every earlier writer, including those of a deleted
    /// log with the same name, so other systems can use it as a fencing token.
    pub const fn epoch(&self) -> u64 {
        self.epoch.get()
    }

    /// Returns the writer's current status: the amount and age of unconfirmed data, the confirmation latency,
    /// and the bookies in use. Sends no request.
    pub fn status(&self) -> WriterStatus {
        self.writer.status()
    }

    /// Appends a record. Returns once the record has a position and is in flight, with a future that resolves
    /// when it is confirmed.
    ///
    /// Positions are assigned in call order. The call waits while the
    /// [budget](crate::Budgets::unconfirmed_bytes) for unconfirmed records is full; each record counts as at
    /// least 1 KiB. If the call is dropped before it returns, nothing is appended.
    ///
    /// Failed bookies are replaced. If that does not help, the log continues in a new ledger, and all
    /// unconfirmed records keep their positions. If no record is confirmed for
    /// [`Deadlines::quorum`](crate::Deadlines::quorum), whatever the cause, the appends fail at most 6 s later:
    /// after 36 s by default.
    ///
    /// To time out sooner, drop the future. The append continues and, as after [`Error::Unknown`], the record
    /// may be in the log: keep its [position](Append::position) and the writer's [epoch](Self::epoch) to [look
    /// it up](Log::outcome).
    ///
    /// ```
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// let writer = client.log("orders").take_over().await?;
    ///
    /// // One at a time: each append waits for its confirmation.
    /// writer.append("first").await?.await?;
    ///
    /// // Pipelined: all are sent, and confirmed in order.
    /// let mut appends = Vec::new();
    /// for number in 0..100 {
    ///     appends.push(writer.append(format!("record {number}")).await?);
    /// }
    /// for append in appends {
    ///     append.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn append(&self, record: impl Into<Bytes>) -> Result<Append, Error> {
        self.writer.send(record.into()).await.map(Append)
    }

    /// Appends several records in order, like [`append`](Self::append). Records from concurrent calls may be
    /// interleaved with them.
    ///
    /// Records are confirmed in order, so it is enough to await the last one. If the call fails or is dropped,
    /// a prefix of the records may have been appended.
    pub async fn append_all<R: Into<Bytes>>(
        &self,
        records: impl IntoIterator<Item = R>,
    ) -> Result<Vec<Append>, Error> {
        let mut appends = Vec::new();
        for record in records {
            appends.push(self.append(record).await?);
        }
        Ok(appends)
    }

    /// Appends a record without waiting. Fails with [`Error::BudgetFull`] if the budget is full, or
    /// another append is waiting for it.
    pub fn try_append(&self, record: impl Into<Bytes>) -> Result<Append, Error> {
        self.writer.try_send(&record.into(), Sending::Prompt).map(Append)
    }

    /// Like [`try_append`](Self::try_append), for a binding in which many threads are blocked on this writer. The
    /// record may be sent only when earlier ones are confirmed, together with those that follow it.
    #[doc(hidden)]
    pub fn try_append_grouped(&self, record: impl Into<Bytes>) -> Result<Append, Error> {
        self.writer.try_send(&record.into(), Sending::Grouped).map(Append)
    }

    /// Waits until every record appended so far is confirmed. Returns the position of the next record.
    ///
    /// It agrees with the appends. It succeeds if all their records are in the log, even after a takeover. Otherwise
    /// it fails like the first [`Append`] that fails, and the records before that one are in the log.
    pub async fn flush(&self) -> Result<u64, Error> {
        let next = self.writer.driver().lock().next();
        self.writer.outcome(0..next).await?;
        Ok(next)
    }

    /// Waits for the outcome of the record that this writer has appended at a position, like its [`Append`]. Returns
    /// the position after the last confirmed record. Any number of tasks can wait.
    pub async fn confirmed(&self, position: u64) -> Result<u64, Error> {
        self.writer.confirmed_end(position).await
    }

    /// Reads a range of records, up to the last one that is confirmed to this writer now.
    ///
    /// The writer's own records need no request to the metastore. Those of earlier writers need one for each
    /// segment, like a [`LogReader`](super::LogReader).
    pub fn read(&self, positions: impl RangeBounds<u64>) -> Records {
        let driver = self.writer.driver().lock();
        let (ledger, last_confirmed) = driver.readable();
        let confirmed = driver.known_end();
        drop(driver);

        self.chain.note_ledger(ledger, last_confirmed);
        records::read(self.chain.clone(), &positions, confirmed)
    }

    /// Waits until every record appended so far is confirmed, and verifies that no other client has taken over.
    /// Returns the position of the next record.
    ///
    /// To serve a linearizable read, a replicated service computes the response, calls this method, and then
    /// sends the response. One call covers all responses computed before it. It costs a round trip to the
    /// metastore, which concurrent calls share. Its error says nothing about the records: ask [`flush`](Self::flush).
    pub async fn ensure_linearizable(&self) -> Result<u64, Error> {
        self.unless_failed(self.flush()).await?;
        self.log().client.runtime().run(self.check_current()).await
    }

    /// Waits for a flush, but not for the outcome of the records once the writer has failed.
    pub(super) async fn unless_failed(
        &self,
        flush: impl Future<Output = Result<u64, Error>>,
    ) -> Result<u64, Error> {
        tokio::select! {
            // If both are ready, the writer's failure takes precedence.
            biased;
            failure = self.writer.failure() => Err(failure),
            flushed = flush => flushed,
        }
    }

    /// Verifies with the metastore that the writer's ledger is still open. Returns the position after the last
    /// confirmed record.
    async fn check_current(&self) -> Result<u64, Error> {
        // Wait for a roll in progress. It closes the writer's ledger, which would look like a takeover below.
        let turn = self.rolling.read().await;
        let found = self.log().client.catalog().existing_ledger(self.writer.id()).await?;
        if found.is_none_or(|found| found.value.state != LedgerState::Open) {
            // Release the lock, because the writer may have to attempt a roll to learn of the takeover.
            drop(turn);
            return Err(self.check_owner().await);
        }

        let driver = self.writer.driver().lock();
        // The writer may have failed for another reason, although its ledger is still open.
        match driver.failure() {
            Some(failure) => Err(failure),
            None => Ok(driver.confirmed()),
        }
    }

    /// Waits until another client takes over or deletes the log, or until the writer fails or is closed.
    /// Returns the error with which further appends fail.
    pub async fn closed(&self) -> Error {
        self.watch_fence(None);
        self.writer.failure().await
    }

    /// Returns whether the writer has terminated, for any reason: a leader must then step down. It is true
    /// whenever an append has failed, unless the record was too large or the budget full. Sends no request.
    ///
    /// An idle writer learns of a takeover asynchronously, from the first call on. Before you serve a read, use
    /// [`ensure_linearizable`](Self::ensure_linearizable).
    pub fn is_closed(&self) -> bool {
        self.watch_fence(None);
        self.writer.has_failed()
    }

    /// Logs the warning of a writer that is dropped now, for a caller whose drop comes later.
    #[doc(hidden)]
    pub fn warn_of_unconfirmed(&self) {
        self.writer.warn_of_unconfirmed();
    }

    /// Waits until all records are confirmed, and closes the log's ledger so that the next writer does not have
    /// to recover it. Returns the position of the next record.
    ///
    /// Further appends fail with [`Error::Closed`]. After a timeout, calling it again continues the close.
    /// Otherwise it returns the same result. After a takeover it may fail with [`Error::Fenced`], even if all records
    /// are in the log: [`flush`](Self::flush) tells whether they are.
    pub async fn close(&self) -> Result<u64, Error> {
        let close = async {
            drop(self.close_ledger().await?);
            self.withdrawn().await;
            Ok(self.writer.driver().lock().confirmed())
        };
        self.log().client.runtime().run(close).await
    }

    /// Closes the writer and [seals](Log::seal) the log, unless another client has taken it over. Returns the
    /// position after the last record. It is safe to repeat.
    pub async fn seal(&self) -> Result<u64, Error> {
        let seal = async {
            // The announcement stays until the seal has finished, so that no standby takes over in between.
            let announcement_guard = self.close_ledger().await?;
            let sealed = run(self.log(), Seal::after(Some(self.epoch))).await;
            drop(announcement_guard);
            self.withdrawn().await;

            // The outer error is that of a failed request. The inner one says why the log cannot be sealed.
            sealed?.map_err(|error| self.log().error(error))
        };
        self.log().client.runtime().run(seal).await
    }

    /// Flushes the writer, and closes its ledger. The announcement is not withdrawn while the returned guard is held.
    async fn close_ledger(&self) -> Result<RwLockReadGuard<'_, ()>, Error> {
        let close = async {
            // A wrapper of this writer may still hold records. Its `drain` appends them, and waits for the outcome.
            match self.before_close.get() {
                Some(drain) => drain().await?,
                None => self.flush().await?,
            };
            // A roll and the withdrawal of the announcement both need this lock for writing.
            let announcement_guard = self.rolling.read().await;
            self.writer.close_at_last_add_confirmed().await?;
            Ok(announcement_guard)
        };
        self.writer.within_close_deadline(close).await
    }

    /// Waits for the withdrawal of the announcement, so that the process can exit without delaying the standbys.
    async fn withdrawn(&self) {
        if let Some(announced) = &self.announced {
            let connections = self.log().client.connections();
            let deadline = connections.deadlines().metastore;
            connections.clock().timeout(deadline, announced.closed()).await;
        }
    }

    /// Starts the task that lets an idle writer notice that it was fenced, unless that task is running.
    fn watch_fence(&self, created: Option<MetadataVersion>) {
        self.writer.watch_fence(|| Arc::clone(&self.rolling), created);
    }

    /// Makes the writer check whether it still owns its ledger, and waits for the error with which it terminates.
    async fn check_owner(&self) -> Error {
        self.writer.driver().lock().on_event(Writer::check_owner);
        self.writer.failure().await
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log = &self.log().name;
        f.debug_struct("LogWriter")
            .field("log", log)
            .field("epoch", &self.epoch())
            .finish_non_exhaustive()
    }
}
