//! Batching of small commands into records.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_protocol::PAYLOAD_BYTES_MAX;
use prost::Message;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use super::{LogWriter, Record};
use crate::Error;
use crate::proto::Batch;

/// A record is sent as soon as it has this many bytes.
const FULL_BYTES: usize = 64 << 10;
/// A smaller one is sent while fewer than these are unconfirmed. Otherwise more commands are collected.
const UNCONFIRMED_MAX: usize = 2;
/// How many bytes of commands may wait to be sent. Appends wait then.
const WAITING_BYTES_MAX: usize = 8 << 20;
/// The least room that a command takes in the queue. Also an upper bound on its overhead in a record.
const COMMAND_BYTES: usize = 64;
/// The room that a flush takes in the queue until it has its outcome, so that cancelled flushes cannot pile up.
const FLUSH_BYTES: u32 = 256;
/// The error if the batcher is gone. While it has or can get requests, its task ends only with its runtime.
const BATCHER_ENDED: Error = Error::RuntimeEnded { begun: true };

/// Batches small commands into records. Under load this gives higher throughput than one record per command,
/// and a lone command is sent without delay.
///
/// Each command has its own confirmation. Readers unpack a record with [`Record::commands`].
///
/// ```
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// use inkfast::BatchWriter;
///
/// let log = client.log("orders");
/// let writer = BatchWriter::new(log.take_over().await?);
/// let mut appends = Vec::new();
/// for number in 0..1000 {
///     appends.push(writer.append(format!("set x {number}")).await?);
/// }
/// let first = appends.remove(0).await?; // the position of one command
/// writer.close().await?; // waits for all of them
///
/// let mut records = log.read(..);
/// while let Some(record) = records.next().await {
///     for command in record?.commands()? {
///         println!("{command:?}");
///     }
/// }
/// # Ok(())
/// # }
/// ```
pub struct BatchWriter {
    writer: Arc<LogWriter>,
    queue: Queue,
}

/// A handle to the batcher's queue. The queue closes when the last handle is dropped.
#[derive(Clone)]
struct Queue {
    requests: mpsc::UnboundedSender<Request>,
    /// One permit for each free byte. Every request holds some, which bounds the channel.
    room: Arc<Semaphore>,
}

/// The location of a command in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct CommandPosition {
    /// The position of its record.
    pub record: u64,
    /// Its index within the record, from 0.
    pub index: usize,
}

/// An in-flight command: a future that resolves when the command is confirmed, like [`Append`](super::Append).
/// Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "a command is confirmed only when this future resolves to Ok"]
pub struct CommandAppend(oneshot::Receiver<Result<CommandPosition, Error>>);

enum Request {
    Append(Command),
    /// Reports the outcome of all earlier commands.
    Flush(oneshot::Sender<Result<u64, Error>>, OwnedSemaphorePermit),
}

struct Command {
    bytes: Bytes,
    confirmed: oneshot::Sender<Result<CommandPosition, Error>>,
    /// The room that the command takes in the queue.
    _room: OwnedSemaphorePermit,
}

/// The task that collects commands into records.
struct Batcher {
    writer: Arc<LogWriter>,
    next: Vec<Command>,
    next_bytes: usize,
    unconfirmed: FuturesUnordered<BoxFuture<'static, ()>>,
    /// Why the writer has refused a record. It accepts no later one.
    refusal: Option<Error>,
}

impl BatchWriter {
    /// Wraps a log's writer. Do not append to that writer directly while the `BatchWriter` exists.
    pub fn new(writer: LogWriter) -> Self {
        let writer = Arc::new(writer);
        let (requests, receiver) = mpsc::unbounded_channel();
        let queue = Queue { requests, room: Arc::new(Semaphore::new(WAITING_BYTES_MAX)) };

        // Closing or sealing the underlying writer must flush the waiting commands first.
        // The sender is weak, so that the batcher still stops when the `BatchWriter` is dropped.
        let weak_requests = queue.requests.downgrade();
        let room = Arc::clone(&queue.room);
        let flush_commands = move || match weak_requests.upgrade() {
            Some(requests) => Queue { requests, room: Arc::clone(&room) }.flush().boxed(),
            None => std::future::ready(Err(BATCHER_ENDED)).boxed(),
        };
        writer.before_close.get_or_init(|| Box::new(flush_commands));

        let batcher = Batcher {
            writer: Arc::clone(&writer),
            next: Vec::new(),
            next_bytes: 0,
            unconfirmed: FuturesUnordered::new(),
            refusal: None,
        };
        writer.log().client.runtime().spawn(batcher.run(receiver));
        Self { writer, queue }
    }

    /// Returns the underlying log writer.
    pub fn writer(&self) -> &LogWriter {
        &self.writer
    }

    /// Appends a command after all earlier ones. Returns a future that resolves when the command is confirmed.
    ///
    /// A command may have 64 bytes less than [`PAYLOAD_BYTES_MAX`]. The call waits while the send queue is full.
    /// If it is dropped before it returns, nothing is appended.
    pub async fn append(&self, command: impl Into<Bytes>) -> Result<CommandAppend, Error> {
        let bytes = command.into();
        if bytes.len() > PAYLOAD_BYTES_MAX - COMMAND_BYTES {
            // The error includes the command's overhead in a record, so that it names no size below the limit.
            return Err(Error::EntryTooLarge(bytes.len() + COMMAND_BYTES));
        }

        // A permit is one byte of the send queue. The minimum bounds the number of tiny commands, and the maximum lets
        // any command fit. The command holds its permits until it is sent.
        let permits =
            u32::try_from(bytes.len().clamp(COMMAND_BYTES, WAITING_BYTES_MAX)).unwrap_or(u32::MAX);
        let closed = || Error::Closed(format!("log {}", self.writer.log().name()));
        let room =
            Arc::clone(&self.queue.room).acquire_many_owned(permits).await.map_err(|_| closed())?;

        let (confirmed, confirmation) = oneshot::channel();
        let command = Command { bytes, confirmed, _room: room };
        self.queue.requests.send(Request::Append(command)).map_err(|_| closed())?;
        Ok(CommandAppend(confirmation))
    }

    /// Waits until every command appended so far is confirmed. Returns the position of the next record, or fails
    /// like the first command that fails.
    pub async fn flush(&self) -> Result<u64, Error> {
        self.queue.clone().flush().await
    }

    /// Waits until every command appended so far is confirmed, and verifies that this is still the log's
    /// writer. See [`LogWriter::ensure_linearizable`].
    pub async fn ensure_linearizable(&self) -> Result<(), Error> {
        self.writer.unless_failed(self.flush()).await?;
        self.writer.ensure_linearizable().await.map(|_| ())
    }

    /// Waits until every command appended so far is confirmed, and [closes](LogWriter::close) the
    /// writer. Closing or sealing the [underlying writer](Self::writer) waits for them too.
    pub async fn close(&self) -> Result<u64, Error> {
        self.writer.close().await
    }
}

impl Queue {
    /// Asks the batcher to send the commands that it has collected, and waits for their outcome.
    async fn flush(self) -> Result<u64, Error> {
        let outcome = self.request_flush().await?;
        outcome.await.unwrap_or(Err(BATCHER_ENDED))
    }

    /// Queues a flush. Consumes this handle, so that waiting for the outcome does not keep the queue open.
    async fn request_flush(self) -> Result<oneshot::Receiver<Result<u64, Error>>, Error> {
        let room = self.room.acquire_many_owned(FLUSH_BYTES).await.map_err(|_| BATCHER_ENDED)?;
        let (flushed, outcome) = oneshot::channel();
        self.requests.send(Request::Flush(flushed, room)).map_err(|_| BATCHER_ENDED)?;
        Ok(outcome)
    }
}

impl Future for CommandAppend {
    type Output = Result<CommandPosition, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmed = ready!(self.0.poll_unpin(context));
        Poll::Ready(confirmed.unwrap_or(Err(BATCHER_ENDED)))
    }
}

impl Record {
    /// Returns the commands that a [`BatchWriter`] packed into the record: at least one. Fails if the record is not
    /// exactly such a batch.
    pub fn commands(&self) -> Result<Vec<Bytes>, Error> {
        // The decoder skips unknown fields, and almost any text parses as such fields. Comparing the lengths shows
        // whether it has skipped anything.
        if let Ok(batch) = Batch::decode(self.bytes.clone())
            && !batch.commands.is_empty()
            && batch.encoded_len() == self.bytes.len()
        {
            return Ok(batch.commands);
        }
        Err(Error::Invalid(format!("record {} is not a batch of commands", self.position)))
    }
}

impl fmt::Debug for BatchWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchWriter").field("writer", &self.writer).finish_non_exhaustive()
    }
}

impl Batcher {
    /// Runs until there are no more requests. It then sends the remaining commands, and waits for their outcomes.
    async fn run(mut self, mut requests: mpsc::UnboundedReceiver<Request>) {
        let mut is_queue_open = true;
        while is_queue_open || !self.next.is_empty() || !self.unconfirmed.is_empty() {
            // What has arrived meanwhile goes into the same record.
            while self.next_bytes < FULL_BYTES
                && let Ok(request) = requests.try_recv()
            {
                self.on_request(request).await;
            }

            // A record that is not full keeps collecting commands while enough others are in flight.
            let is_full = self.next_bytes >= FULL_BYTES;
            let may_send = is_full || self.unconfirmed.len() < UNCONFIRMED_MAX;
            if may_send && !self.next.is_empty() {
                self.send().await;
                continue;
            }

            tokio::select! {
                request = requests.recv(), if is_queue_open => match request {
                    Some(request) => self.on_request(request).await,
                    None => is_queue_open = false,
                },
                Some(()) = self.unconfirmed.next() => {}
            }
        }
    }

    async fn on_request(&mut self, request: Request) {
        match request {
            Request::Append(command) => self.on_append(command).await,
            Request::Flush(flushed, room) => self.on_flush(flushed, room).await,
        }
    }

    /// Adds a command to the next record. If it does not fit, sends the earlier commands first.
    async fn on_append(&mut self, command: Command) {
        let bytes_in_record = command.bytes.len() + COMMAND_BYTES;
        if self.next_bytes + bytes_in_record > PAYLOAD_BYTES_MAX {
            self.send().await;
        }
        self.next_bytes += bytes_in_record;
        self.next.push(command);
    }

    /// Sends the collected commands, and responds once all records sent so far have an outcome.
    async fn on_flush(
        &mut self,
        flushed: oneshot::Sender<Result<u64, Error>>,
        room: OwnedSemaphorePermit,
    ) {
        self.send().await;

        let writer = Arc::clone(&self.writer.writer);
        let refusal = self.refusal.clone();
        let next_position = writer.driver().lock().next();
        self.unconfirmed.push(Box::pin(async move {
            let outcome = match (writer.outcome(0..next_position).await, refusal) {
                (Err(error), _) => Err(error),
                // A record that the writer has refused has no position, so the range does not cover it.
                (Ok(()), Some(refusal)) => Err(refusal),
                (Ok(()), None) => Ok(next_position),
            };
            // The caller may have cancelled the flush.
            let _ = flushed.send(outcome);
            drop(room);
        }));
    }

    /// Appends the collected commands as a record, and later tells each its outcome.
    async fn send(&mut self) {
        if self.next.is_empty() {
            return;
        }
        let batch =
            Batch { commands: self.next.iter().map(|command| command.bytes.clone()).collect() };
        let appended = self.writer.append(batch.encode_to_vec()).await;
        // Later flushes report the first refusal.
        if self.refusal.is_none()
            && let Err(error) = &appended
        {
            self.refusal = Some(error.clone());
        }

        let callers: Vec<_> = self.next.drain(..).map(|command| command.confirmed).collect();
        self.next_bytes = 0;
        self.unconfirmed.push(Box::pin(async move {
            let confirmed = match appended {
                Ok(append) => append.await,
                Err(error) => Err(error),
            };
            for (index, caller) in callers.into_iter().enumerate() {
                let outcome = confirmed.clone().map(|record| CommandPosition { record, index });
                // The caller may have dropped its future.
                let _ = caller.send(outcome);
            }
        }));
    }
}
