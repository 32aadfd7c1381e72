//! Wraps the guard of the metastore. It checks the invariants of moves. For an audit, it also signs each transaction,
//! and stalls processes in the middle of a trim, where a fault at a random time would rarely hit them.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use inkfast_catalog::{CatalogGuard, Key};
use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Change, KeyValue, Transaction, Write};
use inkfast_protocol::LedgerMetadata;
use inkfast_protocol::log::LogMetadata;
use inkfast_wire::{PeerName, Role};

use crate::invariants::only_holders_vouch;
use crate::world::{cpu, elapsed, stall};

const SENDER_KEY: &str = "sender";
/// Often longer than the lease of a bookie, so that two of them enforce retention.
const STALL_MS: Range<u64> = 1000..8000;

thread_local! {
    /// Until when processes are stalled.
    static STALLS_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The log in whose trim a process was last stalled, and when.
    static LAST_STALL: RefCell<(String, Duration)> = const { RefCell::new((String::new(), Duration::ZERO)) };
}

/// Decides as [`CatalogGuard`] does.
#[derive(Debug)]
pub(crate) struct SimulatedGuard {
    pub(crate) is_audited: bool,
}

/// Who has sent a transaction, and when the leader has proposed it.
#[derive(Debug)]
pub(super) struct Sender {
    pub(super) role: Role,
    pub(super) name: String,
    pub(super) at: Duration,
}

/// Lets the guard stall processes until this time.
pub(crate) fn stall_until(end: Duration) {
    STALLS_UNTIL.set(end);
}

/// Returns whether a process has stalled in a trim of a log since this time.
pub(crate) fn has_stalled(log: &str, since: Duration) -> bool {
    LAST_STALL.with_borrow(|(name, at)| name == log && *at >= since)
}

impl Sender {
    pub(super) fn of(change: &Change) -> Option<Self> {
        let entry = change.now.as_ref().filter(|entry| entry.key == SENDER_KEY)?;
        let (name, ms) = str::from_utf8(&entry.value).unwrap().split_once(' ').unwrap();
        // The name of a simulated machine, and of its certificate, starts with its role.
        let roles = [Role::Admin, Role::Bookie, Role::Client];
        let role = roles.into_iter().find(|role| name.starts_with(&role.to_string())).unwrap();
        Some(Self { role, name: name.to_owned(), at: Duration::from_millis(ms.parse().unwrap()) })
    }
}

impl Guard for SimulatedGuard {
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        cpu::charge(cpu::REQUEST * (1 + u32::try_from(transaction.writes.len()).unwrap()));
        let verdict = CatalogGuard.judge(caller, transaction, read)?;
        if !matches!(verdict, Verdict::Refused(_)) {
            only_holders_vouch::check(transaction, read)?;
        }
        Ok(verdict)
    }

    fn defer(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Option<String>, StateError> {
        CatalogGuard.defer(caller, transaction, read)
    }

    fn complete(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Transaction, StateError> {
        let added = CatalogGuard.complete(caller, transaction, read)?;
        if !self.is_audited || transaction.writes.is_empty() {
            return Ok(added);
        }
        // The client reads the log again after this, to see whether it is done.
        if caller.role == Role::Client
            && let Some(log) = transaction.writes.iter().find_map(|write| trimmed_log(write, read))
        {
            maybe_stall(caller, log);
        }
        Ok(added.put(SENDER_KEY, format!("{} {}", caller.name, elapsed().as_millis())))
    }

    fn announces_commits(&self, sequence: &str) -> bool {
        CatalogGuard.announces_commits(sequence)
    }

    fn begin_era(&self, era: u64, read: &ReadKey<'_>) -> Result<Transaction, StateError> {
        CatalogGuard.begin_era(era, read)
    }

    fn judge_read(
        &self,
        caller: &PeerName,
        found: &KeyValue,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        cpu::charge(cpu::REQUEST);
        // This is the last read before the transaction of a trim.
        if self.is_audited
            && caller.role == Role::Bookie
            && let Some(log) = log_of_oldest_segment(found, read)
        {
            maybe_stall(caller, log);
        }
        CatalogGuard.judge_read(caller, found, read)
    }

    fn block(&self, caller: &PeerName, read: &ReadKey<'_>) -> Result<Option<String>, StateError> {
        cpu::charge(cpu::REQUEST);
        CatalogGuard.block(caller, read)
    }

    fn judge_sequence(&self, caller: &PeerName, name: &str) -> Verdict {
        CatalogGuard.judge_sequence(caller, name)
    }
}

fn stored_log(name: &str, read: &ReadKey<'_>) -> Option<LogMetadata> {
    LogMetadata::decode(&read(&Key::Log(name.to_owned()).to_string()).ok()??.value).ok()
}

/// Returns the name of the log whose first position a write changes.
fn trimmed_log(write: &Write, read: &ReadKey<'_>) -> Option<String> {
    let (Key::Log(name), Write::Put { value, .. }) = (Key::parse(write.key())?, write) else {
        return None;
    };
    (LogMetadata::decode(value).ok()?.first() > stored_log(&name, read)?.first()).then_some(name)
}

/// Returns the name of a ledger's log, if the ledger is the first of several segments.
fn log_of_oldest_segment(found: &KeyValue, read: &ReadKey<'_>) -> Option<String> {
    let Key::Ledger(id) = Key::parse(&found.key)? else { return None };
    let name = LedgerMetadata::decode(&found.value).ok()?.log?;
    let log = stored_log(&name, read)?;
    (log.segments.len() > 1 && log.segments[0].ledger == id).then_some(name)
}

fn maybe_stall(caller: &PeerName, log: String) {
    let end = elapsed() + Duration::from_millis(fastrand::u64(STALL_MS));
    // Bookies trim more often.
    let odds = if caller.role == Role::Client { 2 } else { 5 };
    if end < STALLS_UNTIL.get() && fastrand::u8(..odds) == 0 {
        tracing::info!(target: "fault", machine = caller.name, log, ?end, "stall");
        stall(&caller.name, end);
        LAST_STALL.set((log, elapsed()));
    }
}
