//! Batching of small commands into records.

use std::fmt;
use std::mem;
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
/// The least that a command takes of them, and the most that it takes beside its bytes in a record.
const COMMAND_BYTES: usize = 64;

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
/// for append in appends {
///     append.await?;
/// }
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
    commands: mpsc::UnboundedSender<Command>,
    waiting: Arc<Semaphore>,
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

struct Command {
    /// None to wait only until all earlier ones are confirmed.
    bytes: Option<Bytes>,
    confirmed: oneshot::Sender<Result<CommandPosition, Error>>,
    /// Its part of the bytes that may wait.
    _waiting: OwnedSemaphorePermit,
}

impl BatchWriter {
    /// Wraps a log's writer. Do not append to that writer directly while the `BatchWriter` exists.
    pub fn new(writer: LogWriter) -> Self {
        let writer = Arc::new(writer);
        // Without a bound of its own: each command holds a part of `waiting`.
        let (commands, received) = mpsc::unbounded_channel();
        let runtime = writer.log().client.runtime().clone();
        runtime.spawn(send(Arc::clone(&writer), received));
        Self { writer, commands, waiting: Arc::new(Semaphore::new(WAITING_BYTES_MAX)) }
    }

    /// Returns the underlying log writer.
    pub fn writer(&self) -> &LogWriter {
        &self.writer
    }

    /// Appends a command after all earlier ones. Returns a future that resolves when the command is confirmed.
    ///
    /// The call waits while the send queue is full. If it is dropped before it returns, nothing is appended.
    pub async fn append(&self, command: impl Into<Bytes>) -> Result<CommandAppend, Error> {
        let bytes = command.into();
        if bytes.len() > PAYLOAD_BYTES_MAX - COMMAND_BYTES {
            return Err(Error::EntryTooLarge(bytes.len()));
        }
        self.send(Some(bytes)).await
    }

    /// Waits until every command appended so far is confirmed, and verifies that this is still the log's
    /// writer. See [`LogWriter::ensure_linearizable`].
    pub async fn ensure_linearizable(&self) -> Result<(), Error> {
        self.send(None).await?.await?;
        self.writer.ensure_linearizable().await.map(|_| ())
    }

    async fn send(&self, bytes: Option<Bytes>) -> Result<CommandAppend, Error> {
        let permits = bytes.as_ref().map_or(0, Bytes::len).clamp(COMMAND_BYTES, WAITING_BYTES_MAX);
        let permits = u32::try_from(permits).unwrap_or(u32::MAX);
        let closed = |_| Error::Closed(format!("log {}", self.writer.log().name()));
        let waiting = Arc::clone(&self.waiting).acquire_many_owned(permits).await;
        let _waiting = waiting.map_err(|_| closed(()))?;
        let (confirmed, confirmation) = oneshot::channel();
        let command = Command { bytes, confirmed, _waiting };
        self.commands.send(command).map_err(|_| closed(()))?;
        Ok(CommandAppend(confirmation))
    }
}

impl Command {
    /// Returns about how many bytes it takes of a record.
    fn record_bytes(&self) -> usize {
        self.bytes.as_ref().map_or(0, |bytes| bytes.len() + COMMAND_BYTES)
    }
}

impl Future for CommandAppend {
    type Output = Result<CommandPosition, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let confirmed = ready!(self.0.poll_unpin(context));
        // The task that sends the commands ends before them only with its runtime.
        Poll::Ready(confirmed.unwrap_or(Err(Error::RuntimeEnded { begun: true })))
    }
}

impl Record {
    /// Returns the commands that a [`BatchWriter`] packed into the record. Fails if the record cannot be
    /// decoded as a batch.
    pub fn commands(&self) -> Result<Vec<Bytes>, Error> {
        Batch::decode(self.bytes.clone()).map(|batch| batch.commands).map_err(|error| {
            Error::Invalid(format!("record {} is not a batch of commands: {error}", self.position))
        })
    }
}

impl fmt::Debug for BatchWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BatchWriter").field("writer", &self.writer).finish_non_exhaustive()
    }
}

/// Collects commands into records, until there are no more commands.
async fn send(writer: Arc<LogWriter>, mut commands: mpsc::UnboundedReceiver<Command>) {
    let mut unconfirmed: FuturesUnordered<BoxFuture<'static, ()>> = FuturesUnordered::new();
    let mut next = Vec::new();
    let mut next_bytes = 0;
    let mut is_open = true;
    while is_open || !next.is_empty() || !unconfirmed.is_empty() {
        // What has arrived meanwhile goes into the same record.
        while next_bytes < FULL_BYTES
            && let Ok(command) = commands.try_recv()
        {
            next_bytes += command.record_bytes();
            next.push(command);
        }
        if !next.is_empty() && (next_bytes >= FULL_BYTES || unconfirmed.len() < UNCONFIRMED_MAX) {
            next_bytes = 0;
            let appended = append(&writer, mem::take(&mut next)).await;
            unconfirmed.push(appended);
            continue;
        }
        tokio::select! {
            command = commands.recv(), if is_open => match command {
                Some(command) => {
                    next_bytes += command.record_bytes();
                    next.push(command);
                }
                None => is_open = false,
            },
            Some(()) = unconfirmed.next() => {}
        }
    }
}

/// Appends a record with these commands. Returns a future that waits for it, and tells each command.
async fn append(writer: &Arc<LogWriter>, commands: Vec<Command>) -> BoxFuture<'static, ()> {
    let batch = Batch { commands: commands.iter().filter_map(|it| it.bytes.clone()).collect() };
    let appended = match batch.commands.is_empty() {
        true => None,
        false => Some(writer.append(batch.encode_to_vec()).await),
    };
    let writer = Arc::clone(writer);
    let waiting = commands.into_iter().map(|command| (command.bytes.is_some(), command.confirmed));
    let waiting: Vec<_> = waiting.collect();
    async move {
        let confirmed = match appended {
            Some(Ok(append)) => append.await,
            Some(Err(error)) => Err(error),
            None => writer.flush().await,
        };
        let mut index = 0;
        for (is_command, waiting) in waiting {
            let position = confirmed.clone().map(|record| CommandPosition { record, index });
            index += usize::from(is_command);
            // Its caller may have gone.
            let _ = waiting.send(position);
        }
    }
    .boxed()
}
