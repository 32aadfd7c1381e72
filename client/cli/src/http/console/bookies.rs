//! The details of a bookie.

use std::sync::Arc;

use inkfast::ledger::{BookieId, LedgerId};
use serde::Serialize;

use super::{Json, PAGE, Parameters, QueryError, json, scan};
use crate::monitor::Monitor;
use crate::monitor::loads::BookieLoad;

#[derive(Serialize)]
struct BookieDetails<'a> {
    /// The name in the bookie's certificate, and when that is due for renewal.
    certificate: Option<&'a str>,
    certificate_renew_at_ms: Option<u64>,
    /// Null if the bookie has not responded.
    load: Option<BookieLoad>,
    ledger_count: usize,
    /// A page of the ledgers, the newest first.
    ledgers: Vec<ReplicaView<'a>>,
}

#[derive(Serialize)]
struct ReplicaView<'a> {
    ledger: u64,
    log: Option<&'a str>,
    open: bool,
    /// The payload bytes of a complete replica.
    bytes: Option<u64>,
    /// Whether this bookie's replica is unavailable or incomplete.
    missing: bool,
    under_replicated: bool,
    misplaced: bool,
}

/// Describes the bookie in the parameter `id`, with a page of its ledgers. The page skips the newest `from` ledgers.
pub(super) fn bookie(monitor: &Monitor, parameters: &Parameters) -> Json {
    let missing = || QueryError::BadRequest("the parameter `id` is missing".to_owned());
    let id = BookieId(parameters.get("id", "the id of a bookie")?.ok_or_else(missing)?);

    let scan = scan(monitor)?;
    let health = Arc::clone(monitor.state().health().unwrap_or(&scan.health));
    let not_found = || {
        QueryError::NotFound(format!(
            "the cluster has no bookie {id}: it may have been decommissioned"
        ))
    };
    let bookie = health.bookies.get(id).ok_or_else(not_found)?;

    // A ledger that the scan does not describe is left out of the page.
    let replica_view = |ledger: &LedgerId| {
        let scanned = scan.ledgers.get(*ledger)?;
        Some(ReplicaView {
            ledger: ledger.get(),
            log: scanned.log(),
            open: !scanned.is_closed(),
            bytes: if scanned.size().is_some() { Some(scanned.bytes_on(id)) } else { None },
            missing: bookie.lacks(*ledger),
            under_replicated: health.under_replicated.contains(ledger),
            misplaced: health.misplaced.contains_key(ledger),
        })
    };

    // Only a scan has all ledgers of a bookie.
    let ledgers = scan.health.bookies.get(id).map_or(&[][..], |scanned| &scanned.ledgers);
    let page = ledgers.iter().rev().skip(parameters.from()?).take(PAGE);
    let load = monitor.state().loads.bookies.get(&id).cloned();
    json(&BookieDetails {
        certificate: bookie.entry.registration.certificate.as_deref(),
        certificate_renew_at_ms: bookie.entry.registration.certificate_renew_at_ms,
        load,
        ledger_count: ledgers.len(),
        ledgers: page.filter_map(replica_view).collect(),
    })
}
