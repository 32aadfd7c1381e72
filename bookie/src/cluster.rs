//! What the bookie does about itself in the cluster: its registration, its own replicas, its mirror, and the detection
//! of a previous process or of a rollback. The work for the whole cluster is in [`inkfast_control`].
//!
//! Several modules use these terms:
//! * A *place* is an index in an ensemble. It determines which entries of a striped ledger a bookie stores.
//! * A *span* is the part of a replica that lies in one fragment.
//! * To *fetch* is to copy missing entries from other bookies. A *refill* fetches the entries that a disk has lost.
//! * A directory is in *limbo* while it may have lost entries, and so must not report any as absent.
//! * An *intent* is the catalog's record of the planned moves of one ledger.
//! * The *mirror* is the bookie's copy of the catalog, on its own disks.

pub(crate) mod fetch;
pub(crate) mod garbage_collection;
pub(crate) mod history;
pub(crate) mod inventory;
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
mod store_timeout;
