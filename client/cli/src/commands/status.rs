//! `inkfast status`: the cluster's health check.

use std::io::{self, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast_control::health::{Code, Health, Severity};
use tokio::time::{Instant, sleep};

use super::checkup::{Checkup, Wait, fail_with};
use crate::error::CommandError;
use crate::output::{Output, note, write_line};
use crate::views::cluster::ClusterView;

mod trial;

/// The warnings that say that a cluster is not complete.
const INCOMPLETE: [Code; 3] = [Code::MemberNotJoined, Code::NoBookies, Code::TooFewBookies];

/// How often `--watch` prints the status.
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub(crate) struct StatusArgs {
    /// Refreshes the status every 2 s, with the progress of re-replication, until Ctrl-C
    #[arg(long)]
    watch: bool,
    /// Repeats the check until it passes, for at most this long, such as 10m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, conflicts_with = "watch")]
    wait: Option<Duration>,
    /// Exits with 0 although a certificate needs attention
    ///
    /// Other warnings never change the exit status.
    #[arg(long)]
    ignore_warnings: bool,
    /// Also checks that a new cluster is complete
    ///
    /// The check fails until every configured member has joined, three bookies have registered, and they have stored a
    /// ledger, which is then deleted.
    #[arg(long, conflicts_with = "watch")]
    complete: bool,
    #[command(flatten)]
    output: Output,
}

impl StatusArgs {
    /// Prints the status, and fails if there are problems. With `--wait`, first repeats the check until there are none
    /// or the time is up.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let mut checkup = Checkup::new(config)?;
        let mut wait = Wait::new(self.wait);
        if self.watch {
            return self.watch(checkup).await;
        }

        // Severities are ordered from the most severe to the mildest.
        let mildest_problem =
            if self.ignore_warnings { Severity::Unhealthy } else { Severity::Certificate };
        loop {
            let (view, mut problems): (_, Vec<_>) = match check(&mut checkup).await {
                Ok((health, view)) => {
                    let problems = health.findings.iter().filter(|finding| {
                        finding.severity <= mildest_problem
                            || (self.complete && INCOMPLETE.contains(&finding.code))
                    });
                    (Some(view), problems.map(|it| it.text.clone()).collect())
                }
                // The check itself has failed, so there is no status to print.
                Err(causes) => (None, causes),
            };

            if self.complete
                && problems.is_empty()
                && let Err(causes) =
                    checkup.read(async |client, _| trial::store_ledger(client).await).await
            {
                problems
                    .extend(causes.iter().map(|cause| format!("cannot store a ledger: {cause}")));
            }

            // `pause` sleeps until the next check, or returns false if no time is left.
            let checks_again = !problems.is_empty() && wait.pause(&problems).await;
            if !checks_again {
                // A closed pipe must not hide a problem, so `fail_with` comes before the result of printing. It
                // succeeds if there are no problems.
                let printed = match view {
                    Some(view) => self.output.print(&view),
                    None => Ok(()),
                };
                fail_with(problems)?;
                return Ok(printed?);
            }
        }
    }

    /// Prints the status until the command is interrupted. Fails only if the first check does.
    async fn watch(&self, mut checkup: Checkup<'_>) -> Result<(), CommandError> {
        // The time of the last successful check, and its number of under-replicated ledgers.
        let mut last_check: Option<(Instant, usize)> = None;
        loop {
            match check(&mut checkup).await {
                Ok((health, mut view)) => {
                    let now = Instant::now();
                    let under_replicated = health.under_replicated.len();
                    if let Some((checked_at, under_replicated_before)) = last_check {
                        let repaired = under_replicated_before.saturating_sub(under_replicated);
                        let seconds = (now - checked_at).as_secs_f64();
                        view.repaired_per_second = Some(repaired as f64 / seconds);
                    }
                    last_check = Some((now, under_replicated));

                    if io::stdout().is_terminal() {
                        // Clears the screen.
                        io::stdout().write_all(b"\x1b[2J\x1b[H\n")?;
                    }
                    write_line(self.output.format(&view)?)?;
                    for finding in &health.findings {
                        if finding.severity == Severity::Unhealthy {
                            note(format_args!("error: {}", finding.text));
                        }
                    }
                }
                Err(causes) if last_check.is_none() => return fail_with(causes),
                Err(causes) => {
                    for cause in causes {
                        note(format_args!("error: {cause}"));
                    }
                }
            }
            sleep(WATCH_INTERVAL).await;
        }
    }
}

/// Evaluates the health once, and returns it with its view. If that fails, returns the causes.
async fn check(checkup: &mut Checkup<'_>) -> Result<(Health, ClusterView), Vec<String>> {
    let (health, denies_by_default) = checkup
        .read(async |client, store| {
            let health = Health::read(client, store).await?;
            Ok((health, client.catalog().denies_by_default().await?))
        })
        .await?;
    let mut view = ClusterView::new(&health);
    view.open_access = Some(!denies_by_default);
    Ok((health, view))
}
