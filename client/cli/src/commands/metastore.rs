//! `inkfast metastore`: the members of the metastore, and its backups.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use inkfast_metastore::validation::check_address;
use inkfast_metastore::{Error, Metastore as _, RemoteMetastore};
use uuid::Uuid;

use super::reject_config;
use crate::config::{self, User};
use crate::error::CommandError;
use crate::output::{Output, print_line};
pub(super) use view::StatusView;

mod backup;
mod offline;
mod view;

#[derive(clap::Subcommand)]
pub(crate) enum MetastoreCommand {
    /// Prints the members, the leader, and the progress of each member
    ///
    /// The exit status is 1 if there is no leader. The state of the reachable members is printed
    /// nevertheless.
    Status(#[command(flatten)] Output),
    /// Makes a member that was started with --join a voter
    ///
    /// Returns when the member has caught up and votes. Does nothing if it is a voter already.
    AddMember {
        /// The member's address, host:port
        address: String,
    },
    /// Removes a member: a follower or the leader, running or dead, but not the last member
    ///
    /// Fails if the members that respond would be no majority afterwards.
    RemoveMember {
        /// The member's id, or its address if no other member has used the same
        #[arg(value_name = "ID-OR-ADDR")]
        member: String,
    },
    /// Transfers the leadership to a member, and returns when it leads
    TransferLeader {
        /// The member's id or address
        #[arg(value_name = "ID-OR-ADDR")]
        member: String,
    },
    /// Writes a backup of the whole metastore to a new file
    Backup {
        /// The new file
        file: PathBuf,
        /// Reads the directory of a stopped member instead, when the majority is lost
        ///
        /// Changes that never reached this member are lost. The command prints the term and the
        /// entry at which the member's log ends. If several members are left, use the backup with
        /// the highest term, and among equal terms the highest entry.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
    /// Creates the first member of a metastore from a backup
    ///
    /// Start it, and let others join it. The cluster stays the same, without the changes after the
    /// backup. Ledger ids are never used again. All writers are fenced: recover the open ledgers.
    Restore {
        /// The backup
        file: PathBuf,
        /// The data directory of the new member, missing or empty
        #[arg(long)]
        dir: PathBuf,
    },
    /// Creates the first member of a metastore that was lost without a backup, from the bookies
    ///
    /// Use it only if no member's directory and no backup is left. All bookies that exist must run. Start
    /// the new member at the old address, and then close the ledgers: `inkfast ledger recover --all`.
    ///
    /// Namespaces, owners and custom metadata are lost, and empty ledgers.
    Rebuild {
        /// The data directory of the new member, missing or empty
        #[arg(long)]
        dir: PathBuf,
        /// The addresses of all bookies, separated by commas
        #[arg(long, value_delimiter = ',', required = true, value_name = "ADDR")]
        bookies: Vec<String>,
    },
}

impl MetastoreCommand {
    pub(crate) async fn run(self, config: Option<&Path>) -> Result<(), CommandError> {
        match self {
            Self::Restore { file, dir } => {
                reject_config(config, "metastore restore")?;
                offline::restore(&file, &dir).await
            }
            Self::Rebuild { dir, bookies } => {
                offline::rebuild(&dir, &bookies, &config::endpoint(config)?).await
            }
            Self::Backup { file, dir: Some(dir) } => {
                reject_config(config, "metastore backup --dir")?;
                offline::back_up(&dir, &file).await
            }
            Self::Backup { file, dir: None } => {
                backup::check_new(&file)?;
                backup::run(&config::metastore(User::Admin, config)?, &file).await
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
                store.transfer_leader(id).await.map_err(request_error)?;
                Ok(print_line(format_args!("{id} is the leader"))?)
            }
        }
    }
}

async fn print_status(store: &RemoteMetastore, output: &Output) -> Result<(), CommandError> {
    let status = status(store).await?;
    output.print(&status)?;
    if !status.has_leader() {
        let message = "no leader of the metastore is reachable: a majority of the voters must run \
                       and reach each other";
        return Err(CommandError::Failed(message.into()));
    }
    Ok(())
}

/// Asks all members for their status. Fails if none is reachable.
pub(super) async fn status(store: &RemoteMetastore) -> Result<StatusView, CommandError> {
    let answers = store.status().await;
    if answers.iter().all(|(_, answer)| answer.is_err()) {
        let errors = answers
            .iter()
            .filter_map(|(address, answer)| Some(format!("{address}: {}", answer.as_ref().err()?)));
        let errors = errors.collect::<Vec<_>>().join("; ");
        return Err(request_error(Error::unavailable(errors)));
    }
    let mut errors = BTreeMap::new();
    let mut reached = Vec::new();
    for (address, answer) in answers {
        match answer {
            Ok(status) => reached.push(status),
            Err(error) => drop(errors.insert(address, error.to_string())),
        }
    }
    let cluster = store.cluster().await.map_err(request_error)?;
    Ok(StatusView::new(cluster, reached, &errors))
}

/// Returns the id of the member with this id or address.
async fn resolve_member(store: &RemoteMetastore, member: &str) -> Result<Uuid, CommandError> {
    if let Ok(id) = Uuid::parse_str(member) {
        return Ok(id);
    }
    check_address(member).map_err(|_| {
        CommandError::Usage(format!("{member:?} is neither a member id nor an address host:port"))
    })?;
    status(store).await?.member_at(member).map_err(CommandError::Failed)
}

fn request_error(error: Error) -> CommandError {
    match error {
        // The reason alone: it is about a member, not about a malformed request.
        Error::BadRequest { why } => CommandError::Failed(why),
        other => CommandError::Client(other.into()),
    }
}
