//! Decides whether a bookie accepts a writer, given that its disks may have lost fences and tombstones.
//!
//! A disk that was replaced, rolled back or copied may be missing fences, and re-replication restores only
//! entries. However, every recovery changes the ledger's state in the metastore before it fences any
//! bookie. A bookie process therefore accepts the writer of a ledger that predates the process only after
//! reading that the ledger is still open: no fence can have existed before that read, and later fences are
//! on the current disk.
//!
//! The rule does not depend on detecting the loss, and needs no persistent state.
//!
//! A running process also forgets the tombstones of deleted ledgers, and may miss a deletion. It then raises the same
//! bound above these ledgers. Suppose that ledger 7 was fenced and deleted, and ledger 3 lives on. After the tombstone of
//! 7 is gone, the writers of both need the metastore's consent, which only that of 3 gets.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use crate::{LedgerId, LedgerState};

/// Tracks which writers a bookie process accepts. The [`Gate`](crate::gate::Gate) then checks each add.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Admission {
    /// The disks have every fence and tombstone that the ledgers from this id on have had. It is 0 for a new bookie.
    first_new: u64,
    /// The older ledgers for which that holds too.
    open: BTreeSet<LedgerId>,
    /// How many sessions each writer has, including those that wait for their admission.
    sessions: BTreeMap<LedgerId, usize>,
    /// All ledgers whose tombstones were forgotten, also by earlier processes, are below this id.
    forgotten_below: u64,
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
    pub fn after_restart(first_new: LedgerId) -> Self {
        Self { first_new: first_new.get(), ..Self::default() }
    }

    /// Sets the stored bound of the tombstones that earlier processes have forgotten.
    #[must_use]
    pub fn with_forgotten_below(self, forgotten_below: u64) -> Self {
        Self { forgotten_below, first_new: self.first_new.max(forgotten_below), ..self }
    }

    /// Notes that a writer has opened a session. Call this before [`decide`](Self::decide).
    pub fn on_session_begun(&mut self, ledger: LedgerId) {
        *self.sessions.entry(ledger).or_default() += 1;
    }

    /// Notes that a writer's session has ended, or was refused.
    pub fn on_session_ended(&mut self, ledger: LedgerId) {
        let Entry::Occupied(mut count) = self.sessions.entry(ledger) else {
            panic!("ledger {ledger} has no session");
        };
        *count.get_mut() -= 1;
        if *count.get() == 0 {
            count.remove();
        }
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

    /// Returns whether the state of a ledger counts only if the metastore has the bookie's history. A metastore that was
    /// rolled back may list a deleted ledger as open, and no tombstone may be left to refuse its writer.
    pub const fn needs_history(&self, ledger: LedgerId) -> bool {
        ledger.get() < self.forgotten_below
    }

    /// Returns whether the bookie may forget the tombstone of a ledger. If so, the ledger's writer needs consent from now
    /// on. A writer that has a session is past that check, and only the tombstone refuses its adds.
    pub fn forget(&mut self, ledger: LedgerId) -> bool {
        if self.sessions.contains_key(&ledger) {
            return false;
        }
        self.open.remove(&ledger);
        self.raise(ledger.get() + 1);
        self.forgotten_below = self.forgotten_below.max(ledger.get() + 1);
        true
    }

    /// Handles that the bookie may have missed the deletion of any ledger below `first_new`. Returns the ledgers whose
    /// writers have a session, and so may stay accepted. The caller must look for their deletions.
    #[must_use]
    pub fn on_missed_deletions(&mut self, first_new: LedgerId) -> BTreeSet<LedgerId> {
        self.open.retain(|ledger| self.sessions.contains_key(ledger));
        self.raise(first_new.get());
        self.sessions.keys().copied().collect()
    }

    /// Raises the bound. A writer that is connected stays accepted, so that it can reconnect while the metastore is down.
    fn raise(&mut self, first_new: u64) {
        if let Some(earlier_bound) = LedgerId::new(self.first_new) {
            let connected = self.sessions.range(earlier_bound..).map(|(ledger, _)| *ledger);
            self.open.extend(connected.take_while(|ledger| ledger.get() < first_new));
        }
        self.first_new = self.first_new.max(first_new);
    }

    /// Returns whether a ledger is below the bound.
    const fn is_older(&self, ledger: LedgerId) -> bool {
        ledger.get() < self.first_new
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

    #[test]
    fn a_higher_bound_spares_the_writers_that_are_connected() {
        let [connected, idle, deleted, new] = [1, 2, 3, 4].map(|id| LedgerId::new(id).unwrap());
        for has_missed_deletions in [false, true] {
            let mut admission = Admission::default();
            admission.on_session_begun(connected);
            if has_missed_deletions {
                assert_eq!(admission.on_missed_deletions(new), BTreeSet::from([connected]));
            } else {
                assert!(admission.forget(deleted));
            }
            admission.on_session_ended(connected);
            let decisions = [connected, idle, deleted, new].map(|ledger| admission.decide(ledger));
            assert_eq!(
                decisions,
                [Decision::Accept, Decision::ReadState, Decision::ReadState, Decision::Accept]
            );
        }
    }
}
