//! The bookie's part in the cluster: its registration, the wait for its process before, the collection of
//! deleted ledgers and of unneeded copies, the repair of ledgers that have lost bookies, the retention of logs,
//! and the check for directories that were rolled back.

pub(crate) mod garbage_collection;
pub(crate) mod own_replicas;
pub(crate) mod places;
pub(crate) mod predecessor;
pub(crate) mod registration;
pub(crate) mod repair;
pub(crate) mod replica_checks;
pub(crate) mod retention;
pub(crate) mod stale_directories;
pub(crate) mod unneeded_copies;
