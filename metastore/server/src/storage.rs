//! The files of a member: its log, and the state that the log has produced so far.
//!
//! | file | contents | synced |
//! |---|---|---|
//! | `log.redb` | the member's identity, its vote, its log and its landmarks ([`log_file`]) | before any response that depends on it |
//! | `state.redb` | the rows that commands change, and the last entry applied ([`state_store`]) | occasionally, and before the log is purged |
//!
//! After a crash, the state is behind the log, and the missing entries are applied again.

use std::sync::Arc;

use inkfast_disk::{Disk, Executor};
use redb::Database;
use uuid::Uuid;

use crate::error::{Error, diverged};
use crate::options::LogLimits;
use crate::proto::StoredIdentity;
use crate::raft::timing::Timing;
use crate::raft::types::LogId;
use crate::storage::identity::MemberIdentity;
use crate::storage::log::Log;

mod database;
pub(crate) mod directory;
pub(crate) mod free_space;
pub(crate) mod identity;
pub(crate) mod log;
pub(crate) mod log_file;
pub(crate) mod snapshot;
pub(crate) mod state_store;
pub(crate) mod state_table;

#[cfg(test)]
pub(crate) use database::{FORMAT, META, open as open_database};
pub(crate) use database::{seal, unseal};
use directory::{INCOMING, LOG, NEW_LOG, NEW_STATE, STATE, remove_if_exists, rename_durably};
use log_file::{LogFile, RecoveredLog};
use state_store::StateStore;

/// The member to create in an empty directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bootstrap {
    /// The first member of a new cluster.
    NewCluster,
    /// A new member of an existing cluster, which has yet to accept it.
    Join {
        /// The id of the cluster.
        cluster: Uuid,
    },
}

/// The open files of a member. Clones share them.
#[derive(Clone)]
pub(crate) struct Storage {
    pub(crate) identity: MemberIdentity,
    pub(crate) log: Log,
    pub(crate) store: StateStore,
    pub(crate) log_limits: LogLimits,
    pub(crate) timing: Timing,
    is_founder: bool,
    must_join: bool,
}

impl Storage {
    /// Opens the member of a directory. Creates one in an empty directory.
    ///
    /// Blocks, and needs a tokio runtime for the task that writes the log. Fails if a file is
    /// damaged or of a newer format.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        executor: Executor,
        bootstrap: Bootstrap,
    ) -> Result<Self, Error> {
        create_member(&*disk, bootstrap)?;
        let (file, recovered) = LogFile::open(&*disk)?;

        // A member must not run again if it has applied entries that a leader lacks (diverged), or has forgotten
        // entries that it had acknowledged (rolled back). A diverged member has both flags, so that check is first.
        if recovered.is_diverged {
            return Err(Error::Ended(diverged(recovered.identity.id)));
        }
        if recovered.is_rolled_back {
            return Err(Error::RolledBack { member: recovered.identity.id });
        }

        let database = open_state(&*disk, &recovered)?;
        let store = StateStore::new(database, disk.clone(), executor);
        let identity = recovered.identity.clone();
        let is_founder = recovered.is_founder;
        let must_join = recovered.must_join;
        let log = Log::start(file, recovered, disk, executor);
        let log_limits = LogLimits::default();
        let timing = Timing::default();
        Ok(Self { identity, log, store, log_limits, timing, is_founder, must_join })
    }

    /// Returns whether this member has yet to initialise a new cluster.
    pub(crate) fn must_found_cluster(&self) -> bool {
        self.is_founder && self.log.is_empty()
    }

    /// Returns whether this member had never been a voter when it was opened. One that was a voter
    /// and is none any more was removed, and does not join again by itself.
    pub(crate) const fn must_join(&self) -> bool {
        self.must_join
    }

    /// Closes the files after all work in progress, with the whole state on disk. Later calls fail.
    /// When it returns, another process may open the directory.
    pub(crate) async fn close(self) {
        self.log.close().await;
        self.store.close().await;
    }
}

/// Creates the log of a new member, unless there is a log.
///
/// The file gets its name when it is complete. So an existing log is never replaced, however damaged
/// it looks.
pub(crate) fn create_member(disk: &dyn Disk, bootstrap: Bootstrap) -> Result<(), Error> {
    if disk.exists(LOG).map_err(|error| Error::file(LOG, error))? {
        return Ok(());
    }

    let (cluster, is_founder) = match bootstrap {
        Bootstrap::NewCluster => (Uuid::new_v4(), true),
        Bootstrap::Join { cluster } => (cluster, false),
    };
    let mut identity = StoredIdentity::new(&MemberIdentity::new(cluster), is_founder);
    identity.must_join = !is_founder;
    // The new log has only the identity. Dropping it closes the file before the rename.
    drop(LogFile::create(disk, NEW_LOG, &identity, &[])?);
    rename_durably(disk, NEW_LOG, LOG).map_err(|error| Error::file(LOG, error))
}

/// Opens the state, and removes files that were never completed. Creates the state if it is missing
/// and the log still has all entries from the first on.
///
/// Fails if entries are missing between the end of the state and the start of the log.
pub(crate) fn open_state(disk: &dyn Disk, recovered: &RecoveredLog) -> Result<Database, Error> {
    let failed = |error| Error::file(STATE, error);
    for incomplete in [NEW_LOG, NEW_STATE, INCOMING] {
        remove_if_exists(disk, incomplete).map_err(failed)?;
    }

    if !disk.exists(STATE).map_err(failed)? && recovered.purged.is_none() {
        drop(state_store::create(disk, NEW_STATE)?);
        rename_durably(disk, NEW_STATE, STATE).map_err(failed)?;
    }

    let mut applied = None;
    if disk.exists(STATE).map_err(failed)? {
        let database = state_store::open(disk)?;
        applied = state_store::read_applied(&database)?.last_log_id;
        // If the log is purged up to entry 100, the state must include entry 100: only later ones can be applied again.
        let covers_purged = match recovered.purged {
            Some(purged) => applied.is_some_and(|applied| applied.index >= purged.index),
            None => true,
        };
        if covers_purged {
            return Ok(database);
        }
    }

    let describe = |id: Option<LogId>| id.map_or_else(|| "nothing".into(), |id| id.to_string());
    Err(Error::not_a_metastore(format!(
        "{STATE} is missing or outdated: it covers entries up to {}, but {LOG} begins after {}",
        describe(applied),
        describe(recovered.purged)
    )))
}

#[cfg(test)]
mod tests;
