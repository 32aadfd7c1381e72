//! The commands that a store's handles send to its task, and the replies.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use inkfast_protocol::gate::AddSource;
use inkfast_protocol::{EntryBatch, EntryId, LedgerId, Refusal, Run};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};

use super::ledgers::{End, LedgerStatus};
use super::limbo::Limbo;
use super::located::RangeSearch;
use super::maintenance::commands::MaintenanceCommand;
use super::progress::Progress;
use crate::index::{EntryLocation, Index, IndexOmission};
use crate::metrics::DirectoryMetrics;

/// Why requests are refused while a store is being reopened.
pub(super) const REOPENING: &str = "the index is corrupt: reopening the store with a new index";
/// The minimum that a run takes of the memory budget, so that the budget also bounds the number of runs.
const RUN_BUDGET_BYTES_MIN: usize = 1 << 10;

pub(super) enum Command {
    Add {
        adds: Vec<AddRequest>,
        outcomes: Outcomes,
        budget: BudgetPermit,
    },
    Fence {
        ledger: LedgerId,
        reply: oneshot::Sender<Result<Option<EntryId>, Refusal>>,
    },
    Delete {
        ledger: LedgerId,
        reply: oneshot::Sender<Result<(), Refusal>>,
    },
    Status {
        ledger: LedgerId,
        reply: oneshot::Sender<StatusLookup>,
    },
    Ends {
        ledgers: Vec<LedgerId>,
        reply: oneshot::Sender<(Vec<Option<End>>, Index)>,
    },
    Presence {
        ledger: LedgerId,
        reply: oneshot::Sender<PresenceLookup>,
    },
    Locate {
        ledger: LedgerId,
        entries: Vec<EntryId>,
        /// Whether the caller will read the entries.
        is_read: bool,
        reply: oneshot::Sender<Located>,
    },
    /// Continues a search with the entries in memory. The reply has the index of the same moment.
    LocateRange {
        ledger: LedgerId,
        search: Box<RangeSearch>,
        reply: oneshot::Sender<(Box<RangeSearch>, Refusal, Index)>,
    },
    Follow {
        ledger: LedgerId,
        reply: oneshot::Sender<Result<watch::Receiver<Progress>, Refusal>>,
    },
    Refilled {
        ledger: LedgerId,
        confirmed: EntryId,
    },
    Fail {
        reason: String,
    },
    Maintain(MaintenanceCommand),
}

impl Command {
    /// Refuses the command because the store is being reopened. Callers that wait for a reply see
    /// the end of its channel.
    pub(super) fn refuse(self) {
        if let Self::Add { adds, outcomes, budget } = self {
            for add in adds.into_iter().filter(|add| add.entries.is_some()) {
                let refusal = Refusal::Unknown(REOPENING.to_owned());
                // The client's stream may have ended.
                let _ = outcomes.send(Outcome::new(add.session, Err(refusal), Arc::clone(&budget)));
            }
        }
    }
}

/// Entries of one add session that arrived together, and its last add confirmed.
pub(crate) struct AddRequest {
    /// The session's number on its stream.
    pub(crate) session: u32,
    pub(crate) ledger: LedgerId,
    pub(crate) source: Arc<AddSource>,
    /// None if only `confirmed` has arrived.
    pub(crate) entries: Option<EntryBatch>,
    /// How many entries the session sent before these.
    pub(crate) sequence: u64,
    /// The highest entry that the writer has reported as confirmed, apart from its entries.
    pub(crate) confirmed: Option<EntryId>,
}

impl AddRequest {
    /// Returns how many bytes the entries have.
    pub(crate) fn entry_bytes(&self) -> usize {
        self.runs().iter().map(|run| run.bytes().len()).sum()
    }

    /// Returns how much of the memory budget the entries take. They may have to be unpacked.
    pub(super) fn budget_bytes(&self) -> usize {
        self.runs().iter().map(|run| run.unpacked_bytes().max(RUN_BUDGET_BYTES_MIN)).sum()
    }

    pub(crate) fn runs(&self) -> &[Run] {
        self.entries.as_ref().map_or(&[], EntryBatch::runs)
    }
}

#[cfg(test)]
impl AddRequest {
    /// Builds a request with the first entries of session 0.
    pub(crate) fn first(source: &Arc<AddSource>, entries: impl Into<EntryBatch>) -> Self {
        let entries = entries.into();
        Self {
            session: 0,
            ledger: entries.runs()[0].ledger(),
            source: Arc::clone(source),
            entries: Some(entries),
            sequence: 0,
            confirmed: None,
        }
    }
}

/// The result of adding entries of a session.
pub(crate) struct Outcome {
    pub(crate) session: u32,
    pub(crate) result: Result<Written, Refusal>,
    /// Holds the budget of the entries until the outcome is received.
    _budget: BudgetPermit,
}

impl Outcome {
    pub(crate) const fn new(
        session: u32,
        result: Result<Written, Refusal>,
        budget: BudgetPermit,
    ) -> Self {
        Self { session, result, _budget: budget }
    }
}

/// Entries of an add session that are on disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub(crate) first: EntryId,
    pub(crate) last: EntryId,
    /// How many entries the session sent before the first of these, and up to the last.
    pub(crate) sequences: Range<u64>,
    /// Whether a tail followed the ledger when they arrived.
    pub(crate) is_followed: bool,
}

/// Takes the outcomes of one stream. Their number is bounded by the budget that each one holds.
pub(crate) type Outcomes = mpsc::UnboundedSender<Outcome>;

/// A part of a memory budget, shared by all entries that it was taken for. It is free when this is dropped.
pub(crate) type BudgetPermit = Arc<dyn Send + Sync>;

/// What ends the failure of a store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Prognosis {
    /// The store is reopened once its disk works.
    #[default]
    Reopens,
    /// The same holds, but the disk has been failing for minutes, constantly or repeatedly.
    KeepsFailing,
    /// The file system is read-only or has shut down. It stays so even if its disk works again.
    NeedsMount,
    /// The directory was removed or has lost data, so it needs the checks of a start.
    NeedsRestart,
}

/// The state that the task and the handles share without a command.
#[derive(Clone)]
pub(super) struct StatusSender {
    /// Whether the writers of all ledgers are refused.
    pub(super) read_only: watch::Sender<bool>,
    /// This has a meaning only while the store has failed.
    pub(super) prognosis: Arc<Mutex<Prognosis>>,
    /// The part of the journal that the index lacks.
    pub(super) omission: watch::Sender<Option<IndexOmission>>,
    /// Writers of all ledgers below this id are refused as fenced. The handles set it.
    pub(super) writers_fenced_below: Arc<AtomicU64>,
    /// The ledgers whose records the store may lack. The handles set it.
    pub(super) limbo: Arc<Limbo>,
    /// The sequence number of the last batch that is on disk.
    pub(super) durable_batch: Arc<AtomicU64>,
    /// How many bytes of entries one source of writes may have in flight.
    pub(super) share_bytes: Arc<AtomicUsize>,
    pub(super) metrics: DirectoryMetrics,
}

impl StatusSender {
    pub(super) fn publish(&self, omission: Option<IndexOmission>, has_failed: bool) {
        self.omission.send_replace(omission);
        // While the omission concerns all ledgers, the index may lack the fence of any of them, so we refuse all
        // writers.
        let refuses_all = omission.is_some_and(|omission| omission.concerns_all());
        self.read_only.send_replace(has_failed || refuses_all);
    }
}

/// The status of a ledger, or where to look it up.
pub(super) enum StatusLookup {
    InMemory(LedgerStatus),
    AskIndex(Index),
}

/// Whether a ledger is present in memory, or else where to look for it.
pub(super) enum PresenceLookup {
    InMemory,
    AskIndex {
        index: Index,
        /// The result if the index lacks the ledger too.
        if_unindexed: Presence,
    },
}

/// Where entries are that the index may lack.
pub(super) struct Located {
    /// None for an entry that is not in memory.
    pub(super) locations: Vec<Option<EntryLocation>>,
    /// The answer for an entry that is not in the index either.
    pub(super) missing: Refusal,
    /// The index of the same moment. One that was opened later may still be rebuilding.
    pub(super) index: Index,
}

/// Whether a store has records of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// It has some, or has begun to write the first.
    Present,
    /// It may have some: the index lacks a part of the journal.
    Unknown,
    /// It has none, and may have lost some: its directory was rolled back.
    Lost,
    Absent,
}
