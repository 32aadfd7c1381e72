//! `inkfast metastore recover`: creates the first member of a new metastore.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use inkfast_catalog::restored::{fence_writers, note_backup};
use inkfast_control::metastore_recovery::{InForce, Prepared, Recovery, Request, prepare};
use inkfast_disk::Disks;
use inkfast_metastore_server::{
    NewMember, backup_directory, first_number, prepare_member, restore,
};
use inkfast_wire::Endpoint;

use super::sources::{Backup, Sources, best_of, blocking};
use super::unreadable::{Chosen, Unreadable, check_superseded};
use crate::commands::addresses;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Progress, counted, note, print_line};

mod view;

#[derive(clap::Args)]
pub(crate) struct RecoverArgs {
    /// Backup files, directories of backups, and data directories of stopped members
    ///
    /// These sources supply the addresses of the bookies, and the keys that programs have written to the metastore
    /// directly.
    #[arg(value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// The new member's data directory, which must be empty or not exist
    #[arg(long, required_unless_present = "dry_run")]
    dir: Option<PathBuf>,
    /// Addresses of bookies, separated by commas
    ///
    /// One bookie is enough if it was running when the metastore was lost, because it knows the other bookies.
    #[arg(long, value_delimiter = ',', value_name = "ADDR")]
    bookies: Vec<String>,
    /// Prints what the recovery would find. Creates nothing, and fences no writer
    #[arg(long)]
    dry_run: bool,
    /// Recovers although unresponsive bookies may have the only replicas of records
    ///
    /// The affected logs get a gap, and may lose confirmed records. They cannot be taken over until every bookie has
    /// registered or is decommissioned. A decommission needs a bookie to move the ledgers to, so replace lost bookies
    /// first.
    ///
    /// If all bookies of a closed segment are missing, the segment is unreadable until one of them returns, or until
    /// you give up its entries with `inkfast ledger recover ID --accept-loss`.
    ///
    /// If no bookie responds, the newest source is restored alone. All later changes are then lost, and every log gets a
    /// gap. A later recovery with the bookies undoes that for each log that has not been taken over.
    #[arg(long)]
    accept_loss: bool,
}

impl RecoverArgs {
    /// Recovers the metastore, and prints the steps that remain for the operator.
    pub(super) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        let Self { sources, dir, bookies, dry_run, accept_loss } = self;
        if sources.is_empty() && bookies.is_empty() {
            let why = "pass a backup or a member's directory, or else --bookies with the address of a bookie \
                       that was running when the metastore was lost";
            return Err(CommandError::Usage(why.to_owned()));
        }
        let endpoint = config::endpoint(User::Admin, config)?;
        let mut request = Request {
            bookies: addresses("--bookies", bookies)?,
            // The numbers that the new metastore issues, such as ledger ids, start at one that is based on the time.
            // A wrong clock does no harm here: if the bookies have seen a higher number, the recovery starts above
            // that.
            first_number: first_number(SystemTime::now()).unwrap_or(0),
            is_dry_run: dry_run,
            accepts_loss: accept_loss,
            ..Request::default()
        };

        let progress = Progress::spinner("asking the bookies".to_owned());
        let Sources { best, unreadable } = best_of(sources, &mut request.summaries).await?;
        let chosen = best.as_ref().map(Backup::as_chosen);
        let mut source = None;
        if let Some(Backup { path, summary, snapshot, .. }) = best {
            // Bind the endpoint to the backup's cluster, so that bookies of another cluster are refused.
            endpoint.adopt_or_match_cluster(summary.cluster);
            source = Some(path);
            request.backup = snapshot;
        }
        let needed_revision = check_unreadable(&endpoint, &request, &unreadable, chosen).await?;

        // Prepare the directory first, so that an unusable one fails the command before any writer is fenced.
        let target = match dir {
            Some(dir) if !dry_run => {
                Some(Target { member: prepare_member(&Disks::Os, &dir)?, dir })
            }
            _ => None,
        };

        // This asks the bookies, and fences the writers unless it is a dry run.
        let recovery = prepare(&endpoint, request).await?;
        drop(progress);
        if recovery.source_revision() < needed_revision {
            return Err(CommandError::Failed(
                "the bookie with the newest mirror has stopped responding, and a backup that this user may not read \
                 may be newer than the other mirrors: start that bookie, and repeat the command"
                    .to_owned(),
            ));
        }

        match recovery {
            Recovery::WithBookies(prepared) => {
                view::print_prepared(&prepared, source.as_deref())?;
                check_loss_is_accepted(&prepared, accept_loss)?;
                write_plan(*prepared, &endpoint, target).await
            }
            Recovery::BackupAlone { failures, .. } => {
                let source = source.expect("only a source can be restored alone");
                view::warn_of_failures(&failures);
                restore_alone(source, target).await
            }
        }
    }
}

/// The locked directory of the new member. A dry run has none.
struct Target {
    dir: PathBuf,
    member: NewMember,
}

/// Fails if the recovery may lose confirmed records, unless the operator has accepted that.
fn check_loss_is_accepted(prepared: &Prepared, accepts_loss: bool) -> Result<(), CommandError> {
    let report = prepared.plan.report();
    if accepts_loss || !report.risks_loss() {
        return Ok(());
    }
    if report.is_contested {
        return Err(CommandError::Failed(
            "the bookies have followed two histories of the metastore, and none has seen which one was rolled \
             back: pass --accept-loss to keep the one above, or first stop its bookies to keep the other"
                .to_owned(),
        ));
    }
    Err(CommandError::Failed(format!(
        "{} may have the only replicas of confirmed records: start each and repeat the command, with \
         any new addresses in --bookies; if their disks are lost, pass --accept-loss",
        counted(report.unsure_count, "bookie")
    )))
}

/// Creates the new member with the metadata that was worked out with the bookies.
async fn write_plan(
    prepared: Prepared,
    endpoint: &Endpoint,
    target: Option<Target>,
) -> Result<(), CommandError> {
    let Prepared { plan, first_number, .. } = prepared;
    let report = plan.report();
    let Some(Target { dir, member }) = target else { return view::print_dry_run(&report) };

    let cluster = endpoint.cluster().expect("a bookie has responded with its cluster");
    blocking(move || member.create(cluster, first_number, |rows| plan.write(rows))).await?;
    let ledgers = counted(report.ledgers, "ledger");
    let logs = counted(report.logs, "log");
    print_line(format_args!("recovered {} with {ledgers} and {logs}", dir.display()))?;
    view::print_steps(&dir, &report)
}

/// Creates the new member with the contents of a backup or of a member's directory, and so loses all later changes.
async fn restore_alone(source: PathBuf, target: Option<Target>) -> Result<(), CommandError> {
    // The source is read again, because the recovery has consumed its snapshot.
    let Backup { path: source, snapshot, .. } = Backup::read(source).await?;
    let in_force = InForce::of(&snapshot);
    view::print_backup_alone(&source, &in_force)?;
    let Some(Target { dir, member }) = target else {
        return Ok(print_line(
            "this was a dry run, and nothing was changed: a recovery would leave a gap in every log",
        )?);
    };

    // If the source's metastore was itself restored without the bookies, keep the revision of that earlier backup.
    let backup_revision = snapshot.history().backup_revision.unwrap_or(snapshot.revision);
    let scratch = tempfile::tempdir()?;
    let mut file = source.clone();
    if source.is_dir() {
        file = scratch.path().join("backup");
        backup_directory(&source, &file).await?;
    }
    // The restore locks the directory itself.
    drop(member);
    restore(&file, &dir, move |rows| {
        fence_writers(rows)?;
        note_backup(rows, backup_revision)
    })
    .await?;

    print_line(format_args!("recovered {} without any bookie", dir.display()))?;
    view::print_steps_without_bookies(&dir, &in_force)
}

/// Fails if a backup that this user may not read could be newer than both the `chosen` backup and the newest mirror.
///
/// Returns the revision that the recovery must start from at least, which is 0 if the `chosen` backup is enough.
async fn check_unreadable(
    endpoint: &Endpoint,
    request: &Request,
    unreadable: &[Unreadable],
    chosen: Option<Chosen>,
) -> Result<u64, CommandError> {
    let Err(refusal) = check_superseded(unreadable, chosen) else { return Ok(0) };
    if chosen.is_none() && request.bookies.is_empty() {
        // No source names a bookie, so there is no mirror to look for.
        return Err(refusal);
    }

    // A dry run finds the newest mirror, and fences no writer.
    let recovery = prepare(endpoint, Request { is_dry_run: true, ..request.clone() }).await?;
    let Some(cluster) = endpoint.cluster() else { return Err(refusal) };
    let newest = Chosen {
        cluster,
        revision: recovery.source_revision(),
        // A mirror is chosen only if it has all changes of the backup.
        changed_ms: chosen.map_or(0, |backup| backup.changed_ms),
        is_last_resort: false,
    };
    check_superseded(unreadable, Some(newest))?;
    note(
        "warning: mirrors lack the keys that programs write to the metastore directly, and a skipped backup may have \
         newer ones; if you need those keys, repeat the command as a user who may read all backups",
    );
    Ok(newest.revision)
}
