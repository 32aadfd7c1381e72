//! The synchronous calls on ledgers.

use std::fmt;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;

use super::{Client, ItemIter, Threads};
use crate::Error;
use crate::ledger::{CreateOptions, Entry, EntryId, LedgerId, LedgerMetadata};

/// The only writer of an open ledger. Several threads can use it concurrently.
///
/// Dropping it without calling [`close`](Self::close) leaves the ledger open, as a crash does.
pub struct LedgerWriter {
    writer: crate::ledger::LedgerWriter,
    runtime: Arc<Threads>,
}

/// Reads a ledger, and never fences its writer.
#[derive(Clone)]
pub struct LedgerReader {
    reader: crate::ledger::LedgerReader,
    runtime: Arc<Threads>,
}

impl Client {
    /// [Creates](crate::Client::create_ledger) a ledger, and returns its writer.
    pub fn create_ledger(&self, options: CreateOptions) -> Result<LedgerWriter, Error> {
        let writer = self.runtime.block_on(self.client.create_ledger(options))?;
        Ok(LedgerWriter { writer, runtime: Arc::clone(&self.runtime) })
    }

    /// [Opens](crate::Client::open_ledger) a ledger for reading, and does not fence its writer.
    pub fn open_ledger(&self, ledger: LedgerId) -> Result<LedgerReader, Error> {
        let reader = self.runtime.block_on(self.client.open_ledger(ledger))?;
        Ok(LedgerReader { reader, runtime: Arc::clone(&self.runtime) })
    }

    /// Fences a ledger's writer, [recovers](crate::Client::recover_ledger) and closes the ledger, and opens it for
    /// reading.
    pub fn recover_ledger(&self, ledger: LedgerId) -> Result<LedgerReader, Error> {
        let reader = self.runtime.block_on(self.client.recover_ledger(ledger))?;
        Ok(LedgerReader { reader, runtime: Arc::clone(&self.runtime) })
    }

    /// [Deletes](crate::Client::delete_ledger) a ledger in any state.
    pub fn delete_ledger(&self, ledger: LedgerId) -> Result<(), Error> {
        self.runtime.block_on(self.client.delete_ledger(ledger))
    }

    /// [Lists](crate::Client::list_ledgers) the ledgers of one namespace, or of all namespaces.
    pub fn list_ledgers(&self, namespace: Option<&str>) -> ItemIter<LedgerMetadata> {
        ItemIter::new(self.client.list_ledgers(namespace), &self.runtime)
    }
}

impl LedgerWriter {
    /// Returns the ledger's id.
    pub fn id(&self) -> LedgerId {
        self.writer.id()
    }

    /// Appends an entry, and returns its id once it is confirmed.
    ///
    /// After any error other than [`Error::EntryTooLarge`], even after [`Error::Fenced`], the entry may or may not be
    /// in the ledger: [`Client::recover_ledger`] decides that.
    pub fn append(&self, payload: impl Into<Bytes>) -> Result<EntryId, Error> {
        self.runtime.block_on(async { self.writer.append(payload).await?.await })
    }

    /// Appends several entries, which is faster than one by one. Returns the id of the last one once all are
    /// confirmed, or `None` if there were none. If one is too large, none is appended. After any other error, a prefix
    /// of the entries may be in the ledger.
    pub fn append_all<P: Into<Bytes>>(
        &self,
        payloads: impl IntoIterator<Item = P>,
    ) -> Result<Option<EntryId>, Error> {
        self.runtime.block_on(async {
            // Entries are confirmed in order, so it is enough to await the last one.
            match self.writer.append_all(payloads).await?.pop() {
                Some(last_append) => Ok(Some(last_append.await?)),
                None => Ok(None),
            }
        })
    }

    /// Returns the highest confirmed entry, or `None` if no entry is confirmed yet.
    pub fn last_add_confirmed(&self) -> Option<EntryId> {
        self.writer.last_add_confirmed()
    }

    /// Returns the [total size](crate::ledger::LedgerWriter::length) of the appended payloads, in bytes.
    pub fn length(&self) -> u64 {
        self.writer.length()
    }

    /// [Reads](crate::ledger::LedgerWriter::read) a range of entries, up to the last one that is confirmed to this
    /// writer now.
    pub fn read(&self, entries: impl RangeBounds<EntryId>) -> ItemIter<Entry> {
        ItemIter::new(self.writer.read(entries), &self.runtime)
    }

    /// Returns whether the writer [has stopped](crate::ledger::LedgerWriter::is_closed) accepting entries, for any
    /// reason.
    pub fn is_closed(&self) -> bool {
        self.writer.is_closed()
    }

    /// [Waits for all appends, and closes](crate::ledger::LedgerWriter::close) the ledger. Returns its last
    /// entry, or `None` if it is empty.
    pub fn close(&self) -> Result<Option<EntryId>, Error> {
        self.runtime.block_on(self.writer.close())
    }
}

impl LedgerReader {
    /// Returns the ledger's id.
    pub fn id(&self) -> LedgerId {
        self.reader.id()
    }

    /// Returns the most recently read metadata of the ledger.
    pub fn metadata(&self) -> LedgerMetadata {
        self.reader.metadata()
    }

    /// Returns the [highest readable entry](crate::ledger::LedgerReader::last_add_confirmed), or `None` if no entry is
    /// known to be confirmed.
    pub fn last_add_confirmed(&self) -> Result<Option<EntryId>, Error> {
        self.runtime.block_on(self.reader.last_add_confirmed())
    }

    /// [Reads](crate::ledger::LedgerReader::read) a range of entries.
    pub fn read(&self, entries: impl RangeBounds<EntryId>) -> ItemIter<Entry> {
        ItemIter::new(self.reader.read(entries), &self.runtime)
    }

    /// [Tails](crate::ledger::LedgerReader::tail) the ledger. The iterator blocks until the next entry is confirmed,
    /// and ends when the ledger is closed.
    pub fn tail(&self, from: EntryId) -> ItemIter<Entry> {
        ItemIter::new(self.reader.tail(from), &self.runtime)
    }
}

impl fmt::Debug for LedgerWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.writer.fmt(f)
    }
}

impl fmt::Debug for LedgerReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reader.fmt(f)
    }
}
