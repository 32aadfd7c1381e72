//! The ledgers that name this bookie, and the *exceptions* among them, which are all that a check of the cluster's
//! health has to read.
//!
//! A replica is an exception unless it is [final](super::replica_checks) and well placed. The inventory begins with a
//! [listing](super::replica_listing), and follows the metastore's changes from before that. It passes the changes on to
//! the replica checks, but never waits for those, so a bookie that is busy with a long fetch can still report.
//!
//! A report claims that all other replicas are complete. So there is none while a listing runs, or while the watch is
//! behind the metastore. The client then reads all ledgers of the bookie.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use inkfast_catalog::history::HistoryPoint;
use inkfast_catalog::incomplete::LedgerWatch;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_control::roster::RosterWatch;
use inkfast_control::topology::Topology;
use inkfast_protocol::messages::Exceptions;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, LedgerState};
use inkfast_wire::Backoff;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use layouts::Layouts;

mod layouts;

/// How long a report waits for the watch to reach the metastore's revision.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most ledgers in a report. With more, it would not save the client much.
const EXCEPTIONS_MAX: usize = 250_000;
/// The backoff after a failed watch.
const WATCH_BACKOFF: Backoff = Backoff::from_millis(200, 5000);

/// The ledgers of a bookie. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct Inventory(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    has_changes: Notify,
    needs_listing: Notify,
    /// Makes the watch note the revision that it has reached without a change of a ledger.
    needs_progress: Notify,
}

#[derive(Default)]
struct State {
    watch: WatchNumber,
    /// The inventory has all changes up to this revision.
    followed_revision: u64,
    /// The state at which the listing for the current watch began, once that listing has ended.
    listed_at: Option<HistoryPoint>,
    /// The ledgers that have changed before the end of that listing, which may have read an older version of them.
    overtaken: BTreeSet<LedgerId>,
    layouts: Layouts,
    /// The replicas that the checks have not found final since their last change.
    pending: BTreeSet<LedgerId>,
    changes: Changes,
}

/// Counts the watches. Changes may have been missed between two, so each needs a listing of its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WatchNumber(u64);

/// What the replica checks have not taken in yet.
#[derive(Default)]
pub(super) struct Changes {
    /// Whether changes may have been missed, so that another listing follows.
    pub(super) has_gap: bool,
    pub(super) ledgers: BTreeMap<LedgerId, Change>,
}

/// What a ledger has become.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    /// The ledger is open, has one fragment, and was not pending before.
    New,
    NotClosed,
    Closed,
    /// The ledger was deleted, or no longer names this bookie.
    Left,
}

impl Inventory {
    /// Follows the ledgers and the roster for as long as the bookie runs.
    pub(super) async fn follow(&self, catalog: &Catalog, bookie: BookieId, roster: RosterWatch) {
        tokio::join!(self.follow_ledgers(catalog, bookie), self.follow_roster(roster));
    }

    async fn follow_roster(&self, mut roster: RosterWatch) {
        loop {
            let topology = Topology::expected(&*roster.next().await);
            self.0.state.lock().layouts.set_topology(topology);
        }
    }

    async fn follow_ledgers(&self, catalog: &Catalog, bookie: BookieId) {
        let mut backoff = WATCH_BACKOFF;
        loop {
            match catalog.watch_ledgers().await {
                Ok(watch) => {
                    backoff.reset();
                    let Err(error) = self.follow_watch(watch, bookie).await;
                    tracing::debug!(%error, "watch of the ledgers failed, listing them again");
                }
                Err(error) if error.is_metastore_unavailable() => {
                    tracing::debug!(%error, "ledgers not watched, retrying");
                }
                Err(error) => tracing::warn!(%error, "ledgers not watched, retrying"),
            }
            backoff.wait().await;
        }
    }

    /// Requests a listing, and takes in the changes of a new watch until that fails.
    async fn follow_watch(
        &self,
        mut watch: LedgerWatch,
        bookie: BookieId,
    ) -> Result<Infallible, CatalogError> {
        self.0.state.lock().begin_watch(watch.seen());
        self.0.has_changes.notify_one();
        self.0.needs_listing.notify_one();
        loop {
            let changes = tokio::select! {
                biased;
                changes = watch.next() => changes?,
                () = self.0.needs_progress.notified() => Vec::new(),
            };

            let mut state = self.0.state.lock();
            for (ledger, metadata) in changes {
                let own = metadata.filter(|metadata| metadata.bookies().contains(&bookie));
                state.on_change(ledger, own.as_ref());
            }
            state.followed_revision = watch.seen();
            if !state.changes.ledgers.is_empty() {
                self.0.has_changes.notify_one();
            }
        }
    }

    /// Waits until a watch needs a listing, and returns that watch.
    pub(super) async fn until_listing_is_needed(&self) -> WatchNumber {
        self.0.needs_listing.notified().await;
        self.0.state.lock().watch
    }

    /// Adds a ledger that the listing for a watch has read.
    pub(super) fn on_listed(&self, watch: WatchNumber, ledger: &LedgerMetadata) {
        self.0.state.lock().on_listed(watch, ledger);
    }

    /// Notes the end of the listing for a watch. All replicas that it has not found final must be pending by now.
    pub(super) fn on_listing_ended(&self, watch: WatchNumber, begun_at: HistoryPoint) {
        self.0.state.lock().on_listing_ended(watch, begun_at);
    }

    /// Waits until there may be changes. This method is cancel safe.
    pub(super) async fn until_changed(&self) {
        self.0.has_changes.notified().await;
    }

    /// Returns the changes since the previous call. Their ledgers stay pending.
    pub(super) fn take_changes(&self) -> Changes {
        mem::take(&mut self.0.state.lock().changes)
    }

    /// Notes that a replica needs a check, although its ledger has not changed.
    pub(super) fn on_pending(&self, ledger: LedgerId) {
        self.0.state.lock().pending.insert(ledger);
    }

    /// Notes that a replica needs no further check, according to the changes that were taken.
    pub(super) fn on_final(&self, ledger: LedgerId) {
        self.0.state.lock().on_final(ledger);
    }

    /// Returns the exceptions at the state `now` or later, or `None` if the bookie cannot tell them.
    pub(crate) async fn exceptions(&self, now: HistoryPoint) -> Option<Exceptions> {
        let deadline = Instant::now() + CATCH_UP_TIMEOUT;
        let mut backoff = Backoff::from_millis(2, 100);
        while self.0.state.lock().is_catching_up(now) && Instant::now() < deadline {
            self.0.needs_progress.notify_one();
            backoff.wait().await;
        }
        self.0.state.lock().exceptions(now)
    }
}

impl State {
    /// Forgets the ledgers, because a new watch begins after a revision. The pending ones stay with the checks.
    fn begin_watch(&mut self, revision: u64) {
        self.watch = WatchNumber(self.watch.0 + 1);
        self.followed_revision = revision;
        self.listed_at = None;
        self.overtaken.clear();
        self.layouts.clear();
        self.changes.has_gap = true;
    }

    /// Takes in a change of any ledger. `own` is its metadata if it exists, and names this bookie.
    fn on_change(&mut self, ledger: LedgerId, own: Option<&LedgerMetadata>) {
        if self.listed_at.is_none() {
            self.overtaken.insert(ledger);
        }
        let Some(metadata) = own else {
            self.layouts.remove(ledger);
            if self.pending.contains(&ledger) {
                self.changes.ledgers.insert(ledger, Change::Left);
            }
            return;
        };

        self.layouts.insert(metadata);
        let was_pending = !self.pending.insert(ledger);
        let change = match metadata.state {
            LedgerState::Open if metadata.fragments.len() == 1 && !was_pending => Change::New,
            LedgerState::Open | LedgerState::InRecovery => Change::NotClosed,
            LedgerState::Closed { .. } => Change::Closed,
        };
        self.changes.ledgers.insert(ledger, change);
    }

    fn on_listed(&mut self, watch: WatchNumber, ledger: &LedgerMetadata) {
        if self.is_listing(watch) && !self.overtaken.contains(&ledger.ledger) {
            self.layouts.insert(ledger);
        }
    }

    fn on_listing_ended(&mut self, watch: WatchNumber, begun_at: HistoryPoint) {
        if self.is_listing(watch) {
            self.listed_at = Some(begun_at);
            self.overtaken.clear();
        }
    }

    /// Returns whether the inventory awaits the listing for a watch. That for an earlier watch may lack changes.
    fn is_listing(&self, watch: WatchNumber) -> bool {
        watch == self.watch && self.listed_at.is_none()
    }

    fn on_final(&mut self, ledger: LedgerId) {
        // Suppose that a check finds the replica complete up to entry 9, while an admin extends the ledger to entry 19.
        // The check has not seen that change, so the replica stays pending.
        if !self.changes.ledgers.contains_key(&ledger) {
            self.pending.remove(&ledger);
        }
    }

    /// Returns whether only the watch keeps the bookie from reporting.
    const fn is_catching_up(&self, now: HistoryPoint) -> bool {
        self.listed_at.is_some() && self.followed_revision < now.revision
    }

    /// Decides whether the bookie can report on the state `now`.
    ///
    /// Suppose that the metastore is at revision 20, and the watch at 17. Revision 19 may have created a ledger whose
    /// entries two other bookies have confirmed. A report without that ledger would call it complete here.
    fn exceptions(&self, now: HistoryPoint) -> Option<Exceptions> {
        let listed_at = self.listed_at?;
        // A restore raises the first ledger id, and invalidates all evidence without changing a ledger.
        if listed_at.first_ledger != now.first_ledger || self.followed_revision < now.revision {
            return None;
        }

        let misplaced = self.layouts.misplaced();
        if self.pending.len() + misplaced.len() > EXCEPTIONS_MAX {
            return None;
        }
        Some(Exceptions {
            ledgers: self.pending.union(misplaced).map(|ledger| ledger.get()).collect(),
            ledger_count: self.layouts.count() as u64,
            topology_digest: self.layouts.topology_digest(),
        })
    }
}

#[cfg(test)]
mod tests {
    use inkfast_protocol::{Replication, WriterId};
    use uuid::Uuid;

    use super::*;

    fn at(revision: u64) -> HistoryPoint {
        HistoryPoint { revision, ..HistoryPoint::default() }
    }

    fn ledger(id: u64) -> LedgerMetadata {
        let id = LedgerId::new(id).unwrap();
        let replication = Replication::new(1, 1, 1).unwrap();
        LedgerMetadata::new(id, WriterId(Uuid::nil()), replication, vec![BookieId(Uuid::nil())])
    }

    /// Returns the state of a bookie without ledgers, which has followed the metastore up to revision 10.
    fn listed() -> State {
        let mut state = State::default();
        state.begin_watch(10);
        state.on_listing_ended(state.watch, at(10));
        state
    }

    #[test]
    fn there_is_no_report_on_a_state_that_the_watch_has_not_reached() {
        let state = listed();
        assert!(state.exceptions(at(10)).is_some());
        assert_eq!(state.exceptions(at(11)), None);
        assert_eq!(state.exceptions(HistoryPoint { first_ledger: 5, ..at(10) }), None);
    }

    #[test]
    fn each_watch_needs_a_listing_of_its_own() {
        let mut state = listed();
        let earlier = state.watch;
        state.begin_watch(20);
        state.on_listed(earlier, &ledger(1));
        state.on_listing_ended(earlier, at(20));
        assert_eq!(state.exceptions(at(20)), None);

        state.on_listed(state.watch, &ledger(2));
        state.on_listing_ended(state.watch, at(20));
        assert_eq!(state.exceptions(at(20)).unwrap().ledger_count, 1);
    }

    #[test]
    fn a_listing_does_not_bring_back_a_deleted_ledger() {
        let mut state = State::default();
        state.begin_watch(10);
        state.on_change(ledger(1).ledger, None);
        state.on_listed(state.watch, &ledger(1));
        state.on_listing_ended(state.watch, at(10));
        assert_eq!(state.exceptions(at(10)).unwrap().ledger_count, 0);
    }

    #[test]
    fn a_check_does_not_cover_a_change_that_arrives_during_it() {
        let mut state = listed();
        let changed = ledger(1);
        state.on_change(changed.ledger, Some(&changed));
        state.on_final(changed.ledger);
        assert_eq!(state.exceptions(at(10)).unwrap().ledgers, [1]);

        state.changes = Changes::default();
        state.on_final(changed.ledger);
        assert_eq!(state.exceptions(at(10)).unwrap().ledgers, [0; 0]);
    }
}
