//! The metastore and the bookies: one log, its ledgers and their entries.

#![allow(dead_code, reason = "not every test program uses all of it")]

use std::collections::{BTreeMap, BTreeSet};

use inkfast_protocol::log::{
    LedgerChange, LogMetadata, LogTransaction, VersionedLog, end_last_segment,
};
use inkfast_protocol::metadata::ForcedEnd;
use inkfast_protocol::writer::CasOutcome;
use inkfast_protocol::{
    Entry, EntryId, LedgerId, LedgerMetadata, LedgerState, MetadataVersion, Replication, Versioned,
    VersionedLedger,
};

use crate::fixtures::{bookie, writer};

#[derive(Default)]
pub(crate) struct Store {
    revision: u64,
    pub(crate) log: Option<VersionedLog>,
    pub(crate) ledgers: BTreeMap<LedgerId, Ledger>,
    pub(crate) deleted: BTreeSet<LedgerId>,
    next_ledger: u64,
    /// The epochs that the log has had, and none where it was deleted.
    epochs: Vec<Option<LedgerId>>,
    /// Transactions that had no answer and may still take effect.
    delayed: Vec<LogTransaction>,
}

pub(crate) struct Ledger {
    pub(crate) version: MetadataVersion,
    pub(crate) metadata: LedgerMetadata,
    pub(crate) entries: Vec<Entry>,
    pub(crate) is_fenced: bool,
}

impl Store {
    pub(crate) fn prepare_ledger(&mut self) -> LedgerMetadata {
        self.next_ledger += 1;
        let replication = Replication::new(1, 1, 1).unwrap();
        let id = LedgerId::new(self.next_ledger).unwrap();
        let writer = writer(u128::from(self.next_ledger));
        LedgerMetadata {
            log: Some("orders".to_owned()),
            ..LedgerMetadata::new(id, writer, replication, vec![bookie(0)])
        }
    }

    pub(crate) fn ledger(&self, id: LedgerId) -> Option<VersionedLedger> {
        self.ledgers
            .get(&id)
            .map(|ledger| Versioned { version: ledger.version, value: ledger.metadata.clone() })
    }

    pub(crate) fn commit(&mut self, transaction: &LogTransaction) -> CasOutcome {
        let LogTransaction { version, log, ledgers } = transaction;
        let is_current = self.log.as_ref().map(|log| log.version) == *version;
        let holds = |change: &LedgerChange| match change {
            LedgerChange::Create(ledger) => {
                let id = ledger.ledger;
                !self.ledgers.contains_key(&id) && !self.deleted.contains(&id)
            }
            LedgerChange::Close(version, ledger) | LedgerChange::Delete(version, ledger) => {
                self.ledgers.get(&ledger.ledger).is_some_and(|found| found.version == *version)
            }
        };
        if !is_current || !ledgers.iter().all(holds) {
            return CasOutcome::Lost;
        }
        self.revision += 1;
        let version = MetadataVersion(self.revision);
        self.log = log.clone().map(|log| {
            let stored = log.encode().expect("valid metadata");
            Versioned { version, value: LogMetadata::decode(&stored).unwrap() }
        });
        if self.epochs.last().copied().flatten() != self.epoch() {
            self.epochs.push(self.epoch());
        }
        for change in ledgers {
            match change {
                LedgerChange::Create(metadata) => {
                    let (metadata, entries) = (metadata.clone(), Vec::new());
                    let id = metadata.ledger;
                    let ledger = Ledger { version, metadata, entries, is_fenced: false };
                    self.ledgers.insert(id, ledger);
                }
                LedgerChange::Close(_, metadata) => {
                    let ledger = self.ledgers.get_mut(&metadata.ledger).unwrap();
                    assert_eq!(ledger.metadata.state, LedgerState::Open, "closed by a roll");
                    ledger.version = version;
                    ledger.metadata = metadata.clone();
                }
                LedgerChange::Delete(_, metadata) => {
                    self.ledgers.remove(&metadata.ledger);
                    self.deleted.insert(metadata.ledger);
                }
            }
        }
        CasOutcome::Won(version)
    }

    /// Returns the epoch of the last writer; none if there is no log.
    pub(crate) fn epoch(&self) -> Option<LedgerId> {
        self.log.as_ref().filter(|log| !log.value.deleting).map(|log| log.value.epoch)
    }

    /// Returns the epoch that the log had before this one.
    pub(crate) fn epoch_before(&self, epoch: LedgerId) -> Option<LedgerId> {
        let at = self.epochs.iter().position(|found| *found == Some(epoch)).unwrap();
        at.checked_sub(1).and_then(|before| self.epochs[before])
    }

    /// Lets a transaction wait that had no answer.
    pub(crate) fn delay(&mut self, transaction: LogTransaction) {
        self.delayed.push(transaction);
    }

    pub(crate) fn land(&mut self, which: usize) {
        if !self.delayed.is_empty() {
            let transaction = self.delayed.remove(which % self.delayed.len());
            self.commit(&transaction);
        }
    }

    /// Takes the next step of a ledger's recovery. Returns the ledger once it is closed, and none if
    /// it does not exist.
    pub(crate) fn recover(&mut self, id: LedgerId) -> Option<Option<VersionedLedger>> {
        let Some(ledger) = self.ledgers.get(&id) else { return Some(None) };
        match ledger.metadata.state {
            LedgerState::Open => self.set_state(id, LedgerState::InRecovery),
            LedgerState::InRecovery => {
                self.close(id, usize::MAX);
            }
            LedgerState::Closed { .. } => return Some(self.ledger(id)),
        }
        None
    }

    /// Like [`recover`](Self::recover), but returns the ledger once it is fenced, and leaves it in recovery.
    pub(crate) fn fence(&mut self, id: LedgerId) -> Option<Option<VersionedLedger>> {
        match self.ledgers.get_mut(&id) {
            Some(ledger) if ledger.metadata.state == LedgerState::InRecovery => {
                ledger.is_fenced = true;
                Some(self.ledger(id))
            }
            _ => self.recover(id),
        }
    }

    /// Returns the transaction by which a bookie would end the last segment now.
    pub(crate) fn end_last_segment(&mut self) -> Option<LogTransaction> {
        let log = self.log.clone()?;
        let last = self.ledger(log.value.last().ledger)?;
        end_last_segment(&log, &last.value, self.prepare_ledger().ledger, 0)
    }

    pub(crate) fn recover_any(&mut self, which: usize) {
        if let Some(id) = self.any_ledger(which) {
            self.recover(id);
        }
    }

    /// Fences a ledger and closes it after its first `count` entries. Does nothing if it is closed.
    fn close(&mut self, id: LedgerId, count: usize) -> bool {
        let ledger = self.ledgers.get_mut(&id).unwrap();
        if matches!(ledger.metadata.state, LedgerState::Closed { .. }) {
            return false;
        }
        ledger.is_fenced = true;
        ledger.entries.truncate(count);
        let last = ledger.entries.last().map(|entry| *entry.header());
        let length = last.map_or(0, |last| last.length);
        self.set_state(id, LedgerState::Closed { last: last.map(|last| last.entry), length });
        true
    }

    /// Closes a ledger that has lost its last entries. Returns whether it was not closed before.
    pub(crate) fn force_end(&mut self, which: usize) -> bool {
        let Some(id) = self.any_ledger(which) else { return false };
        let left = which / 8 % (self.ledgers[&id].entries.len() + 1);
        let is_open = self.ledgers[&id].metadata.entry_count().is_none();
        self.force_end_at(id, left);
        is_open
    }

    /// Closes a ledger after its first `count` entries, unless it is closed.
    pub(crate) fn force_end_at(&mut self, id: LedgerId, count: usize) {
        if !self.close(id, count) {
            return;
        }
        let forced_end = ForcedEnd { by: "admin".to_owned(), at_ms: 0, doubt: String::new() };
        let ledger = self.ledgers.get_mut(&id).unwrap();
        ledger.metadata.forced_end = Some(Box::new(forced_end));
    }

    /// Marks the log as restored and fences its writer, as a restore does.
    pub(crate) fn restore(&mut self) {
        self.delayed.clear();
        let Some(Versioned { version, value: log }) = &mut self.log else { return };
        self.revision += 1;
        *version = MetadataVersion(self.revision);
        log.restored = Some(inkfast_protocol::log::RestoreCause::BackupAlone);
        let last = log.last().ledger;
        if self.ledgers[&last].metadata.state == LedgerState::Open {
            self.set_state(last, LedgerState::InRecovery);
        }
    }

    /// Changes the version of a ledger's metadata.
    pub(crate) fn rereplicate(&mut self, which: usize) {
        if let Some(id) = self.any_ledger(which) {
            self.set_state(id, self.ledgers[&id].metadata.state);
        }
    }

    fn any_ledger(&self, which: usize) -> Option<LedgerId> {
        self.ledgers.keys().copied().nth(which % self.ledgers.len().max(1))
    }

    fn set_state(&mut self, id: LedgerId, state: LedgerState) {
        self.revision += 1;
        let ledger = self.ledgers.get_mut(&id).unwrap();
        ledger.version = MetadataVersion(self.revision);
        ledger.metadata.state = state;
    }
}

impl Ledger {
    /// Stores an entry. Returns false if the ledger is fenced.
    pub(crate) fn add(&mut self, entry: Entry) -> bool {
        if !self.is_fenced {
            assert_eq!(entry.id(), EntryId::new(self.entries.len() as u64), "out of order");
            self.entries.push(entry);
        }
        !self.is_fenced
    }
}
