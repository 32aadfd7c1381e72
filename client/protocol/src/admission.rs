//! Decides whether a bookie accepts a writer, given that its disks may have lost fences.
//!
//! A disk that was replaced, rolled back or copied may be missing fences, and re-replication restores only
//! entries. However, every recovery changes the ledger's state in the metastore before it fences any
//! bookie. A bookie process therefore accepts the writer of a ledger that predates the process only after
//! reading that the ledger is still open: no fence can have existed before that read, and later fences are
//! on the current disk.
//!
//! The rule does not depend on detecting the loss, and needs no persistent state.

use std::collections::BTreeSet;

use crate::{LedgerId, LedgerState};

/// Tracks which writers a bookie process accepts. The [`Gate`](crate::gate::Gate) then checks each add.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Admission {
    /// Ledgers from this id on were created after the process started. None for a new bookie.
    first_new: Option<LedgerId>,
    /// The older ledgers that were open after the process started.
    open: BTreeSet<LedgerId>,
}

/// The admission decision for a writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Decision {
    /// Pass the writer's adds to the gate.
    Accept,
    /// Read the ledger's metadata linearizably, and call [`Admission::on_state`].
    ReadState,
}

impl Admission {
    /// Creates the admission state of a restarted bookie. `first_new` must be a ledger id that was allocated
    /// after all earlier processes of this bookie stopped.
    pub const fn after_restart(first_new: LedgerId) -> Self {
        Self { first_new: Some(first_new), open: BTreeSet::new() }
    }

    /// Decides whether to accept the writer of a ledger.
    pub fn decide(&self, ledger: LedgerId) -> Decision {
        if self.is_older(ledger) && !self.open.contains(&ledger) {
            Decision::ReadState
        } else {
            Decision::Accept
        }
    }

    /// Handles the ledger state that [`Decision::ReadState`] requested, which is `None` if the ledger has no
    /// metadata. Returns whether the writer is accepted.
    pub fn on_state(&mut self, ledger: LedgerId, state: Option<LedgerState>) -> bool {
        let is_open = state == Some(LedgerState::Open);
        if is_open {
            self.open.insert(ledger);
        }
        is_open
    }

    /// Returns whether an earlier process of this bookie may have known a ledger. A new bookie has had none.
    fn is_older(&self, ledger: LedgerId) -> bool {
        self.first_new.is_some_and(|first_new| ledger < first_new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writer_of_an_older_ledger_is_accepted_only_if_the_ledger_is_open() {
        let mut admission = Admission::after_restart(LedgerId::new(8).unwrap());
        let [oldest, older, new] = [6, 7, 8].map(|id| LedgerId::new(id).unwrap());
        assert_eq!(admission.decide(new), Decision::Accept);
        let closed = LedgerState::Closed { last: None, length: 0 };
        for state in [None, Some(LedgerState::InRecovery), Some(closed)] {
            assert!(!admission.on_state(older, state));
            assert_eq!(admission.decide(older), Decision::ReadState);
        }
        assert!(admission.on_state(older, Some(LedgerState::Open)));
        assert_eq!(admission.decide(older), Decision::Accept);
        assert_eq!(admission.decide(oldest), Decision::ReadState);
    }
}
