//! Samples the cluster in the background, and keeps the last hour. Pages read these samples, so the load on the
//! cluster does not depend on the number of open pages.
//!
//! A *scan* reads all ledgers. Where that is rare or slow, rechecks of the daemons run beside the scans.
//!
//! A *visit* is a request from an open page.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use inkfast::{Client, Error};
use inkfast_control::cluster_scan::{ClusterScan, MetadataScan};
use inkfast_control::health::{Health, Members};
use inkfast_control::pacer;
use inkfast_metastore::RemoteMetastore;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::deadline::within;
use crate::output::to_unix_ms;

use catch_up::keeps_healthy_sample;
use events::Events;
use gauges::{ClusterGauges, Outcome};
use history::History;
use loads::{LoadReader, Loads};
use round_timer::{BACKGROUND_INTERVAL, RoundTimer};
use schedule::Schedule;
use tasks::Tasks;

pub(crate) use round_timer::Sampling;

mod catch_up;
pub(crate) mod events;
mod gauges;
pub(crate) mod history;
pub(crate) mod loads;
mod round_timer;
mod schedule;
pub(crate) mod tasks;
mod waits;

/// The timeout of a recheck, which may wait for an election and then for a disk that hangs.
const RECHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request waits for the first scan.
const FIRST_SCAN_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the members may take to respond after a check has failed.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Monitor {
    timer: RoundTimer,
    schedule: Mutex<Schedule>,
    gauges: Mutex<ClusterGauges>,
    state: Mutex<State>,
    /// Whether a scan has succeeded or failed since sampling began.
    has_result: watch::Sender<bool>,
}

/// The samples.
#[derive(Default)]
pub(crate) struct State {
    pub(crate) scan: Option<Arc<ClusterScan>>,
    /// The result of that scan, or of a later recheck.
    pub(crate) checked: Option<Checked>,
    /// Why the check after that one has failed.
    pub(crate) failure: Option<Failure>,
    /// When the latest check with a result or a failure began.
    check_began: Option<Instant>,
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
            schedule: Mutex::default(),
            gauges: Mutex::new(ClusterGauges::new()),
            state: Mutex::default(),
            has_result: watch::Sender::new(false),
        }
    }

    /// Notes that a page is open, and waits a moment if there is nothing to show yet.
    pub(crate) async fn visit(&self) {
        self.timer.on_visit();
        let mut has_result = self.has_result.subscribe();
        // After the timeout, the response says that there is no scan yet.
        let _ = timeout(FIRST_SCAN_TIMEOUT, has_result.wait_for(|has_result| *has_result)).await;
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns whether samples are also taken while no page is open.
    pub(crate) fn is_continuous(&self) -> bool {
        self.timer.is_continuous()
    }

    /// Returns the interval between scans while a page is open.
    pub(crate) fn scan_interval(&self, scan: Option<&ClusterScan>) -> Duration {
        let scan_interval = self.schedule.lock().interval().unwrap_or_default();
        self.round_interval(scan).max(scan_interval)
    }

    /// Returns the interval between checks of the daemons while a page is open.
    fn round_interval(&self, scan: Option<&ClusterScan>) -> Duration {
        let (bookies, ledgers) =
            scan.map_or((0, 0), |it| (it.health.bookies.iter().len(), it.ledgers.count()));
        let units = ledgers + bookies * pacer::CONSOLE_LEDGERS_PER_BOOKIE;
        self.timer.limit(pacer::CONSOLE.interval(units))
    }

    /// Sets the metrics of the whole cluster, if the daemon exports them.
    pub(crate) fn publish_gauges(&self) {
        if self.is_continuous() {
            let scan_interval = self.schedule.lock().interval().unwrap_or(BACKGROUND_INTERVAL);
            self.gauges.lock().publish(scan_interval);
        }
    }

    /// Samples until it is dropped.
    pub(crate) async fn run(&self, client: &Client, store: &RemoteMetastore) {
        tokio::join!(
            self.take_scans(client, store),
            self.recheck_daemons(client, store),
            self.take_loads(client),
        );
    }

    async fn take_scans(&self, client: &Client, store: &RemoteMetastore) {
        loop {
            let began = self.timer.next_round().await;
            if self.schedule.lock().is_scan_due() {
                self.schedule.lock().on_scan_begun(began);
                let scanned = self.scan(client, store, began).await;
                self.schedule
                    .lock()
                    .on_scan_ended(scanned.as_ref().ok().map(ClusterScan::scanned_keys));
                match scanned {
                    Ok(scan) if self.is_premature(&scan.health) => {}
                    Ok(scan) => self.state().on_scan(began, scan),
                    Err(error) => self.on_failure(store, began, error.to_string()).await,
                }
                self.has_result.send_replace(true);
            }

            self.end_round(began).await;
            if self.timer.is_idle() {
                self.has_result.send_replace(false);
                *self.schedule.lock() = Schedule::default();
                self.state().on_idle();
            }
        }
    }

    /// Returns whether a scan has only caught a bookie of a healthy cluster in an ordinary catch-up, and another scan
    /// follows soon. The console then keeps the previous one.
    fn is_premature(&self, health: &Health) -> bool {
        let is_kept = |shown: &Checked| {
            shown.health.is_healthy() && keeps_healthy_sample(shown.at.elapsed(), &health.findings)
        };
        let scans_each_round = self.schedule.lock().interval().is_none();
        scans_each_round && self.state().checked.as_ref().is_some_and(is_kept)
    }

    /// A scan has no deadline, because its work grows with the cluster. Each of its requests has one.
    async fn scan(
        &self,
        client: &Client,
        store: &RemoteMetastore,
        began: Instant,
    ) -> Result<ClusterScan, Error> {
        let metadata_scan = MetadataScan::read(client, store).await?;
        // The metrics do not wait for the sizes, which only the console shows.
        self.record(began, Some(&metadata_scan.health));
        let previous = self.state().scan.clone();
        metadata_scan.complete(client, previous).await
    }

    async fn recheck_daemons(&self, client: &Client, store: &RemoteMetastore) {
        loop {
            let began = self.timer.next_round().await;
            if self.schedule.lock().needs_rechecks() {
                self.recheck(client, store, began).await;
            }
            self.end_round(began).await;
        }
    }

    async fn recheck(&self, client: &Client, store: &RemoteMetastore, began: Instant) {
        let scan = self.state().scan.clone();
        let Some(scan) = scan else {
            return self.check_before_first_scan(client, store, began).await;
        };
        match within(RECHECK_TIMEOUT, scan.recheck(client, store)).await {
            Ok(health) => {
                let has_outage = !health.blocked_logs.is_empty() || !health.unavailable.is_empty();
                self.schedule.lock().on_recheck(has_outage);
                let health = Arc::new(health);
                self.record(began, Some(&health));
                self.state().on_health(began, health, to_unix_ms(SystemTime::now()));
            }
            Err(error) => self.on_failure(store, began, error).await,
        }
    }

    /// Keeps a slow first scan from hiding an outage from the metrics. The console waits for the scan.
    async fn check_before_first_scan(
        &self,
        client: &Client,
        store: &RemoteMetastore,
        began: Instant,
    ) {
        if !self.is_continuous() {
            return;
        }
        let outcome = match within(RECHECK_TIMEOUT, Health::read_daemons(client, store)).await {
            Ok(health) => Outcome::Daemons(Arc::new(health)),
            Err(error) => {
                tracing::debug!(%error, "cannot check the daemons");
                Outcome::Failed
            }
        };
        self.gauges.lock().record(began, outcome);
    }

    /// Gives the result of a check to the schedule and the metrics. `None` means that the check has failed.
    fn record(&self, began: Instant, health: Option<&Arc<Health>>) {
        if !health.is_some_and(|health| health.is_healthy()) {
            self.schedule.lock().on_problem();
        }
        if self.is_continuous() {
            let outcome = health.cloned().map_or(Outcome::Failed, Outcome::Complete);
            self.gauges.lock().record(began, outcome);
        }
    }

    async fn on_failure(&self, store: &RemoteMetastore, began: Instant, error: String) {
        tracing::debug!(%error, "cannot check the cluster");
        self.record(began, None);
        let members = timeout(MEMBERS_TIMEOUT, Members::read(store)).await;
        let members = members.ok().and_then(Result::ok);
        self.state().on_failure(began, Failure { error, members });
    }

    async fn end_round(&self, began: Instant) {
        let interval = self.round_interval(self.state().scan.as_deref());
        self.timer.pause(began, interval).await;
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

    fn on_scan(&mut self, began: Instant, scan: ClusterScan) {
        let scan = Arc::new(scan);
        let previous = self.scan.replace(Arc::clone(&scan));
        self.on_health(began, Arc::clone(&scan.health), scan.time_ms);
        if let Some(previous) = &previous {
            self.events.compare_scans(previous, &scan);
        }
        self.history.add_scan(&scan);
        self.tasks.update(previous.as_deref(), &scan);
    }

    fn on_health(&mut self, began: Instant, health: Arc<Health>, time_ms: u64) {
        if self.is_overtaken(began) {
            return;
        }
        if let Some(previous) = &self.checked {
            self.events.compare_daemons(&previous.health, &health, time_ms);
            self.member_loads =
                loads::of_members(&previous.health.members, &health.members, previous.at.elapsed());
            if self.failure.is_some() {
                self.events.on_availability(true, time_ms);
            }
        }
        self.check_began = Some(began);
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

    fn on_failure(&mut self, began: Instant, failure: Failure) {
        if self.is_overtaken(began) {
            return;
        }
        let now_ms = to_unix_ms(SystemTime::now());
        if self.failure.is_none() && self.scan.is_some() {
            self.events.on_availability(false, now_ms);
        }
        self.check_began = Some(began);
        self.failure = Some(failure);
        self.history.interrupt_scans(now_ms);
    }

    /// Returns whether a later check has ended first. A slow scan must not show a daemon as up that a recheck has
    /// since found down. Its ledgers count from the next recheck on.
    fn is_overtaken(&self, began: Instant) -> bool {
        self.check_began.is_some_and(|latest| latest > began)
    }

    fn on_loads(&mut self, loads: Loads) {
        self.history.add_loads(to_unix_ms(SystemTime::now()), &loads);
        self.loads = loads;
    }

    /// Forgets what would be outdated at the next visit.
    fn on_idle(&mut self) {
        self.history.interrupt_scans(to_unix_ms(SystemTime::now()));
        self.scan = None;
        self.checked = None;
        self.failure = None;
        // A recheck that is still running counts as overtaken.
        self.check_began = Some(Instant::now());
        self.member_loads.clear();
        self.tasks = Tasks::default();
    }
}
