//! What keeps a recovery from succeeding.

use std::convert::Infallible;
use std::future::pending;

use futures::future::join_all;
use inkfast::Client;
use inkfast::ledger::LedgerMetadata;
use inkfast_control::availability;
use inkfast_control::text::counted;
use inkfast_protocol::{BookieId, Refusal};
use tokio::time::{sleep, timeout};

use crate::advice::for_advice;
use crate::output::{LONG, note};

/// Says which of a ledger's bookies do not respond, once its recovery has taken long. Never returns.
pub(super) async fn name_silent_bookies(
    client: &Client,
    ledger: Option<&LedgerMetadata>,
) -> Infallible {
    sleep(LONG / 2).await;
    let if_silent = async |&bookie: &BookieId| {
        let response = timeout(LONG / 2, client.bookie_load(bookie)).await;
        matches!(response, Err(_) | Ok(Err(Refusal::Unknown(_)))).then_some(bookie)
    };
    let ensemble = ledger.iter().flat_map(|ledger| &ledger.last_fragment().ensemble);
    let (silent, ()) = tokio::join!(join_all(ensemble.map(if_silent)), sleep(LONG / 2));

    let roster = for_advice(client.catalog().roster()).await.unwrap_or_default();
    let describe = |bookie: BookieId| {
        let address =
            roster.bookies.get(&bookie).and_then(|entry| entry.registration.addresses.first());
        address.map_or_else(|| bookie.to_string(), |address| format!("{bookie} at {address}"))
    };
    let silent = Vec::from_iter(silent.into_iter().flatten().map(describe));
    if silent.is_empty() {
        note("waiting to recover the ledger: `inkfast status` checks the cluster");
    } else {
        note(format_args!(
            "waiting to recover the ledger: these bookies do not respond: {}",
            silent.join(", ")
        ));
    }
    pending().await
}

/// Warns if too few bookies are available to recover some of these ledgers.
pub(super) async fn warn_if_unrecoverable(
    client: &Client,
    ledgers: impl IntoIterator<Item = &LedgerMetadata>,
) {
    let Some(roster) = for_advice(client.catalog().roster()).await else { return };
    let is_unrecoverable = |ledger: &&LedgerMetadata| {
        availability::of_ledger(&roster, ledger, |_| false).end.is_some_and(|end| !end.can_recover)
    };
    let count = ledgers.into_iter().filter(is_unrecoverable).count();
    if count > 0 {
        note(format_args!(
            "warning: the recovery of {} may fail, because too few bookies are running and writable: see `inkfast status`",
            counted(count, "ledger")
        ));
    }
}
