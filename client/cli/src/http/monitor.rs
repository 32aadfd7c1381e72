//! Samples the cluster in the background, and keeps the last hour. Pages read these samples, so the load on the
//! cluster does not depend on the number of open pages.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use inkfast::Client;
use inkfast_control::health::Members;
use inkfast_control::survey::{Census, Survey};
use inkfast_metastore::RemoteMetastore;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::timeout;

use super::cluster_gauges;
use super::deadline::{HEALTH_TIMEOUT, within};
use crate::output::to_unix_ms;

use events::Events;
use history::History;
use loads::{LoadReader, Loads};
use pace::Pace;
use tasks::Tasks;

pub(crate) use pace::Sampling;

pub(super) mod events;
pub(super) mod history;
pub(super) mod loads;
mod pace;
pub(super) mod tasks;

/// The shortest interval between samples.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// What each bookie and each ledger add to the interval between surveys.
const SURVEY_COST_PER_BOOKIE: Duration = Duration::from_millis(50);
const SURVEY_COST_PER_LEDGER: Duration = Duration::from_millis(1);
/// What each bookie adds to the interval between requests for the loads.
const LOAD_COST_PER_BOOKIE: Duration = Duration::from_millis(20);
/// The timeout of each stage of a survey. An unavailable metastore fails it much sooner.
const STAGE_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a request waits for the first survey.
const FIRST_SURVEY_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the members may take to respond after a survey has failed.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Monitor {
    pace: Pace,
    state: Mutex<State>,
    /// Whether a survey has succeeded or failed since sampling began.
    has_result: watch::Sender<bool>,
}

/// The samples.
#[derive(Default)]
pub(super) struct State {
    pub(super) survey: Option<Arc<Survey>>,
    /// Why the attempt after that survey has failed.
    pub(super) failure: Option<Failure>,
    /// The Raft entries that each member has applied per second, by its id.
    pub(super) member_loads: loads::MemberLoads,
    pub(super) loads: Loads,
    pub(super) history: History,
    pub(super) events: Events,
    pub(super) tasks: Tasks,
}

pub(super) struct Failure {
    pub(super) error: String,
    /// The members, if any has responded.
    pub(super) members: Option<Members>,
}

impl Monitor {
    pub(super) fn new(sampling: Sampling) -> Self {
        Self {
            pace: Pace::new(sampling),
            state: Mutex::default(),
            has_result: watch::Sender::new(false),
        }
    }

    /// Notes that a page is open, and waits a moment if there is nothing to show yet.
    pub(super) async fn visit(&self) {
        self.pace.on_visit();
        let mut has_result = self.has_result.subscribe();
        // After the timeout, the response says that there is no survey yet.
        let _ = timeout(FIRST_SURVEY_TIMEOUT, has_result.wait_for(|has_result| *has_result)).await;
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns whether samples are also taken while no page is open.
    pub(super) fn is_continuous(&self) -> bool {
        self.pace.is_continuous()
    }

    /// Returns the interval between surveys while a page is open.
    pub(super) fn survey_interval(&self, survey: Option<&Survey>) -> Duration {
        let (bookies, ledgers) =
            survey.map_or((0, 0), |it| (it.health.bookies.iter().len(), it.ledgers.len()));
        let cost = times(SURVEY_COST_PER_BOOKIE, bookies) + times(SURVEY_COST_PER_LEDGER, ledgers);
        self.pace.limit(cost.max(INTERVAL_MIN))
    }

    /// Samples until it is dropped.
    pub(super) async fn run(&self, client: &Client, store: &RemoteMetastore) {
        tokio::join!(self.take_surveys(client, store), self.take_loads(client));
    }

    async fn take_surveys(&self, client: &Client, store: &RemoteMetastore) {
        loop {
            let began = self.pace.next_round().await;
            let previous = self.state().survey.clone();
            match self.survey(client, store, previous).await {
                Ok(survey) => self.state().on_survey(survey),
                Err(error) => {
                    tracing::debug!(%error, "cannot survey the cluster");
                    let members = timeout(MEMBERS_TIMEOUT, Members::read(store)).await;
                    let (mut state, now_ms) = (self.state(), to_unix_ms(SystemTime::now()));
                    if state.failure.is_none() && state.survey.is_some() {
                        state.events.on_availability(false, now_ms);
                    }
                    state.failure =
                        Some(Failure { error, members: members.ok().and_then(Result::ok) });
                    state.history.interrupt_surveys(now_ms);
                }
            }
            self.has_result.send_replace(true);
            let interval = self.survey_interval(self.state().survey.as_deref());
            self.pace.pause(began, interval).await;
            if self.pace.is_idle() {
                self.has_result.send_replace(false);
                self.state().on_idle();
            }
        }
    }

    async fn survey(
        &self,
        client: &Client,
        store: &RemoteMetastore,
        previous: Option<Arc<Survey>>,
    ) -> Result<Survey, String> {
        let mut reading = pin!(within(STAGE_TIMEOUT, Census::read(client, store)));
        let census = loop {
            // A slow evaluation counts as a failed one in the metrics. The console still gets its result.
            let census = timeout(HEALTH_TIMEOUT, &mut reading).await.ok();
            if self.is_continuous() {
                cluster_gauges::publish(
                    census.iter().flatten().next().map(|census| &census.health),
                );
            }
            if let Some(census) = census {
                break census?;
            }
        };
        within(STAGE_TIMEOUT, census.complete(client, previous)).await
    }

    /// Runs apart from the surveys, which wait for bookies that are down.
    async fn take_loads(&self, client: &Client) {
        let mut reader = LoadReader::default();
        loop {
            let began = self.pace.next_round().await;
            let loads = reader.read(client).await;
            let cost = times(LOAD_COST_PER_BOOKIE, loads.bookies.len());
            self.state().on_loads(loads);
            self.pace.pause(began, self.pace.limit(cost.max(INTERVAL_MIN))).await;
            if self.pace.is_idle() {
                reader = LoadReader::default();
                self.state().on_loads(Loads::default());
            }
        }
    }
}

impl State {
    fn on_survey(&mut self, survey: Survey) {
        if let Some(previous) = &self.survey {
            self.events.compare(previous, &survey);
            self.member_loads = loads::of_members(previous, &survey);
        }
        self.history.add_survey(&survey);
        self.tasks.update(self.survey.as_deref(), &survey);
        if self.failure.take().is_some() && self.survey.is_some() {
            self.events.on_availability(true, survey.time_ms);
        }
        self.survey = Some(Arc::new(survey));
    }

    fn on_loads(&mut self, loads: Loads) {
        self.history.add_loads(to_unix_ms(SystemTime::now()), &loads);
        self.loads = loads;
    }

    /// Forgets what would be outdated at the next visit.
    fn on_idle(&mut self) {
        self.history.interrupt_surveys(to_unix_ms(SystemTime::now()));
        (self.survey, self.failure, self.member_loads, self.tasks) = Default::default();
    }
}

fn times(cost: Duration, count: usize) -> Duration {
    cost.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX))
}
