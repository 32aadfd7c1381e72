//! Samples the cluster in the background, and keeps the last hour. Pages read these samples, so the load on the
//! cluster does not depend on the number of open pages.
//!
//! A *check* evaluates the health, as `inkfast status` does. A *scan* reads all ledgers, for the totals and the lists.
//! Neither waits for the other, and each is the rarer the more it has read. Where checks are rare or slow, a *probe* asks
//! only the daemons, to notice [outages] in time.
//!
//! A *visit* is a request from an open page.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use inkfast::{Client, Error};
use inkfast_control::cluster_scan::{ClusterScan, MetadataScan};
use inkfast_control::health::{Finding, Health, Members, StopCheck};
use inkfast_control::pacer;
use inkfast_metastore::RemoteMetastore;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::deadline::within;
use crate::output::to_unix_ms;

use catch_up::keeps_healthy_sample;
use events::Events;
use gauges::ClusterGauges;
use history::History;
use loads::{LoadReader, Loads};
use outages::{DaemonStates, LastCheck};
use round_timer::{BACKGROUND_INTERVAL, RoundTimer};
use tasks::Tasks;

pub(crate) use round_timer::Sampling;

mod catch_up;
pub(crate) mod events;
mod gauges;
pub(crate) mod history;
pub(crate) mod loads;
mod outages;
mod round_timer;
pub(crate) mod tasks;
mod waits;

/// How long a request waits for the first check and the first scan.
const FIRST_SAMPLES_TIMEOUT: Duration = Duration::from_secs(8);
/// The interval between the probes while a check runs.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// The timeout of a probe, which may wait for an election and then for a disk that hangs.
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the members may take to respond after a check has failed.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Monitor {
    timer: RoundTimer,
    gauges: Mutex<ClusterGauges>,
    state: Mutex<State>,
    /// Whether a check has succeeded or failed since sampling began.
    has_checked: watch::Sender<bool>,
    /// The same for a scan.
    has_scanned: watch::Sender<bool>,
}

/// The samples.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) scan: Option<Arc<ClusterScan>>,
    /// Why the scan after that one has failed.
    pub(crate) scan_error: Option<String>,
    /// The latest check that has succeeded.
    pub(crate) checked: Option<Checked>,
    /// Why the check after that one has failed.
    pub(crate) failure: Option<Failure>,
    /// The daemons that a probe has found failed since the latest check.
    pub(crate) outages: Vec<Finding>,
    /// When a probe has last found any.
    outages_at: Option<Instant>,
    /// The Raft entries that each member has applied per second, by its id.
    pub(crate) member_loads: loads::MemberLoads,
    /// The rack that each member has last reported, by its id. Only the member itself knows it.
    pub(crate) member_racks: BTreeMap<String, Option<String>>,
    pub(crate) loads: Loads,
    pub(crate) history: History,
    pub(crate) events: Events,
    pub(crate) tasks: Tasks,
}

pub(crate) struct Checked {
    pub(crate) health: Arc<Health>,
    pub(crate) time_ms: u64,
    at: Instant,
}

pub(crate) struct Failure {
    pub(crate) error: String,
    /// The members, if any has responded.
    pub(crate) members: Option<Members>,
}

impl Monitor {
    pub(crate) fn new(sampling: Sampling) -> Self {
        Self {
            timer: RoundTimer::new(sampling),
            gauges: Mutex::new(ClusterGauges::new()),
            state: Mutex::default(),
            has_checked: watch::Sender::new(false),
            has_scanned: watch::Sender::new(false),
        }
    }

    /// Notes that a page is open, and waits a moment if there is nothing to show yet.
    pub(crate) async fn visit(&self) {
        self.timer.on_visit();
        let first_samples = async {
            for has_result in [&self.has_checked, &self.has_scanned] {
                // The sender is in `self`.
                let _ = has_result.subscribe().wait_for(|has_result| *has_result).await;
            }
        };
        // After the timeout, the response says that there is no scan yet.
        let _ = timeout(FIRST_SAMPLES_TIMEOUT, first_samples).await;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns whether samples are also taken while no page is open.
    pub(crate) fn is_continuous(&self) -> bool {
        self.timer.is_continuous()
    }

    /// Returns the interval between checks while a page is open, after a check with this result.
    pub(crate) fn check_interval(&self, health: Option<&Health>) -> Duration {
        let keys = health.map_or(0, |health| health.keys_read);
        self.round_interval(health).max(pacer::HEALTH.interval(keys))
    }

    /// Returns the length of a round while a page is open, after a check or a scan with this result.
    fn round_interval(&self, health: Option<&Health>) -> Duration {
        let units = health.map_or(0, |health| {
            health.ledgers_read + health.bookies.iter().len() * pacer::CONSOLE_LEDGERS_PER_BOOKIE
        });
        self.timer.limit(pacer::CONSOLE.interval(units))
    }

    /// Sets the metrics of the whole cluster, if the daemon exports them.
    pub(crate) fn publish_gauges(&self) {
        if self.is_continuous() {
            let interval = self.check_interval(self.state().health().map(|health| &**health));
            let outage_count = self.state().outages.len();
            self.gauges.lock().publish(interval.max(BACKGROUND_INTERVAL), outage_count);
        }
    }

    /// Samples until it is dropped.
    pub(crate) async fn run(&self, client: &Client, store: &RemoteMetastore) {
        tokio::join!(
            self.take_checks(client, store),
            self.take_scans(client, store),
            self.take_loads(client),
        );
    }

    async fn take_checks(&self, client: &Client, store: &RemoteMetastore) {
        let mut last_check: Option<LastCheck> = None;
        loop {
            let began = self.timer.next_round().await;
            let is_due = match last_check {
                Some(last) if !last.is_next_due(began, false) => {
                    last.is_next_due(began, self.probe(client, store).await)
                }
                Some(_) | None => true,
            };
            if is_due {
                let keys = tokio::select! {
                    keys = self.check(client, store) => keys,
                    never = self.keep_probing(client, store) => match never {},
                };
                last_check = Some(LastCheck { began, keys });
                self.has_checked.send_replace(true);
            }

            let interval = self.round_interval(self.state().health().map(|health| &**health));
            self.timer.pause(began, interval).await;
            if self.timer.is_idle() {
                self.has_checked.send_replace(false);
                self.state().forget_checks();
                last_check = None;
            }
        }
    }

    /// Checks the health, and returns how many keys that has read. A check has no deadline, because its work grows with
    /// the problems. Each of its requests has one.
    async fn check(&self, client: &Client, store: &RemoteMetastore) -> usize {
        match Health::read(client, store).await.map(Arc::new) {
            Ok(health) => {
                let keys = health.keys_read;
                self.record(Some(Arc::clone(&health)));
                self.state().on_health(health);
                keys
            }
            Err(error) => {
                self.on_failure(store, error.to_string()).await;
                0
            }
        }
    }

    async fn keep_probing(&self, client: &Client, store: &RemoteMetastore) -> Infallible {
        loop {
            sleep(PROBE_INTERVAL).await;
            self.probe(client, store).await;
        }
    }

    /// Reports the daemons that have failed since the latest check. Returns whether that check is outdated.
    async fn probe(&self, client: &Client, store: &RemoteMetastore) -> bool {
        let daemons = match within(PROBE_TIMEOUT, StopCheck::read(client, store)).await {
            Ok(StopCheck { members, bookies }) => DaemonStates::new(&members, &bookies),
            Err(error) => {
                self.on_failure(store, error).await;
                return true;
            }
        };

        let health = self.state().health().cloned();
        let checked =
            health.map(|it| DaemonStates::new(&it.members, &it.bookies)).unwrap_or_default();
        let outages = daemons.failures_since(&checked);
        // An outage stays until a check replaces it, because the daemon may have missed entries meanwhile.
        let mut state = self.state();
        if !outages.is_empty() {
            state.outages = outages;
            state.outages_at = Some(Instant::now());
        }
        daemons != checked || !state.outages.is_empty() || state.failure.is_some()
    }

    /// Gives the result of a check to the metrics. `None` means that the check has failed.
    fn record(&self, health: Option<Arc<Health>>) {
        if self.is_continuous() {
            self.gauges.lock().record(health);
        }
    }

    async fn on_failure(&self, store: &RemoteMetastore, error: String) {
        tracing::debug!(%error, "cannot check the cluster");
        self.record(None);
        let members = timeout(MEMBERS_TIMEOUT, Members::read(store)).await;
        let members = members.ok().and_then(Result::ok);
        self.state().on_failure(Failure { error, members });
    }

    async fn take_scans(&self, client: &Client, store: &RemoteMetastore) {
        let mut due_at = Instant::now();
        loop {
            let began = self.timer.next_round().await;
            if began >= due_at {
                match self.scan(client, store).await {
                    Ok(scan) => {
                        due_at = pacer::TOTALS.due_at(began, scan.health.keys_read);
                        self.state().on_scan(scan);
                    }
                    Err(error) => {
                        tracing::debug!(%error, "cannot scan the cluster");
                        // A scan that fails late has cost as much as any other.
                        due_at = Instant::now() + began.elapsed();
                        self.state().on_scan_failure(error.to_string());
                    }
                }
                self.has_scanned.send_replace(true);
            }

            let interval = self.round_interval(self.state().scan.as_ref().map(|it| &*it.health));
            self.timer.pause(began, interval).await;
            if self.timer.is_idle() {
                self.has_scanned.send_replace(false);
                self.state().forget_scans();
                due_at = Instant::now();
            }
        }
    }

    /// A scan has no deadline, because its work grows with the cluster. Each of its requests has one.
    async fn scan(&self, client: &Client, store: &RemoteMetastore) -> Result<ClusterScan, Error> {
        let metadata_scan = MetadataScan::read(client, store).await?;
        let previous = self.state().scan.clone();
        metadata_scan.complete(client, previous).await
    }

    /// Runs apart from the scans, which wait for bookies that are down.
    async fn take_loads(&self, client: &Client) {
        let mut reader = LoadReader::default();
        loop {
            let began = self.timer.next_round().await;
            let loads = reader.read(client).await;
            let interval = pacer::BOOKIE_LOADS.interval(loads.bookies.len());
            self.state().on_loads(loads);
            self.timer.pause(began, self.timer.limit(interval)).await;
            if self.timer.is_idle() {
                reader = LoadReader::default();
                self.state().on_loads(Loads::default());
            }
        }
    }
}

impl State {
    /// Returns the result of the latest check that has succeeded.
    pub(crate) fn health(&self) -> Option<&Arc<Health>> {
        self.checked.as_ref().map(|checked| &checked.health)
    }

    fn on_scan_failure(&mut self, error: String) {
        self.history.interrupt_scans(to_unix_ms(SystemTime::now()));
        self.scan_error = Some(error);
    }

    fn on_scan(&mut self, scan: ClusterScan) {
        self.scan_error = None;
        if let Some(shown) = &self.scan
            && is_premature(&shown.health, shown.taken_at, &scan.health)
        {
            return;
        }
        let scan = Arc::new(scan);
        let previous = self.scan.replace(Arc::clone(&scan));
        if let Some(previous) = &previous {
            self.events.compare_scans(previous, &scan);
        }
        self.history.add_scan(&scan);
        self.tasks.update(previous.as_deref(), &scan);
    }

    fn on_health(&mut self, health: Arc<Health>) {
        let time_ms = to_unix_ms(SystemTime::now());
        // A slow check may have asked a daemon before its failure.
        if self.outages_at < Some(health.began) {
            self.outages.clear();
        }
        if let Some(previous) = &self.checked {
            if is_premature(&previous.health, previous.at, &health) {
                return;
            }
            self.events.compare_checks(&previous.health, &health, time_ms);
            self.member_loads =
                loads::of_members(&previous.health.members, &health.members, previous.at.elapsed());
            if self.failure.is_some() {
                self.events.on_availability(true, time_ms);
            }
        }
        self.remember_racks(&health.members);
        self.checked = Some(Checked { health, time_ms, at: Instant::now() });
        self.failure = None;
    }

    /// Notes the racks of the members that have responded, and forgets those of removed members.
    fn remember_racks(&mut self, members: &Members) {
        let mut earlier = std::mem::take(&mut self.member_racks);
        for member in &members.all {
            let id = member.id.to_string();
            if let Ok(report) = &member.report {
                self.member_racks.insert(id, report.rack.clone());
            } else if let Some(rack) = earlier.remove(&id) {
                self.member_racks.insert(id, rack);
            }
        }
    }

    fn on_failure(&mut self, failure: Failure) {
        if self.failure.is_none() && self.checked.is_some() {
            self.events.on_availability(false, to_unix_ms(SystemTime::now()));
        }
        self.failure = Some(failure);
    }

    fn on_loads(&mut self, loads: Loads) {
        self.history.add_loads(to_unix_ms(SystemTime::now()), &loads);
        self.loads = loads;
    }

    /// Forgets the checks, which would be outdated at the next visit.
    fn forget_checks(&mut self) {
        self.checked = None;
        self.failure = None;
        self.outages.clear();
        self.member_loads.clear();
    }

    /// Forgets the scans, which would be outdated at the next visit.
    fn forget_scans(&mut self) {
        self.history.interrupt_scans(to_unix_ms(SystemTime::now()));
        self.scan = None;
        self.scan_error = None;
        self.tasks = Tasks::default();
    }
}

/// Returns whether a sample has only caught a bookie of a healthy cluster in an ordinary catch-up. The console then keeps
/// the one that it shows.
fn is_premature(shown: &Health, shown_at: Instant, sample: &Health) -> bool {
    shown.is_healthy() && keeps_healthy_sample(shown_at.elapsed(), &sample.findings)
}
