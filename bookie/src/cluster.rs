//! What the bookie does about itself in the cluster: its registration, its own replicas, its mirror, and the detection
//! of a previous process or of a rollback. The work for the whole cluster is in [`inkfast_control`].

pub(crate) mod fetch;
pub(crate) mod garbage_collection;
pub(crate) mod history;
pub(crate) mod mirror;
pub(crate) mod moved_replicas;
pub(crate) mod newcomer;
pub(crate) mod own_replicas;
pub(crate) mod predecessor;
pub(crate) mod pulls;
pub(crate) mod read_only;
mod refill_order;
pub(crate) mod registration;
pub(crate) mod replica_checks;
mod replica_listing;
pub(crate) mod stale_directories;
