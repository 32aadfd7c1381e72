//! The list of ledgers, and the details of a ledger. Neither has custom metadata, which belongs to the application.

use inkfast::Client;
use inkfast::ledger::LedgerId;
use inkfast_control::cluster_scan::Ledger;
use inkfast_control::health::Health;
use inkfast_control::writers::Writer;
use serde::Serialize;
use tokio::task::spawn_blocking;

use super::{Json, PAGE, Parameters, QueryError, invalid, json, scan};
use crate::monitor::Monitor;
use crate::views::ledger::{LedgerView, WriterView};
use crate::views::log::END_TIMEOUT;

#[derive(Serialize)]
struct LedgersView<'a> {
    /// How many ledgers match.
    count: usize,
    /// The ledger whose id was searched for, and then the newest first.
    ledgers: Vec<LedgerRow<'a>>,
}

#[derive(Serialize)]
struct LedgerRow<'a> {
    ledger: u64,
    state: &'static str,
    /// Null unless the ledger is open.
    writer: Option<WriterView>,
    namespace: &'a str,
    log: Option<&'a str>,
    owner: &'a str,
    ensemble: usize,
    write_quorum: usize,
    ack_quorum: usize,
    /// This and `bytes` are null if the ledger is not closed, and none of its bookies has reported its size.
    entries: Option<u64>,
    bytes: Option<u64>,
    under_replicated: bool,
    misplaced: bool,
    unwritable: bool,
    unreadable: bool,
}

#[derive(Serialize)]
struct LedgerDetails<'a> {
    ledger: LedgerView<'a>,
    /// The bookies whose replicas were unavailable or incomplete at the last check.
    missing_on: Vec<String>,
    /// Whether a writer would have had no ack quorum at the last check.
    unwritable: bool,
    /// Whether an entry had no complete replica on a running bookie at the last check.
    unreadable: bool,
}

/// Returns a page of the ledgers of the last scan. The parameter `find` filters by the id, or by a part of the
/// namespace or of the log's name. `namespace` selects one namespace, and `only` one state. `from` is the number of
/// ledgers to skip.
pub(super) async fn list(monitor: &Monitor, parameters: &Parameters) -> Json {
    let has_state: fn(&Ledger, &Health) -> bool = match parameters.text("only").unwrap_or_default()
    {
        "" => |_, _| true,
        "plain" => |ledger, _| ledger.log().is_none(),
        "open" => |ledger, _| ledger.is_open(),
        "abandoned" => {
            |ledger, health| health.open.writer(ledger.id()).is_some_and(Writer::is_gone)
        }
        "unwritable" => |ledger, health| health.unavailable.unwritable.contains(&ledger.id()),
        "unreadable" => |ledger, health| health.unavailable.unreadable.contains(&ledger.id()),
        "incomplete" => is_incomplete,
        "under-replicated" => |ledger, health| health.under_replicated.contains(&ledger.id()),
        "misplaced" => |ledger, health| health.misplaced.contains_key(&ledger.id()),
        other => {
            let states = "plain, open, abandoned, unwritable, unreadable, incomplete, under-replicated or misplaced";
            return Err(invalid("only", other, states));
        }
    };
    let name_part = parameters.text("find").unwrap_or_default().to_owned();
    let wanted_id: Option<LedgerId> = name_part.trim().parse().ok();
    let namespace = parameters.text("namespace").map(str::to_owned);
    let offset = parameters.from()?;
    let scan = scan(monitor)?;
    let health = monitor.state().health().cloned().unwrap_or_else(|| scan.health.clone());

    // Filtering a million ledgers takes too long for the daemon's async worker threads.
    spawn_blocking(move || {
        let has_name = |ledger: &Ledger| {
            ledger.namespace().contains(&name_part)
                || ledger.log().is_some_and(|log| log.contains(&name_part))
        };
        let is_in_namespace =
            |ledger: &Ledger| namespace.as_deref().is_none_or(|name| ledger.namespace() == name);
        let matching = || {
            let by_id = wanted_id.and_then(|id| scan.ledgers.get(id));
            let others = scan.ledgers.iter().rev().filter(|ledger| Some(ledger.id()) != wanted_id);
            let found = by_id.into_iter().chain(others.filter(|ledger| has_name(ledger)));
            found.filter(|ledger| has_state(ledger, &health) && is_in_namespace(ledger))
        };
        let page = matching().skip(offset).take(PAGE).map(|ledger| LedgerRow::new(ledger, &health));
        json(&LedgersView { count: matching().count(), ledgers: page.collect() })
    })
    .await
    .map_err(|error| QueryError::Unavailable(error.to_string()))?
}

/// Returns whether a running bookie is missing entries of a ledger.
fn is_incomplete(ledger: &Ledger, health: &Health) -> bool {
    let id = ledger.id();
    // The first condition spares most ledgers the search through all bookies.
    health.incomplete.contains_key(&id)
        && health.bookies.iter().any(|it| !it.is_down() && it.incomplete.contains_key(&id))
}

/// Describes the ledger in the parameter `id`. The health of its replicas comes from the monitor's last check, if there
/// is one. The rest is read from the cluster now.
pub(super) async fn ledger(client: &Client, monitor: &Monitor, parameters: &Parameters) -> Json {
    let missing = || QueryError::BadRequest("the parameter `id` is missing".to_owned());
    let id: LedgerId = parameters.get("id", "the id of a ledger")?.ok_or_else(missing)?;
    let reader = client.open_ledger(id).await?;
    let metadata = reader.metadata();
    let view = LedgerView::read(client, &reader, &metadata, END_TIMEOUT).await?;

    let health = monitor.state().health().cloned();
    let unavailable = health.as_ref().map(|health| &health.unavailable);
    json(&LedgerDetails {
        ledger: view,
        missing_on: missing_on(id, health.as_deref()),
        unwritable: unavailable.is_some_and(|it| it.unwritable.contains(&id)),
        unreadable: unavailable.is_some_and(|it| it.unreadable.contains(&id)),
    })
}

/// Returns the sorted ids of the bookies with missing replicas of a ledger. Without a cluster check, there are none.
pub(super) fn missing_on(ledger: LedgerId, health: Option<&Health>) -> Vec<String> {
    let lacking = health.into_iter().flat_map(|health| health.bookies.that_lack(ledger));
    let mut bookies: Vec<_> = lacking.map(|bookie| bookie.id.to_string()).collect();
    bookies.sort();
    bookies
}

impl<'a> LedgerRow<'a> {
    fn new(ledger: &'a Ledger, health: &Health) -> Self {
        let id = ledger.id();
        let replication = ledger.replication();
        Self {
            ledger: id.get(),
            state: if ledger.is_open() {
                "open"
            } else if ledger.is_closed() {
                "closed"
            } else {
                "in recovery"
            },
            writer: health.open.writer(id).map(WriterView::from),
            namespace: ledger.namespace(),
            log: ledger.log(),
            owner: ledger.owner(),
            ensemble: replication.ensemble(),
            write_quorum: replication.write_quorum(),
            ack_quorum: replication.ack_quorum(),
            entries: ledger.size().map(|size| size.entries),
            bytes: ledger.size().map(|size| size.bytes),
            under_replicated: health.under_replicated.contains(&id),
            misplaced: health.misplaced.contains_key(&id),
            unwritable: health.unavailable.unwritable.contains(&id),
            unreadable: health.unavailable.unreadable.contains(&id),
        }
    }
}
