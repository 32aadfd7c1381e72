//! Reads how urgent the due ledgers are, and the logs that a drain needs. It reads no key of any other ledger or log.
//!
//! A ledger is *due* if it must be repaired. A replica is *marked* if the catalog records it as incomplete.

use std::collections::BTreeSet;

use futures::future::{join_all, try_join_all};
use inkfast::placement::Rule;
use inkfast_catalog::roster::Roster;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{BookieId, LedgerMetadata};

use super::due::{Due, Leaving, Roles, sort_by_urgency, urgency};
use crate::logs::Logs;

/// How many ledgers or logs are read at once. Their reads share requests.
const READS_MAX: usize = 256;

/// Lists the replicas on the leaving bookies. The scan of their keys also returns which replicas are incomplete, so
/// ranking needs no further read for that.
pub(super) async fn list(catalog: &Catalog, roles: &Roles) -> Result<Leaving, CatalogError> {
    let mut leaving = Leaving::default();
    for bookie in roles.leaving() {
        let Some(records) = skip_unreadable(catalog.replica_records(bookie).await.map(Some))?
        else {
            leaving.ledgers_by_bookie.insert(bookie, catalog.all_ledgers_of(bookie).await?);
            continue;
        };
        for (ledger, record) in &records {
            if record.missing.is_some() {
                leaving.marked.entry(*ledger).or_default().insert(bookie);
            }
        }
        leaving.ledgers_by_bookie.insert(bookie, records.into_keys().collect());
    }
    Ok(leaving)
}

/// Ranks the due ledgers, and puts the most urgent first. Returns the logs of those that leave a drained bookie, as far
/// as they have stored options.
pub(super) async fn rank(
    catalog: &Catalog,
    roster: &Roster,
    roles: &Roles,
    due: &mut [Due],
) -> Result<Logs, CatalogError> {
    let mut drained_logs = BTreeSet::new();
    for batch in due.chunks_mut(READS_MAX) {
        let outcomes = join_all(batch.iter_mut().map(|due| rank_one(catalog, roster, due))).await;
        for (due, outcome) in batch.iter().zip(outcomes) {
            if let Some(ledger) = skip_unreadable(outcome)?
                && let Some(log) = ledger.log
                && !due.leaving.is_disjoint(&roles.drained)
            {
                drained_logs.insert(log);
            }
        }
    }
    sort_by_urgency(due);

    let mut logs = Logs::default();
    for names in Vec::from_iter(drained_logs).chunks(READS_MAX) {
        let outcomes = join_all(names.iter().map(|name| log_with_rule(catalog, name))).await;
        for (name, outcome) in names.iter().zip(outcomes) {
            if let Some((log, rule)) = skip_unreadable(outcome)? {
                logs.insert(name.clone(), log, Some(rule), Vec::new());
            }
        }
    }
    Ok(logs)
}

/// Ranks a ledger by its metadata and the records of its available replicas. Returns the metadata, if it exists.
async fn rank_one(
    catalog: &Catalog,
    roster: &Roster,
    due: &mut Due,
) -> Result<Option<LedgerMetadata>, CatalogError> {
    // A ledger that only has a failed move to remove keeps the lowest urgency.
    if due.leaving.is_empty() {
        return Ok(None);
    }
    let Some(known) = catalog.existing_ledger(due.ledger).await? else { return Ok(None) };
    let marked = marked_replicas(catalog, roster, &known.value).await?;
    due.urgency = urgency(roster, &known.value, &marked);
    Ok(Some(known.value))
}

/// Returns the running bookies whose replicas of a ledger are marked.
pub async fn marked_replicas(
    catalog: &Catalog,
    roster: &Roster,
    ledger: &LedgerMetadata,
) -> Result<BTreeSet<BookieId>, CatalogError> {
    let mut running = ledger.bookies();
    running.retain(|bookie| roster.is_running(*bookie));
    let reads = running.iter().map(|bookie| catalog.replica_record(*bookie, ledger.ledger));
    let records = try_join_all(reads).await?;

    let mut marked = BTreeSet::new();
    for (bookie, record) in running.into_iter().zip(records) {
        if record.is_some_and(|record| record.missing.is_some()) {
            marked.insert(bookie);
        }
    }
    Ok(marked)
}

/// Returns a log with the rule of its stored options, unless it has none or is being deleted.
async fn log_with_rule(
    catalog: &Catalog,
    name: &str,
) -> Result<Option<(LogMetadata, Rule)>, CatalogError> {
    let Some(log) = catalog.log(name).await? else { return Ok(None) };
    if log.value.deleting {
        return Ok(None);
    }
    let Some(options) = catalog.options(name, &log.value).await? else { return Ok(None) };
    Ok(Rule::of_stored(&options).map(|rule| (log.value, rule)))
}

/// Fails only if the metastore is unavailable, so that a key that cannot be decoded does not stop the other repairs.
fn skip_unreadable<T>(outcome: Result<Option<T>, CatalogError>) -> Result<Option<T>, CatalogError> {
    match outcome {
        Err(error) if !error.is_metastore_unavailable() => {
            tracing::debug!(%error, "skipping unreadable metadata while ranking repairs");
            Ok(None)
        }
        outcome => outcome,
    }
}
