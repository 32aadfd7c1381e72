//! Appends on their way to the journal.

use inkfast_protocol::gate::Record;
use inkfast_protocol::{LedgerId, Run};
use tokio::sync::oneshot;

use crate::journal::JournalFileNumber;

/// The purpose of an append. The journal returns it with the locations of the records once they are
/// durable.
pub(crate) enum PendingWrite {
    /// A record that the gate of a ledger asked for.
    Record(LedgerId, Record),
    /// Copies of entries that compaction moves.
    EntryCopies(LedgerId, Vec<Run>),
    /// A copy of a ledger's writer, fence or tombstone.
    StateCopy {
        ledger: LedgerId,
        /// With the last copy: the journal file in which these records are no longer needed.
        replaces: Option<JournalFileNumber>,
    },
    /// The record that drops a journal file.
    Drop(JournalFileNumber),
    /// No record: everything that was appended before is durable.
    Barrier(oneshot::Sender<()>),
}

impl PendingWrite {
    /// Returns how many entries the append has.
    pub(super) fn entries(&self) -> u64 {
        match self {
            Self::Record(_, Record::Entries(batch)) => batch.count(),
            Self::EntryCopies(_, runs) => runs.iter().map(|run| u64::from(run.count())).sum(),
            Self::Record(..) | Self::StateCopy { .. } | Self::Drop(_) | Self::Barrier(_) => 0,
        }
    }
}
