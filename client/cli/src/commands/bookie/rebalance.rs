//! `inkfast bookie rebalance`.

use std::convert::Infallible;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::Client;
use inkfast_catalog::rebalances::{RebalanceProgress, RebalanceReporter};
use inkfast_control::bookies::Bookies;
use inkfast_control::mover::Mover;
use inkfast_control::rebalance::{self, Plan};
use inkfast_control::text::{counted, megabytes};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use crate::error::CommandError;
use crate::output::{Output, Progress, note};

/// How many ledgers are moved at once, unless they are large.
const LEDGERS_MAX: usize = 32;
/// How often the progress is printed if there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the progress is published in the metastore.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How many failed moves are printed.
const FAILURES_MAX: usize = 5;

#[derive(clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Prints the plan, and moves nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    #[command(flatten)]
    output: Output,
}

/// The printed plan. The field names are part of the JSON output.
#[derive(Serialize)]
struct PlanView {
    ledgers: usize,
    bytes: u64,
    bookies: Vec<UsageView>,
}

/// The bytes that a bookie stores, without the fragments that are being written.
#[derive(Serialize)]
struct UsageView {
    id: String,
    address: String,
    rack: Option<String>,
    group: Option<String>,
    capacity_bytes: u64,
    bytes_before: u64,
    bytes_after: u64,
}

impl RebalanceArgs {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        let (plan, bookies) = rebalance::prepare(client).await?;
        if let Some(down) = bookies.describe_down() {
            note(format_args!("warning: {down}: under-replicated ledgers are not moved"));
        }
        let view = PlanView::new(&plan, &bookies);
        self.output.print(&view)?;
        if self.dry_run || plan.moves.is_empty() {
            return Ok(());
        }
        let mut reporter = RebalanceReporter::new(client.catalog());
        let finished_bytes = AtomicU64::new(0);
        let moved = tokio::select! {
            moved = Self::move_all(client, &plan, &finished_bytes) => moved,
            never = report(&mut reporter, view.bytes, &finished_bytes) => match never {},
        };
        // The report also expires.
        let _ = timeout(REPORT_INTERVAL, reporter.finish()).await;
        moved
    }

    async fn move_all(
        client: &Client,
        plan: &Plan,
        finished_bytes: &AtomicU64,
    ) -> Result<(), CommandError> {
        let mover = Mover::new(client);
        let ledgers = plan.moves.len();
        mover.set_rate(client.catalog().repair_settings().await?.rate());
        let transfers = stream::iter(&plan.moves).map(async |(ledger, planned)| {
            let moved = mover.transfer(*ledger, &planned.targets).await;
            finished_bytes.fetch_add(planned.bytes, Relaxed);
            moved.map(|()| planned.bytes)
        });
        let mut transfers = transfers.buffer_unordered(LEDGERS_MAX);
        let (progress, mut noted_at) = (Progress::bar("moving ledgers"), Instant::now());
        let (mut moved, mut bytes, mut failed) = (0, 0, 0);
        while let Some(outcome) = transfers.next().await {
            match outcome {
                Ok(copied) => (moved, bytes) = (moved + 1, bytes + copied),
                Err(error) => {
                    failed += 1;
                    if failed <= FAILURES_MAX {
                        note(format_args!("error: {error}"));
                    }
                }
            }
            progress.set(moved + failed, ledgers);
            let is_last = moved + failed == ledgers;
            if is_last || !progress.replaces_lines() && noted_at.elapsed() >= NOTE_INTERVAL {
                note(format_args!(
                    "moved {moved} of {} ({})",
                    counted(ledgers, "ledger"),
                    megabytes(bytes)
                ));
                noted_at = Instant::now();
            }
        }
        match failed {
            0 => Ok(()),
            _ => Err(CommandError::Failed(format!(
                "{} not moved: check `inkfast status`, and run the command again",
                counted(failed, "ledger")
            ))),
        }
    }
}

/// Publishes the progress for the web console, until it is dropped.
async fn report(
    reporter: &mut RebalanceReporter,
    planned_bytes: u64,
    finished_bytes: &AtomicU64,
) -> Infallible {
    loop {
        let progress =
            RebalanceProgress { planned_bytes, finished_bytes: finished_bytes.load(Relaxed) };
        if let Err(error) = reporter.report(progress).await {
            tracing::debug!(%error, "cannot publish the progress of the rebalance");
        }
        sleep(REPORT_INTERVAL).await;
    }
}

impl PlanView {
    fn new(plan: &Plan, bookies: &Bookies) -> Self {
        let usage = bookies.iter().filter_map(|bookie| {
            Some(UsageView {
                id: bookie.id.to_string(),
                address: bookie.name(),
                rack: bookie.entry.registration.rack.clone(),
                group: bookie.entry.registration.group.clone(),
                capacity_bytes: bookie.entry.registration.capacity_bytes,
                bytes_before: *plan.before.get(&bookie.id)?,
                bytes_after: *plan.after.get(&bookie.id)?,
            })
        });
        let bytes = plan.moves.values().map(|planned| planned.bytes).sum();
        Self { ledgers: plan.moves.len(), bytes, bookies: usage.collect() }
    }
}

impl fmt::Display for PlanView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "    NOW MB    AFTER MB     DISK GB  RACK          GROUP         BOOKIE")?;
        for UsageView { address, rack, group, capacity_bytes, bytes_before, bytes_after, .. } in
            &self.bookies
        {
            let [before, after] = [bytes_before, bytes_after].map(|bytes| bytes.div_ceil(1 << 20));
            let [rack, group] = [rack, group].map(|label| label.as_deref().unwrap_or("-"));
            writeln!(
                f,
                "{before:>10}  {after:>10}  {:>10}  {rack:<12}  {group:<12}  {address}",
                capacity_bytes >> 30
            )?;
        }
        match self.ledgers {
            0 => write!(
                f,
                "\nnothing to move: usage is as even as racks, groups and the closed ledgers allow"
            ),
            count => write!(f, "\n{} to move, {}", counted(count, "ledger"), megabytes(self.bytes)),
        }
    }
}
