//! `inkfast metastore restore` and `rebuild`: create the first member of a new metastore.

use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::restored::fence_writers;
use inkfast_control::restore::InForce;
use inkfast_control::restore::{Prepared, Request, prepare};
use inkfast_disk::Disks;
use inkfast_metastore_server::{
    RestoreSummary, first_number, prepare_member, read_backup, restore,
};
use tokio::task::spawn_blocking;
use uuid::Uuid;

use crate::commands::{addresses, reject_config};
use crate::config::{self, User};
use crate::error::CommandError;
use crate::input::confirm;
use crate::output::{Progress, counted, note, print_line};
use view::{print_in_force, print_prepared};

mod view;

#[derive(clap::Args)]
pub(crate) struct RestoreArgs {
    /// The new member's data directory, which must be empty or not exist
    #[arg(long, required_unless_present = "dry_run")]
    dir: Option<PathBuf>,
    /// Prints what the restore would find. Creates nothing, and fences no writer
    #[arg(long)]
    dry_run: bool,
    /// Restores although the bookies that do not respond may have the only replicas of confirmed records. The
    /// affected logs get a gap
    #[arg(long, requires = "bookies")]
    accept_loss: bool,
    /// Does not prompt at a terminal before a restore without --bookies
    #[arg(long)]
    yes: bool,
}

impl RestoreArgs {
    /// Returns the directory to create, which is none in a dry run.
    fn dir(&self) -> Option<&Path> {
        self.dir.as_deref().filter(|_| !self.dry_run)
    }

    /// Restores a backup alone, and so loses all later changes.
    pub(super) async fn without_bookies(
        self,
        file: &Path,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        reject_config(config, "metastore restore without --bookies")?;
        let in_force = InForce::of(&read(file).await?.1);
        let warning = "warning: without --bookies, records in segments from after the backup become \
                       unreadable, as can those of ledgers that have moved to other bookies since, and every log gets a gap; once the new member runs, a restore with \
                       --bookies cannot undo that";
        confirm(warning, self.yes || self.dry_run || !io::stdin().is_terminal())?;
        let Some(dir) = self.dir() else { return print_in_force(&in_force) };
        let _progress = Progress::spinner(format!("restoring {}", file.display()));
        let summary = restore(file, dir, |rows| fence_writers(rows)).await?;
        let RestoreSummary { rows, revision, .. } = &summary;
        print_line(format_args!("restored {} {rows} rows, revision {revision}", dir.display()))?;
        print_in_force(&in_force)?;
        print_next_step(&summary)
    }

    /// Restores from the bookies, and from a backup if there is one.
    pub(super) async fn with_bookies(
        self,
        file: Option<&Path>,
        bookies: Vec<String>,
        config: Option<&Path>,
    ) -> Result<(), CommandError> {
        let bookies = addresses("--bookies", bookies)?;
        let endpoint = match config::endpoint(User::Admin, config) {
            // Earlier releases rebuild with the client's certificate.
            Err(_) if file.is_none() => {
                note(format_args!(
                    "warning: without admin.pem, the bookies' mirrors cannot be read, so ACLs, policies and \
                     cursors are lost; to keep them, repeat the command with it before you start the member"
                ));
                config::endpoint(User::Client, config)?
            }
            endpoint => endpoint?,
        };
        let progress = Progress::spinner("asking the bookies".to_owned());
        let mut request = Request {
            bookies,
            is_dry_run: self.dry_run,
            accepts_loss: self.accept_loss,
            ..Request::default()
        };
        if let Some(file) = file {
            let cluster;
            (cluster, request.backup) = read(file).await?;
            // Bookies of another cluster are refused.
            endpoint.adopt_or_match_cluster(cluster);
        }
        // Before any writer is fenced.
        let member = self
            .dir()
            .map(|dir| prepare_member(&Disks::Os, dir).map(|it| (it, dir)))
            .transpose()?;
        let first = first_number(SystemTime::now())?;
        let found = prepare(&endpoint, Request { first_number: first, ..request }).await?;
        let report = found.plan.report();
        drop(progress);
        print_prepared(&found, &report, file)?;
        if report.risks_loss() && !self.accept_loss {
            return Err(CommandError::Failed(format!(
                "{} may have the only replicas of confirmed records: start each and repeat the command, with \
                 any new addresses in --bookies; if their disks are lost, pass --accept-loss",
                counted(report.unsure_count, "bookie")
            )));
        }
        let (Some((member, dir)), Some(cluster), Prepared { plan, .. }) =
            (member, endpoint.cluster(), found)
        else {
            return Ok(());
        };
        let summary =
            blocking(move || member.create(cluster, first, |rows| plan.write(rows))).await?;
        let verb = if file.is_some() { "restored" } else { "rebuilt" };
        let (ledgers, logs) = (counted(report.ledgers, "ledger"), counted(report.logs, "log"));
        print_line(format_args!("{verb} {} with {ledgers} and {logs}", dir.display()))?;
        print_next_step(&summary)
    }
}

/// Returns the cluster and the keys of a backup.
async fn read(file: &Path) -> Result<(Uuid, Snapshot), CommandError> {
    let file = file.to_owned();
    let (summary, entries) = blocking(move || read_backup(&file)).await?;
    Ok((summary.cluster, Snapshot::of_backup(summary.revision, entries)))
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, inkfast_metastore_server::Error> + Send + 'static,
) -> Result<T, CommandError> {
    Ok(spawn_blocking(work).await.map_err(|error| CommandError::Failed(error.to_string()))??)
}

fn print_next_step(summary: &RestoreSummary) -> Result<(), CommandError> {
    Ok(print_line(format_args!(
        "start the first member, {}, in this directory; other members join with empty directories",
        summary.member
    ))?)
}
