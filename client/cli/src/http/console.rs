//! The web console: its static files, and JSON endpoints for logs and bookies.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::{Client, Error};
use serde::Serialize;
use tokio::time::timeout;

use crate::commands::ledger::view::LedgerView;
use crate::commands::log::print::RecordView;
use crate::commands::log::view::{ListedLog, LogView, read_logs};

/// The files of the page, with their types.
pub(super) const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html; charset=utf-8", include_str!("console/index.html")),
    ("/console.css", "text/css; charset=utf-8", include_str!("console/console.css")),
    ("/console.js", "text/javascript; charset=utf-8", include_str!("console/console.js")),
];

/// The content security policy. The page needs only its own files and the script in `index.html`, and no other page
/// may embed it.
pub(super) const SECURITY_POLICY: &str = "default-src 'self'; \
    script-src 'self' 'sha256-m39g5UFYvccuo9rc9cBFHs4sRPauxa6JE4b8Rcyh4p4='; \
    img-src data:; frame-ancestors 'none'; base-uri 'none'";

/// How a bookie of an earlier release refuses a metastore member's connection.
const ROLE_REFUSED: &str = "the role metastore may not connect";
/// How many logs or records one response has.
const PAGE: usize = 50;
/// How many segments of a log are shown, the newest ones.
const SEGMENTS_MAX: usize = 100;
/// How many ledgers are read at the same time.
const READS_MAX: usize = 16;
/// How long a bookie may take to report its load.
const LOAD_DEADLINE: Duration = Duration::from_secs(1);
/// The most bytes of a record that are shown.
const SHOWN_BYTES_MAX: usize = 4096;

/// The parameters of a request, by name.
pub(super) type Parameters = HashMap<String, String>;

/// The response of a bookie to a request for its load.
#[derive(Serialize)]
#[serde(untagged)]
enum LoadView {
    /// Its response time, and its counters since its start.
    Counters {
        answer_ms: f64,
        added_entries: u64,
        added_bytes: u64,
        adds: u64,
        add_micros: u64,
        read_bytes: u64,
    },
    /// The bookie is up, but does not admit this daemon's role.
    Refused { refused: String },
}

#[derive(Serialize)]
struct LogsView {
    /// How many logs have the text in their names.
    count: usize,
    logs: Vec<ListedLog>,
}

#[derive(Serialize)]
struct SegmentView {
    /// The position of its first record.
    first: u64,
    /// Null if the ledger was deleted.
    ledger: Option<serde_json::Value>,
}

#[derive(Serialize)]
struct LogDetails {
    log: LogView,
    /// How many segments are before those that are shown.
    earlier_segments: usize,
    segments: Vec<SegmentView>,
}

/// A request of the page for data. Only `Records` returns the contents of records.
#[derive(Clone, Copy)]
pub(super) enum Query {
    Loads,
    Logs,
    Log,
    Records,
}

impl Query {
    /// Returns the query at a path, if there is one.
    pub(super) fn at(path: &str) -> Option<Self> {
        match path {
            "/loads" => Some(Self::Loads),
            "/logs" => Some(Self::Logs),
            "/log" => Some(Self::Log),
            "/records" => Some(Self::Records),
            _ => None,
        }
    }

    /// Returns the result as JSON.
    pub(super) async fn run(
        self,
        client: &Client,
        parameters: &Parameters,
    ) -> Result<String, Error> {
        match self {
            Self::Loads => loads(client).await,
            Self::Logs => logs(client, parameters).await,
            Self::Log => log(client, parameters).await,
            Self::Records => records(client, parameters).await,
        }
    }
}

/// Queries all running bookies concurrently. Those that do not respond are null.
async fn loads(client: &Client) -> Result<String, Error> {
    let bookies = client.catalog().registrations().await?;
    let asking = bookies.iter().map(async |(bookie, _)| {
        let since = Instant::now();
        let load = timeout(LOAD_DEADLINE, client.bookie_load(*bookie)).await;
        let view = match load.map(|load| load.map_err(|refusal| refusal.to_string())) {
            Ok(Ok(load)) => Some(LoadView::Counters {
                answer_ms: since.elapsed().as_secs_f64() * 1000.0,
                added_entries: load.added_entries,
                added_bytes: load.added_bytes,
                adds: load.adds,
                add_micros: load.add_micros,
                read_bytes: load.read_bytes,
            }),
            Ok(Err(refused)) if refused.contains(ROLE_REFUSED) => {
                Some(LoadView::Refused { refused })
            }
            _ => None,
        };
        (bookie.to_string(), view)
    });
    json(&join_all(asking).await.into_iter().collect::<BTreeMap<_, _>>())
}

/// Lists the logs whose names contain the text `find`, from number `from` on.
async fn logs(client: &Client, parameters: &Parameters) -> Result<String, Error> {
    let find = parameters.get("find").map_or("", String::as_str);
    let mut names = client.list_logs().await?;
    names.retain(|name| name.contains(find));
    let count = names.len();
    let page = names.into_iter().skip(number(parameters, "from")).take(PAGE);
    json(&LogsView { count, logs: read_logs(client, page.collect()).await })
}

/// Describes the log `name` with its segments.
async fn log(client: &Client, parameters: &Parameters) -> Result<String, Error> {
    let name = name(parameters)?;
    let log = LogView::read(&client.log(name)).await?;
    let known = client.catalog().log(name).await?;
    let segments = known.map(|known| known.value.segments).unwrap_or_default();
    let earlier_segments = segments.len().saturating_sub(SEGMENTS_MAX);
    let read = segments.into_iter().skip(earlier_segments).map(|segment| async move {
        let ledger = match client.ledger_metadata(segment.ledger).await {
            Ok(metadata) => serde_json::to_value(LedgerView::new(&metadata)).ok(),
            Err(Error::LedgerNotFound(_) | Error::LedgerDeleted(_)) => None,
            Err(error) => return Err(error),
        };
        Ok(SegmentView { first: segment.first, ledger })
    });
    let segments = stream::iter(read).buffered(READS_MAX).try_collect().await?;
    json(&LogDetails { log, earlier_segments, segments })
}

/// Returns records of the log `name` from the position `from` on.
async fn records(client: &Client, parameters: &Parameters) -> Result<String, Error> {
    let log = client.log(name(parameters)?);
    let from = number(parameters, "from") as u64;
    let mut records = log.read(from..from.saturating_add(PAGE as u64));
    let mut shown = Vec::new();
    while let Some(record) = records.next().await {
        let mut record = record?;
        record.bytes.truncate(SHOWN_BYTES_MAX);
        shown.push(serde_json::to_value(RecordView::new(&record)).unwrap_or_default());
    }
    json(&shown)
}

fn name(parameters: &Parameters) -> Result<&str, Error> {
    let missing = || Error::Invalid("the parameter `name` is missing".to_owned());
    parameters.get("name").map(String::as_str).ok_or_else(missing)
}

fn number(parameters: &Parameters, name: &str) -> usize {
    parameters.get(name).and_then(|number| number.parse().ok()).unwrap_or_default()
}

fn json(value: &impl Serialize) -> Result<String, Error> {
    serde_json::to_string(value).map_err(|error| Error::Invalid(error.to_string()))
}
