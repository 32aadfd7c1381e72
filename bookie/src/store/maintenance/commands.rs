//! Maintenance in the store's task: copies records, drops journal files and makes checkpoints.
//!
//! An entry is *dead* when its ledger was deleted or when compaction has copied it. A journal file
//! without live records is dropped, and then reused. The order makes that safe at any
//! moment: live records are copied first, then a checkpoint brings the copies to the index, and
//! only when the index needs nothing of a file does the journal get the record that drops it.

use std::collections::BTreeSet;
use std::mem;

use inkfast_protocol::gate::Record;
use inkfast_protocol::{LedgerId, Run};
use smallvec::SmallVec;
use tokio::sync::oneshot;

use super::checkpoint::{Checkpointed, StoreIndex};
use crate::index::Index;
use crate::journal::{Append, Appender, JournalFileNumber};
use crate::record;
use crate::store::ledgers::{Ledger, Ledgers, SharedLedgers};
use crate::store::pending_write::PendingWrite;

/// Entries of one ledger that are to be copied within the journal.
pub(crate) type EntryCopies = (LedgerId, Vec<Run>);

pub(crate) enum MaintenanceCommand {
    CopyEntries {
        copies: Vec<EntryCopies>,
        done: oneshot::Sender<()>,
    },
    /// Copies the writers, fences and tombstones that the ledgers have in this journal file.
    CopyState {
        ledgers: Vec<LedgerId>,
        file: JournalFileNumber,
        done: oneshot::Sender<()>,
    },
    /// Forgets the entries of these ledgers.
    RemoveEntries {
        ledgers: Vec<LedgerId>,
        done: oneshot::Sender<()>,
    },
    Checkpoint {
        done: oneshot::Sender<()>,
    },
    /// Removes the tombstones of these ledgers from the index, in a checkpoint.
    ForgetTombstones {
        ledgers: Vec<LedgerId>,
        done: oneshot::Sender<()>,
    },
    EndJournalFile {
        done: oneshot::Sender<()>,
    },
    /// Asks which ledgers are live. The reply has none for a ledger that is not in memory, and the
    /// index for looking that up.
    AreLive {
        ledgers: Vec<LedgerId>,
        reply: oneshot::Sender<(Vec<Option<bool>>, Index)>,
    },
    /// Asks for the live ledgers in memory, each with whether it has entries.
    LiveInMemory {
        reply: oneshot::Sender<Vec<(LedgerId, bool)>>,
    },
    Verified {
        file: JournalFileNumber,
        at_ms: u64,
    },
}

/// The maintenance that is under way in the store's task.
#[derive(Default)]
pub(crate) struct Maintenance {
    /// Callers that wait for the next checkpoint, which has not begun.
    waiting_for_next: Vec<oneshot::Sender<()>>,
    /// Callers that wait for the running checkpoint.
    waiting_for_running: Vec<oneshot::Sender<()>>,
    /// The journal files whose drop record is on its way to the journal.
    dropping: BTreeSet<JournalFileNumber>,
}

impl Maintenance {
    /// Carries out a command. If its ledgers cannot be loaded from the index, drops `done`, which the caller sees as an
    /// error. A failed send is ignored: it means that the caller has given up.
    pub(crate) async fn on_command(
        &mut self,
        command: MaintenanceCommand,
        ledgers: &SharedLedgers,
        index: &mut StoreIndex,
        journal: &Appender<PendingWrite>,
    ) {
        match command {
            MaintenanceCommand::CopyEntries { copies, done } => {
                if index.load(ledgers, copies.iter().map(|(ledger, _)| *ledger)).await.is_ok() {
                    for (id, entries) in copies {
                        copy_entries(id, entries, &mut ledgers.lock(), journal);
                    }
                    // The barrier signals `done` once the copies before it are durable.
                    journal.push(barrier(done));
                }
            }
            MaintenanceCommand::CopyState { ledgers: ids, file, done } => {
                if index.load(ledgers, ids.iter().copied()).await.is_ok() {
                    for id in ids {
                        copy_state(id, file, &mut ledgers.lock(), journal);
                    }
                    journal.push(barrier(done));
                }
            }
            MaintenanceCommand::RemoveEntries { ledgers: ids, done } => {
                if index.load(ledgers, ids.iter().copied()).await.is_ok() {
                    for id in ids {
                        ledgers.lock().remove_entries(id);
                    }
                    let _ = done.send(());
                }
            }
            MaintenanceCommand::Checkpoint { done } => self.waiting_for_next.push(done),
            MaintenanceCommand::ForgetTombstones { ledgers: ids, done } => {
                // A ledger that is in memory keeps its tombstone there until it is evicted. If compaction copies the
                // tombstone meanwhile, its row returns, and is forgotten again later.
                index.forget(ids);
                self.waiting_for_next.push(done);
            }
            MaintenanceCommand::EndJournalFile { done } => {
                journal.push(Append::end_file(PendingWrite::Barrier(done)));
            }
            MaintenanceCommand::AreLive { ledgers: ids, reply } => {
                let live = ids.into_iter().map(|id| ledgers.lock().get(id).map(Ledger::is_live));
                let _ = reply.send((live.collect(), index.handle()));
            }
            MaintenanceCommand::LiveInMemory { reply } => {
                let _ = reply.send(ledgers.lock().live());
            }
            MaintenanceCommand::Verified { file, at_ms } => index.on_verified(file, at_ms),
        }
    }

    /// Returns whether a caller waits for the next checkpoint.
    pub(crate) const fn wants_checkpoint(&self) -> bool {
        !self.waiting_for_next.is_empty()
    }

    /// Notes that the next checkpoint begins.
    pub(crate) fn on_checkpoint_begun(&mut self) {
        self.waiting_for_running.append(&mut self.waiting_for_next);
    }

    /// Answers the callers that waited for a checkpoint.
    pub(crate) fn on_checkpointed(&mut self) {
        for done in mem::take(&mut self.waiting_for_running) {
            let _ = done.send(());
        }
    }

    /// Drops the journal files that had no live records at a checkpoint. The file that was still `growing` then, and
    /// later ones, may have got records since, and stay.
    pub(crate) fn drop_dead_files(
        &mut self,
        checkpointed: &Checkpointed,
        journal: &Appender<PendingWrite>,
    ) {
        let Checkpointed { journal_files, growing } = checkpointed;
        // `dropping` prevents a second drop record. A journal file that the index no longer has cannot get one.
        self.dropping.retain(|number| journal_files.contains_key(number));
        for (&number, info) in journal_files.range(..growing) {
            if info.is_dead() && !self.dropping.contains(&number) {
                self.dropping.insert(number);
                journal.push(Append::drop_file(number, PendingWrite::Drop(number)));
            }
        }
    }
}

/// Appends copies of a ledger's entries to the journal. The token returns once they are durable, and their locations
/// are updated then.
fn copy_entries(
    id: LedgerId,
    entries: Vec<Run>,
    ledgers: &mut Ledgers,
    journal: &Appender<PendingWrite>,
) {
    let payloads = entries.iter().map(|run| run.bytes().clone()).collect();
    // The ledger must stay in memory until it gets the new locations.
    ledgers.on_copying(id);
    let token = PendingWrite::EntryCopies(id, entries);
    journal.push(Append { kind: record::ENTRY, payloads, token });
}

/// Copies a ledger's writer, fence and tombstone, if any of them is in this journal file.
fn copy_state(
    id: LedgerId,
    file: JournalFileNumber,
    ledgers: &mut Ledgers,
    journal: &Appender<PendingWrite>,
) {
    let stored = ledgers.get(id).map(Ledger::stored);
    let Some(stored) = stored.filter(|stored| stored.state_files.contains(&file)) else {
        return;
    };

    let writer = stored.writer.clone().map(|(id, fragment)| Record::Writer { id, fragment });
    let fence = stored.fenced.then_some(Record::Fence);
    let tombstone = stored.deleted.then_some(Record::Tombstone);
    let mut records = writer.into_iter().chain(fence).chain(tombstone).peekable();

    while let Some(record) = records.next() {
        let (kind, payloads) = record::encode(id, &record);
        // The old journal file is needed until the last of the copies is durable.
        let is_last = records.peek().is_none();
        let replaces = if is_last { Some(file) } else { None };
        ledgers.on_copying(id);
        let token = PendingWrite::StateCopy { ledger: id, replaces };
        journal.push(Append { kind, payloads, token });
    }
}

/// Makes an append without records, which is complete once everything before it is durable.
fn barrier(done: oneshot::Sender<()>) -> Append<PendingWrite> {
    Append { kind: 0, payloads: SmallVec::new(), token: PendingWrite::Barrier(done) }
}
