//! What the reads of one log handle know about its segments.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_protocol::log::{Segment, VersionedLedger, VersionedLog};
use inkfast_protocol::{EntryId, LedgerId, LedgerIdentity};
use inkfast_wire::sync::Mutex;

use super::Log;
use crate::{Error, LedgerReader};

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
    /// deleted and created again since the first read.
    pub(super) fn note_log(&self, found: Option<VersionedLog>) -> Result<Arc<VersionedLog>, Error> {
        let name = &self.log.name;
        let mut cache = self.cache.lock();
        let Some(found) = found.filter(|log| !log.value.deleting) else {
            return match cache.log {
                Some(_) => Err(Error::LogDeleted(name.to_string())),
                None => Err(Error::LogNotFound(name.to_string())),
            };
        };
        if let Some(known) = &cache.log {
            if found.value.id != known.value.id {
                return Err(Error::LogDeleted(name.to_string()));
            }
            if found.version <= known.version {
                return Ok(Arc::clone(known));
            }
        }

        // Forget the ledgers of the segments that were trimmed.
        cache.ledgers = cache.ledgers.split_off(&found.value.segments[0].ledger);
        let found = Arc::new(found);
        cache.log = Some(Arc::clone(&found));
        Ok(found)
    }

    /// Returns the reader of a segment's ledger. Asks the metastore, unless what is known about the ledger suffices.
    pub(super) async fn ledger(
        &self,
        segment: &Segment,
        suffices: impl FnOnce(&LedgerReader) -> bool,
    ) -> Result<LedgerReader, Error> {
        let cached = self.cache.lock().ledgers.get(&segment.ledger).cloned();
        if let Some(reader) = cached
            && reader.is_segment(&self.log.name, segment)
            && suffices(&reader)
        {
            return Ok(reader);
        }
        let ledger = read_segment(&self.log, segment).await?;
        Ok(self.note_ledger(ledger, None))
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

        // Reuse the cached reader, unless it belongs to another ledger with the same id.
        let cached = ledgers.remove(&identity.id);
        let reader = if let Some(known) = cached
            && known.identity() == identity
            && known.note_metadata(ledger.clone()).is_ok()
        {
            known
        } else {
            self.log.client.reader(ledger)
        };
        reader.note_confirmed(confirmed);

        ledgers.insert(identity.id, reader.clone());
        if ledgers.len() > LEDGERS_MAX {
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
