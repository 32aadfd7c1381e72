//! The writers and repairs that the bookie admits, and those that are connected to it.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::Catalog;
use inkfast_protocol::admission::{Admission, Decision};
use inkfast_protocol::{EntryId, LedgerId, Refusal};
use parking_lot::Mutex;
use tokio::time::timeout;

use super::connected::{Connected, Connection};
use crate::cluster::history::HistoryCheck;

/// How long the metastore may take to return a ledger's state: less than a client waits for an add.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// A ledger, and the entry at which its writer has resumed.
type SessionKey = (LedgerId, EntryId);

/// Keeps the tombstone of a writer's ledger from being forgotten, until it is dropped.
pub(crate) struct Admitted {
    ledger: LedgerId,
    admission: Arc<Mutex<Admission>>,
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.admission.lock().on_session_ended(self.ledger);
    }
}

/// Counts a writer as connected until it is dropped.
pub(crate) struct Session {
    // Fields are dropped in this order, so the session has ended before its end is reported.
    _connection: Connection<SessionKey>,
    _report: ReportEnd,
    _admitted: Admitted,
}

struct ReportEnd {
    ledger: LedgerId,
    watches: Arc<Mutex<Watches>>,
}

impl Drop for ReportEnd {
    fn drop(&mut self) {
        self.watches.lock().on_change(self.ledger);
    }
}

/// The connected ledgers whose next change of sessions is reported, and those that have had it.
#[derive(Default)]
struct Watches {
    watched: BTreeSet<LedgerId>,
    changed: Vec<LedgerId>,
}

impl Watches {
    fn on_change(&mut self, ledger: LedgerId) {
        if self.watched.remove(&ledger) {
            self.changed.push(ledger);
        }
    }
}

/// Clones share their state. The default admits all writers, as a new bookie does.
#[derive(Clone, Default)]
pub(crate) struct Writers {
    catalog: Option<Catalog>,
    admission: Arc<Mutex<Admission>>,
    sessions: Connected<SessionKey>,
    watches: Arc<Mutex<Watches>>,
    /// The ledgers whose entries are being removed.
    removals: Connected<LedgerId>,
}

impl Writers {
    pub(crate) fn new(catalog: Catalog, admission: Admission) -> Self {
        Self { catalog: Some(catalog), admission: Arc::new(admission.into()), ..Self::default() }
    }

    /// Admits a writer, or refuses it as fenced. If the disks may lack a fence or a tombstone, the ledger's state in the
    /// metastore decides.
    pub(crate) async fn admit(
        &self,
        ledger: LedgerId,
        history: Option<&HistoryCheck>,
    ) -> Result<Admitted, Refusal> {
        self.admission.lock().on_session_begun(ledger);
        let admitted = Admitted { ledger, admission: Arc::clone(&self.admission) };
        if self.admission.lock().decide(ledger) == Decision::Accept {
            return Ok(admitted);
        }
        // Without a catalog, nothing can show that the ledger is still open.
        let Some(catalog) = &self.catalog else { return Err(Refusal::Fenced) };

        let cannot_check = |why: &dyn ToString| {
            let why = why.to_string();
            Refusal::Unknown(format!("cannot check whether ledger {ledger} is still open: {why}"))
        };
        let state = match timeout(READ_TIMEOUT, catalog.existing_ledger(ledger)).await {
            Ok(Ok(metadata)) => metadata.map(|metadata| metadata.value.state),
            Ok(Err(error)) => return Err(cannot_check(&error)),
            Err(_) => return Err(cannot_check(&"the metastore timed out")),
        };
        let needs_history = self.admission.lock().needs_history(ledger);
        if needs_history && let Some(history) = history {
            let history = history.verify_in_time().await.map_err(|why| cannot_check(&why))?;
            // A restore passes that check even if the state was read before it. It leaves no earlier ledger open.
            if ledger.get() < history.point().first_ledger {
                return Err(Refusal::Fenced);
            }
        }

        // `on_state` accepts the writer only if the ledger exists and is open.
        let is_open = self.admission.lock().on_state(ledger, state);
        if is_open { Ok(admitted) } else { Err(Refusal::Fenced) }
    }

    /// Returns whether the tombstone of a ledger may be forgotten. If so, its writer is refused without it.
    pub(crate) fn forget(&self, ledger: LedgerId) -> bool {
        self.admission.lock().forget(ledger)
    }

    /// Admits no further writer of a ledger below this id without asking the metastore, unless it has a session. Returns
    /// the ledgers of the writers that have one.
    pub(crate) fn on_missed_deletions(&self, first_new: LedgerId) -> BTreeSet<LedgerId> {
        self.admission.lock().on_missed_deletions(first_new)
    }

    /// Refuses new sessions of repairs and recoveries for a ledger, until the result is dropped. A recovery writes
    /// entries back without an intent, and the removal would delete them after they were acknowledged.
    pub(crate) fn refuse_repairs(&self, ledger: LedgerId) -> impl Send + Sync + use<> {
        self.removals.insert(ledger)
    }

    /// Refuses a repair or a recovery while the entries of its ledger are being removed.
    pub(super) fn admit_repair(&self, ledger: LedgerId) -> Result<(), Refusal> {
        match self.removals.last_in(ledger..=ledger) {
            Some(_) => Err(Refusal::Unknown(
                "an earlier replica of the ledger is being removed".to_owned(),
            )),
            None => Ok(()),
        }
    }

    /// Notes the add session of a writer that was admitted.
    pub(crate) fn connect(&self, admitted: Admitted, resumes_at: EntryId) -> Session {
        let ledger = admitted.ledger;
        let _connection = self.sessions.insert((ledger, resumes_at));
        self.watches.lock().on_change(ledger);
        let _report = ReportEnd { ledger, watches: Arc::clone(&self.watches) };
        Session { _connection, _report, _admitted: admitted }
    }

    /// Watches a ledger if its writer is connected and sends all entries from `end` on. Returns whether it is.
    pub(crate) fn watch(&self, ledger: LedgerId, end: EntryId) -> bool {
        let mut watches = self.watches.lock();
        let sends_all = self.resumes_at(ledger).is_some_and(|entry| entry <= end);
        if sends_all {
            watches.watched.insert(ledger);
        }
        sends_all
    }

    /// Returns the watched ledgers whose writer has connected or left since. They are no longer watched.
    pub(crate) fn take_changed(&self) -> Vec<LedgerId> {
        mem::take(&mut self.watches.lock().changed)
    }

    /// Returns the ledgers whose writers are connected.
    pub(crate) fn connected_ledgers(&self) -> BTreeSet<LedgerId> {
        self.sessions.all().into_iter().map(|(ledger, _)| ledger).collect()
    }

    pub(crate) fn is_connected(&self, ledger: LedgerId) -> bool {
        self.resumes_at(ledger).is_some()
    }

    /// Returns the entry from which the writer sends this bookie all entries of its place. Returns none if the
    /// writer is not connected.
    pub(crate) fn resumes_at(&self, ledger: LedgerId) -> Option<EntryId> {
        let (_, latest) =
            self.sessions.last_in((ledger, EntryId::FIRST)..=(ledger, EntryId::MAX))?;
        Some(latest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_refused_only_during_an_erasure() {
        let writers = Writers::default();
        let [erased, other] = [1, 2].map(|id| LedgerId::new(id).unwrap());
        let erasure = writers.refuse_repairs(erased);
        assert!(writers.admit_repair(erased).is_err() && writers.admit_repair(other).is_ok());
        drop(erasure);
        assert!(writers.admit_repair(erased).is_ok());
    }
}
