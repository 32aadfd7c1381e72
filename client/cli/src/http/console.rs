//! The web console: its static files, and the JSON that its pages request.
//!
//! The pages are ES modules in `console/web`, and are served as they are.
//!
//! # Figures
//! * **Records and bytes written** are the growth of all ledgers. A record counts once, without headers, replicas or
//!   repairs, and a batch is one record. Bytes and sizes include records that are stored but not yet confirmed.
//! * **Write latency** is the time from the arrival of entries at a bookie to its response, accurate to 19 %. It
//!   excludes the network, and includes the writes of repairs.
//! * **Under-replicated** is the payload of the replicas that are unavailable or incomplete. An incomplete one counts
//!   in full.
//! * **Leader** is the log's writer: its announcement, or else the name in its certificate. A log has none once a scan
//!   has found its last segment abandoned.
//! * **Lag** is the number of records from a log's slowest consumer to its end. An archiver is not a consumer. The
//!   cursors with the same name count as one consumer, whose lag is the sum over its logs.
//! * **Missed** is the number of records that were trimmed before a cursor has passed them. It is unknown if a gap was
//!   trimmed with them.
//! * **Progress** is the share of the work that was done since the daemon first saw a repair, drain or placement
//!   correction. A rebalance reports its own. The estimate assumes the speed of the last five minutes. A repair or
//!   drain shows what its ledgers wait for. The repair delay counts from when this daemon noticed the outage.
//! * **The rack** of an unreachable member is the one that it last reported to this daemon, or else that of the bookies
//!   on its host.
//! * **Takeovers** are derived from the retained segments, so trimming removes them.
//! * **Events** are differences between two samples, so a shorter outage is missed. So is the ensemble change of a
//!   ledger that is not open in both. A sample adds at most five takeovers and five ensemble changes.
//!
//! # States
//! * `unavailable`: some records of the log have no complete replica on a running bookie.
//! * `no failover`: the log could not be taken over now. Its page gives the reason.
//! * `abandoned`: the ledger is in recovery, or its bookies have stated that no writer is connected.
//! * `unreadable`: some entries of the ledger have no complete replica on a running bookie.
//! * `unwritable`: the ledger is open, and a writer would have no ack quorum, even with spare bookies.
//! * `No connection`: a request has failed, or the daemon has not responded to a probe within 3 s. An open page sends
//!   one every second.
//! * `Outdated`: the last sample was healthy, but the next check is overdue.
//! * `unresponsive`: a registered bookie did not report its load within 1 s. It is `down` once its registration
//!   has ended.
//! * `Restore unfinished`: the cluster is healthy, but the restore of a log from an archive has not finished.
//! * `slow`: a bookie's median write latency or its response time exceeds 50 ms, and five times the cluster's median.
//!
//! # Samples
//! A *check* is the evaluation of `inkfast status`. A *scan* reads all ledgers, the cursors, and the sizes of the ledgers
//! that have grown. While a page is open, the interval of each is 50 ms per bookie plus 1 ms per ledger that it reads: at
//! least 2 s, and at most 15 s on a member or 60 s on a bookie. Otherwise a member samples every 15 s, and a bookie never.
//! The bookies' counters are read separately, at an interval of 20 ms per bookie. The history covers one hour, and is
//! lost at a restart.
//!
//! In a large cluster, the [pacer](inkfast_control::pacer) makes scans rarer than that. Sizes, lists, rates and progress
//! are those of the last scan, and the front page gives its time.
//!
//! All pages share the samples. Only the pages of a log and of a ledger send requests of their own, and a hidden tab
//! sends none.
//!
//! # URLs
//! Each view has its own URL, such as `#log=orders&at=500`, `#log=orders&time=UNIX_MS`, `#ledger=7` or `#bookie=ID`.

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;

use inkfast::{Client, Error, ErrorKind};
use inkfast_control::cluster_scan::ClusterScan;
use serde::Serialize;

use crate::monitor::Monitor;

pub(super) use files::{SECURITY_POLICY, file};

mod bookies;
mod consumers;
mod files;
mod ledgers;
mod logs;
mod overview;

/// How many logs, ledgers or records one response has.
const PAGE: usize = 50;

/// The parameters of a request, by name.
pub(super) struct Parameters(HashMap<String, String>);

/// A request for data. Only `Records` returns the contents and times of records.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Overview,
    History,
    Bookie,
    Ledgers,
    Ledger,
    LogStats,
    Cursors,
    Consumers,
    Log,
    Records,
}

/// Why a query has failed.
pub(super) enum QueryError {
    BadRequest(String),
    NotFound(String),
    Unavailable(String),
}

type Json = Result<String, QueryError>;

impl Query {
    /// Returns the query at a path, if there is one.
    pub(super) fn at(path: &str) -> Option<Self> {
        match path {
            "/overview" => Some(Self::Overview),
            "/history" => Some(Self::History),
            "/bookie" => Some(Self::Bookie),
            "/ledgers" => Some(Self::Ledgers),
            "/ledger" => Some(Self::Ledger),
            "/log-stats" => Some(Self::LogStats),
            "/cursors" => Some(Self::Cursors),
            "/consumers" => Some(Self::Consumers),
            "/log" => Some(Self::Log),
            "/records" => Some(Self::Records),
            _ => None,
        }
    }

    /// Returns whether the query needs the monitor's samples, and sends no request to the cluster.
    pub(super) const fn reads_samples(self) -> bool {
        matches!(
            self,
            Self::Overview
                | Self::History
                | Self::Bookie
                | Self::Ledgers
                | Self::LogStats
                | Self::Cursors
                | Self::Consumers
        )
    }

    /// Returns the body of the response, from the monitor's samples or from requests through `client`.
    pub(super) async fn run(
        self,
        client: &Client,
        monitor: &Monitor,
        parameters: &Parameters,
    ) -> Json {
        match self {
            Self::Overview => overview::overview(monitor),
            Self::History => overview::history(monitor, parameters),
            Self::Bookie => bookies::bookie(monitor, parameters),
            Self::Ledgers => ledgers::list(monitor, parameters).await,
            Self::Ledger => ledgers::ledger(client, monitor, parameters).await,
            Self::LogStats => logs::stats(monitor, parameters).await,
            Self::Cursors => consumers::cursors(monitor, parameters).await,
            Self::Consumers => consumers::grouped(monitor, parameters).await,
            Self::Log => logs::log(client, monitor, parameters).await,
            Self::Records => logs::records(client, parameters).await,
        }
    }
}

impl Parameters {
    pub(super) fn parse(query: &str) -> Self {
        Self(form_urlencoded::parse(query.as_bytes()).into_owned().collect())
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Parses a parameter. `expected` describes a valid value.
    fn get<T: FromStr>(&self, name: &str, expected: &str) -> Result<Option<T>, QueryError> {
        let Some(text) = self.text(name) else { return Ok(None) };
        let value = text.parse().map_err(|_| invalid(name, text, expected))?;
        Ok(Some(value))
    }

    /// Returns the parameter `from`, which is 0 by default.
    fn from<T: FromStr + Default>(&self) -> Result<T, QueryError> {
        Ok(self.get("from", "a number")?.unwrap_or_default())
    }
}

impl From<Error> for QueryError {
    fn from(error: Error) -> Self {
        match error.kind() {
            ErrorKind::NotFound => Self::NotFound(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<inkfast_catalog::CatalogError> for QueryError {
    fn from(error: inkfast_catalog::CatalogError) -> Self {
        Error::from(error).into()
    }
}

fn invalid(name: &str, text: &str, expected: &str) -> QueryError {
    QueryError::BadRequest(format!("the parameter `{name}` is {text:?}: specify {expected}"))
}

/// Returns the last scan.
fn scan(monitor: &Monitor) -> Result<Arc<ClusterScan>, QueryError> {
    let state = monitor.state();
    let error = state.failure.as_ref().map(|it| &it.error).or(state.scan_error.as_ref());
    let why = error.map_or("the first scan is running", String::as_str);
    state.scan.clone().ok_or_else(|| QueryError::Unavailable(why.to_owned()))
}

fn json(value: &impl Serialize) -> Json {
    serde_json::to_string(value).map_err(|error| QueryError::Unavailable(error.to_string()))
}
