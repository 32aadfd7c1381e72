//! Fences the writers of all ledgers when a metastore is restored from a backup.
//!
//! The backup does not contain later ledger creations, recoveries and ensemble changes. A writer that continued
//! would write a second history of its ledger, or entries that no reader finds. The restore therefore puts
//! every open ledger into recovery. It also stores the first id for new ledgers: bookies refuse the writers of
//! all lower ids.

use std::collections::BTreeSet;
use std::future::ready;

use futures::stream::TryStreamExt;
use inkfast_metastore::state::{self, Answer, Command, Operation, RowsMut, StateError};
use inkfast_metastore::{KeyValue, Scan, Transaction};
use inkfast_protocol::log::{LogMetadata, RestoreCause};
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, LedgerState};
use uuid::Uuid;

use crate::ledgers::LEDGER_IDS;
use crate::store::{bookie_in, next_scan};
use crate::value::{Value, encode_number};
use crate::{Catalog, CatalogError, Key, Kind};

pub use writing::write;

mod writing;

/// Fences the writers of all ledgers that exist or ever did, in a state that no metastore serves
/// yet. The caller has moved its sequences past all ids that were given out.
pub fn fence_writers(rows: &mut impl RowsMut) -> Result<(), StateError> {
    raise_revision_to_ledger_ids(rows)?;

    // Bookies refuse the writers of all ledgers below the first id that this records.
    begin_generation(rows)?;

    // Open ledgers go into recovery. `None` leaves the others unchanged.
    rewrite(rows, Kind::Ledger, |stored| {
        let ledger = LedgerMetadata::of(stored)?;
        if ledger.state != LedgerState::Open {
            return Ok(None);
        }
        let recovering = LedgerMetadata { state: LedgerState::InRecovery, ..ledger };
        Ok(Some(recovering.encode()?.into()))
    })?;

    // The last records of a log may be missing, so its next writer leaves a gap. A sealed log cannot have had more.
    rewrite(rows, Kind::Log, |stored| {
        let log = LogMetadata::of(stored)?;
        let restored = (!log.sealed).then_some(RestoreCause::BackupAlone);
        Ok(Some(LogMetadata { restored, ..log }.encode()?))
    })
}

/// Leaps again if the ledger ids are ahead of the revision, so that both continue at the same number. Bookies and
/// recoveries compare a revision with the first ledger id to tell whether it is from before the restore.
///
/// The clock usually gives both the same number. But a restore from the archive raises only the ids, and may have taken
/// them so close to the clock's number that their leap has passed it.
fn raise_revision_to_ledger_ids(rows: &mut impl RowsMut) -> Result<(), StateError> {
    let next_id = state::next_number(rows, LEDGER_IDS)?;
    if next_id > state::revision(rows)?.get() {
        state::leap(rows, next_id.saturating_add(state::LEAP))?;
    }
    Ok(())
}

/// Records that a backup was restored without the bookies. They then set their newer mirrors aside.
pub fn note_backup(rows: &mut impl RowsMut, revision: u64) -> Result<(), StateError> {
    let record = Transaction::new().put(Key::BackupRevision, encode_number(revision));
    apply(rows, Operation::Commit(record.put(Key::MayLack, Vec::new()))).map(drop)
}

/// Begins a generation, the life of a metastore from one restore to the next: cancels all moves, and records the first
/// ledger id. Pauses retention, because its policies and cursors may be older than those that were in force.
pub(crate) fn begin_generation(rows: &mut impl RowsMut) -> Result<(), StateError> {
    cancel_moves(rows)?;

    // Allocating no ids reads the position of the sequence.
    let next_id = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count: 0 };
    let unused_ids = apply(rows, next_id)?.sequence().map_err(state_error)?;
    let first_ledger = LedgerId::new(unused_ids.start)
        .ok_or_else(|| StateError("the cluster has run out of ledger ids".to_owned()))?;

    // The deleted keys describe the history of the previous generation.
    let mut transaction = Transaction::new()
        .delete(Key::Eras)
        .delete(Key::RolledBack)
        .delete(Key::BackupRevision)
        .delete(Key::MayLack)
        .put(Key::FirstLedger, encode_number(first_ledger.get()));
    let policies = state::scan(rows, &Scan { limit: 1, ..Scan::new(Kind::Retention.prefix()) })?;
    if !policies.entries.is_empty() {
        transaction = transaction.put(Key::RetentionPaused, Vec::new());
    }
    apply(rows, Operation::Commit(transaction)).map(drop)
}

/// Deletes all intents. They may be outdated, and their target bookies may have erased the entries copied so far.
fn cancel_moves(rows: &mut impl RowsMut) -> Result<(), StateError> {
    loop {
        // A scan returns one page. Each round deletes that page, so the next one can scan from the start again.
        let intents = state::scan(rows, &Scan::new(Kind::Intent.prefix()))?.entries;
        if intents.is_empty() {
            return Ok(());
        }

        let mut transaction = Transaction::new();
        for intent in intents {
            transaction = transaction.delete(intent.key);
        }
        apply(rows, Operation::Commit(transaction))?;
    }
}

/// Replaces the value of each key of a kind, in one transaction per page. If `new_value_of` returns `None`, the key
/// stays unchanged.
fn rewrite(
    rows: &mut impl RowsMut,
    kind: Kind,
    new_value_of: impl Fn(&KeyValue) -> Result<Option<Vec<u8>>, CatalogError>,
) -> Result<(), StateError> {
    let mut pending_scan = Some(Scan::new(kind.prefix()));
    while let Some(scan) = pending_scan {
        let page = state::scan(rows, &scan)?;
        pending_scan = next_scan(scan, &page);

        let mut transaction = Transaction::new();
        for stored in page.entries {
            if let Some(value) = new_value_of(&stored).map_err(state_error)? {
                transaction = transaction.put(stored.key, value);
            }
        }
        apply(rows, Operation::Commit(transaction))?;
    }
    Ok(())
}

impl Catalog {
    /// Returns the lowest ledger id since the metastore was last restored from a backup; none if it
    /// never was. The writers of all ledgers with lower ids are fenced.
    pub async fn first_ledger_since_restore(&self) -> Result<Option<LedgerId>, CatalogError> {
        self.get(Key::FirstLedger).await
    }

    /// Returns whether retention policies delete nothing, because the metastore was restored.
    pub async fn is_retention_paused(&self) -> Result<bool, CatalogError> {
        Ok(self.get::<()>(Key::RetentionPaused).await?.is_some())
    }

    /// Lets retention policies delete records again.
    pub async fn resume_retention(&self) -> Result<(), CatalogError> {
        self.commit(Transaction::new().delete(Key::RetentionPaused)).await.map(drop)
    }

    /// Returns the newest generation of the metastore that this process knows.
    pub fn newest_generation(&self) -> u64 {
        self.store.newest_generation()
    }

    /// Returns the bookies that have not registered since the metastore was last restored from a backup. They
    /// may still accept writers that the restored metastore does not know, so no log from before the restore
    /// can be taken over until they have registered, or are removed.
    pub async fn missing_since_restore(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        // A restore writes this key, so its version dates the restore. Without it, there has been none.
        let Some((restore_version, _)) = self.get_versioned::<LedgerId>(Key::FirstLedger).await?
        else {
            return Ok(BTreeSet::new());
        };

        let mut missing = self.bookies().await?;
        let (running, _) = self.registrations_at().await?;
        for (bookie, _) in running {
            missing.remove(&bookie);
        }

        // A bookie writes its last registration whenever it registers. So a version above that of the restore shows
        // that the bookie has registered since, even if it is down again.
        let (last_registrations, _) = self.all_under(Kind::LastRegistration.prefix()).await?;
        for registration in
            last_registrations.iter().filter(|registration| registration.version > restore_version)
        {
            missing.remove(&bookie_in(&registration.key)?);
        }

        // Do not wait for a decommissioned bookie. It is still listed, because it keeps its cookie until its ledgers
        // have moved.
        for bookie in missing.clone() {
            if self.is_decommissioned(bookie).await? {
                missing.remove(&bookie);
            }
        }
        Ok(missing)
    }

    /// Returns whether a bookie that had joined before the last restore has not been decommissioned.
    pub(crate) async fn has_bookies_from_before_restore(&self) -> Result<bool, CatalogError> {
        let Some((restore_version, _)) = self.get_versioned::<LedgerId>(Key::FirstLedger).await?
        else {
            return Ok(false);
        };
        let (cookies, _) = self.all_under(Kind::Cookie.prefix()).await?;
        for cookie in cookies.iter().filter(|cookie| cookie.version < restore_version) {
            if !self.is_decommissioned(bookie_in(&cookie.key)?).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the [missing bookies](Self::missing_since_restore) if they may still block a takeover, and otherwise
    /// none.
    pub async fn blocking_since_restore(&self) -> Result<BTreeSet<BookieId>, CatalogError> {
        let missing = self.missing_since_restore().await?;
        // A backup revision means that a backup was restored without asking the bookies. Then all missing ones count.
        if missing.is_empty() || self.history().await?.backup_revision.is_some() {
            return Ok(missing);
        }

        // Otherwise they count only while a log is marked as `restored`, and so still awaits its takeover. A log whose
        // metadata cannot be decoded may be waiting too.
        let is_taken_over =
            |stored| ready(LogMetadata::of(&stored).is_ok_and(|log| log.restored.is_none()));
        let are_all_taken_over = self.entries(Kind::Log.prefix()).try_all(is_taken_over).await?;
        Ok(if are_all_taken_over { BTreeSet::new() } else { missing })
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
    use crate::test_ledger;

    #[tokio::test]
    async fn a_restore_blocks_only_while_a_log_awaits_its_takeover() {
        let catalog = Catalog::new(Arc::new(MemoryMetastore::new()));
        let ledger = test_ledger::create_ledger(&catalog).await.value;
        let bookie = BookieId(Uuid::new_v4());
        let lost = BTreeSet::from([bookie]);
        let commit = async |key: Key, value: Bytes| {
            catalog.store.commit(Transaction::new().put(key, value)).await.unwrap();
        };
        commit(Key::FirstLedger, encode_number(ledger.ledger.get()).into()).await;
        commit(Key::Cookie(bookie), Bytes::new()).await;
        assert_eq!(catalog.missing_since_restore().await.unwrap(), lost);
        for (restored, expected) in
            [(Some(RestoreCause::UncertainEnd), lost), (None, BTreeSet::new())]
        {
            let log = LogMetadata { restored, ..LogMetadata::new(&ledger) };
            commit(Key::Log("orders".into()), log.encode().unwrap().into()).await;
            assert_eq!(catalog.blocking_since_restore().await.unwrap(), expected);
        }
        commit(Key::Log("corrupt".into()), Bytes::from_static(&[0xff])).await;
        assert_eq!(catalog.blocking_since_restore().await.unwrap(), BTreeSet::from([bookie]));
    }

    #[test]
    fn revisions_after_a_restore_are_above_its_first_ledger_id() {
        let mut rows = MemoryRows::default();
        let clock_number = state::LEAP;
        let skip_ids = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count: clock_number };
        apply(&mut rows, skip_ids).unwrap();

        state::leap(&mut rows, clock_number).unwrap();
        fence_writers(&mut rows).unwrap();
        let stored = state::get(&rows, &Key::FirstLedger.to_string()).unwrap().unwrap();
        let first_ledger = LedgerId::of(&stored).unwrap();
        assert_eq!(stored.version.get(), first_ledger.get() + 1);
    }

    #[test]
    fn restored_open_ledgers_are_in_recovery_and_new_ids_are_higher() {
        let mut rows = MemoryRows::default();
        // Create more ledgers than one page of a scan holds.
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
                Transaction::new().put(Key::Ledger(metadata.ledger), metadata.encode().unwrap());
            apply(&mut rows, Operation::Commit(put)).unwrap();
        }
        let log = LogMetadata::new(&test_ledger::open_ledger(LedgerId::new(3).unwrap()));
        let put = Transaction::new().put(Key::Log("orders".into()), log.encode().unwrap());
        apply(&mut rows, Operation::Commit(put)).unwrap();
        fence_writers(&mut rows).unwrap();
        for id in 0..count {
            let ledger = LedgerId::new(id).unwrap();
            let found = state::get(&rows, &Key::Ledger(ledger).to_string()).unwrap().unwrap();
            let expected = if state_of(id) == closed { closed } else { LedgerState::InRecovery };
            let expected = LedgerMetadata { state: expected, ..test_ledger::open_ledger(ledger) };
            assert_eq!(LedgerMetadata::of(&found).unwrap(), expected);
        }
        let log = state::get(&rows, "logs/orders:").unwrap().unwrap();
        assert_eq!(
            LogMetadata::decode(&log.value).unwrap().restored,
            Some(RestoreCause::BackupAlone)
        );
        let first = state::get(&rows, "restored/first-ledger").unwrap().unwrap().value;
        assert_eq!(first, encode_number(count));
        let next_id = Operation::NextSequence { name: LEDGER_IDS.to_owned(), count: 1 };
        assert_eq!(apply(&mut rows, next_id), Ok(Answer::Sequence(count..count + 1)));
    }
}
