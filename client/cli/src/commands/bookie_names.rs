//! Finds the bookies that an operator names by an id, an address, a certificate's name or a host.

use std::collections::BTreeSet;

use futures::future::join_all;
use inkfast::ledger::BookieId;
use inkfast_catalog::Catalog;
use inkfast_catalog::roster::{Roster, RosterEntry};
use uuid::Uuid;

use super::hosts::Address;
use crate::error::CommandError;

/// Returns the id of the bookie with this id, address, name or host, even if it is down.
pub(super) async fn resolve(catalog: &Catalog, bookie: &str) -> Result<BookieId, CommandError> {
    match resolve_all(catalog, bookie).await?[..] {
        [id] => Ok(id),
        ref found => Err(ambiguous_name(bookie, found)),
    }
}

/// Returns the bookie with this id, address or certificate name, or else all bookies on this host. Fails if there is
/// none, or if the address or name is ambiguous.
pub(super) async fn resolve_all(
    catalog: &Catalog,
    bookie: &str,
) -> Result<Vec<BookieId>, CommandError> {
    let roster = catalog.roster().await?;
    let not_found =
        || CommandError::Failed(format!("bookie {bookie} not found; see `inkfast status`"));

    if let Ok(id) = Uuid::parse_str(bookie).map(BookieId) {
        if !roster.bookies.contains_key(&id) {
            return Err(not_found());
        }
        return Ok(vec![id]);
    }

    // If several bookies have had an address, it stands for the one that is running.
    let has_address =
        |entry: &RosterEntry| entry.registration.addresses.iter().any(|address| address == bookie);
    if let Some(running) = roster.select(|entry| entry.is_running && has_address(entry)).next() {
        return Ok(vec![running]);
    }

    let named: Vec<_> =
        roster.select(|entry| has_address(entry) || entry.cookie.name == bookie).collect();
    if named.len() > 1 {
        return Err(ambiguous_name(bookie, &named));
    }
    if named.len() == 1 {
        return Ok(named);
    }

    let hosted = on_host(&roster, bookie).await;
    if hosted.is_empty() {
        return Err(not_found());
    }
    Ok(hosted)
}

/// Returns the bookies whose last addresses are on a host, under any of its names. A bookie that another one has replaced
/// is left out.
async fn on_host(roster: &Roster, host: &str) -> Vec<BookieId> {
    let wanted_host = Address::resolve(host).await;

    let mut lookups = Vec::new();
    for (&id, entry) in &roster.bookies {
        if entry.is_replaced {
            continue;
        }
        for address in &entry.registration.addresses {
            lookups.push(async move { (id, Address::resolve(address).await) });
        }
    }

    let mut hosted = BTreeSet::new();
    for (id, address) in join_all(lookups).await {
        if wanted_host.includes(&address) {
            hosted.insert(id);
        }
    }
    hosted.into_iter().collect()
}

fn ambiguous_name(text: &str, bookies: &[BookieId]) -> CommandError {
    let ids = Vec::from_iter(bookies.iter().map(ToString::to_string)).join(", ");
    CommandError::Failed(format!(
        "several bookies have or had the name or address {text}; use an id: {ids}"
    ))
}
