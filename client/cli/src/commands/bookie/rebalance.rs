//! `inkfast bookie rebalance`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::stream::{self, StreamExt};
use inkfast::ledger::LedgerId;
use inkfast::{Client, Error, ErrorKind};
use inkfast_catalog::rebalances::{RebalanceProgress, RebalanceReporter};
use inkfast_control::bookies::Bookies;
use inkfast_control::planner::Planner;
use inkfast_control::rebalance::{self, Plan};
use inkfast_control::text::{counted, mebibytes};
use serde::Serialize;
use tokio::signal::ctrl_c;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use crate::advice::for_advice;
use crate::error::CommandError;
use crate::output::{Output, Progress, note, print_line};

/// How many ledgers wait for their turn at once.
const LEDGERS_MAX: usize = 1024;
/// The permits of each target. A move takes one, and one more for each [`SMALL_BYTES`], but at most half of them.
const TARGET_MOVES_MAX: u32 = 64;
const SMALL_BYTES: u64 = 256 << 10;
/// How often the progress is printed if there is no terminal.
const NOTE_INTERVAL: Duration = Duration::from_secs(10);
/// How often the progress is published in the metastore.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How many failed moves are printed.
const FAILURES_MAX: usize = 5;
/// How many plans the command carries out before it gives up.
const PLANS_MAX: u32 = 6;
/// The backoff before a new plan grows by this much each time, to 30 s in all.
const BACKOFF_STEP: Duration = Duration::from_secs(2);

/// The ledgers of a plan that were not moved, each with the reason.
type Failures = BTreeMap<LedgerId, Error>;

#[derive(clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Prints the plan, and moves nothing
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Hands all moves to the bookies, and exits. `inkfast status` shows their progress
    ///
    /// A move that fails is dropped, with a warning in its target's log, so check the result with --dry-run.
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,
    /// Cancels the moves that a rebalance has handed to the bookies
    #[arg(long, conflicts_with_all = ["dry_run", "no_wait"])]
    cancel: bool,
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
    /// Plans the moves, prints the plan, and carries it out.
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        if self.cancel {
            client.catalog().cancel_rebalances().await?;
            return Ok(print_line("no rebalance has moves in progress any more")?);
        }

        let (plan, bookies) = rebalance::prepare(client).await?;
        for bookie in bookies.in_use().filter(|it| !it.is_available()) {
            note(format_args!(
                "warning: bookie {} is unavailable: under-replicated ledgers are not moved",
                bookie.name()
            ));
        }
        let rebalances = for_advice(client.catalog().rebalances()).await;
        if rebalances.is_some_and(|rebalances| !rebalances.is_empty()) {
            note(
                "warning: another rebalance is in progress: the plan assumes that its moves succeed",
            );
        }

        let view = PlanView::new(&plan, &bookies);
        self.output.print(&view)?;
        if self.dry_run || plan.moves.is_empty() {
            return Ok(());
        }

        let mut reporter = RebalanceReporter::new(client.catalog());
        let moved = self.move_and_replan(&Planner::new(client), &mut reporter, plan).await;
        // If the progress report cannot be removed in time, it expires automatically.
        let _ = timeout(REPORT_INTERVAL, reporter.finish()).await;
        moved
    }

    /// Carries out a plan. Bookies may restart and ledgers may change meanwhile, so the moves that fail for a temporary
    /// reason are planned again.
    async fn move_and_replan(
        &self,
        planner: &Planner,
        reporter: &mut RebalanceReporter,
        mut plan: Plan,
    ) -> Result<(), CommandError> {
        let mut plan_count = 1;
        while !plan.moves.is_empty() {
            let planned_bytes = plan.bytes();
            let finished_bytes = AtomicU64::new(0);
            let progress = || RebalanceProgress {
                planned_bytes,
                finished_bytes: finished_bytes.load(Relaxed),
            };

            let moving = self.move_all(planner, &plan, &finished_bytes);
            // With `--no-wait`, the intents show the progress. Only a command that plans again needs a report.
            let failures = if self.no_wait && plan_count == 1 {
                moving.await?
            } else {
                unless_cancelled(reporter, progress, moving).await?
            };
            let Some(first_error) = failures.values().next() else { return Ok(()) };
            if plan_count == PLANS_MAX || !failures.values().all(is_temporary) {
                for error in failures.values().take(FAILURES_MAX) {
                    note(format_args!("error: {error}"));
                }
                return Err(CommandError::Failed(format!(
                    "{} not moved: check `inkfast status`, and run the command again",
                    counted(failures.len(), "ledger")
                )));
            }

            plan.moves.retain(|ledger, _| failures.contains_key(ledger));
            let replan = self.replan(planner, &plan, first_error.clone(), &mut plan_count);
            plan = tokio::select! {
                rest = unless_cancelled(reporter, progress, replan) => rest?,
                Ok(()) = ctrl_c() => return Err(interrupted()),
            };
        }
        note("nothing is left to move");
        Ok(())
    }

    /// Backs off and plans again, until that succeeds. Each attempt counts as a plan.
    async fn replan(
        &self,
        planner: &Planner,
        unmoved: &Plan,
        mut cause: Error,
        plan_count: &mut u32,
    ) -> Result<Plan, CommandError> {
        let ledgers = counted(unmoved.moves.len(), "ledger");
        loop {
            // The full text of this error would advise the operator to retry.
            let why = match cause {
                Error::NotEnoughBookies(why) => why,
                error => error.to_string(),
            };
            note(format_args!("{ledgers} not moved yet, planning again: {why}"));
            sleep(BACKOFF_STEP * *plan_count).await;

            *plan_count += 1;
            match self.plan_rest(planner, unmoved).await {
                Err(error) if is_temporary(&error) && *plan_count < PLANS_MAX => cause = error,
                rest => return Ok(rest?),
            }
        }
    }

    /// Returns the plan that follows the failed moves of an earlier one.
    async fn plan_rest(&self, planner: &Planner, unmoved: &Plan) -> Result<Plan, Error> {
        // A plan assumes that the moves in progress succeed, but the command must not end before its own have.
        if !self.no_wait {
            for (ledger, intent) in planner.client.catalog().intents().await?.all {
                if unmoved.moves.contains_key(&ledger) && intent.value.failure().is_none() {
                    planner.await_moves(ledger).await?;
                }
            }
        }
        rebalance::prepare_rest(&planner.client, unmoved).await
    }

    /// Carries out the plan's moves, or with `--no-wait` only begins them. A semaphore for each target limits its
    /// concurrent moves. The first Ctrl-C lets no further move begin, and the second one stops waiting.
    async fn move_all(
        &self,
        planner: &Planner,
        plan: &Plan,
        finished_bytes: &AtomicU64,
    ) -> Result<Failures, CommandError> {
        let mut permits = BTreeMap::new();
        for bookie in plan.after.keys() {
            permits.insert(bookie, Semaphore::new(TARGET_MOVES_MAX as usize));
        }

        let all_bytes = plan.bytes();
        let transfers = stream::iter(&plan.moves).map(async |(ledger, planned)| {
            // Larger moves take more of the 64 permits: 1 for 100 KiB, and 5 for 1 MiB. The limit of 32 lets a target
            // run two moves of any size. A move with several targets counts only against the first.
            let weight = u32::try_from(planned.bytes / SMALL_BYTES + 1).unwrap_or(u32::MAX);
            let target = planned.targets.values().next()?;
            // Ctrl-C closes the semaphores, so a move that has not begun returns `None` here.
            let _permit =
                permits[target].acquire_many(weight.min(TARGET_MOVES_MAX / 2)).await.ok()?;
            let moved = if self.no_wait {
                planner.begin_transfer(*ledger, &planned.targets, all_bytes).await.map(drop)
            } else {
                planner.transfer(*ledger, &planned.targets).await
            };
            if moved.is_ok() {
                finished_bytes.fetch_add(planned.bytes, Relaxed);
            }
            // The move was cancelled, so no other may take its permits.
            if matches!(moved, Err(Error::Invalid(_))) {
                for semaphore in permits.values() {
                    semaphore.close();
                }
            }
            Some((*ledger, moved.map(|()| planned.bytes)))
        });
        let mut transfers = transfers.buffer_unordered(LEDGERS_MAX);

        let mut tally = Tally::new(plan.moves.len(), self.no_wait);
        let mut is_interrupted = false;
        loop {
            tokio::select! {
                next = transfers.next() => {
                    let Some(outcome) = next else { break };
                    if let Some((ledger, moved)) = outcome {
                        tally.add(ledger, moved);
                    }
                }
                Ok(()) = ctrl_c() => {
                    if is_interrupted {
                        break;
                    }
                    is_interrupted = true;
                    note("stopping after the moves in progress; press Ctrl-C again to leave them to the bookies");
                    for semaphore in permits.values() {
                        semaphore.close();
                    }
                }
            }
        }
        tally.print();

        if is_interrupted {
            return Err(interrupted());
        }
        Ok(tally.failures)
    }
}

const fn is_temporary(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::Unknown)
}

fn interrupted() -> CommandError {
    CommandError::Interrupted(
        "the rebalance was interrupted: run the command again to continue".to_owned(),
    )
}

/// Counts and shows the outcomes of the moves.
struct Tally {
    verb: &'static str,
    ledgers: usize,
    moved: usize,
    bytes: u64,
    failures: Failures,
    progress: Progress,
    noted_at: Instant,
}

impl Tally {
    /// Starts the count for this many planned moves. With `no_wait`, they are only handed to the bookies.
    fn new(ledgers: usize, no_wait: bool) -> Self {
        let verb = if no_wait { "the bookies will move" } else { "moved" };
        Self {
            verb,
            ledgers,
            moved: 0,
            bytes: 0,
            failures: Failures::new(),
            progress: Progress::bar("moving ledgers"),
            noted_at: Instant::now(),
        }
    }

    /// Counts a move, whose outcome is its size in bytes or its error, and shows the progress.
    fn add(&mut self, ledger: LedgerId, outcome: Result<u64, Error>) {
        match outcome {
            Ok(bytes) => {
                self.moved += 1;
                self.bytes += bytes;
            }
            Err(error) => {
                self.failures.insert(ledger, error);
            }
        }

        self.progress.set(self.moved + self.failures.len(), self.ledgers);
        // Without a visible progress bar, a line is printed now and then.
        if !self.progress.replaces_lines() && self.noted_at.elapsed() >= NOTE_INTERVAL {
            self.print();
            self.noted_at = Instant::now();
        }
    }

    fn print(&self) {
        let Self { verb, moved, .. } = self;
        let ledgers = counted(self.ledgers, "ledger");
        let bytes = mebibytes(self.bytes);
        note(format_args!("{verb} {moved} of {ledgers} ({bytes})"));
    }
}

/// Runs `work`, and publishes the progress for `status` and the web console. Fails once `--cancel` deletes the report.
async fn unless_cancelled<T>(
    reporter: &mut RebalanceReporter,
    progress: impl Fn() -> RebalanceProgress,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    // No move may begin if the rebalance was cancelled since the last report.
    publish(reporter, progress()).await?;
    let publishing = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            publish(reporter, progress()).await?;
        }
    };
    tokio::select! {
        outcome = work => outcome,
        cancelled = publishing => cancelled,
    }
}

/// Publishes the progress once. Fails only if the rebalance was cancelled.
async fn publish(
    reporter: &mut RebalanceReporter,
    progress: RebalanceProgress,
) -> Result<(), CommandError> {
    match reporter.report(progress).await {
        Ok(true) => {}
        Ok(false) => return Err(CommandError::Failed("the rebalance was cancelled".to_owned())),
        Err(error) => tracing::debug!(%error, "cannot publish the progress of the rebalance"),
    }
    Ok(())
}

impl PlanView {
    fn new(plan: &Plan, bookies: &Bookies) -> Self {
        // Bookies for which the plan has no figures are left out.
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
        Self { ledgers: plan.moves.len(), bytes: plan.bytes(), bookies: usage.collect() }
    }
}

impl fmt::Display for PlanView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "   NOW MiB   AFTER MiB    DISK GiB  RACK          GROUP         BOOKIE")?;
        for UsageView { address, rack, group, capacity_bytes, bytes_before, bytes_after, .. } in
            &self.bookies
        {
            let before_mib = bytes_before.div_ceil(1 << 20);
            let after_mib = bytes_after.div_ceil(1 << 20);
            let rack = rack.as_deref().unwrap_or("-");
            let group = group.as_deref().unwrap_or("-");
            writeln!(
                f,
                "{before_mib:>10}  {after_mib:>10}  {:>10}  {rack:<12}  {group:<12}  {address}",
                capacity_bytes >> 30
            )?;
        }
        match self.ledgers {
            0 => write!(
                f,
                "\nnothing to move: usage is as even as racks, groups, free space and the closed ledgers allow"
            ),
            count => write!(f, "\n{} to move, {}", counted(count, "ledger"), mebibytes(self.bytes)),
        }
    }
}
