//! The writer of a log.

use std::fmt;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use inkfast_protocol::LedgerState;
use inkfast_protocol::log::OpenSegment;
use inkfast_protocol::writer::{WriteError, Writer};
use tokio::sync::{RwLock, oneshot};
use tokio::task::AbortHandle;

use super::Log;
use super::leader::keep_announced;
use super::task::{LogTask, watch_fence};
use crate::bookies::InFlightPermit;
use crate::catalog::away::AwayBookie;
use crate::catalog::leaders::Announcement;
use crate::write::{Confirmations, NewLedger, PendingAppend, WriterStatus, lock};
use crate::{Error, LedgerWriter};

/// The only writer of a log, until another client [takes the log over](Log::take_over).
///
/// A writer recovers by itself while it can. It ends for good when another client has taken the log over
/// ([`Error::Fenced`]), and when too few bookies or no metastore answered for as long as the
/// [deadlines](crate::Deadlines::quorum) allow ([`Error::WriterEnded`]). Take the log over again then.
/// [`closed`](Self::closed) returns the reason.
///
/// Dropping it without [`close`](Self::close) is like the death of the process: the next writer recovers
/// the last ledger, which takes some milliseconds more. Appends that are not confirmed by then end with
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

/// Room for one record in the budget of a writer. It is free again when this is dropped.
#[must_use = "it is for one append"]
pub struct Reserved<'a> {
    writer: &'a LedgerWriter,
    bytes: usize,
    permit: InFlightPermit,
}

/// An append that has a position and is on its way.
///
/// As a future it ends when the record is confirmed: an ack quorum of bookies has it and every earlier
/// one on disk. Dropping it does not undo the append.
#[derive(Debug)]
#[must_use = "an append is confirmed only when this future ends with Ok"]
pub struct Append(PendingAppend);

impl Append {
    /// Returns the record's position.
    pub const fn position(&self) -> u64 {
        self.0.position()
    }
}

impl Future for Append {
    /// The position, or the outcome of the record: after [`Error::Fenced`] it is not in the log and
    /// never will be, after [`Error::Unknown`] it may be.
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
        let ledger = NewLedger { created, away, strict_racks, confirmations };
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

    /// Returns the writer's epoch. It is higher than that of every writer before, also of a deleted log, so
    /// it can serve other systems as a fencing token.
    pub const fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns what the writer does at the moment: how much is unconfirmed and since when, how long
    /// confirmations take, and which bookies it uses. Makes no request.
    pub fn status(&self) -> WriterStatus {
        self.writer.status()
    }

    /// Appends a record. Returns once it has a position and is on its way, with a future that ends when it
    /// is confirmed.
    ///
    /// Positions follow the order of the calls. The call waits while the unconfirmed records fill their
    /// [budget](crate::Budgets::unconfirmed_bytes), in which a record counts as at least 1 KiB. If it is
    /// dropped before it returns, nothing is appended.
    ///
    /// Bookies that fail are replaced. If that does not help, the log continues in a new ledger, with all
    /// unconfirmed records at their positions. When no record was confirmed for
    /// [`Deadlines::quorum`](crate::Deadlines::quorum), the appends fail at most 6 s later, whatever the
    /// cause: after 36 s by default.
    ///
    /// To answer sooner, drop the future. The append continues, and as after [`Error::Unknown`], the record may be
    /// in the log: keep its [position](Append::position) and the writer's [epoch](Self::epoch) to look it up.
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

    /// Appends several records in their order, as [`append`](Self::append) does. The records of other calls
    /// may come between them.
    ///
    /// They are confirmed in order, so it is enough to await the last one. If the call fails or is dropped,
    /// the first records may have been appended.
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

    /// Waits until a record of up to this size can be appended without waiting. This is for `select!`
    /// loops: the call may be dropped and repeated, and the record is needed only at the end.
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
        let next = lock(self.writer.driver()).next();
        self.writer.confirmed_up_to(next).await?;
        Ok(next)
    }

    /// Makes sure that an answer is right which a replicated service has computed before this call: every
    /// record appended so far is confirmed, and no other client has written the log. Returns the position of the
    /// next record.
    ///
    /// A service computes the answer to a read, calls this, and sends the answer. One call is enough for all
    /// reads that wait. This takes one trip to the metastore.
    pub async fn ensure_linearizable(&self) -> Result<u64, Error> {
        self.flush().await?;
        self.log.client.runtime().run(self.check_current()).await
    }

    /// Confirms with the metastore that no other client writes the log, as
    /// [`ensure_linearizable`](Self::ensure_linearizable) does, but does not wait for unconfirmed records.
    #[deprecated = "use `ensure_linearizable`"]
    pub async fn current(&self) -> Result<u64, Error> {
        self.log.client.runtime().run(self.check_current()).await
    }

    async fn check_current(&self) -> Result<u64, Error> {
        // While the log is rolled, it has no open ledger.
        let turn = self.rolling.read().await;
        let read = self.log.client.catalog().ledger(self.writer.id()).await;
        match read {
            Ok(ledger) if ledger.value.state == LedgerState::Open => {}
            Ok(_) | Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => {
                // It may take a roll to learn that the log was taken over.
                drop(turn);
                return Err(self.check_owner().await);
            }
            Err(error) => return Err(error),
        }
        let driver = lock(self.writer.driver());
        // It may have failed although its ledger is open.
        driver.failure().map_or_else(|| Ok(driver.confirmed()), Err)
    }

    /// Waits until another client takes the log over or deletes it, or the writer fails or is closed.
    /// Returns the error that further appends get.
    pub async fn closed(&self) -> Error {
        self.watch_fence();
        self.writer.closed().await
    }

    /// The former name of [`closed`](Self::closed).
    #[deprecated = "use `closed`"]
    pub async fn fenced(&self) -> Error {
        self.closed().await
    }

    /// Waits until all records are confirmed, and closes the log's ledger, so that the next writer need not
    /// recover it. Returns the position of the next record.
    ///
    /// Further appends fail with [`Error::Closed`]. May be called again, with the same outcome.
    pub async fn close(&self) -> Result<u64, Error> {
        self.log.client.runtime().run(self.flush_and_close()).await
    }

    async fn flush_and_close(&self) -> Result<u64, Error> {
        let close = async {
            self.flush().await?;
            let _turn = self.rolling.read().await;
            self.writer.close().await?;
            Ok(lock(self.writer.driver()).confirmed())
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
        lock(self.writer.driver()).on_event(Writer::check_owner);
        self.writer.closed().await
    }
}

impl Reserved<'_> {
    /// Appends a record, which must not be larger than what was reserved.
    pub fn append(self, record: impl Into<Bytes>) -> Result<Append, Error> {
        let record = record.into();
        if record.len() > self.bytes {
            let why =
                format!("the record has {} bytes, and {} were reserved", record.len(), self.bytes);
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
