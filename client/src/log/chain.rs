//! What the reads of one log handle know about its segments.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_protocol::log::{Segment, VersionedLog};
use inkfast_protocol::{EntryId, LedgerId, LedgerIdentity, VersionedLedger};
use inkfast_wire::sync::Mutex;

use super::Log;
use crate::Error;
use crate::ledger::LedgerReader;

/// How many ledgers are remembered. The oldest are forgotten first.
const LEDGERS_MAX: usize = 1024;

/// The cached metadata of a log and its ledgers. The cache may be stale, but an entry that it lists as confirmed stays
/// confirmed. Clones share the cache.
#[derive(Clone)]
pub(super) struct Chain {
    pub(super) log: Log,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct Cache {
    /// The newest known version of the log. The cache stays with the first log that it has seen: if that log is deleted
    /// and created again, the new log is not cached.
    log: Option<Arc<VersionedLog>>,
    ledgers: BTreeMap<LedgerId, LedgerReader>,
}

impl Chain {
    pub(super) fn new(log: Log) -> Self {
        Self { log, cache: Arc::default() }
    }

    pub(super) fn cached(&self) -> Option<Arc<VersionedLog>> {
        self.cache.lock().log.clone()
    }

    /// Caches the log's metadata, unless a newer version is cached. Fails if the log does not exist, or if it was
    /// deleted and created again since the first read. `stored` is what the metastore has returned. The result is the
    /// newer of the two versions.
    pub(super) fn note_log(
        &self,
        stored: Option<VersionedLog>,
    ) -> Result<Arc<VersionedLog>, Error> {
        let name = &self.log.name;
        let mut cache = self.cache.lock();
        let Some(stored) = stored.filter(|log| !log.value.deleting) else {
            return match cache.log {
                Some(_) => Err(Error::LogDeleted(name.to_string())),
                None => Err(Error::LogNotFound(name.to_string())),
            };
        };
        if let Some(cached) = &cache.log {
            if stored.value.id != cached.value.id {
                return Err(Error::LogDeleted(name.to_string()));
            }
            if stored.version <= cached.version {
                return Ok(Arc::clone(cached));
            }
        }

        // Forget the ledgers of the segments that were trimmed.
        let first_ledger = stored.value.segments[0].ledger;
        cache.ledgers = cache.ledgers.split_off(&first_ledger);
        let stored = Arc::new(stored);
        cache.log = Some(Arc::clone(&stored));
        Ok(stored)
    }

    /// Returns the reader of a segment's ledger. Asks the metastore, unless what is known about the ledger suffices.
    pub(super) async fn ledger(
        &self,
        segment: &Segment,
        suffices: impl FnOnce(&LedgerReader) -> bool,
    ) -> Result<LedgerReader, Error> {
        let cached = self.cache.lock().ledgers.get(&segment.ledger).cloned();
        // After a rollback of the metastore, the cached ledger may be another one with the same id.
        if let Some(reader) = cached
            && reader.has_metadata(|metadata| segment.is(&self.log.name, metadata))
            && suffices(&reader)
        {
            return Ok(reader);
        }
        let ledger = read_segment(&self.log, segment).await?;
        let confirmed_entry = None;
        Ok(self.note_ledger(ledger, confirmed_entry))
    }

    /// Notes the metadata of a ledger, and an entry that is confirmed. Returns its reader.
    pub(super) fn note_ledger(
        &self,
        ledger: VersionedLedger,
        confirmed: Option<EntryId>,
    ) -> LedgerReader {
        let identity = LedgerIdentity::from(&ledger.value);
        let mut cache = self.cache.lock();
        let ledgers = &mut cache.ledgers;

        // Reuse the cached reader, unless it belongs to another ledger with the same id, as after a rollback of the
        // metastore, or rejects the new metadata.
        let cached = ledgers.remove(&identity.id);
        let reader = if let Some(cached_reader) = cached
            && cached_reader.identity() == identity
            && cached_reader.note_metadata(ledger.clone()).is_ok()
        {
            cached_reader
        } else {
            self.log.client.reader(ledger)
        };
        reader.note_confirmed(confirmed);

        ledgers.insert(identity.id, reader.clone());
        if ledgers.len() > LEDGERS_MAX {
            // The ledger with the lowest id is the oldest.
            ledgers.pop_first();
        }
        reader
    }

    pub(super) fn forget_ledger(&self, ledger: LedgerId) {
        self.cache.lock().ledgers.remove(&ledger);
    }
}

/// Reads the metadata of a segment's ledger. After a rollback of the metastore, another ledger may have its id.
pub(super) async fn read_segment(log: &Log, segment: &Segment) -> Result<VersionedLedger, Error> {
    let found = log.client.catalog().ledger(segment.ledger).await?;
    if !segment.is(&log.name, &found.value) {
        return Err(Error::LedgerNotFound(segment.ledger));
    }
    Ok(found)
}
