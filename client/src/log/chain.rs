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
        let (name, mut cache) = (&self.log.name, self.cache.lock());
        match (found.filter(|log| !log.value.deleting), &cache.log) {
            (Some(found), Some(known))
                if found.value.id == known.value.id && found.version <= known.version =>
            {
                Ok(Arc::clone(known))
            }
            (Some(found), known)
                if known.as_ref().is_none_or(|known| known.value.id == found.value.id) =>
            {
                cache.ledgers = cache.ledgers.split_off(&found.value.segments[0].ledger);
                Ok(Arc::clone(cache.log.insert(Arc::new(found))))
            }
            (_, Some(_)) => Err(Error::LogDeleted(name.to_string())),
            _ => Err(Error::LogNotFound(name.to_string())),
        }
    }

    /// Returns the reader of a segment's ledger. Asks the metastore, unless what is known about the ledger suffices.
    pub(super) async fn ledger(
        &self,
        segment: &Segment,
        suffices: impl FnOnce(&LedgerReader) -> bool,
    ) -> Result<LedgerReader, Error> {
        let cached = self.cache.lock().ledgers.get(&segment.ledger).cloned();
        match cached.filter(|it| it.is_segment(&self.log.name, segment)).filter(suffices) {
            Some(reader) => Ok(reader),
            None => Ok(self.note_ledger((read_segment(&self.log, segment).await?, None))),
        }
    }

    /// Notes the metadata of a ledger, and an entry that is confirmed. Returns its reader.
    pub(super) fn note_ledger(
        &self,
        (ledger, confirmed): (VersionedLedger, Option<EntryId>),
    ) -> LedgerReader {
        let (ledgers, identity) =
            (&mut self.cache.lock().ledgers, LedgerIdentity::from(&ledger.value));
        let known = ledgers.remove(&identity.id).filter(|it| it.identity() == identity);
        let known = known.filter(|it| it.note_metadata(ledger.clone()).is_ok());
        let reader = known.unwrap_or_else(|| self.log.client.reader(ledger));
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
    let found = Some(log.client.catalog().ledger(segment.ledger).await?);
    found.filter(|it| segment.is(&log.name, &it.value)).ok_or(Error::LedgerNotFound(segment.ledger))
}
