//! `inkfast bookie`: lists, drains, decommissions and rebalances bookies, and configures re-replication.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use inkfast::config::parse_duration;
use inkfast_catalog::Catalog;
use inkfast_control::bookies::Bookies;

use super::bookie_names::{resolve, resolve_all};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, print_line, to_ms};
use crate::views::bookie::BookiesView;
use checks::{Force, check_read_only};
use details::BookieDetails;
use drain::{decommission, drain, give_up, stop_drain};
use impact::ImpactView;
use rebalance::RebalanceArgs;

mod checks;
mod details;
mod drain;
mod impact;
mod prepare;
mod rebalance;

#[derive(clap::Subcommand)]
pub(crate) enum BookieCommand {
    /// Lists the bookies that are running or have ledgers
    ///
    /// The list is what the metastore knows: `inkfast status` also asks the bookies. In JSON, a bookie that is down
    /// has the state `away`.
    List(Output),
    /// Prints a bookie's state, free space and data directories
    Show(ShowArgs),
    /// Lists the ledgers that could not be read or recovered if these bookies were down
    ///
    /// Exits with 1 if there are such ledgers. Before you stop a machine, use `inkfast can-stop`.
    CheckImpact {
        /// The bookies' ids, addresses or names
        #[arg(value_name = "ID-OR-ADDR", required = true)]
        bookies: Vec<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Makes a bookie read-only, or writable again. A read-only bookie still serves reads
    ReadOnly {
        /// The bookie's id, address or name
        #[arg(value_name = "ID-OR-ADDR")]
        bookie: String,
        /// Whether the bookie is read-only
        #[arg(value_enum)]
        state: Switch,
        #[command(flatten)]
        force: Force,
    },
    /// Moves all ledgers off a bookie, and shows the progress until none are left
    ///
    /// The bookie may be running or down. During the drain, it refuses writes but still serves
    /// reads. The drain continues if you interrupt this command; run it again to see the progress.
    /// A host stands for all bookies on it.
    ///
    /// If ledgers or logs need a bookie that is down, the command waits for a spare bookie. If you interrupt that wait, the
    /// ledgers still move once there is a spare, unless the bookie has returned by then.
    ///
    /// The command first checks the cluster as it would be without the bookie. It always fails if no other bookie is
    /// writable, and --force overrides the checks below.
    ///
    /// If an open ledger would lose its ack quorum, another ledger like it or a new log could not be created, or a log
    /// could not be taken over, it refuses. It only warns if the bookie is down. If a log
    /// with --survive-rack-loss needs the bookie's rack, it refuses in all cases.
    ///
    /// If ledgers would violate --strict-racks, --survive-rack-loss or --group, it refuses.
    ///
    /// If ledgers would only be spread over fewer racks, or have no bookie to move to, it warns.
    ///
    /// `decommission` makes the same checks. `read-only` checks only open ledgers and logs, and never refuses for
    /// a bookie that is down.
    Drain(LeavingArgs),
    /// Cancels a drain, so that the bookie accepts writes again
    StopDrain(BookieArgs),
    /// Drains a bookie, and then removes it from the cluster
    ///
    /// If the bookie is running, stop it once it is drained, and repeat the command. It cannot start again with
    /// its data directories.
    /// The command exits with 1 while the bookie is running. It makes the checks that `inkfast bookie drain --help`
    /// lists.
    Decommission {
        #[command(flatten)]
        leaving: LeavingArgs,
        /// Gives up a bookie that is down without waiting for its drain, although it may have the only replica of
        /// some entries. Prompts for confirmation
        #[arg(long)]
        accept_loss: bool,
        /// Skips the confirmation prompt of --accept-loss
        #[arg(long, requires = "accept_loss")]
        yes: bool,
    },
    /// Moves closed ledgers from the fullest bookies to the emptiest, for example after you have added bookies
    ///
    /// Evens out the stored bytes, relative to each bookie's disk size, as far as racks, groups and free space
    /// allow. No move makes a ledger's placement worse. Each target pulls its entries at the rate of `inkfast bookie
    /// repairs`. Ctrl-C stops the rebalance after the moves in progress: run it again to continue. Exits with 1 if a move has failed.
    Rebalance(RebalanceArgs),
    /// Prepares a stopped bookie's directories for one start as empty or as rolled back. Run it on the bookie's machine
    ///
    /// At that start, the bookie keeps its id, and fetches the missing entries from other bookies. Pass the bookie's own
    /// configuration as --config. Needs no cluster.
    Prepare(prepare::PrepareArgs),
    /// Binds a bookie to a certificate with a different name
    Accept {
        /// The bookie's id, address or name
        #[arg(value_name = "ID-OR-ADDR")]
        bookie: String,
        /// The name in the new certificate
        name: String,
    },
    /// Prints or sets the delay and rate of re-replication
    Repairs {
        /// How long a bookie may be down before its entries are re-replicated. Choose longer than a
        /// restart takes
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        delay: Option<Duration>,
        /// The maximum re-replication rate of each bookie, in MiB/s
        #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
        rate: Option<u32>,
    },
}

#[derive(clap::Args)]
pub(crate) struct BookieArgs {
    /// The bookie's id, address, name or host
    #[arg(value_name = "ID-OR-ADDR")]
    bookie: String,
}

#[derive(clap::Args)]
pub(crate) struct LeavingArgs {
    #[command(flatten)]
    bookie: BookieArgs,
    #[command(flatten)]
    force: Force,
}

#[derive(clap::Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    bookie: BookieArgs,
    #[command(flatten)]
    output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

impl BookieCommand {
    /// Returns who may run the command: any client if it changes nothing, and otherwise only an admin.
    const fn user(&self) -> User {
        match self {
            Self::List(_)
            | Self::Show(_)
            | Self::CheckImpact { .. }
            | Self::Rebalance(RebalanceArgs { dry_run: true, .. })
            | Self::Repairs { delay: None, rate: None } => User::Client,
            _ => User::Admin,
        }
    }

    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        match self {
            Self::Prepare(args) => args.run(config),
            command => command.run_on_cluster(config).await,
        }
    }

    async fn run_on_cluster(self, config: Option<&Path>) -> Result<(), CommandError> {
        let user = self.user();
        let catalog = Catalog::new(Arc::new(config::metastore(user, config)?));
        match self {
            Self::Prepare(_) => unreachable!("the command needs no cluster"),
            Self::List(output) => {
                let bookies = Bookies::read(&catalog).await?;
                Ok(output.print(&BookiesView::new(&bookies))?)
            }
            Self::Show(ShowArgs { bookie, output }) => {
                let bookie = resolve(&catalog, &bookie.bookie).await?;
                Ok(output.print(&BookieDetails::read(&catalog, bookie).await?)?)
            }
            Self::CheckImpact { bookies, output } => {
                let mut ids = BTreeSet::new();
                for bookie in bookies {
                    ids.insert(resolve(&catalog, &bookie).await?);
                }
                let impact =
                    ImpactView::read(&config::connect(User::Client, config).await?, &ids).await?;
                output.print(&impact)?;
                if impact.is_harmful() {
                    return Err(CommandError::Failed(
                        "ledgers would become unavailable: stop fewer bookies at once, or add a bookie \
                         and drain these first"
                            .to_owned(),
                    ));
                }
                Ok(())
            }
            Self::ReadOnly { bookie, state, force } => {
                let bookie = resolve(&catalog, &bookie).await?;
                let is_read_only = state == Switch::On;
                if is_read_only {
                    check_read_only(&catalog, bookie, force, config).await?;
                }
                catalog.set_read_only(bookie, is_read_only).await?;
                let outcome = if is_read_only { "read-only" } else { "no longer read-only" };
                Ok(print_line(format_args!("bookie {bookie} is {outcome}"))?)
            }
            Self::Drain(LeavingArgs { bookie, force }) => {
                let bookies = resolve_all(&catalog, &bookie.bookie).await?;
                drain(&catalog, &bookies, force, config).await
            }
            Self::StopDrain(BookieArgs { bookie }) => {
                for bookie in resolve_all(&catalog, &bookie).await? {
                    stop_drain(&catalog, bookie).await?;
                }
                Ok(())
            }
            Self::Decommission { leaving: LeavingArgs { bookie, force }, accept_loss, yes } => {
                let bookie = resolve(&catalog, &bookie.bookie).await?;
                if accept_loss {
                    return give_up(&catalog, bookie, yes).await;
                }
                decommission(&catalog, bookie, force, config).await?;
                Ok(print_line(format_args!("bookie {bookie} removed"))?)
            }
            Self::Rebalance(args) => args.run(&config::connect(user, config).await?).await,
            Self::Accept { bookie, name } => {
                let bookie = resolve(&catalog, &bookie).await?;
                catalog.accept_certificate(bookie, &name).await?;
                Ok(print_line(format_args!(
                    "bookie {bookie} is bound to the certificate '{name}'"
                ))?)
            }
            Self::Repairs { delay, rate } => set_repairs(&catalog, delay, rate).await,
        }
    }
}

/// Applies the given re-replication settings, and prints all of them.
async fn set_repairs(
    catalog: &Catalog,
    delay: Option<Duration>,
    mib_per_second: Option<u32>,
) -> Result<(), CommandError> {
    let mut settings = catalog.repair_settings().await?;
    let stored_settings = settings;
    if let Some(delay) = delay {
        settings.delay_ms = Some(to_ms(delay));
    }
    if let Some(mebibytes) = mib_per_second {
        settings.bytes_per_second = Some(u64::from(mebibytes) << 20);
    }
    if settings != stored_settings {
        catalog.set_repair_settings(&settings).await?;
    }

    let delay = settings.delay().as_secs();
    let mib_per_second = settings.rate() >> 20;
    Ok(print_line(format_args!("delay {delay} s, rate {mib_per_second} MiB/s per bookie"))?)
}
