//! Writes the log of a database.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use inkfast::{Append, Error, Log, LogWriter};
use parking_lot::Mutex;
use slatedb::RowEntry;
use slatedb::wal::{
    WalError, WalEvent, WalFlushResult, WalObserver, WalStatus, WalStatusListener, WalWriter,
    WriterInit, WriterInitResult, WriterManifest,
};
use tokio::sync::{mpsc, watch};
use tokio::time::{Duration, timeout};

use crate::reader::RowIterator;
use crate::{file_id, record, wal_error};

/// How many records may wait for their confirmation. The budget of the client bounds their bytes.
const UNCONFIRMED_MAX: usize = 10_000;

/// How long the metastore may take to tell the last writer of the log.
const METASTORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Takes the log over when a database is opened.
pub(crate) struct Opener {
    pub(crate) log: Log,
    pub(crate) accepted_gap: u64,
}

#[async_trait]
impl WriterInit for Opener {
    async fn fence_and_init(
        &self,
        manifest: &mut WriterManifest,
    ) -> Result<WriterInitResult, WalError> {
        let (log, end) = self.take_over(manifest).await?;
        let replayed = manifest.replay_after_wal_id();
        self.check_end(replayed, end)?;
        let replay_iterator =
            Box::new(RowIterator::new(self.log.clone(), replayed, Some(end), self.accepted_gap));
        Ok(WriterInitResult { replay_iterator, wal_writer: Box::new(Writer::new(log, end)) })
    }
}

impl Opener {
    /// Takes the log over for the newest instance, also if several open at once. Returns its end, too.
    async fn take_over(&self, manifest: &mut WriterManifest) -> Result<(LogWriter, u64), WalError> {
        loop {
            // In this order: if a newer instance takes the log after the manifest was read, the epoch has changed.
            let epoch = self.epoch().await.map_err(wal_error)?;
            // Fails if a newer instance has opened the database. The log is left to that one.
            manifest.refresh().await?;
            if epoch.is_none() {
                // Do not replace a deleted log with an empty one, which would be in the way of its restore.
                self.check_end(manifest.replay_after_wal_id(), 0)?;
            }
            let taken = async {
                let log = self.log.take_over().after(epoch).await?;
                let end = log.ensure_linearizable().await?;
                Ok((log, end))
            };
            match taken.await {
                // Another instance was faster. An older one gives up when it reads the manifest.
                Err(Error::Fenced(_)) => {}
                taken => return taken.map_err(wal_error),
            }
        }
    }

    /// Fails if the log ends before the position up to which the database has replayed it.
    fn check_end(&self, replayed: u64, end: u64) -> Result<(), WalError> {
        if replayed > end {
            return Err(wal_error(Error::Invalid(format!(
                "the database has replayed {replayed} files of its write-ahead log, but log {} has {end} \
                 records: the database was written with another write-ahead log, or the log was deleted",
                self.log.name()
            ))));
        }
        Ok(())
    }

    /// Returns the epoch of the log's last writer; none if there is no log yet.
    async fn epoch(&self) -> Result<Option<u64>, Error> {
        let mut leaders = self.log.leaders();
        match timeout(METASTORE_TIMEOUT, leaders.next()).await {
            Ok(Some(leader)) => Ok(leader?.epoch),
            _ => Err(Error::TimedOut { what: format!("reading log {}", self.log.name()) }),
        }
    }
}

struct Writer {
    log: LogWriter,
    /// The number of the last file that was appended.
    last_id: u64,
    /// The appends, each with its sequence number and its bytes.
    appends: mpsc::Sender<(Append, u64, usize)>,
    status: Status,
}

/// The status of a writer, and the listeners that are told of its changes.
#[derive(Clone)]
struct Status {
    current: Arc<watch::Sender<WalStatus>>,
    listeners: Arc<Mutex<Vec<WalStatusListener>>>,
}

impl Writer {
    fn new(log: LogWriter, end: u64) -> Self {
        let status = WalStatus {
            closed_reason: None,
            estimated_bytes: 0,
            last_flushed_wal_id: end,
            last_flushed_seq: None,
            buffered_wal_entries_count: 0,
        };
        let current = Arc::new(watch::Sender::new(status));
        let status = Status { current, listeners: Arc::default() };
        let (appends, appended) = mpsc::channel(UNCONFIRMED_MAX);
        tokio::spawn(confirm(appended, status.clone()));
        Self { log, last_id: end, appends, status }
    }
}

/// Waits for the confirmations, and reports them.
async fn confirm(mut appends: mpsc::Receiver<(Append, u64, usize)>, status: Status) {
    while let Some((append, seq, bytes)) = appends.recv().await {
        match append.await {
            Ok(position) => status.change(|status| {
                status.last_flushed_wal_id = file_id(position);
                status.last_flushed_seq = Some(seq);
                status.estimated_bytes -= bytes;
                status.buffered_wal_entries_count -= 1;
            }),
            Err(error) => return status.close(wal_error(error)),
        }
    }
}

#[async_trait]
impl WalWriter for Writer {
    async fn append(&mut self, write_batch: &[RowEntry]) -> Result<(), WalError> {
        let Some(row) = write_batch.first() else { return Ok(()) };
        self.status.get()?;
        let records = record::encode(write_batch);
        let bytes = records.iter().map(Bytes::len).sum();
        let mut appends = self.log.append_all(records).await.map_err(wal_error)?;
        // They are confirmed in order, so the last one stands for the whole batch.
        let Some(append) = appends.pop() else { return Ok(()) };
        self.last_id = file_id(append.position());
        self.status.current.send_modify(|status| {
            status.estimated_bytes += bytes;
            status.buffered_wal_entries_count += 1;
        });
        // It fails once an earlier append has failed, which the status tells.
        let _ = self.appends.send((append, row.seq, bytes)).await;
        Ok(())
    }

    /// Everything was sent before, so this only waits.
    async fn flush(&mut self) -> Result<WalFlushResult, WalError> {
        self.status.get()?;
        let wal_id = self.last_id;
        let mut status = self.status.current.subscribe();
        let completion = Box::pin(async move {
            let is_done = |status: &WalStatus| {
                status.last_flushed_wal_id >= wal_id || status.closed_reason.is_some()
            };
            let status = status.wait_for(is_done).await.map_err(|_| WalError::Closed)?;
            match &status.closed_reason {
                Some(reason) if status.last_flushed_wal_id < wal_id => Err(reason.clone()),
                _ => Ok(()),
            }
        });
        Ok(WalFlushResult { wal_id, completion })
    }

    fn observer(&self) -> Box<dyn WalObserver> {
        Box::new(self.status.clone())
    }

    fn status(&self) -> Result<WalStatus, WalStatus> {
        self.status.get()
    }

    async fn close(&mut self) -> Result<(), WalError> {
        let closed = self.log.close().await.map_err(wal_error);
        if closed.is_ok() {
            // Everything is confirmed. It is reported before the end is.
            let mut status = self.status.current.subscribe();
            let is_reported = |status: &WalStatus| {
                status.last_flushed_wal_id >= self.last_id || status.closed_reason.is_some()
            };
            let _ = status.wait_for(is_reported).await;
        }
        self.status.close(closed.as_ref().err().cloned().unwrap_or(WalError::Closed));
        closed.map(|_| ())
    }
}

impl Status {
    /// Returns the status; as an error if the writer has ended.
    fn get(&self) -> Result<WalStatus, WalStatus> {
        let status = self.current.borrow().clone();
        if status.closed_reason.is_some() { Err(status) } else { Ok(status) }
    }

    fn change(&self, change: impl FnOnce(&mut WalStatus)) {
        self.current.send_modify(change);
        let status = self.current.borrow().clone();
        self.tell(&WalEvent::WalFlushed(status));
    }

    /// Ends the writer. Only the first reason counts.
    fn close(&self, reason: WalError) {
        let is_first = self.current.send_if_modified(|status| {
            let is_first = status.closed_reason.is_none();
            status.closed_reason.get_or_insert(reason);
            is_first
        });
        if is_first {
            let status = self.current.borrow().clone();
            self.tell(&WalEvent::WalClosed(status));
        }
    }

    fn tell(&self, event: &WalEvent) {
        // Without the lock: a listener may subscribe another one.
        let listeners = self.listeners.lock().clone();
        for listener in &listeners {
            listener(event.clone());
        }
    }
}

#[async_trait]
impl WalObserver for Status {
    fn status(&self) -> Result<WalStatus, WalStatus> {
        self.get()
    }

    fn subscribe(&self, listener: WalStatusListener) -> Result<(), WalError> {
        self.listeners.lock().push(listener);
        Ok(())
    }
}
