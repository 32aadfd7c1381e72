//! `inkfast metastore`: Raft membership, backup and recovery.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use inkfast::Config;
use inkfast_catalog::Catalog;
use inkfast_control::health::Members;
use inkfast_metastore::validation::check_address;
use inkfast_metastore::{Error, RemoteMetastore};
use inkfast_metastore_server::{Founded, found_cluster};
use uuid::Uuid;

use super::access::OPEN_ACCESS;
use super::reject_config;
use crate::config::{self, User};
use crate::error::{CommandError, ignore_closed_output};
use crate::output::{Format, Output, Progress, print_line};
use crate::views::metastore::{StatusView, member_at};
use inkfast_catalog::access::ALL_CLIENTS;

use backup::Readers;

pub(super) mod backup;
mod inspect;
mod raise_ledger_ids;
mod recover;
pub(super) mod sources;
mod unreadable;

/// How often a transfer of the leadership is tried.
const TRANSFER_ATTEMPTS: usize = 3;

#[derive(clap::Subcommand)]
pub(crate) enum MetastoreCommand {
    /// Creates the cluster, once all its members have started and wait
    ///
    /// Creates nothing unless every member in the configuration responds and is empty. Returns once all are voters. If
    /// they already form a cluster, it changes nothing and succeeds, so it is safe to repeat. Requires an admin
    /// certificate.
    ///
    /// The new cluster denies access by default: see `inkfast access grant`. A cluster that has had ledgers keeps its
    /// setting.
    Init,
    /// Prints the Raft members, the leader, and each member's replication progress
    ///
    /// Exits with 1 if there is no leader, after printing the state of the reachable members.
    Status(#[command(flatten)] Output),
    /// Promotes a member that was started with --join to a voter
    ///
    /// Returns once the member has caught up and is a voter. Does nothing if it already is one.
    AddMember {
        /// The member's address, host:port
        address: String,
    },
    /// Removes a member, even if it is the leader or is down. The last member cannot be removed
    ///
    /// To replace a member whose disk is lost, remove it: an empty member at its address then joins. Fails if the
    /// responding members would not form a quorum afterwards.
    RemoveMember {
        /// The member's id, or its address if no other member has the same one
        #[arg(value_name = "ID-OR-ADDR")]
        member: String,
    },
    /// Transfers Raft leadership to a member, and waits until it is the leader
    TransferLeader {
        /// The member's id or address
        #[arg(value_name = "ID-OR-ADDR")]
        member: String,
    },
    /// Writes a backup of the whole metastore to a file, or prints what a backup contains
    ///
    /// A backup holds no records. The command can run regularly with the same FILE: it writes FILE.RANDOM.part, fsyncs
    /// it and renames it, so a failure leaves the previous backup intact. If the command is killed, you can delete that
    /// file.
    ///
    /// Only an intact backup of the same cluster is replaced, and only if its revision is not newer. For anything else
    /// at that path, including a symbolic link, the command exits with 1 and changes nothing. A backup from before a
    /// recovery or restore may have data that was lost there, so it is kept as FILE.before-restore-REVISION.
    Backup {
        /// The backup file. With --dir, the file must not exist yet
        file: PathBuf,
        /// Backs up the data directory of a stopped member instead, for use after quorum is lost
        ///
        /// Changes that never reached this member are lost. The command prints the last term and
        /// entry of the member's Raft log. If several members remain, use the backup with the
        /// highest term, and among those the highest entry.
        #[arg(long)]
        dir: Option<PathBuf>,
        /// Verifies FILE, and prints its bookies, ACLs and logs. Needs no cluster
        ///
        /// It prints the settings of the logs too, but not the cursors of archives. Of a directory, it takes the newest
        /// file named *.backup.
        #[arg(long, conflicts_with = "dir")]
        inspect: bool,
        /// Gives FILE the group of its directory, and that group's permissions there
        ///
        /// By default only its owner can read a backup, which has all metadata.
        #[arg(long, conflicts_with_all = ["dir", "inspect"])]
        group_permissions: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Recovers a lost or rolled-back metastore, into the data directory of a new first member
    ///
    /// Stop all members first, and leave the bookies running. Every confirmed record comes back, however old the
    /// sources are. The cluster keeps its id, all writers are fenced, and retention is paused. Prints the remaining
    /// steps. Needs the client configuration with admin.pem.
    ///
    /// Each bookie keeps a mirror of the metadata. The newest mirror wins over an older backup, so a recovery does not
    /// undo a mistaken change. If a bookie runs but does not respond, restart it: it may have been starting when the
    /// metastore failed.
    ///
    /// If you run the command more than once, start a member only on the directory of the last run.
    Recover(recover::RecoverArgs),
    /// Lets retention policies delete records again after a recovery or a restore
    ///
    /// Review the policies and cursors first: they may be older than those that were in force.
    ResumeRetention,
    /// Raises the id of the cluster's next ledger
    ///
    /// Use it if a program still knows ledger ids of another store, such as BookKeeper or a lost cluster. A raise cannot
    /// be undone. Ids that are higher already stay so, and so it is safe to repeat. Requires an admin certificate.
    RaiseLedgerIds(raise_ledger_ids::RaiseArgs),
}

impl MetastoreCommand {
    /// Runs a subcommand. `config` is the path that was passed with `--config`, if any.
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        match self {
            Self::Init => init(config).await,
            Self::Recover(args) => args.run(config).await,
            Self::RaiseLedgerIds(args) => args.run(config).await,
            Self::ResumeRetention => {
                Catalog::new(Arc::new(config::metastore(User::Admin, config)?))
                    .resume_retention()
                    .await?;
                Ok(print_line("retention is resumed")?)
            }
            Self::Backup { file, inspect: true, output, .. } => {
                ignore_closed_output(inspect::run(file, &output).await)
            }
            Self::Backup { output: Output { format: Format::Json }, .. } => {
                Err(CommandError::Usage("--output json requires --inspect".to_owned()))
            }
            Self::Backup { file, dir: Some(dir), .. } => {
                reject_config(config, "metastore backup --dir")?;
                backup::of_directory(&dir, &file).await
            }
            Self::Backup { file, dir: None, group_permissions, .. } => {
                // If the file is not a backup, fail before connecting.
                backup::existing(&file).await?;
                let readers = if group_permissions { Readers::OfDirectory } else { Readers::Owner };
                backup::run(&config::metastore(User::Admin, config)?, &file, readers).await
            }
            Self::Status(output) => {
                print_status(&config::metastore(User::Client, config)?, &output).await
            }
            Self::AddMember { address } => {
                check_address(&address).map_err(|error| CommandError::Usage(error.to_string()))?;
                let store = config::metastore(User::Admin, config)?;
                store.add_member(&address).await.map_err(request_error)?;
                Ok(print_line(format_args!("{address} is a voter"))?)
            }
            Self::RemoveMember { member } => {
                let store = config::metastore(User::Admin, config)?;
                let id = resolve_member(&store, &member).await?;
                store.remove_member(id).await.map_err(request_error)?;
                Ok(print_line(format_args!("{id} removed"))?)
            }
            Self::TransferLeader { member } => {
                let store = config::metastore(User::Admin, config)?;
                let id = resolve_member(&store, &member).await?;
                transfer_leader(&store, id).await.map_err(request_error)?;
                Ok(print_line(format_args!("{id} is the leader"))?)
            }
        }
    }
}

async fn init(config: Option<&Path>) -> Result<(), CommandError> {
    let Config { net, identity, metastore: members, .. } = config::required(User::Admin, config)?;
    let progress = Progress::spinner("waiting for the members");
    let Founded { cluster, is_new } = found_cluster(&net, &identity, &members).await?;
    drop(progress);
    let state = if is_new { "created" } else { "exists already" };
    print_line(format_args!("cluster {cluster} {state}, with {}", members.join(", ")))?;

    let admin = config::connect(User::Admin, config).await?;
    let catalog = admin.catalog();
    let mut is_open = !catalog.access_rules().await?.needs_grants();
    // A cluster that has never issued a ledger id counts as new, because an earlier run may have been interrupted here.
    if is_open && (is_new || catalog.next_ledger_id().await?.get() == 0) {
        catalog.change_access(ALL_CLIENTS, |all_clients| all_clients.needs_grants = true).await?;
        is_open = false;
    }
    Ok(print_line(if is_open { OPEN_ACCESS } else { "access is denied by default" })?)
}

/// Transfers the leadership. Retries while the member responds: under load it can fall behind, and lose the
/// election.
async fn transfer_leader(store: &RemoteMetastore, id: Uuid) -> Result<(), Error> {
    // The loop makes all attempts but the last, which follows it.
    for _ in 1..TRANSFER_ATTEMPTS {
        let result = store.transfer_leader(id).await;
        // The metastore reports a problem with the member as `BadRequest`. Any other result is final.
        let Err(Error::BadRequest { .. }) = result else { return result };

        let statuses = store.status().await;
        let member_responds =
            statuses.iter().any(|(_, status)| status.as_ref().is_ok_and(|member| member.id == id));
        if !member_responds {
            return result;
        }
    }
    store.transfer_leader(id).await
}

async fn print_status(store: &RemoteMetastore, output: &Output) -> Result<(), CommandError> {
    let members = Members::read(store).await?;
    output.print(&StatusView::new(&members))?;
    if members.leader.is_none() {
        return Err(CommandError::Failed(Members::NO_LEADER.to_owned()));
    }
    Ok(())
}

/// Returns the id of the member with this id or address.
async fn resolve_member(store: &RemoteMetastore, member: &str) -> Result<Uuid, CommandError> {
    if let Ok(id) = Uuid::parse_str(member) {
        return Ok(id);
    }
    check_address(member).map_err(|_| {
        CommandError::Usage(format!("{member:?} is neither a member id nor an address host:port"))
    })?;
    member_at(&Members::read(store).await?, member).map_err(CommandError::Failed)
}

fn request_error(error: Error) -> CommandError {
    match error {
        // Print only the reason. It describes a problem with a member, so "bad request" would mislead.
        Error::BadRequest { why } => CommandError::Failed(why),
        other => CommandError::Client(other.into()),
    }
}
