//! The bookie's work in the cluster: registration, waiting for a previous process, garbage
//! collection, removal of obsolete replicas, re-replication, placement, log retention, and detection of
//! rolled-back directories.

pub(crate) mod garbage_collection;
pub(crate) mod mirror;
pub(crate) mod moved_replicas;
pub(crate) mod newcomer;
pub(crate) mod own_replicas;
pub(crate) mod predecessor;
pub(crate) mod read_only;
pub(crate) mod registration;
pub(crate) mod replica_checks;
pub(crate) mod stale_directories;
