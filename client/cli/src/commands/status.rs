//! `inkfast status`: the cluster's health check.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use inkfast::{BookieId, LedgerId};
use inkfast_catalog::Catalog;
use inkfast_catalog::replication_status::ReplicationStatus;
use inkfast_metastore::{Metastore, RemoteMetastore};
use metrics::gauge;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::bookie::view::{BookiesView, up_to};
use super::metastore::{self, StatusView};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Format, Output, counted, note, write_line};

mod warnings;

/// How often `--watch` prints the status.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);
/// How many under-replicated ledgers a problem names.
const NAMED_LEDGERS_MAX: usize = 3;

#[derive(clap::Args)]
pub(crate) struct StatusArgs {
    /// Refreshes the status every 2 s, with the progress of re-replication, until Ctrl-C
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    output: Output,
}

/// The printed status. The field names are part of the JSON output.
#[derive(Serialize)]
struct ClusterView {
    metastore: StatusView,
    bookies: BookiesView,
    /// How many ledgers have one bookie down, how many have two, and so on.
    degraded_ledgers: Vec<DegradedLedgers>,
    /// The ledgers with incomplete replicas.
    incomplete_ledgers: IncompleteLedgers,
    /// The ids of the bookies that have not registered since the metastore was restored from a backup.
    missing_since_restore: Vec<String>,
    /// The problems, most severe first. Empty if the cluster is healthy.
    problems: Vec<String>,
    /// What needs attention, although the cluster may be healthy.
    warnings: Vec<String>,
    /// How fast the number of under-replicated ledgers falls. Only with `--watch`, after the first
    /// refresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    repaired_per_second: Option<f64>,
}

#[derive(Clone, Copy, Serialize)]
struct IncompleteLedgers {
    count: usize,
    /// An upper bound on the bytes that remain to be copied.
    missing_bytes: u64,
}

#[derive(Serialize)]
struct DegradedLedgers {
    bookies_away: usize,
    ledgers: usize,
}

impl StatusArgs {
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let store = Arc::new(config::metastore(User::Client, config)?);
        let mut client = None;
        let mut before: Option<(Instant, usize)> = None;
        loop {
            let members = metastore::status(&store).await?;
            let client = match &client {
                Some(client) => client,
                None => client.insert(config::connect(User::Client, config).await?),
            };
            let status = client.replication_status().await?;
            let (mut view, lacking) = ClusterView::read(members, client.catalog(), &status).await?;
            view.warnings.extend(warnings::of_clocks(client).await?);
            let now = Instant::now();
            if let Some((at, count)) = before.replace((now, lacking)) {
                let repaired = count.saturating_sub(lacking);
                view.repaired_per_second = Some(repaired as f64 / (now - at).as_secs_f64());
            }
            if self.watch {
                if io::stdout().is_terminal() {
                    // Clears the screen.
                    write_line("\x1b[2J\x1b[H")?;
                }
                write_line(self.output.format(&view)?)?;
                sleep(WATCH_INTERVAL).await;
                continue;
            }
            self.output.print(&view)?;
            let Some(last) = view.problems.pop() else { return Ok(()) };
            view.problems.iter().for_each(|problem| note(format_args!("error: {problem}")));
            return Err(CommandError::Failed(last));
        }
    }
}

/// Returns the status in the format of `--output json`, and publishes its numbers as metrics. Asks only the
/// metastore, whose members may not connect to bookies.
pub(crate) async fn json(store: &Arc<RemoteMetastore>) -> Result<String, CommandError> {
    let catalog = Catalog::new(Arc::clone(store) as Arc<dyn Metastore>);
    let members = metastore::status(store).await?;
    let status = catalog.replication_status().await?;
    let (view, lacking) = ClusterView::read(members, &catalog, &status).await?;
    let (writable, bookies) = view.bookies.writable();
    gauge!("inkfast_cluster_bookies").set(bookies as f64);
    gauge!("inkfast_cluster_writable_bookies").set(writable as f64);
    gauge!("inkfast_cluster_ledgers_lacking_copies").set(lacking as f64);
    gauge!("inkfast_cluster_missing_bytes").set(view.incomplete_ledgers.missing_bytes as f64);
    gauge!("inkfast_cluster_problems").set(view.problems.len() as f64);
    Output { format: Format::Json }.format(&view).map_err(CommandError::from)
}

impl ClusterView {
    /// Returns the status, and the number of under-replicated ledgers.
    async fn read(
        metastore: StatusView,
        catalog: &Catalog,
        status: &ReplicationStatus,
    ) -> Result<(Self, usize), inkfast::Error> {
        let bookies = BookiesView::read(catalog, status).await?;
        let is_away = |bookie: &BookieId| {
            status.bookies.get(bookie).is_none_or(|it| it.registration.is_none())
        };
        let lacking = status.under_replicated();
        let mut counts = BTreeMap::<usize, usize>::new();
        for without in lacking.values() {
            *counts.entry(without.iter().filter(|bookie| is_away(bookie)).count()).or_default() +=
                1;
        }
        // These have incomplete replicas, but no bookie down.
        counts.remove(&0);
        let degraded = counts.into_iter().rev();
        let degraded =
            degraded.map(|(bookies_away, ledgers)| DegradedLedgers { bookies_away, ledgers });
        let degraded_ledgers = degraded.collect();
        let incomplete = status.incomplete();
        let missing_bytes = incomplete.values().sum();
        let incomplete_ledgers = IncompleteLedgers { count: incomplete.len(), missing_bytes };
        let missing = catalog.blocking_since_restore().await?;
        let mut view = Self {
            metastore,
            bookies,
            degraded_ledgers,
            incomplete_ledgers,
            missing_since_restore: missing.iter().map(ToString::to_string).collect(),
            problems: Vec::new(),
            warnings: warnings::of_logs(catalog).await?,
            repaired_per_second: None,
        };
        view.problems = view.find_problems(catalog, &incomplete).await?;
        Ok((view, lacking.len()))
    }

    /// Returns the problems, most severe first.
    async fn find_problems(
        &self,
        catalog: &Catalog,
        incomplete: &BTreeMap<LedgerId, u64>,
    ) -> Result<Vec<String>, inkfast::Error> {
        let mut problems = Vec::new();
        if !self.missing_since_restore.is_empty() {
            problems.push(format!(
                "the metastore was restored, and existing logs cannot be taken over until these \
                 bookies have registered: {}; start them, or decommission them if they are lost",
                self.missing_since_restore.join(", ")
            ));
        }
        problems.extend(self.metastore.problems());
        problems.extend(self.bookies.shortage());
        problems.extend(self.bookies.problems());
        let degraded: usize = self.degraded_ledgers.iter().map(|degraded| degraded.ledgers).sum();
        if degraded > 0 {
            let delay = catalog.repair_settings().await?.delay().as_secs();
            let ledgers = counted(degraded, "under-replicated ledger");
            let down = self.bookies.describe_down().unwrap_or_default();
            problems.push(format!(
                "{ledgers} ({down}): restart each bookie that is down, or wait for \
                 re-replication, which starts after {delay} s"
            ));
        }
        if !incomplete.is_empty() {
            problems.push(describe_incomplete(catalog, incomplete).await);
        }
        Ok(problems)
    }
}

/// Describes the ledgers that bookies are missing entries of, and names the first ones with their logs.
async fn describe_incomplete(catalog: &Catalog, incomplete: &BTreeMap<LedgerId, u64>) -> String {
    let (mut names, mut has_open) = (Vec::new(), false);
    for ledger in incomplete.keys().take(NAMED_LEDGERS_MAX) {
        let metadata = catalog.ledger(*ledger).await.ok().map(|known| known.value);
        has_open |= metadata.as_ref().is_some_and(|it| it.entry_count().is_none());
        names.push(match metadata.and_then(|it| it.log) {
            Some(log) => format!("ledger {ledger} of log {log}"),
            None => format!("ledger {ledger}"),
        });
    }
    let more = if incomplete.len() > NAMED_LEDGERS_MAX { ", ..." } else { "" };
    let mut text = format!(
        "bookies are missing entries of {} ({}{more}){}: wait until they have caught up, and do \
         not stop any other bookie meanwhile",
        counted(incomplete.len(), "ledger"),
        names.join(", "),
        up_to(incomplete.values().sum()),
    );
    if has_open {
        text.push_str(
            "; if an open ledger stays listed, restart its writer, or run `inkfast ledger recover ID` \
             if it has none (with --accept-loss if several disks were lost at once)",
        );
    }
    text
}

impl fmt::Display for ClusterView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}\n", self.metastore)?;
        writeln!(f, "{}\n", self.bookies)?;
        write!(f, "VERSION  DAEMON")?;
        let members = self.metastore.versions().map(|daemon| ("metastore", daemon));
        let bookies = self.bookies.versions().map(|daemon| ("bookie", daemon));
        for (kind, (name, version)) in members.chain(bookies) {
            write!(f, "\n{:<7}  {kind} {name}", version.unwrap_or("<0.1.3"))?;
        }
        for DegradedLedgers { bookies_away, ledgers } in &self.degraded_ledgers {
            let (ledgers, down) = (counted(*ledgers, "ledger"), counted(*bookies_away, "bookie"));
            write!(f, "\n\n{ledgers} with {down} down")?;
        }
        if let Some(down) = self.bookies.describe_down() {
            write!(f, "\n\n{down}")?;
        }
        let IncompleteLedgers { count, missing_bytes } = self.incomplete_ledgers;
        if count > 0 {
            let (ledgers, bytes) = (counted(count, "ledger"), up_to(missing_bytes));
            write!(f, "\n\nbookies are missing entries of {ledgers}{bytes}")?;
        }
        for bookie in &self.missing_since_restore {
            write!(f, "\n\nbookie {bookie} has not registered since the metastore was restored")?;
        }
        for warning in &self.warnings {
            write!(f, "\n\nWARNING: {warning}")?;
        }
        let degraded: usize = self.degraded_ledgers.iter().map(|degraded| degraded.ledgers).sum();
        let lacking = degraded.max(count);
        if let Some(rate) = self.repaired_per_second.filter(|rate| *rate > 0.0 && lacking > 0) {
            let left = lacking as f64 / rate;
            write!(f, "\nrepairing {rate:.0} ledgers/s, {left:.0} s left")?;
        }
        Ok(())
    }
}
