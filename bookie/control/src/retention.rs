//! Runs the housekeeping of logs on one bookie of the cluster.

use std::time::Duration;

use inkfast::Client;
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use metrics::gauge;
use tokio::time::{Instant, sleep_until};

use enforcer::Enforcer;

mod enforcer;

/// How often a bookie checks whether it is the one.
const INTERVAL: Duration = Duration::from_secs(5);

/// Makes sure that the age of new segments counts by the bookies' clocks. Call it before the bookie accepts a record.
pub async fn begin(catalog: &Catalog) {
    // After an error, the enforcer tries again.
    if let Err(error) = catalog.begin_close_times().await {
        tracing::warn!(%error, "cannot begin to record the close times of segments, retrying later");
    }
}

/// Enforces the retention of all logs while this is the running bookie with the lowest id. Two bookies may briefly
/// both do so, which is harmless.
pub async fn run(client: Client, bookie: BookieId) {
    let held_logs = gauge!("inkfast_bookie_logs_held_by_cursors", "bookie" => bookie.to_string());
    let mut enforcer: Option<Enforcer> = None;
    loop {
        let check_at = Instant::now() + INTERVAL;
        while let Some(enforcer) = enforcer.as_mut().filter(|_| Instant::now() < check_at) {
            if let Err(error) = enforcer.round().await {
                tracing::warn!(%error, "cannot enforce log retention, retrying");
            }
        }
        sleep_until(check_at).await;
        if let Ok(running) = client.catalog().registrations().await {
            let is_lowest = running.iter().map(|(id, _)| *id).min() == Some(bookie);
            enforcer =
                is_lowest.then(|| enforcer.take().unwrap_or_else(|| Enforcer::new(client.clone())));
            // Only while the metastore responds: otherwise the number is unknown.
            held_logs.set(enforcer.as_ref().map_or(0, Enforcer::held_logs) as f64);
        }
    }
}
