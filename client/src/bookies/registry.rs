//! The running bookies according to the metastore, and which of them have recently failed for this client.
//!
//! The registry watches the registrations. While the metastore is unavailable, lookups and replacements use the
//! last known registrations.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use inkfast_catalog::subscription::Update;
use inkfast_catalog::{Catalog, Registration};
use inkfast_protocol::{BookieId, Places};
use inkfast_wire::sync::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::placement::{Candidate, Site};
use avoidance::{Avoidance, PROBATION, REST};

mod avoidance;

/// How long a bookie that has failed is chosen only if no other is left.
const FAILED_LATELY: Duration = Duration::from_secs(60);

/// How long a caller waits for the first read of the registrations.
const LOAD_TIMEOUT: Duration = Duration::from_secs(2);

/// Clones are the same registry. It watches the metastore until the last one is dropped.
#[derive(Clone)]
pub struct Registry(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    /// Notifies writers that there may be other candidates.
    changes: watch::Sender<()>,
    /// The rack of this client.
    rack: OnceLock<String>,
}

#[derive(Default)]
struct State {
    running: BTreeMap<BookieId, Registration>,
    /// Those whose address another bookie has taken over. They have lost their directories, and their
    /// registrations have not ended yet.
    replaced: BTreeSet<BookieId>,
    /// The latest addresses of all bookies that have run since this process began. They are few: a bookie
    /// gets another id only with new directories.
    addresses: BTreeMap<BookieId, Vec<String>>,
    /// The latest sites of these bookies, and of those that were down when an ensemble was chosen.
    sites: BTreeMap<BookieId, Site>,
    failures: BTreeMap<BookieId, Failure>,
    probations: BTreeMap<BookieId, Avoidance>,
    /// The bookies that acknowledge no packets while others respond, each with the number of its [`SilenceMark`]s.
    silent: BTreeMap<BookieId, usize>,
    is_loaded: bool,
}

/// A bookie is silent for as long as this exists.
pub(super) struct SilenceMark {
    registry: Registry,
    bookie: BookieId,
}

struct Failure {
    /// When the bookie last responded after a failure of its own. While it rests, the end of its rest.
    ended_at: Option<Instant>,
    /// Whether it has not responded to a probe since its last failure.
    is_unresponsive: bool,
    /// Whether that failure is known not to be one of the client's link: the bookie was reachable, or
    /// [silent](Registry::mark_silent).
    is_own: bool,
    rest: Avoidance,
}

impl Registry {
    /// Begins to watch the registrations.
    pub(super) fn start(catalog: Catalog) -> Self {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            changes: watch::Sender::new(()),
            rack: OnceLock::new(),
        });
        tokio::spawn(run(Arc::downgrade(&shared), catalog));
        Self(shared)
    }

    /// Returns the registration of a bookie; none if it is not known to run.
    pub fn registration(&self, bookie: BookieId) -> Option<Registration> {
        self.0.state.lock().running.get(&bookie).cloned()
    }

    /// Returns a bookie's first address for a log message; none if it is not known to run.
    pub(crate) fn address(&self, bookie: BookieId) -> Option<String> {
        self.0.state.lock().running.get(&bookie)?.addresses.first().cloned()
    }

    /// Returns those of some bookies that are known to be down or unresponsive.
    pub(crate) fn down(&self, bookies: &[BookieId]) -> Vec<BookieId> {
        let state = self.0.state.lock();
        // Nothing is known until the registrations have been read.
        let is_known = !state.running.is_empty();
        let down = bookies.iter().filter(|bookie| is_known && !state.is_responsive(**bookie));
        down.copied().collect()
    }

    /// Waits until the registrations have been read, for a short time.
    pub(crate) async fn until_loaded(&self) {
        let mut changes = self.changes();
        let loaded =
            async { while !self.0.state.lock().is_loaded && changes.changed().await.is_ok() {} };
        let _ = timeout(LOAD_TIMEOUT, loaded).await;
    }

    /// Returns the last known site of each of some bookies.
    pub(crate) fn sites(&self, bookies: &[BookieId]) -> Vec<Option<Site>> {
        let state = self.0.state.lock();
        bookies.iter().map(|bookie| state.sites.get(bookie).cloned()).collect()
    }

    /// Remembers the site of a bookie in a new ensemble. Its writer needs it even if the bookie is down.
    pub(crate) fn note_site(&self, bookie: BookieId, site: &Site) {
        self.0.state.lock().sites.entry(bookie).or_insert_with(|| site.clone());
    }

    /// Sets the rack of this client, once.
    pub(crate) fn set_rack(&self, rack: String) {
        let _ = self.0.rack.set(rack);
    }

    pub(crate) fn rack(&self) -> Option<&str> {
        self.0.rack.get().map(String::as_str)
    }

    /// Returns whether a bookie is registered, and not known to be unresponsive or silent.
    pub(crate) fn is_responsive(&self, bookie: BookieId) -> bool {
        self.0.state.lock().is_responsive(bookie)
    }

    /// Returns all bookies that [are responsive](Self::is_responsive).
    pub(super) fn responsive(&self) -> Vec<BookieId> {
        let state = self.0.state.lock();
        state.running.keys().copied().filter(|bookie| state.is_responsive(*bookie)).collect()
    }

    /// Notes that a bookie acknowledges no packets while others respond, and notifies the writers.
    pub(super) fn mark_silent(&self, bookie: BookieId) -> SilenceMark {
        self.0.update(|state| {
            *state.silent.entry(bookie).or_default() += 1;
            state.failures.entry(bookie).and_modify(|it| it.is_own |= it.is_unresponsive);
        });
        SilenceMark { registry: self.clone(), bookie }
    }

    /// Returns whether a bookie acknowledges no packets while others respond.
    pub(super) fn is_silent(&self, bookie: BookieId) -> bool {
        self.0.state.lock().silent.contains_key(&bookie)
    }

    /// Waits until a bookie acknowledges no packets while others respond.
    pub async fn until_silent(&self, bookie: BookieId) {
        let mut changes = self.changes();
        // The channel cannot close, because `self` has its sender.
        while !self.is_silent(bookie) && changes.changed().await.is_ok() {}
    }

    /// Waits while a registered bookie is unresponsive, and the cause may be the client's own link.
    pub(crate) async fn until_judged(&self, bookie: BookieId) {
        let mut changes = self.changes();
        while self.0.state.lock().is_in_doubt(bookie) && changes.changed().await.is_ok() {}
    }

    /// Returns the places of an ensemble whose bookies are [silent](Self::mark_silent).
    pub(crate) fn silent_places(&self, ensemble: &[BookieId]) -> Places {
        let state = self.0.state.lock();
        (0..ensemble.len()).filter(|place| state.silent.contains_key(&ensemble[*place])).collect()
    }

    /// Returns whether a bookie is in this client's rack; none if the client has no rack.
    pub(crate) fn is_near(&self, bookie: BookieId) -> Option<bool> {
        let rack = self.rack()?;
        let state = self.0.state.lock();
        Some(state.sites.get(&bookie).is_some_and(|site| site.rack.as_deref() == Some(rack)))
    }

    /// Returns those of some bookies that are in this client's rack, and are not known to be down.
    pub(crate) fn near(&self, bookies: &[BookieId]) -> Vec<BookieId> {
        if self.rack().is_none() {
            return Vec::new();
        }
        let near = bookies.iter().copied().filter(|bookie| self.is_near(*bookie) == Some(true));
        near.filter(|bookie| self.0.state.lock().is_responsive(*bookie)).collect()
    }

    /// Returns the bookies that are running, responsive and writable, for places in an ensemble.
    ///
    /// A bookie that has started with new directories may only have the place of its predecessor.
    /// Otherwise two replicas of an entry would depend on the same machine.
    pub(crate) fn candidates(&self, ensemble: &[BookieId]) -> Vec<Candidate> {
        let state = self.0.state.lock();
        let mut candidates = Vec::new();
        for (&bookie, registration) in &state.running {
            // A bookie counts as replaced once another bookie has registered its addresses.
            if !state.is_responsive(bookie) || state.replaced.contains(&bookie) {
                continue;
            }

            // `None` means that the bookie is read-only.
            let Some(candidate) = state.candidate(bookie, registration) else { continue };
            // New directories give a bookie a new id, so its predecessor is the member that had the same addresses.
            let predecessor = ensemble.iter().copied().find(|member| {
                *member != bookie && state.addresses.get(member) == Some(&registration.addresses)
            });
            candidates.push(Candidate { predecessor, ..candidate });
        }
        candidates
    }

    /// Returns the [candidates](Self::candidates) that have neither failed lately nor are on probation.
    pub(crate) fn stable_candidates(&self, ensemble: &[BookieId]) -> Vec<Candidate> {
        let mut candidates = self.candidates(ensemble);
        let state = self.0.state.lock();
        candidates.retain(|candidate| {
            !candidate.failed_lately
                && state.probations.get(&candidate.bookie).is_none_or(Avoidance::is_over)
        });
        candidates
    }

    /// Returns the bookies that are running and writable, for a new ensemble. It includes those that have failed lately.
    pub(crate) fn writable(&self) -> Vec<Candidate> {
        let state = self.0.state.lock();
        let current = state.running.iter().filter(|(bookie, _)| !state.replaced.contains(bookie));
        current
            .filter_map(|(bookie, registration)| state.candidate(*bookie, registration))
            .collect()
    }

    /// Returns the bookies that are writable, among registrations that were just read from the
    /// metastore.
    pub(crate) fn candidates_of<'a>(
        &self,
        found: impl IntoIterator<Item = (BookieId, &'a Registration)>,
    ) -> Vec<Candidate> {
        let state = self.0.state.lock();
        found.into_iter().filter_map(|(bookie, found)| state.candidate(bookie, found)).collect()
    }

    /// Notes that a bookie has failed: because it cannot be reached, or because it is too slow.
    /// Returns whether the caller is to probe it, and to call [`on_response`](Self::on_response) when
    /// it answers.
    pub(super) fn on_failure(&self, bookie: BookieId, is_unreachable: bool) -> bool {
        let mut state = self.0.state.lock();
        let is_own = !is_unreachable || state.silent.contains_key(&bookie);
        state.failures.retain(|_, failure| failure.is_recent());
        let failure = state.failures.entry(bookie).or_insert_with(|| Failure {
            ended_at: None,
            is_unresponsive: false,
            is_own: false,
            rest: Avoidance::new(REST),
        });
        failure.is_own |= is_own;

        // An unresponsive bookie is already being probed.
        if failure.is_unresponsive {
            return false;
        }
        failure.is_unresponsive = true;
        if !is_unreachable {
            failure.rest.repeat();
        }
        true
    }

    /// Notes that a bookie responds again, or is no longer running. Returns the time at which its rest ends. The
    /// writers are notified now, and the caller is to [`notify`](Self::notify) them again at that time.
    ///
    /// A rest is the time for which writers avoid a bookie that was too slow. The failure counts as recent for
    /// `FAILED_LATELY` from now or from the end of the rest, whichever is later. One that may have been an outage of the
    /// client's link leaves no trace.
    pub(super) fn on_response(&self, bookie: BookieId) -> Instant {
        let now = Instant::now();
        let mut state = self.0.state.lock();
        let mut rests_until = now;
        if let Some(failure) = state.failures.get_mut(&bookie) {
            failure.is_unresponsive = false;
            rests_until = failure.rest.until();
            if mem::take(&mut failure.is_own) {
                failure.ended_at = Some(now.max(rests_until));
                if state.running.contains_key(&bookie) {
                    state.begin_probation(bookie);
                }
            }
        }
        drop(state);

        // Writers without an ack quorum do not wait until it has rested.
        self.notify();
        rests_until
    }

    /// Notifies the writers that there may be other candidates.
    pub(super) fn notify(&self) {
        self.0.changes.send_replace(());
    }

    /// Returns a receiver that is notified when there may be other candidates.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }
}

impl Shared {
    fn update(&self, work: impl FnOnce(&mut State)) {
        work(&mut self.state.lock());
        self.changes.send_replace(());
    }
}

impl Drop for SilenceMark {
    fn drop(&mut self) {
        self.registry.0.update(|state| {
            state.silent.entry(self.bookie).and_modify(|marks| *marks -= 1);
            state.silent.retain(|_, marks| *marks > 0);
        });
    }
}

impl State {
    /// Applies changes of registrations in order; `None` means that a registration has ended. A bookie that registers
    /// the addresses of another running bookie marks that one as replaced.
    fn register(&mut self, changes: impl IntoIterator<Item = (BookieId, Option<Registration>)>) {
        for (bookie, registration) in changes {
            // The old registration is removed first, so that a bookie does not count as replacing itself.
            self.replaced.remove(&bookie);
            let previous = self.running.remove(&bookie);
            if let Some(registration) = registration {
                let was_writable = previous.is_some_and(|previous| {
                    previous.process == registration.process && previous.read_only.is_none()
                });
                if self.is_loaded && !was_writable && registration.read_only.is_none() {
                    self.begin_probation(bookie);
                }

                let others = self.running.iter();
                let at_same_addresses =
                    others.filter(|(_, other)| other.addresses == registration.addresses);
                self.replaced.extend(at_same_addresses.map(|(other, _)| *other));

                self.addresses.insert(bookie, registration.addresses.clone());
                self.sites.insert(bookie, Site::of(&registration));
                self.running.insert(bookie, registration);
            }
        }
    }

    fn begin_probation(&mut self, bookie: BookieId) {
        self.probations.entry(bookie).or_insert_with(|| Avoidance::new(PROBATION)).renew();
    }

    fn is_responsive(&self, bookie: BookieId) -> bool {
        let is_unresponsive = self.failures.get(&bookie).is_some_and(|it| it.is_unresponsive);
        self.running.contains_key(&bookie) && !is_unresponsive && !self.silent.contains_key(&bookie)
    }

    fn is_in_doubt(&self, bookie: BookieId) -> bool {
        let failure = self.failures.get(&bookie);
        self.running.contains_key(&bookie)
            && failure.is_some_and(|failure| failure.is_unresponsive && !failure.is_own)
    }

    /// Describes a bookie for placement; none if it is read-only.
    fn candidate(&self, bookie: BookieId, registration: &Registration) -> Option<Candidate> {
        if registration.read_only.is_some() {
            return None;
        }
        let failure = self.failures.get(&bookie);
        Some(Candidate {
            failed_lately: failure.is_some_and(Failure::is_recent)
                || self.silent.contains_key(&bookie),
            is_resting: failure.is_some_and(|failure| !failure.rest.is_over()),
            ..Candidate::new(bookie, Site::of(registration), registration.free_bytes)
        })
    }
}

impl Failure {
    fn is_recent(&self) -> bool {
        self.is_unresponsive || self.ended_at.is_some_and(|at| at.elapsed() < FAILED_LATELY)
    }
}

/// Follows the registrations until the registry is dropped.
async fn run(registry: Weak<Shared>, catalog: Catalog) {
    // The registry is not held while waiting: its last user ends this task.
    let Some(mut notifications) = registry.upgrade().map(|shared| shared.changes.subscribe())
    else {
        return;
    };
    let mut registrations = catalog.subscribe_to_registrations();
    loop {
        let update = tokio::select! {
            update = registrations.next() => update,
            () = dropped(&mut notifications) => return,
        };

        let Some(shared) = registry.upgrade() else { return };
        match update {
            // A snapshot lists all running bookies, so it replaces the earlier list.
            Ok(Update::Snapshot(running)) => shared.update(|state| {
                let listed: BTreeSet<_> = running.iter().map(|(bookie, _)| *bookie).collect();
                state.running.retain(|bookie, _| listed.contains(bookie));
                state.replaced.clear();
                state.register(
                    running.into_iter().map(|(bookie, registration)| (bookie, Some(registration))),
                );
                state.is_loaded = true;
            }),
            Ok(Update::Changes(changes)) => shared.update(|state| state.register(changes)),
            Err(error) => tracing::debug!(%error, "failed to read bookie registrations, retrying"),
        }
    }
}

/// Waits until the registry is dropped, and with it the sender.
pub(super) async fn dropped(changes: &mut watch::Receiver<()>) {
    while changes.changed().await.is_ok() {}
}

#[cfg(test)]
mod tests {
    use inkfast_metastore::MemoryMetastore;
    use tokio::time::advance;
    use uuid::Uuid;

    use super::*;

    const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));

    #[tokio::test(start_paused = true)]
    async fn a_slow_bookie_rests_for_longer_each_time() {
        let registry = Registry::start(Catalog::new(Arc::new(MemoryMetastore::new())));
        let is_resting =
            || registry.candidates_of([(BOOKIE, &Registration::default())])[0].is_resting;
        for expected_s in [5, 10, 20, 40, 60, 60] {
            assert!(registry.on_failure(BOOKIE, false));
            let rest = registry.on_response(BOOKIE) - Instant::now();
            assert_eq!(rest, Duration::from_secs(expected_s));
            advance(rest - Duration::from_millis(1)).await;
            assert!(is_resting());
            advance(Duration::from_millis(1)).await;
            assert!(!is_resting());
        }
        advance(FAILED_LATELY).await;
        assert!(registry.on_failure(BOOKIE, false));
        let rest = registry.on_response(BOOKIE) - Instant::now();
        assert_eq!(rest, Duration::from_secs(5), "its earlier failures still count");
    }

    #[tokio::test(start_paused = true)]
    async fn a_bookie_that_keeps_restarting_stays_on_probation() {
        let registry = Registry::start(Catalog::new(Arc::new(MemoryMetastore::new())));
        registry.until_loaded().await;
        let mut processes = 0..;
        // Returns whether the bookie is stable some seconds after a restart.
        let mut restart = async |seconds| {
            let process = format!("{:?}", processes.next());
            let registration = Registration { process, ..Registration::default() };
            registry.on_failure(BOOKIE, true);
            drop(registry.mark_silent(BOOKIE));
            registry.0.update(|state| state.register([(BOOKIE, Some(registration))]));
            registry.on_response(BOOKIE);
            advance(Duration::from_secs(seconds)).await;
            !registry.stable_candidates(&[]).is_empty()
        };
        assert!(restart(110).await);
        for _ in 0..100 {
            assert!(!restart(110).await);
        }
        assert!(restart(2 * 3600).await);
        assert!(restart(60).await, "a quiet hour is not enough");
    }

    #[tokio::test]
    async fn no_bookie_is_away_until_the_registrations_are_read() {
        let registry = Registry::start(Catalog::new(Arc::new(MemoryMetastore::new())));
        let other = BookieId(Uuid::from_u128(2));
        let bookies = [BOOKIE, other];
        assert_eq!(registry.down(&bookies), []);
        registry.0.update(|state| {
            state.running.insert(other, Registration::default());
        });
        assert_eq!(registry.down(&bookies), [BOOKIE]);
    }

    #[tokio::test]
    async fn one_machine_does_not_get_two_places_of_an_ensemble() {
        let registry = Registry::start(Catalog::new(Arc::new(MemoryMetastore::new())));
        let new = BookieId(Uuid::from_u128(2));
        let found = Registration { addresses: vec!["a:1".to_owned()], ..Registration::default() };
        let register = |bookie, found| registry.0.update(|state| state.register([(bookie, found)]));
        register(new, Some(found.clone()));
        register(BOOKIE, Some(found.clone()));
        // The new bookie replaces the other one, and is updated at times.
        register(new, Some(found));
        let candidates = |ensemble: &[BookieId]| -> Vec<_> {
            let found = registry.candidates(ensemble).into_iter();
            found.map(|candidate| (candidate.bookie, candidate.predecessor)).collect()
        };
        for _ in 0..2 {
            assert_eq!(candidates(&[]), [(new, None)]);
            assert_eq!(candidates(&[BOOKIE]), [(new, Some(BOOKIE))]);
            assert_eq!(candidates(&[new]), [(new, None)]);
            // It makes no difference when the lease of the other one ends.
            register(BOOKIE, None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_unreachable_bookie_does_not_rest_and_is_blamed_only_if_others_have_responded() {
        let registry = Registry::start(Catalog::new(Arc::new(MemoryMetastore::new())));
        for is_silent in [false, true] {
            assert!(registry.on_failure(BOOKIE, true));
            assert!(!registry.on_failure(BOOKIE, true), "it is probed already");
            drop(is_silent.then(|| registry.mark_silent(BOOKIE)));
            assert_eq!(registry.on_response(BOOKIE), Instant::now());
            let candidate = &registry.candidates_of([(BOOKIE, &Registration::default())])[0];
            assert_eq!((candidate.failed_lately, candidate.is_resting), (is_silent, false));
        }
    }
}
