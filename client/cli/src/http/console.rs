//! The web console: its static files, and the JSON that its pages request.
//!
//! The pages are ES modules in `console/web`, and are served as they are.

use std::collections::HashMap;
use std::str::FromStr;
use std::sync::Arc;

use inkfast::{Client, Error, ErrorKind};
use inkfast_control::survey::Survey;
use serde::Serialize;

use super::monitor::Monitor;

pub(super) use files::{SECURITY_POLICY, file};

mod bookies;
mod files;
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
    LogStats,
    Cursors,
    Log,
    Records,
    /// No page uses this and the next one. Earlier releases have served them.
    Loads,
    Logs,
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
            "/log-stats" => Some(Self::LogStats),
            "/cursors" => Some(Self::Cursors),
            "/log" => Some(Self::Log),
            "/records" => Some(Self::Records),
            "/loads" => Some(Self::Loads),
            "/logs" => Some(Self::Logs),
            _ => None,
        }
    }

    /// Returns whether the query needs the monitor's samples, and sends no request to the cluster.
    pub(super) const fn reads_samples(self) -> bool {
        matches!(
            self,
            Self::Overview | Self::History | Self::Bookie | Self::LogStats | Self::Cursors
        )
    }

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
            Self::LogStats => logs::stats(monitor, parameters).await,
            Self::Cursors => logs::cursors(monitor, parameters).await,
            Self::Log => logs::log(client, monitor, parameters).await,
            Self::Records => logs::records(client, parameters).await,
            Self::Loads => bookies::loads(client).await,
            Self::Logs => logs::list(client, parameters).await,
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
        let parse = |text: &str| text.parse().map_err(|_| invalid(name, text, expected));
        self.text(name).map(parse).transpose()
    }

    /// Returns the parameter `from`, or 0 if it is not a number, as earlier releases do.
    fn from<T: FromStr + Default>(&self) -> T {
        self.text("from").and_then(|number| number.parse().ok()).unwrap_or_default()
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

/// Returns the last survey.
fn survey(monitor: &Monitor) -> Result<Arc<Survey>, QueryError> {
    let state = monitor.state();
    let why = state.failure.as_ref().map_or("the first survey is running", |it| &it.error);
    state.survey.clone().ok_or_else(|| QueryError::Unavailable(why.to_owned()))
}

fn json(value: &impl Serialize) -> Json {
    serde_json::to_string(value).map_err(|error| QueryError::Unavailable(error.to_string()))
}
