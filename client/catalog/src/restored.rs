//! Fences the writers of all ledgers when a metastore is restored from a backup.
//!
//! The backup does not contain later ledger creations, recoveries and ensemble changes. A writer that continued
//! would write a second history of its ledger, or entries that no reader finds. The restore therefore puts
//! every open ledger into recovery. It also stores the first id for new ledgers: bookies refuse the writers of
//! all lower ids.

use std::collections::BTreeSet;

use inkfast_metastore::state::{self, Answer, Command, Operation, RowsMut, StateError};
use inkfast_metastore::{Scan, Transaction};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, LedgerState};
use uuid::Uuid;

use super::processes::PLACES;
use super::{Catalog, LEDGER_IDS, LEDGERS, LOGS, bookie_in, decode, encode_id};
use crate::CatalogError;

const FIRST_LEDGER: &str = "restored/first-ledger";

/// Fences the writers of all ledgers that exist or ever did, in a state that no metastore serves
/// yet. The caller has moved its sequences past all ids that were given out.
pub fn fence_writers(rows: &mut impl RowsMut) -> Result<(), StateError> {
    let next_id = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count: 0 };
    let first = apply(rows, next_id)?.sequence().map_err(state_error)?.start;
    let first = LedgerId::new(first)
        .ok_or_else(|| StateError("the cluster has run out of ledger ids".to_owned()))?;
    let record = Transaction::new().put(FIRST_LEDGER, encode_id(first));
    apply(rows, Operation::Commit(record))?;
    let mut next = Scan::new(LEDGERS);
    loop {
        let page = state::scan(rows, &next)?;
        next.after = page.entries.last().map(|last| last.key.clone());
        let mut recoveries = Transaction::new();
        for found in page.entries {
            let metadata = decode(&found).map_err(state_error)?.value;
            if metadata.state == LedgerState::Open {
                let metadata = LedgerMetadata { state: LedgerState::InRecovery, ..metadata };
                recoveries = recoveries.put(found.key, metadata.encode().map_err(state_error)?);
            }
        }
        apply(rows, Operation::Commit(recoveries))?;
        if !page.more {
            return mark_logs(rows);
        }
    }
}

/// Marks all logs as restored: their last records may be missing, so the next writer leaves a gap.
fn mark_logs(rows: &mut impl RowsMut) -> Result<(), StateError> {
    let mut next = Scan::new(LOGS);
    loop {
        let page = state::scan(rows, &next)?;
        next.after = page.entries.last().map(|last| last.key.clone());
        for found in page.entries {
            let log = LogMetadata::decode(&found.value).map_err(state_error)?;
            let log = LogMetadata { restored: true, ..log }.encode().map_err(state_error)?;
            apply(rows, Operation::Commit(Transaction::new().put(found.key, log)))?;
        }
        if !page.more {
            return Ok(());
        }
    }
}

impl Catalog {
    /// Returns the lowest ledger id since the metastore was last restored from a backup; none if it
    /// never was. The writers of all ledgers with lower ids are fenced.
    pub async fn first_ledger_since_restore(&self) -> Result<Option<LedgerId>, CatalogError> {
        self.id_at(FIRST_LEDGER).await
    }

    /// Returns the newest generation of the metastore that this process knows.
    pub fn newest_generation(&self) -> u64 {
        self.store.newest_generation()
    }

    /// Returns the bookies that have not registered since the metastore was last restored from a backup. They
    /// may still accept writers that the restored metastore does not know, so no log from before the restore
    /// can be taken over until they have registered, or are removed.
    pub async fn missing_since_restore(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        let Some(restored) = self.store.get(FIRST_LEDGER).await? else {
            return Ok(BTreeSet::new());
        };
        let mut missing = self.bookies().await?;
        for (bookie, _) in self.registrations_at().await?.0 {
            missing.remove(&bookie);
        }
        // The place of a bookie is written whenever it registers. The restore has given all keys a new version.
        let mut scan = Scan::new(PLACES);
        while !missing.is_empty() {
            let page = self.store.scan(scan.clone()).await?;
            for found in page.entries.iter().filter(|found| found.version > restored.version) {
                missing.remove(&bookie_in(&found.key)?);
            }
            if !page.more {
                break;
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
        Ok(missing)
    }

    /// Returns the [missing bookies](Self::missing_since_restore) that an operator must attend to.
    ///
    /// Releases before 0.1.2 raised no generation in a restore, and their bookies recorded no registration. A
    /// bookie that registered after such a restore and was lost later looks missing, but blocks no takeover once
    /// every log was taken over.
    pub async fn blocking_since_restore(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        let missing = self.missing_since_restore().await?;
        if missing.is_empty() || self.newest_generation() > 0 {
            return Ok(missing);
        }
        let mut scan = Scan::new(LOGS);
        loop {
            let page = self.store.scan(scan.clone()).await?;
            let mut logs = page.entries.iter().map(|found| LogMetadata::decode(&found.value));
            // A log whose metadata cannot be decoded may be waiting too.
            if !logs.all(|log| log.is_ok_and(|log| !log.restored)) {
                return Ok(missing);
            }
            if !page.more {
                return Ok(BTreeSet::new());
            }
            scan.after = page.entries.last().map(|found| found.key.clone());
        }
    }
}

pub(crate) fn apply(rows: &mut impl RowsMut, operation: Operation) -> Result<Answer, StateError> {
    let time_ms = state::time_ms(rows)?;
    let command = Command { request: Uuid::new_v4(), time_ms, operation };
    // No metastore serves this state, so there are no watches to notify.
    state::apply(rows, command, &mut Vec::new())?.map_err(state_error)
}

pub(crate) fn state_error(error: impl ToString) -> StateError {
    StateError(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;
    use inkfast_metastore::memory::MemoryRows;
    use inkfast_metastore::{MemoryMetastore, PAGE_ENTRIES_MAX};

    use super::*;
    use crate::log_key;
    use crate::{ledger_key, test_ledger};

    #[tokio::test]
    async fn a_restore_without_a_generation_blocks_only_while_a_log_awaits_its_takeover() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let ledger = test_ledger::create_ledger(&catalog).await.value;
        let bookie = BookieId(Uuid::new_v4());
        let lost = BTreeSet::from([bookie]);
        let commit = async |key: &str, value: Bytes| {
            catalog.store.commit(Transaction::new().put(key, value)).await.unwrap();
        };
        commit(FIRST_LEDGER, encode_id(ledger.ledger).into()).await;
        commit(&format!("bookies/{bookie}"), Bytes::new()).await;
        assert_eq!(catalog.missing_since_restore().await.unwrap(), lost);
        for (restored, expected) in [(true, lost), (false, BTreeSet::new())] {
            let log = LogMetadata { restored, ..LogMetadata::new(&ledger) };
            commit(&log_key("orders"), log.encode().unwrap().into()).await;
            assert_eq!(catalog.blocking_since_restore().await.unwrap(), expected);
        }
        commit(&log_key("corrupt"), Bytes::from_static(&[0xff])).await;
        assert_eq!(catalog.blocking_since_restore().await.unwrap(), BTreeSet::from([bookie]));
    }

    #[test]
    fn restored_open_ledgers_are_in_recovery_and_new_ids_are_higher() {
        let mut rows = MemoryRows::default();
        // More than one page of a scan.
        let count = PAGE_ENTRIES_MAX as u64 + 3;
        let take_ids = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count };
        apply(&mut rows, take_ids).unwrap();
        let closed = LedgerState::Closed { last: None, length: 0 };
        let state_of = |id: u64| match id % 3 {
            0 => LedgerState::Open,
            1 => closed,
            _ => LedgerState::InRecovery,
        };
        for id in 0..count {
            let open = test_ledger::open_ledger(LedgerId::new(id).unwrap());
            let metadata = LedgerMetadata { state: state_of(id), ..open };
            let put =
                Transaction::new().put(ledger_key(metadata.ledger), metadata.encode().unwrap());
            apply(&mut rows, Operation::Commit(put)).unwrap();
        }
        let log = LogMetadata::new(&test_ledger::open_ledger(LedgerId::new(3).unwrap()));
        let put = Transaction::new().put(log_key("orders"), log.encode().unwrap());
        apply(&mut rows, Operation::Commit(put)).unwrap();
        fence_writers(&mut rows).unwrap();
        for id in 0..count {
            let ledger = LedgerId::new(id).unwrap();
            let found = state::get(&rows, &ledger_key(ledger)).unwrap().unwrap();
            let expected = if state_of(id) == closed { closed } else { LedgerState::InRecovery };
            let expected = LedgerMetadata { state: expected, ..test_ledger::open_ledger(ledger) };
            assert_eq!(decode(&found).unwrap().value, expected);
        }
        let log = state::get(&rows, &log_key("orders")).unwrap().unwrap();
        assert!(LogMetadata::decode(&log.value).unwrap().restored);
        let first = state::get(&rows, FIRST_LEDGER).unwrap().unwrap().value;
        assert_eq!(first, encode_id(LedgerId::new(count).unwrap()));
        let next_id = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count: 1 };
        assert_eq!(apply(&mut rows, next_id), Ok(Answer::Sequence(count..count + 1)));
    }
}
