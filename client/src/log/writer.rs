//! The writer of a log.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use inkfast_catalog::away::AwayBookie;
use inkfast_catalog::leaders::Announcement;
use inkfast_protocol::LedgerState;
use inkfast_protocol::log::OpenSegment;
use inkfast_protocol::writer::{WriteError, Writer};
use tokio::sync::{RwLock, oneshot};
use tokio::task::AbortHandle;

use super::Log;
use super::leader::keep_announced;
use super::task::{LogTask, watch_fence};
use crate::bookies::InFlightPermit;
use crate::write::{Confirmations, NewLedger, PendingAppend, WriterStatus};
use crate::{Error, LedgerWriter};

/// The only writer of a log, until another client [takes over](Log::take_over).
///
/// A writer recovers from failures automatically where it can. It terminates when another client takes over
/// ([`Error::Fenced`]), or when too many bookies or the metastore are unavailable for longer than the
/// [deadlines](crate::Deadlines::quorum) allow ([`Error::WriterEnded`]). It also terminates when the client is
/// blocked or loses its permission ([`Error::PermissionDenied`]). To write again, take over again.
/// [`closed`](Self::closed) returns the reason.
///
/// Dropping a writer without calling [`close`](Self::close) is like a crash: the next writer has to recover the
/// last ledger, which takes a few more milliseconds. Appends that are still unconfirmed fail with
/// [`Error::Unknown`].
pub struct LogWriter {
    log: Log,
    epoch: u64,
    writer: LedgerWriter,
    /// Held for writing while the log continues in another ledger.
    rolling: Arc<RwLock<()>>,
    task: AbortHandle,
    /// Watches the ledger's metadata, from the first call of [`closed`](Self::closed) on.
    fence_watch: OnceLock<AbortHandle>,
    /// Ends the announcement when it is dropped.
    announced: Option<oneshot::Sender<()>>,
}

/// A reservation for one record in a writer's budget. Dropping it releases the reservation.
#[must_use = "a reservation is released when it is dropped"]
pub struct Reserved<'a> {
    writer: &'a LedgerWriter,
    bytes: usize,
    permit: InFlightPermit,
}

/// An in-flight append whose record has a position.
///
/// This future resolves when the record is confirmed: it and every earlier record are durable on an ack quorum
/// of bookies. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "an append is confirmed only when this future resolves to Ok"]
pub struct Append(PendingAppend);

impl Append {
    /// Returns the record's position.
    pub const fn position(&self) -> u64 {
        self.0.position()
    }
}

impl Future for Append {
    /// The record's position, or an error. After [`Error::Fenced`], the record is not in the log and never will
    /// be; after [`Error::Unknown`], it may be.
    type Output = Result<u64, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(context)
    }
}

impl LogWriter {
    pub(super) fn start(
        log: Log,
        segment: OpenSegment,
        away: Vec<AwayBookie>,
        announcement: Option<Announcement>,
    ) -> Self {
        let OpenSegment { log: known, ledger: created } = segment;
        let id = known.value.epoch;
        let epoch = id.get();
        let unknown = move |position| Err(Error::Unknown { epoch, position });
        let confirmations = Confirmations::new(known.value.last().first, unknown);
        let strict_racks = log.options.strict_racks;
        let (bookies, catalog) = (log.client.bookies(), log.client.catalog().clone());
        let ledger = NewLedger {
            created,
            away,
            strict_racks,
            confirmations,
            link: Some(known.value.link()),
        };
        let writer = LedgerWriter::start_with(bookies, catalog, ledger);
        let rolling = Arc::default();
        let task = LogTask::new(log.clone(), known, writer.driver(), Arc::clone(&rolling));
        let task = log.client.runtime().spawn(task.run()).abort_handle();
        let announced = announcement.map(|announcement| {
            let (announced, dropped) = oneshot::channel();
            let driver = Arc::downgrade(writer.driver());
            let keep = keep_announced(log.clone(), id, announcement, driver, dropped);
            log.client.runtime().spawn(keep);
            announced
        });
        let fence_watch = OnceLock::new();
        let writer = Self { log, epoch, writer, rolling, task, fence_watch, announced };
        if writer.announced.is_some() {
            // Or an idle writer that was fenced would seem to lead.
            writer.watch_fence();
        }
        writer
    }

    /// Returns the log.
    pub const fn log(&self) -> &Log {
        &self.log
    }

    /// Returns the writer's epoch. It is higher than that of every earlier writer, including those of a deleted
    /// log with the same name, so other systems can use it as a fencing token.
    pub const fn epoch(&self) -> u64 {
        self.epoch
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
    /// may be in the log: keep its [position](Append::position) and the writer's [epoch](Self::epoch) to look
    /// it up.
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

    /// Appends a record without waiting. Fails with [`Error::BudgetFull`] where [`append`](Self::append)
    /// would wait.
    pub fn try_append(&self, record: impl Into<Bytes>) -> Result<Append, Error> {
        self.writer.try_send(&record.into()).map(Append)
    }

    /// Waits until a record of up to `bytes` bytes can be appended without waiting, and reserves that capacity.
    /// The call is cancel-safe and does not need the record yet, so it suits `select!` loops.
    ///
    /// ```
    /// # use inkfast_testing::Cluster;
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = Cluster::start(3).await?;
    /// # let client = cluster.client().await?;
    /// # let (sender, mut orders) = tokio::sync::mpsc::channel(1);
    /// # sender.send("first").await?;
    /// # drop(sender);
    /// let writer = client.log("orders").take_over().await?;
    /// loop {
    ///     let reserved = tokio::select! {
    ///         reserved = writer.reserve(1024) => reserved?,
    ///         error = writer.closed() => return Err(error.into()),
    ///     };
    ///     let Some(order) = orders.recv().await else { break };
    ///     reserved.append(order)?.await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn reserve(&self, bytes: usize) -> Result<Reserved<'_>, Error> {
        let permit = self.writer.reserve(bytes).await?;
        Ok(Reserved { writer: &self.writer, bytes, permit })
    }

    /// Waits until every record appended so far is confirmed. Returns the position of the next record.
    pub async fn flush(&self) -> Result<u64, Error> {
        let next = self.writer.driver().lock().next();
        self.writer.confirmed_up_to(next).await?;
        Ok(next)
    }

    /// Waits until every record appended so far is confirmed, and verifies that no other client has taken over.
    /// Returns the position of the next record.
    ///
    /// To serve a linearizable read, a replicated service computes the response, calls this method, and then
    /// sends the response. One call covers all responses computed before it. It costs one round trip to the
    /// metastore.
    pub async fn ensure_linearizable(&self) -> Result<u64, Error> {
        self.flush().await?;
        self.log.client.runtime().run(self.check_current()).await
    }

    /// Verifies with the metastore that no other client has taken over, like
    /// [`ensure_linearizable`](Self::ensure_linearizable), but does not wait for unconfirmed records.
    #[deprecated = "use `ensure_linearizable`"]
    pub async fn current(&self) -> Result<u64, Error> {
        self.log.client.runtime().run(self.check_current()).await
    }

    async fn check_current(&self) -> Result<u64, Error> {
        // While the log is rolled, it has no open ledger.
        let turn = self.rolling.read().await;
        let read = self.log.client.catalog().ledger(self.writer.id()).await;
        match read.map_err(Error::from) {
            Ok(ledger) if ledger.value.state == LedgerState::Open => {}
            Ok(_) | Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => {
                // It may take a roll to learn that the log was taken over.
                drop(turn);
                return Err(self.check_owner().await);
            }
            Err(error) => return Err(error),
        }
        let driver = self.writer.driver().lock();
        // It may have failed although its ledger is open.
        driver.failure().map_or_else(|| Ok(driver.confirmed()), Err)
    }

    /// Waits until another client takes over or deletes the log, or until the writer fails or is closed.
    /// Returns the error with which further appends fail.
    pub async fn closed(&self) -> Error {
        self.watch_fence();
        self.writer.closed().await
    }

    /// The former name of [`closed`](Self::closed).
    #[deprecated = "use `closed`"]
    pub async fn fenced(&self) -> Error {
        self.closed().await
    }

    /// Waits until all records are confirmed, and closes the log's ledger so that the next writer does not have
    /// to recover it. Returns the position of the next record.
    ///
    /// Further appends fail with [`Error::Closed`]. Calling it again returns the same result.
    pub async fn close(&self) -> Result<u64, Error> {
        self.log.client.runtime().run(self.flush_and_close()).await
    }

    async fn flush_and_close(&self) -> Result<u64, Error> {
        let close = async {
            self.flush().await?;
            let _turn = self.rolling.read().await;
            self.writer.close().await?;
            Ok(self.writer.driver().lock().confirmed())
        };
        let connections = self.log.client.bookies().connections();
        let deadline = connections.deadlines().close;
        connections.clock().timeout(deadline, close).await.unwrap_or_else(|| {
            Err(Error::of_writer(format!("log {}", self.log.name), WriteError::CloseUnknown))
        })
    }

    /// Has the writer learn that it was fenced although it appends nothing.
    fn watch_fence(&self) {
        self.fence_watch.get_or_init(|| {
            let driver = Arc::downgrade(self.writer.driver());
            let watch =
                watch_fence(self.log.client.catalog().clone(), driver, Arc::clone(&self.rolling));
            self.log.client.runtime().spawn(watch).abort_handle()
        });
    }

    /// Has the writer check whether its ledger is still its own.
    async fn check_owner(&self) -> Error {
        self.writer.driver().lock().on_event(Writer::check_owner);
        self.writer.closed().await
    }
}

impl Reserved<'_> {
    /// Appends a record, which must not be larger than the reservation.
    pub fn append(self, record: impl Into<Bytes>) -> Result<Append, Error> {
        let record = record.into();
        if record.len() > self.bytes {
            let why = format!(
                "record of {} bytes exceeds the {} bytes reserved",
                record.len(),
                self.bytes
            );
            return Err(Error::Invalid(why));
        }
        self.writer.send_reserved(&record, self.permit).map(Append)
    }
}

impl fmt::Debug for Reserved<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reserved").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Drop for LogWriter {
    fn drop(&mut self) {
        self.task.abort();
        self.fence_watch.get().into_iter().for_each(AbortHandle::abort);
    }
}

impl fmt::Debug for LogWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let log = &self.log.name;
        f.debug_struct("LogWriter")
            .field("log", log)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}
