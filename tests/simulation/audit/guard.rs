//! Wraps the guard of the metastore. It signs each transaction for the auditor, and stalls processes in the middle
//! of a trim or a deletion, where a fault at a random time would rarely hit them.

use std::cell::Cell;
use std::time::Duration;

use inkfast_catalog::{CatalogGuard, Key};
use inkfast_metastore::guard::{Guard, ReadKey, Verdict};
use inkfast_metastore::state::StateError;
use inkfast_metastore::{Change, KeyValue, Transaction, Write};
use inkfast_protocol::LedgerMetadata;
use inkfast_protocol::log::LogMetadata;
use inkfast_wire::{PeerName, Role};

use crate::world::{elapsed, stall};

const SENDER_KEY: &str = "sender";
/// Longer than the lease of a bookie, so that sometimes two of them enforce retention.
const STALL_MS_MAX: u64 = 8000;

thread_local! {
    /// Until when processes are stalled.
    static STALLS_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Decides as [`CatalogGuard`] does.
#[derive(Debug)]
pub(crate) struct AuditedGuard;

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

impl Guard for AuditedGuard {
    fn judge(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        CatalogGuard.judge(caller, transaction, read)
    }

    fn complete(
        &self,
        caller: &PeerName,
        transaction: &Transaction,
        read: &ReadKey<'_>,
    ) -> Result<Transaction, StateError> {
        let added = CatalogGuard.complete(caller, transaction, read)?;
        if transaction.writes.is_empty() {
            return Ok(added);
        }
        let deletes_ledger = |write: &Write| matches!(write, Write::Delete { key } if matches!(Key::parse(key), Some(Key::Ledger(_))));
        let count = transaction.writes.iter().filter(|write| deletes_ledger(write)).count();
        // A takeover also deletes a ledger, but creates another one with a condition that it was not deleted.
        let creates = transaction.conditions.iter().any(|it| it.key().starts_with("deleted/"));
        if caller.role == Role::Client && count > 0 && !creates {
            // The client reads the log again to see whether it is done.
            maybe_stall(caller);
        }
        Ok(added.put(SENDER_KEY, format!("{} {}", caller.name, elapsed().as_millis())))
    }

    fn judge_read(
        &self,
        caller: &PeerName,
        found: &KeyValue,
        read: &ReadKey<'_>,
    ) -> Result<Verdict, StateError> {
        // This is the last read before the transaction of a trim.
        if caller.role == Role::Bookie && is_oldest_segment(found, read) == Some(true) {
            maybe_stall(caller);
        }
        CatalogGuard.judge_read(caller, found, read)
    }

    fn block(&self, caller: &PeerName, read: &ReadKey<'_>) -> Result<Option<String>, StateError> {
        CatalogGuard.block(caller, read)
    }

    fn judge_sequence(&self, caller: &PeerName, name: &str) -> Verdict {
        CatalogGuard.judge_sequence(caller, name)
    }
}

/// Returns whether an entry is the ledger of the first of several segments.
fn is_oldest_segment(found: &KeyValue, read: &ReadKey<'_>) -> Option<bool> {
    let Key::Ledger(id) = Key::parse(&found.key)? else { return None };
    let name = LedgerMetadata::decode(&found.value).ok()?.log?;
    let log = LogMetadata::decode(&read(&Key::Log(name).to_string()).ok()??.value).ok()?;
    Some(log.segments.len() > 1 && log.segments[0].ledger == id)
}

fn maybe_stall(caller: &PeerName) {
    let end = elapsed() + Duration::from_millis(fastrand::u64(..STALL_MS_MAX));
    if end < STALLS_UNTIL.get()
        && fastrand::u8(..if caller.role == Role::Client { 2 } else { 5 }) == 0
    {
        tracing::info!(target: "fault", machine = caller.name, ?end, "stall");
        stall(&caller.name, end);
    }
}
