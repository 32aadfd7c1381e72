//! Transactions that the library never sends. The auditor judges those that the metastore accepts.

use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_catalog::retention::{CloseTime, CloseTimes, LogRetention};
use inkfast_catalog::{CatalogError, Key};
use inkfast_metastore::{Metastore, Transaction};
use inkfast_protocol::log::{LedgerChange, LogMetadata, LogTransaction, Segment, VersionedLog};
use inkfast_protocol::{EntryId, LedgerMetadata, LedgerState, VersionedLedger};
use prost::Message;

use super::requests::{FAR, SHARED_CURSOR};
use super::{NAMES, User};
use crate::audit::Keys;
use crate::workloads::metastore::connect;

impl User {
    pub(super) async fn send_forgeries(self) {
        let config = &self.session.configs.client;
        let store = connect(config, config.metastore.clone());
        while self.goes_on(4000).await {
            let keys = self.audit.history().keys.clone();
            let Some(log) = keys.log(self.log) else { continue };
            let outcome = match fastrand::bool() {
                true => {
                    store.commit(self.forge_key(&log.value)).await.map(drop).map_err(Into::into)
                }
                false => self.forge_segments(&keys, log).await,
            };
            if let Err(CatalogError::PermissionDenied(_)) = outcome {
                self.session.oracle.count("forged transactions denied");
            }
        }
    }

    /// Returns a write of a single key, without a condition.
    fn forge_key(&self, log: &LogMetadata) -> Transaction {
        let (id, empty) = (log.id, Transaction::new());
        let cursor = Key::Cursor(id, SHARED_CURSOR.to_owned());
        match fastrand::u8(..8) {
            0 if !self.rights.delete => {
                // The policy may name another log, for which the client has the permission.
                let log = fastrand::choice(NAMES).unwrap().to_owned();
                let policy = LogRetention {
                    log,
                    age_ms: Some(1),
                    ignores_cursors: true,
                    ..Default::default()
                };
                empty.put(Key::Retention(id), policy.encode_to_vec())
            }
            1 if !self.rights.delete => empty.delete(Key::Retention(id)),
            0..3 => empty.put(cursor, FAR.to_le_bytes().to_vec()),
            3 => empty.delete(cursor),
            4 => empty.delete(Key::CursorOwner(id, SHARED_CURSOR.to_owned())),
            5 => {
                let times = vec![CloseTime { end: log.last().first, time_ms: 0 }];
                let times = CloseTimes { log: self.log.to_owned(), times };
                empty.put(Key::CloseTimes(id), times.encode_to_vec())
            }
            6 => empty.delete(Key::Ledger(log.segments[0].ledger)),
            _ => empty.put(Key::Access("*".to_owned()), ClientAccess::default().encode_to_vec()),
        }
    }

    /// Drops, hides or adopts segments, or marks the log as deleted.
    async fn forge_segments(&self, keys: &Keys, known: VersionedLog) -> Result<(), CatalogError> {
        let catalog = self.session.client.catalog();
        let VersionedLog { version, value: mut log } = known;
        let ends = keys.ledger(log.segments[0].ledger).zip(keys.ledger(log.last().ledger));
        let Some((oldest, last)) = ends else { return Ok(()) };
        let (mut ledgers, last_segment) = (Vec::new(), *log.last());
        // An open ledger is closed with one record.
        let count = last.value.entry_count().unwrap_or(1);
        let end = last_segment.first + count;
        // With the permission to delete, the others would be a trim or a deletion.
        match fastrand::u8(..if self.rights.delete { 1 } else { 5 }) {
            0 => {
                let others = NAMES.iter().filter_map(|name| keys.live_log(name));
                let newest = others.map(|other| other.last().ledger).max();
                let Some(ledger) = newest.filter(|it| *it > last_segment.ledger) else {
                    return Ok(());
                };
                ledgers.extend(close(&last));
                log.segments.push(Segment { ledger, first: end, ..last_segment });
            }
            kind @ (1 | 2) if count > 0 && log.segments.len() > 1 => {
                let ledger = catalog.next_ledger_id().await?;
                ledgers.extend(close(&last));
                ledgers.push(LedgerChange::Create(LedgerMetadata {
                    ledger,
                    state: LedgerState::Closed { last: None, length: 0 },
                    fragments: last.value.fragments[..1].to_vec(),
                    ..last.value
                }));
                // The new segment hides the last record, or the oldest segment goes.
                let first = end - u64::from(kind == 1);
                log.segments.push(Segment { ledger, first, ..last_segment });
                ledgers.extend((kind == 2).then(|| drop_oldest(&mut log, oldest)).flatten());
            }
            3 if log.segments.len() > 1 => ledgers.extend(drop_oldest(&mut log, oldest)),
            _ => log.deleting = true,
        }
        let change = LogTransaction { version: Some(version), log: Some(log), ledgers };
        catalog.commit_log(self.log, &change, &ChangeDetails::default()).await.map(drop)
    }
}

/// Removes the first segment, with or without its ledger.
fn drop_oldest(log: &mut LogMetadata, ledger: VersionedLedger) -> Option<LedgerChange> {
    log.segments.remove(0);
    fastrand::bool().then_some(LedgerChange::Delete(ledger.version, ledger.value))
}

/// Closes a ledger after its first entry, if it is open and has a single ensemble.
fn close(ledger: &VersionedLedger) -> Option<LedgerChange> {
    let state = LedgerState::Closed { last: Some(EntryId::new(0)), length: 1 };
    let is_open = ledger.value.state == LedgerState::Open && ledger.value.fragments.len() == 1;
    is_open.then(|| {
        LedgerChange::Close(ledger.version, LedgerMetadata { state, ..ledger.value.clone() })
    })
}
