//! The housekeeping of logs, which one bookie does for the whole cluster. It records when segments were closed,
//! enforces retention policies, ends the segments of logs without a writer, and finishes interrupted deletions.
//!
//! `enforcer` schedules the logs, `visit` reads and changes one of them, and `decision` decides what to change.
//! Several enforcers at once, or one that stalls, do no harm: each change is conditional on what it was decided from.
//!
//! The enforcer visits a log about a second after one of its segments has ended. It also *sweeps* over all policies
//! every 5 s, or up to every 60 s if there are many. `Log::set_retention` has the resulting bounds.
//!
//! Segments also end, and space is freed, while all bookies are read-only because their disks are full. That uses the
//! reserve below `--min-free`, so it fails if another program has filled a disk completely.

use std::time::Duration;

use inkfast::Client;
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use inkfast_protocol::messages::UnenforcedPolicy;
use metrics::gauge;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::roster::RosterWatch;

use enforcer::Enforcer;

pub(crate) mod decision;
mod enforcer;
mod visit;

/// How often a bookie that is not the enforcer looks at its roster. That sends no request.
const INTERVAL: Duration = Duration::from_secs(5);

/// Makes sure that the age of new segments counts by the bookies' clocks. Call it before the bookie accepts a record.
pub async fn begin(catalog: &Catalog) {
    // After an error, the enforcer tries again.
    if let Err(error) = catalog.begin_close_times().await {
        tracing::warn!(%error, "cannot begin to record the close times of segments, retrying later");
    }
}

/// Enforces the retention of all logs while this is the running bookie with the lowest id, and publishes the policies
/// that it cannot enforce. Two bookies may briefly both do so, which is harmless.
pub async fn run(
    client: Client,
    roster: RosterWatch,
    bookie: BookieId,
    unenforced: watch::Sender<Vec<UnenforcedPolicy>>,
) {
    let held_logs = gauge!("inkfast_bookie_logs_held_by_cursors", "bookie" => bookie.to_string());
    let is_enforcer = async || {
        let roster = roster.current().await;
        roster.is_ok_and(|roster| roster.select(|entry| entry.is_running).min() == Some(bookie))
    };

    loop {
        sleep(INTERVAL).await;

        // The enforcer watches the logs, so it exists only while this bookie has the role. Each of its rounds begins
        // with a wait.
        let mut enforcer = None;
        while is_enforcer().await {
            let enforcer =
                enforcer.get_or_insert_with(|| Enforcer::new(client.clone(), roster.clone()));
            if let Err(error) = enforcer.round().await {
                tracing::warn!(%error, "cannot enforce log retention, retrying");
            }
            if let Some(count) = enforcer.held_logs() {
                held_logs.set(count as f64);
            }
            unenforced.send_replace(enforcer.unenforced());
        }

        // This bookie is not the enforcer, so it must not keep reporting what it has found earlier.
        held_logs.set(0.0);
        unenforced.send_replace(Vec::new());
    }
}
