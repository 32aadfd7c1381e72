//! Readers: streams whose items wait in a buffer until the caller takes them.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use futures::stream::{BoxStream, Stream, StreamExt};
use futures::{FutureExt, TryStreamExt};
use inkfast::ledger::Entry;
use inkfast::{Bytes, Consumer, Error, Items, Leader, Record, Records, Start};
use tokio::sync::{MutexGuard, watch};

use crate::call::{Call, CallResult, Started, Work};
use crate::failure::Failure;
use crate::fields::{Options, Value, unix_time_ms};
use crate::handles;
use crate::lock;
use crate::object::{Freed, Object};
use crate::session::{Session, Threads, on_client};

/// Once the items in the buffer have this size, no more are collected.
const READY_BYTES_MAX: usize = 256 << 10;
/// The size of an item without its bytes.
const HEADER_BYTES: usize = 28;

pub(crate) struct Reader {
    source: tokio::sync::Mutex<Source>,
    /// How many commits and seeks wait for the source. A call that only waits for an item lets them pass.
    queued: watch::Sender<usize>,
    buffer: Mutex<Buffer>,
    commits_begun: AtomicU64,
    /// The number of the latest commit that has succeeded, counted from 1.
    last_commit: AtomicU64,
    freed: Freed,
    threads: Arc<Threads>,
}

pub(crate) enum Source {
    Entries(Items<Entry>),
    Records(Records),
    /// Any other stream. It must be fused, because `Reader::ready` may poll it again after its end.
    Stream(BoxStream<'static, Result<Item, Error>>),
    Consumer(Box<Consumer>),
}

pub(crate) struct Item {
    pub(crate) position: Option<u64>,
    pub(crate) epoch: Option<u64>,
    pub(crate) time_ms: Option<u64>,
    pub(crate) bytes: Option<Bytes>,
}

/// What was read and not taken. It belongs to no call, so a cancelled call loses nothing.
#[derive(Default)]
struct Buffer {
    items: VecDeque<Item>,
    size: usize,
    /// The error after the items.
    error: Option<Error>,
}

/// Counts a call in `Reader::queued` until it is dropped.
struct Queued<'a>(&'a watch::Sender<usize>);

impl Drop for Queued<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl Object for Reader {
    fn on_free(&self) {
        self.freed.set();
    }
}

impl From<Record> for Item {
    fn from(Record { position, epoch, time, bytes, .. }: Record) -> Self {
        Self {
            position: Some(position),
            epoch: Some(epoch),
            time_ms: Some(unix_time_ms(time)),
            bytes: Some(bytes),
        }
    }
}

impl From<Entry> for Item {
    fn from(entry: Entry) -> Self {
        Self {
            position: Some(entry.id().get()),
            epoch: None,
            time_ms: Some(entry.header().written_at_ms),
            bytes: Some(entry.payload()),
        }
    }
}

impl From<Leader> for Item {
    fn from(Leader { epoch, announcement, .. }: Leader) -> Self {
        Self { position: None, epoch, time_ms: None, bytes: announcement }
    }
}

impl Item {
    pub(crate) fn size(&self) -> usize {
        HEADER_BYTES + self.bytes.as_ref().map_or(0, Bytes::len)
    }

    /// Passes the item's header and bytes to `write`. An absent number or length is encoded as the maximum value.
    pub(crate) fn write(&self, write: &mut impl FnMut(&[u8])) {
        for number in [self.position, self.epoch, self.time_ms] {
            write(&number.unwrap_or(u64::MAX).to_le_bytes());
        }
        let length = self.bytes.as_ref().and_then(|bytes| u32::try_from(bytes.len()).ok());
        write(&length.unwrap_or(u32::MAX).to_le_bytes());
        write(self.bytes.as_deref().unwrap_or_default());
    }
}

impl Source {
    pub(crate) fn stream<T: Into<Item> + 'static>(
        items: impl Stream<Item = Result<T, Error>> + Send + 'static,
    ) -> Self {
        Self::Stream(items.map_ok(Into::into).fuse().boxed())
    }

    async fn next(&mut self) -> Option<Result<Item, Error>> {
        match self {
            Self::Entries(entries) => Some(entries.next().await?.map(Item::from)),
            Self::Records(records) => Some(records.next().await?.map(Item::from)),
            Self::Stream(items) => items.next().await,
            Self::Consumer(consumer) => Some(consumer.next().await?.map(Item::from)),
        }
    }

    fn may_be_incomplete(&self) -> bool {
        match self {
            Self::Entries(entries) => entries.may_be_incomplete(),
            Self::Records(records) => records.may_be_incomplete(),
            Self::Stream(_) | Self::Consumer(_) => false,
        }
    }

    fn consumer(&mut self) -> Result<&mut Consumer, Failure> {
        match self {
            Self::Consumer(consumer) => Ok(consumer),
            Self::Entries(_) | Self::Records(_) | Self::Stream(_) => Err(Failure::BadHandle),
        }
    }
}

impl Reader {
    /// Creates a reader of `source`, and returns it as the field `reader` of a call's result.
    pub(crate) fn field(source: Source, threads: Arc<Threads>) -> (&'static str, Value) {
        let reader = Self {
            source: source.into(),
            queued: watch::Sender::default(),
            buffer: Mutex::default(),
            commits_begun: AtomicU64::new(0),
            last_commit: AtomicU64::new(0),
            freed: Freed::default(),
            threads,
        };
        ("reader", Value::Object(Arc::new(reader)))
    }

    /// Waits for an item, and buffers it with those that follow at once. Returns the size of the buffer, which is 0 at
    /// the end of the stream.
    async fn ready(&self) -> CallResult {
        let mut queued_calls = self.queued.subscribe();
        let (mut source, mut next_item) = loop {
            // Commits, seeks and other queued calls get the source first.
            // The wait cannot fail, because `self` owns the sender.
            drop(queued_calls.wait_for(|count| *count == 0).await);
            let mut source = self.source.lock().await;
            if let Some(result) = lock(&self.buffer).result() {
                return result;
            }
            tokio::select! {
                biased;
                next_item = source.next() => break (source, next_item),
                // Another call waits for the source: release it, and try again afterwards.
                () = queued_calls.wait_for(|count| *count > 0).map(drop) => {}
            }
        };

        // The lock is held until the result is known. If a `take` emptied the buffer before that, the size 0 would
        // signal the end of the stream.
        let mut buffer = lock(&self.buffer);
        while let Some(item) = next_item {
            let has_room = buffer.push(item);
            if !has_room {
                break;
            }
            next_item = source.next().now_or_never().flatten();
        }
        // The buffer has neither an item nor an error only if the stream has ended.
        buffer.result().unwrap_or_else(|| {
            Ok(vec![
                ("size", 0_u64.into()),
                ("may_be_incomplete", source.may_be_incomplete().into()),
            ])
        })
    }

    /// Waits for the source, ahead of the calls that wait for an item.
    async fn interrupt(&self) -> MutexGuard<'_, Source> {
        self.queued.send_modify(|count| *count += 1);
        let _queued = Queued(&self.queued);
        self.source.lock().await
    }
}

impl Buffer {
    /// Adds an item or an error, and returns whether the buffer accepts more items.
    fn push(&mut self, item: Result<Item, Error>) -> bool {
        match item {
            Ok(item) => {
                self.size += item.size();
                self.items.push_back(item);
            }
            Err(error) => self.error = Some(error),
        }
        self.error.is_none() && self.size < READY_BYTES_MAX
    }

    /// Returns the size of the buffered items, or else the buffered error, or `None` if there is neither.
    ///
    /// A retryable error is returned once, and a permanent one every time. Otherwise a cancelled call could consume the
    /// permanent error, and the next call would see a stream that has ended normally.
    fn result(&mut self) -> Option<CallResult> {
        if self.size > 0 {
            return Some(Ok(vec![("size", self.size.into())]));
        }
        if let Some(retryable) = self.error.take_if(|error| error.is_retryable()) {
            return Some(Err(retryable.into()));
        }
        let permanent = self.error.clone()?;
        Some(Err(permanent.into()))
    }
}

/// Opens a reader of a log: a tail with the option `only_new` or `follow`, and otherwise a reader of a range. `client`
/// and `options` are handles.
///
/// `Started` is a call from which the C program gets the result, here the reader. Opening waits for nothing, so the
/// result is available immediately.
pub(crate) fn read(client: u64, log: &str, options: u64) -> Started {
    let session = handles::get::<Session>(client)?;
    let log = session.client.log(log);
    let records = Options::read(options, |options| {
        if options.flag("only_new")? {
            return Ok(log.tail_new());
        }
        if options.flag("follow")? {
            let missing = || Failure::invalid("the option `follow` needs `from`");
            let start = options.number("from")?.ok_or_else(missing)?;
            return Ok(log.tail(start));
        }
        allow_incomplete_if_set(log.read(read_range(options)?), options)
    })?;
    Ok(open(Source::Records(records), &session.threads))
}

/// Applies the option `allow_incomplete` to a read.
pub(crate) fn allow_incomplete_if_set<T>(
    items: Items<T>,
    options: &mut Options,
) -> Result<Items<T>, Failure> {
    Ok(if options.flag("allow_incomplete")? { items.allow_incomplete() } else { items })
}

pub(crate) fn read_range(options: &mut Options) -> Result<(Bound<u64>, Bound<u64>), Failure> {
    let start = options.number("from")?.map_or(Bound::Unbounded, Bound::Included);
    Ok((start, options.number("to")?.map_or(Bound::Unbounded, Bound::Excluded)))
}

/// Returns a call whose result, a reader of `source`, is available immediately.
pub(crate) fn open(source: Source, threads: &Arc<Threads>) -> Arc<Call> {
    Call::finished(Ok(vec![Reader::field(source, Arc::clone(threads))]))
}

pub(crate) fn leaders(client: u64, log: &str) -> Started {
    let session = handles::get::<Session>(client)?;
    Ok(open(Source::stream(session.client.log(log).leaders()), &session.threads))
}

/// Starts a call that opens a consumer at the named cursor, and returns its position and a reader. The option `at_end`
/// applies only if the cursor does not exist yet.
pub(crate) fn consumer(client: u64, log: &str, cursor: String, options: u64) -> Started {
    let at_end = Options::read(options, |options| options.flag("at_end"))?;
    let start = if at_end { Start::End } else { Start::Beginning };
    on_client(client, |session| {
        let log = session.client.log(log);
        async move {
            let consumer = Box::new(log.consumer(&cursor, start).await?);
            Ok(vec![
                ("position", consumer.position().into()),
                Reader::field(Source::Consumer(consumer), session.threads),
            ])
        }
    })
}

pub(crate) fn ready(reader: u64) -> Started {
    on_reader(reader, |reader| async move { reader.ready().await })
}

/// Moves as many whole items from the buffer to `write` as fit into `capacity` bytes. Returns their total size.
pub(crate) fn take(
    reader: u64,
    capacity: usize,
    mut write: impl FnMut(&[u8]),
) -> Result<usize, Failure> {
    let reader = handles::get::<Reader>(reader)?;
    let mut buffer = lock(&reader.buffer);
    let mut taken_bytes = 0;
    while let Some(item) = buffer.items.pop_front_if(|item| taken_bytes + item.size() <= capacity) {
        item.write(&mut write);
        taken_bytes += item.size();
    }
    buffer.size -= taken_bytes;
    Ok(taken_bytes)
}

/// Starts a call that stores `position` in a consumer's cursor. Commits are numbered from 1 in the order of the calls.
pub(crate) fn commit(consumer: u64, position: u64) -> Started {
    on_reader(consumer, |reader| {
        let commit_number = reader.commits_begun.fetch_add(1, Ordering::SeqCst) + 1;
        async move {
            let mut source = reader.interrupt().await;
            // The tasks of two calls can start in any order, so skip this commit if a later one has succeeded.
            if commit_number > reader.last_commit.load(Ordering::SeqCst) {
                source.consumer()?.commit_at(position).await?;
                reader.last_commit.store(commit_number, Ordering::SeqCst);
            }
            Ok(Vec::new())
        }
    })
}

pub(crate) fn lag(consumer: u64, position: u64) -> Started {
    on_reader(consumer, |reader| async move {
        let lag = reader.interrupt().await.consumer()?.lag_at(position);
        Ok(vec![("lag", lag.await?.into())])
    })
}

pub(crate) fn records_behind(consumer: u64, position: u64) -> Started {
    on_reader(consumer, |reader| async move {
        let records = reader.interrupt().await.consumer()?.records_behind_at(position);
        Ok(vec![("records", records.await?.into())])
    })
}

pub(crate) fn seek(consumer: u64, position: u64) -> Started {
    on_reader(consumer, |reader| async move {
        let mut source = reader.interrupt().await;
        source.consumer()?.seek(position);
        *lock(&reader.buffer) = Buffer::default();
        Ok(Vec::new())
    })
}

/// Starts a call that ends when the reader is freed.
fn on_reader<F: Work>(reader: u64, work: impl FnOnce(Arc<Reader>) -> F) -> Started {
    let reader = handles::get::<Reader>(reader)?;
    let work = work(Arc::clone(&reader));
    Ok(Arc::clone(&reader.threads)
        .call(async move { reader.freed.unless(work).await.unwrap_or(Err(Failure::ReaderFreed)) }))
}
