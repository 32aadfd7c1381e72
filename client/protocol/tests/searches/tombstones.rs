//! Every order of events around one tombstone, with the real admission and gate of one bookie.
//!
//! A ledger is fenced or not, deleted, and forgotten. Meanwhile its writer opens sessions and sends entries, the bookie
//! restarts or rebuilds its index, a late repair arrives, and the metastore is rolled back or restored from a backup in
//! which the ledger is open. Once the bookie has had a fence or a tombstone, it must never take the writer's entry.
//! The same holds once it has left a deletion to the admission, for as long as the metastore is not rolled back.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use inkfast_protocol::admission::{Admission, Decision};
use inkfast_protocol::gate::{AddSource, Gate, GateAction, Record, Stored};
use inkfast_protocol::{Entry, EntryHeader, EntryId, LedgerId, LedgerState, WriterId};
use uuid::Uuid;

const LEDGER: u64 = 5;
const WRITER: WriterId = WriterId(Uuid::from_u128(1));

/// What the metastore says about the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Listing {
    Open,
    InRecovery,
    Deleted,
}

/// What the bookie's index has of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Row {
    Absent,
    Unfenced,
    Fenced,
    Tombstone,
}

/// How far a session of the writer has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Session {
    Closed,
    Begun,
    MustRead,
    Read(Option<LedgerState>),
    Verified(Option<LedgerState>),
    Admitted,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct State {
    listing: Listing,
    /// Whether the metastore lacks a state that the bookie has mirrored.
    is_rolled_back: bool,
    is_restored: bool,
    row: Row,
    admission: Admission,
    stored_bound: u64,
    /// Whether the admission has allowed that the tombstone goes, which has not happened yet.
    is_forgetting: bool,
    sessions: [Session; 2],
    has_refused_writer: bool,
    /// Whether the collector has left the deletion to the admission, and so writes no tombstone.
    relies_on_admission: bool,
    has_forgotten: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Recover,
    Fence,
    Delete,
    Collect,
    DecideToForget,
    Forget,
    /// The bookie forgets a newer ledger, which raises the bound above this one.
    ForgetNewer,
    MissDeletions,
    /// A store has failed, so the collector cannot write the tombstone.
    DoWithoutTombstone,
    /// A late repair, or a rebuild of the index, brings entries back without the fence.
    ReturnEntries,
    Restart,
    RollBack,
    Restore,
    Advance(usize),
    Disconnect(usize),
}

fn id(number: u64) -> LedgerId {
    LedgerId::new(number).unwrap()
}

impl State {
    /// Returns the state after a step, or `None` if the step is not possible.
    fn after(&self, step: Step) -> Option<Self> {
        let mut next = self.clone();
        // The bookie deletes and forgets only for a metastore that has its history.
        let is_proven = self.listing == Listing::Deleted && !self.is_rolled_back;
        match step {
            Step::Recover if self.listing == Listing::Open => next.listing = Listing::InRecovery,
            Step::Fence if self.listing == Listing::InRecovery && self.row != Row::Tombstone => {
                next.row = Row::Fenced;
                next.has_refused_writer = true;
            }
            Step::Delete => next.listing = Listing::Deleted,
            Step::Collect if is_proven => {
                next.row = Row::Tombstone;
                next.has_refused_writer = true;
            }
            Step::DecideToForget
                if is_proven && !self.is_restored && self.row == Row::Tombstone =>
            {
                next.is_forgetting = next.admission.forget(id(LEDGER));
            }
            Step::Forget if self.is_forgetting => {
                next.stored_bound = self.stored_bound.max(LEDGER + 1);
                next.row = Row::Absent;
                next.is_forgetting = false;
                next.has_forgotten = true;
            }
            Step::ForgetNewer => {
                assert!(next.admission.forget(id(LEDGER + 1)));
                next.stored_bound = LEDGER + 2;
            }
            Step::MissDeletions => {
                let spared = next.admission.on_missed_deletions(id(LEDGER + 3));
                if is_proven && !spared.contains(&id(LEDGER)) {
                    next.relies_on_admission = true;
                }
            }
            Step::DoWithoutTombstone if is_proven => {
                if next.admission.forget(id(LEDGER)) {
                    next.relies_on_admission = true;
                }
            }
            Step::ReturnEntries if self.row == Row::Absent => next.row = Row::Unfenced,
            Step::Restart => {
                let restarted = Admission::after_restart(id(LEDGER + 3));
                next.admission = restarted.with_forgotten_below(self.stored_bound);
                next.sessions = [Session::Closed; 2];
                next.is_forgetting = false;
            }
            Step::RollBack if self.listing != Listing::Open => {
                next.listing = Listing::Open;
                next.is_rolled_back = true;
                next.relies_on_admission = false;
            }
            // A restore puts each open ledger of its backup into recovery.
            Step::Restore => {
                next.listing = Listing::InRecovery;
                next.is_rolled_back = false;
                next.is_restored = true;
            }
            Step::Advance(index) => next.sessions[index] = next.advance(self.sessions[index]),
            Step::Disconnect(index) if self.sessions[index] != Session::Closed => {
                next.sessions[index] = next.close();
            }
            _ => return None,
        }
        Some(next)
    }

    /// Takes a session's next step, as the bookie's `Writers::admit` does.
    fn advance(&mut self, session: Session) -> Session {
        let ledger = id(LEDGER);
        match session {
            Session::Closed => {
                self.admission.on_session_begun(ledger);
                Session::Begun
            }
            Session::Begun => match self.admission.decide(ledger) {
                Decision::Accept => Session::Admitted,
                Decision::ReadState => Session::MustRead,
            },
            Session::MustRead => Session::Read(match self.listing {
                Listing::Open => Some(LedgerState::Open),
                Listing::InRecovery => Some(LedgerState::InRecovery),
                Listing::Deleted => None,
            }),
            Session::Read(state) => {
                let has_other_history = self.is_rolled_back || self.is_restored;
                if self.admission.needs_history(ledger) && has_other_history {
                    return self.close();
                }
                Session::Verified(state)
            }
            Session::Verified(state) => {
                if self.admission.on_state(ledger, state) {
                    Session::Admitted
                } else {
                    self.close()
                }
            }
            Session::Admitted => Session::Admitted,
        }
    }

    fn close(&mut self) -> Session {
        self.admission.on_session_ended(id(LEDGER));
        Session::Closed
    }

    /// Returns whether the bookie would store an entry of the writer now.
    fn takes_entry(&self) -> bool {
        let mut gate = match self.row {
            Row::Absent => Gate::new(false, None, None),
            Row::Unfenced => Gate::new(false, Some(WRITER), None),
            Row::Fenced => Gate::new(true, Some(WRITER), None),
            Row::Tombstone => Gate::deleted(),
        };
        let header = EntryHeader {
            ledger: id(LEDGER),
            entry: EntryId::FIRST,
            last_add_confirmed: None,
            length: 0,
            written_at_ms: 0,
        };
        let source = AddSource::Writer { id: WRITER, fragment: Bytes::new() };
        gate.on_add(0, &source, Entry::encode(header, b"").into(), Stored::Nothing);
        let mut actions = std::iter::from_fn(|| gate.next_action());
        self.sessions.contains(&Session::Admitted)
            && actions.any(|action| matches!(action, GateAction::Write(Record::Entries(_))))
    }
}

#[test]
fn a_refused_writer_stays_refused_without_its_tombstone() {
    use Step::*;
    let mut steps = vec![Recover, Fence, Delete, Collect, DecideToForget, Forget, ForgetNewer];
    steps.extend([MissDeletions, DoWithoutTombstone, ReturnEntries, Restart, RollBack, Restore]);
    steps.extend([Advance(0), Advance(1), Disconnect(0), Disconnect(1)]);
    let first = State {
        listing: Listing::Open,
        is_rolled_back: false,
        is_restored: false,
        row: Row::Absent,
        admission: Admission::default(),
        stored_bound: 0,
        is_forgetting: false,
        sessions: [Session::Closed; 2],
        has_refused_writer: false,
        relies_on_admission: false,
        has_forgotten: false,
    };

    // The states that were found, by their text.
    let mut found = BTreeMap::new();
    let mut unvisited = VecDeque::from([(first, Vec::new())]);
    while let Some((state, path)) = unvisited.pop_front() {
        let must_refuse = state.has_refused_writer || state.relies_on_admission;
        assert!(!(must_refuse && state.takes_entry()), "after {path:?}: {state:?}");
        for &step in &steps {
            if let Some(next) = state.after(step)
                && found.insert(format!("{next:?}"), next.clone()).is_none()
            {
                unvisited.push_back((next, [&path[..], &[step]].concat()));
            }
        }
    }

    let is_reached = |goal: fn(&State) -> bool| found.values().any(goal);
    assert!(is_reached(|state| state.stored_bound > LEDGER && state.takes_entry()));
    assert!(is_reached(|state| state.relies_on_admission && !state.has_refused_writer));
    assert!(is_reached(|state| state.has_forgotten && state.is_rolled_back));
    assert!(is_reached(|state| state.has_forgotten && state.is_restored));
    assert!(is_reached(|state| state.has_forgotten && state.row == Row::Unfenced));
}
