//! Chooses bookies for the places of those that have failed, or that are silent and hold up the appends.
//!
//! An ensemble change discards the old bookie until the metastore has decided it. So a replacement begins only right
//! after the metastore has committed an empty transaction. Until then, the old bookie can return to its place.
//!
//! After an outage of the client's own link, the metastore may respond a moment before the old bookies do. So the
//! replacement also waits until each of them has responded, or has turned out to be silent while others respond.

use std::collections::BTreeMap;
use std::mem;

use futures::future::join_all;
use inkfast_catalog::METASTORE_BACKOFF;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::{BookieId, LedgerMetadata, Places, Refusal};

use super::WriterDriver;
use crate::Error;
use crate::bookies::{Bookies, FailureCause, silent};
use crate::placement::{self, Purpose, Rule, Vacancies};
use crate::warnings::{Cause, warn_once};

/// What the next choice of bookies depends on, besides the protocol's writer and the registry.
#[derive(Default)]
pub(super) struct Replacements {
    /// The process of each bookie that has refused the ledger permanently.
    refused_by: BTreeMap<BookieId, String>,
    /// Whether to choose bookies for the vacant places again, because the candidates may have changed.
    must_choose: bool,
    /// The places that were [blocking](WriterDriver::blocking_places) when the timers last ran.
    blocking: Places,
}

impl Replacements {
    /// Notes that a process of a bookie refuses the ledger permanently. The bookie can be chosen again after its restart.
    pub(super) fn on_permanent_refusal(&mut self, bookie: BookieId, process: String) {
        self.refused_by.insert(bookie, process);
    }

    /// Forgets the refusals of the previous ledger.
    pub(super) fn on_successor(&mut self) {
        self.refused_by.clear();
    }
}

impl WriterDriver {
    /// Defers the choice of bookies to the timers' task. When a bookie fails, thousands of ledgers need a replacement
    /// at the same moment, and the stream's task has to notify all of them first.
    pub(super) fn choose_soon(&mut self) {
        self.replacements.must_choose = true;
        self.timers.wake();
    }

    /// Makes the choice that was deferred, or that a change of the registry may allow.
    pub(super) fn choose_if_due(&mut self, registry_changed: bool) {
        let blocking = self.blocking_places();
        let has_other_blocking =
            mem::replace(&mut self.replacements.blocking, blocking) != blocking;
        let must_choose = mem::take(&mut self.replacements.must_choose);
        if !(must_choose || has_other_blocking || registry_changed) {
            return;
        }

        let mut chosen = self.choose_bookies(blocking);
        let ensemble = &self.writer.metadata().last_fragment().ensemble;
        let spare_count =
            chosen.extract_if(.., |place, bookie| ensemble[*place] != *bookie).count();
        // The bookies that remain return to their own places, which needs no metastore.
        if !chosen.is_empty() {
            self.writer.on_chosen(&chosen);
        }
        if spare_count == 0 {
            return;
        }
        if blocking == Places::default() && self.may_skip_check() {
            self.change_ensemble();
        } else {
            self.prepare_change();
        }
    }

    /// Returns whether the appends continue without the vacant places, whose bookies are read-only. These bookies could
    /// not catch up with the entries that are confirmed during a check of the metastore.
    fn may_skip_check(&self) -> bool {
        let writer = &self.writer;
        let is_idle = writer.may_change() && !writer.is_preparing_change();
        is_idle && writer.is_writable() && writer.are_vacancies_read_only()
    }

    /// Waits in the background until the metastore commits, and then begins any ensemble change that is due.
    pub(super) fn prepare_change(&mut self) {
        if !self.writer.may_change() || self.writer.is_preparing_change() {
            return;
        }
        self.writer.prepare_change();

        let driver = self.this.clone();
        let connections = self.bookies.connections().clone();
        self.bookies.connections().runtime().spawn(async move {
            let mut backoff = METASTORE_BACKOFF;
            let vacant_bookies = loop {
                let outcome = connections.catalog().check_commits().await;
                let Some(driver) = driver.upgrade() else { return };
                match outcome {
                    Err(error)
                        if error.is_metastore_unavailable()
                            && driver.lock().writer.may_change() =>
                    {
                        driver.lock().warn_of_waiting_change(&error.into());
                    }
                    // The change itself reports any other error.
                    _ => break driver.lock().vacant_bookies(),
                }
                drop(driver);
                backoff.wait().await;
            };

            let registry = connections.registry();
            let judged = join_all(vacant_bookies.into_iter().map(|it| registry.until_judged(it)));
            connections.clock().timeout(connections.deadlines().add, judged).await;
            if let Some(driver) = driver.upgrade() {
                driver.lock().change_ensemble();
            }
        });
    }

    fn vacant_bookies(&self) -> Vec<BookieId> {
        let ensemble = &self.writer.metadata().last_fragment().ensemble;
        self.writer.vacant_places().iter().map(|place| ensemble[place]).collect()
    }

    fn warn_of_waiting_change(&self, error: &Error) {
        let LedgerMetadata { log, ledger, .. } = self.writer.metadata();
        warn_once!(
            self.bookies.connections(), Cause::Error(error.code()),
            log, %ledger, %error, "cannot replace a bookie without the metastore, retrying"
        );
    }

    /// Begins the ensemble change that is due now, if there still is one.
    fn change_ensemble(&mut self) {
        let blocking = self.blocking_places();
        let chosen = self.choose_bookies(blocking);
        for place in blocking.iter().filter(|place| chosen.contains_key(place)) {
            let bookie = self.writer.metadata().last_fragment().ensemble[place];
            self.bookies.connections().on_failure(bookie, &silent(), FailureCause::Lost);
            self.count_failure(bookie, &silent());
        }

        let moves = self.take_moves();
        self.on_event(|writer| writer.replace(if chosen.is_empty() { &moves } else { &chosen }));
    }

    /// Returns the places whose bookies are silent, if entries wait that cannot be confirmed without them.
    fn blocking_places(&self) -> Places {
        if self.appends.are_confirmed() || !self.may_change_voluntarily() {
            return Places::default();
        }
        let metadata = self.writer.metadata();
        let registry = self.bookies.connections().registry();
        let silent = registry.silent_places(&metadata.last_fragment().ensemble);
        let vacant = self.writer.vacant_places();
        if metadata.replication.is_writable_on(silent.union(vacant).complement()) {
            return Places::default();
        }
        silent.iter().filter(|place| !vacant.contains(*place)).collect()
    }

    /// Chooses bookies for the vacant places and for the `blocking` ones, as far as there are any.
    fn choose_bookies(&mut self, blocking: Places) -> BTreeMap<usize, BookieId> {
        if !self.writer.is_choosing() && blocking == Places::default() {
            return BTreeMap::new();
        }
        self.review_placement_later();

        // A bookie that has refused this ledger may accept it after a restart.
        self.readmit_restarted();
        let registry = self.bookies.connections().registry();
        let metadata = self.writer.metadata();
        let ensemble = &metadata.last_fragment().ensemble;
        let mut candidates = registry.candidates(ensemble);

        // Avoid a bookie that was recently too slow, as long as the other bookies still form an ack quorum.
        let has_ack_quorum = self.writer.is_writable();
        let excluded = self.writer.excluded_bookies();
        candidates.retain(|candidate| {
            let is_avoided = has_ack_quorum && candidate.is_resting;
            !is_avoided && !excluded.contains(&candidate.bookie)
        });

        let mut places = self.writer.vacant_places().union(blocking);
        let mut chosen = BTreeMap::new();
        // Prefer the place's own bookie if it is available again: that changes neither the metadata nor the racks.
        for place in self.writer.vacant_places().iter() {
            let bookie = ensemble[place];
            if candidates.iter().any(|candidate| candidate.bookie == bookie) {
                chosen.insert(place, bookie);
                places.remove(place);
            }
        }

        // The remaining places need other bookies.
        let vacancies = Vacancies { ensemble, sites: &registry.sites(ensemble), places };
        chosen.extend(placement::replacements(
            &candidates,
            Rule::of(metadata),
            &vacancies,
            Purpose::Write,
        ));
        tracing::debug!(ledger = %self.ledger(), ?chosen, "replacement bookies chosen");
        chosen
    }

    /// Lets the writer choose bookies again that have refused its ledger, and have restarted since. They may have
    /// a new disk, or a new release.
    fn readmit_restarted(&mut self) {
        let registry = self.bookies.connections().registry();
        let has_restarted = |bookie: &BookieId, process: &mut String| {
            registry.registration(*bookie).is_some_and(|found| found.process != *process)
        };
        for (bookie, _) in self.replacements.refused_by.extract_if(.., has_restarted) {
            self.writer.readmit(bookie);
        }
    }
}

/// Returns the places without which a new ledger begins, and why. `unwritable` are its bookies that were down or
/// read-only when it was prepared: some may be back.
pub(super) fn failed_places(
    bookies: &Bookies,
    metadata: &LedgerMetadata,
    unwritable: &[UnwritableBookie],
) -> BTreeMap<usize, Refusal> {
    let registry = bookies.connections().registry();
    let mut failed = BTreeMap::new();
    for (place, &bookie) in metadata.last_fragment().ensemble.iter().enumerate() {
        let was_unwritable = unwritable.iter().any(|member| member.bookie == bookie);
        if !was_unwritable {
            continue;
        }

        // The registry has the bookie's current state. If the bookie is writable again, its place has not failed.
        let Some(registration) = registry.registration(bookie) else {
            failed.insert(place, Refusal::Unknown("the bookie is down".to_owned()));
            continue;
        };
        if let Some(reason) = registration.read_only {
            failed.insert(place, Refusal::ReadOnly(reason));
        }
    }
    failed
}
