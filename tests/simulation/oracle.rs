//! What clients were told. Nothing else decides whether a promise was broken.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use inkfast::Error;
use inkfast::internal::ReadEnd;
use inkfast::ledger::{Entry, EntryId, LedgerId};
use parking_lot::{Mutex, MutexGuard};

use crate::invariants;
use crate::workloads::{logs, metastore};
use crate::world::elapsed;

/// The calls that wait for bookies to take an entry.
const APPENDS: [&str; 4] = ["append", "confirmation", "log.append", "log confirmation"];

/// Collects the answers to all clients, and checks each of them. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Oracle {
    state: Arc<Mutex<State>>,
    /// The answers of the metastore, which are checked at the end.
    pub(crate) metastore: metastore::Responses,
    pub(crate) logs: logs::Responses,
}

#[derive(Default)]
struct State {
    ledgers: BTreeMap<LedgerId, LedgerHistory>,
    calls: BTreeMap<u64, Call>,
    calls_begun: u64,
    counts: BTreeMap<&'static str, u64>,
    /// When each client was last told that an entry is confirmed, by its machine.
    progress: BTreeMap<usize, Duration>,
    violations: Vec<String>,
    is_over: bool,
}

/// What clients were told of a ledger.
#[derive(Clone, Debug, Default)]
pub(crate) struct LedgerHistory {
    /// How many entries its writer has numbered.
    pub(crate) appended: u64,
    pub(crate) confirmed: Option<EntryId>,
    /// The highest entry that a reader got.
    pub(crate) read: Option<EntryId>,
    /// The last entry of the closed ledger.
    pub(crate) end: Option<Option<EntryId>>,
    pub(crate) recovery_requested: bool,
    pub(crate) deletion_requested: bool,
    pub(crate) is_deleted: bool,
}

/// An answer to a client, or a request that later answers depend on.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    Created,
    Appended(EntryId),
    Confirmed(EntryId),
    RecoveryRequested,
    /// The ledger is closed and has this last entry.
    Ended(Option<EntryId>),
    /// A reader got an entry, after the `previous` one of the same stream.
    Read {
        previous: Option<EntryId>,
        entry: &'a Entry,
    },
    /// A reader has found where a read of the open ledger ends.
    OpenEnd {
        confirmed_before: Option<EntryId>,
        end: ReadEnd,
    },
    DeletionRequested,
    Deleted,
    /// A call has failed.
    Failed(&'a Error),
}

/// An unanswered call.
struct Call {
    machine: usize,
    name: &'static str,
    begun: Duration,
    /// How long the machine had been suspended when the call began.
    suspended: Duration,
    timeout: Duration,
}

impl Oracle {
    /// Checks what a client was told, and remembers it.
    pub(crate) fn tell(&self, ledger: LedgerId, event: &Event<'_>) {
        tracing::debug!(target: "client", %ledger, ?event);
        let mut state = self.state();
        let history = state.ledgers.entry(ledger).or_default();
        let mut violations = invariants::check(history, ledger, event);
        for broken in &mut violations {
            *broken = format!("ledger {ledger}: {broken}; known was {history:?}");
        }
        history.note(event);
        *state.counts.entry(event.name()).or_default() += 1;
        violations.into_iter().for_each(|violation| state.violate(violation));
    }

    /// Reports a broken promise.
    pub(crate) fn violation(&self, violation: impl Display) {
        self.state().violate(violation.to_string());
    }

    /// Counts an event that should happen in some runs.
    pub(crate) fn count(&self, event: &'static str) {
        self.add(event, 1);
    }

    /// Counts several events of a kind.
    pub(crate) fn add(&self, event: &'static str, count: usize) {
        *self.state().counts.entry(event).or_default() += count as u64;
    }

    /// Notes that a client was told that an entry is confirmed.
    pub(crate) fn note_progress(&self, machine: usize) {
        self.state().progress.insert(machine, elapsed());
    }

    /// Returns whether a client was told of a confirmation since this time.
    pub(crate) fn has_progress(&self, machine: usize, since: Duration) -> bool {
        self.state().progress.get(&machine).is_some_and(|at| *at > since)
    }

    /// Returns whether every append of a client has its answer that was made before this time.
    pub(crate) fn has_answered_appends(&self, machine: usize, before: Duration) -> bool {
        let state = self.state();
        let mut open = state.calls.values().filter(|call| call.machine == machine);
        !open.any(|call| call.begun < before && APPENDS.contains(&call.name))
    }

    /// Waits for a call of a client. It has to end within the timeout, in which time during which
    /// the machine was suspended does not count.
    pub(crate) async fn call<T>(
        &self,
        machine: usize,
        name: &'static str,
        timeout: Duration,
        call: impl Future<Output = T>,
    ) -> T {
        let number = {
            let mut state = self.state();
            state.calls_begun += 1;
            let suspended = crate::world::suspended();
            let begun = elapsed();
            let number = state.calls_begun;
            state.calls.insert(number, Call { machine, name, begun, suspended, timeout });
            number
        };
        let _ended = CallGuard { oracle: self.clone(), number };
        call.await
    }

    /// Checks that no call of a machine is overdue. `suspended` is how long the machine was
    /// suspended until now.
    pub(crate) fn check_calls(&self, machine: usize, suspended: Duration) {
        let mut state = self.state();
        let late = |call: &Call| {
            let lost = suspended.saturating_sub(call.suspended);
            call.machine == machine && elapsed() - call.begun > call.timeout + lost * 2
        };
        if let Some(call) = state.calls.values().find(|call| late(call)) {
            let age = elapsed() - call.begun;
            let late = format!("{} of machine {machine} is unanswered for {age:?}", call.name);
            state.violate(late);
        }
    }

    pub(crate) fn is_deleted(&self, ledger: LedgerId) -> bool {
        self.state().ledgers.get(&ledger).is_some_and(|history| history.is_deleted)
    }

    /// Returns how many entries the writer of a ledger has numbered.
    pub(crate) fn appended(&self, ledger: LedgerId) -> u64 {
        self.state().ledgers.get(&ledger).map_or(0, |history| history.appended)
    }

    /// Returns the highest entry that the writer of a ledger was told to be confirmed.
    pub(crate) fn confirmed(&self, ledger: LedgerId) -> Option<EntryId> {
        self.state().ledgers.get(&ledger)?.confirmed
    }

    /// Returns what is known of all ledgers.
    pub(crate) fn ledgers(&self) -> BTreeMap<LedgerId, LedgerHistory> {
        self.state().ledgers.clone()
    }

    /// Returns a random ledger: mostly one that may still be written.
    pub(crate) fn any_ledger(&self) -> Option<LedgerId> {
        let state = self.state();
        let is_open = |history: &LedgerHistory| history.end.is_none() && !history.is_deleted;
        let open = state.ledgers.iter().filter(|(_, history)| is_open(history));
        let open: Vec<_> = open.map(|(ledger, _)| *ledger).collect();
        let open = fastrand::choice(open).filter(|_| fastrand::u8(..4) > 0);
        open.or_else(|| fastrand::choice(state.ledgers.keys()).copied())
    }

    /// Returns the first ledger that has not been deleted.
    pub(crate) fn oldest_ledger(&self) -> Option<LedgerId> {
        let state = self.state();
        let mut kept = state.ledgers.iter().filter(|(_, history)| !history.deletion_requested);
        kept.next().map(|(ledger, _)| *ledger)
    }

    /// Returns whether a client was told that the ledger is closed.
    pub(crate) fn has_ended(&self, ledger: LedgerId) -> bool {
        self.state().ledgers.get(&ledger).is_some_and(|history| history.end.is_some())
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.state().violations.clone()
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.state().counts.clone()
    }

    /// Ends all workloads.
    pub(crate) fn end_work(&self) {
        self.state().is_over = true;
    }

    pub(crate) fn is_over(&self) -> bool {
        self.state().is_over
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn violate(&mut self, violation: String) {
        tracing::error!(target: "client", violation);
        self.violations.push(format!("at {:?}: {violation}", elapsed()));
    }
}

impl LedgerHistory {
    fn note(&mut self, event: &Event<'_>) {
        match event {
            Event::Appended(entry) => self.appended = entry.get() + 1,
            Event::Confirmed(entry) => self.confirmed = self.confirmed.max(Some(*entry)),
            Event::RecoveryRequested => self.recovery_requested = true,
            Event::Ended(last) => self.end = Some(*last),
            Event::DeletionRequested => self.deletion_requested = true,
            Event::Deleted => self.is_deleted = true,
            Event::Read { entry, .. } => self.read = self.read.max(Some(entry.id())),
            Event::Created | Event::OpenEnd { .. } | Event::Failed(_) => {}
        }
    }
}

impl Event<'_> {
    const fn name(&self) -> &'static str {
        match self {
            Event::Created => "ledgers created",
            Event::Appended(_) => "entries appended",
            Event::Confirmed(_) => "entries confirmed",
            Event::RecoveryRequested => "recoveries",
            Event::Ended(_) => "ends",
            Event::Read { .. } => "entries read",
            Event::OpenEnd { end, .. } if end.may_be_incomplete => "incomplete reads reported",
            Event::OpenEnd { .. } => "ends of open ledgers found",
            Event::DeletionRequested => "deletions requested",
            Event::Deleted => "ledgers deleted",
            Event::Failed(_) => "failed calls",
        }
    }
}

/// Ends a call when it is answered, or when its process is killed.
struct CallGuard {
    oracle: Oracle,
    number: u64,
}

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.oracle.state().calls.remove(&self.number);
    }
}
