//! The catalog: the metadata of an Inkfast cluster, as typed keys in the metastore.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! [`Key`] lists all keys. Its table gives each key its text, its value type, and who may read and write it.
//! [`Catalog`] has the reads and the transactions, and [`CatalogGuard`] authorizes them in the metastore's leader.
//! This crate is shared by the client library and the daemons.
//!
//! # The life of a replica
//! 1. A ledger is created with a [`Key::Replica`] for each of its bookies. All keys of a ledger change in one
//!    transaction.
//! 2. A writer or a recovery closes the ledger, and *marks* each replica that may be missing entries as
//!    [`incomplete`].
//! 3. The bookie compares its replica, fetches the missing entries, and rewrites the key. That version of the key is
//!    the evidence on which a health check counts the replica as complete.
//! 4. If the bookie is lost or drained, a [move](moves) gives the replica and its key to another bookie. The source
//!    [erases](erasure) its entries once all bookies of the ledger have verified theirs.
//! 5. The deletion of the ledger leaves a [`Key::Deleted`]. Each bookie then deletes its entries. The
//!    [record](deletions) is later folded into the [deleted ids](deleted_ids).
//!
//! # The life of a record
//! A [log](logs) is a chain of ledgers. Its records are deleted by a trim, with the log, or by its [`retention`]
//! policy, which waits for its [`cursors`]. Each of these needs the [permission](access) to delete the log, and each
//! deleting transaction is conditional on everything that it was decided from.

use std::collections::BTreeMap;
use std::sync::Arc;

use inkfast_metastore::{Metastore, Version};
use inkfast_protocol::{BookieId, LedgerId};
use inkfast_wire::Backoff;
use inkfast_wire::sync::Mutex;

pub use bookies::rack_label;
pub use error::CatalogError;
pub use guard::CatalogGuard;
pub use key::{Key, Kind};
pub use ledger_ids::clock_number;
pub use ledgers::LEDGER_IDS;
pub use ledgers::check_deletable;
pub use proto::{AnnouncedLeader, Cookie, Registration};
pub use store::ScanStream;

use coalescer::Coalescer;
use group_commit::GroupCommit;

mod absence;
pub mod access;
pub mod backup;
mod bookies;
mod coalescer;
pub mod cursors;
pub mod deleted_ids;
pub mod deletions;
pub mod directories;
pub mod erasure;
mod error;
mod group_commit;
pub mod guard;
pub mod history;
pub mod incomplete;
mod key;
pub mod leaders;
mod ledger_ids;
mod ledgers;
pub mod logs;
pub mod mirror;
pub mod mirror_feed;
pub mod moves;
pub mod processes;
pub mod unwritable;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
pub mod rebalances;
pub mod repair;
pub mod restored;
pub mod retention;
pub mod rolls;
pub mod roster;
pub mod scans;
pub mod settings;
mod store;
pub mod subscription;
#[cfg(test)]
mod test_ledger;
mod value;
pub mod watch;

/// The backoff for requests to an unavailable metastore. Failover waits for these, so it stays short.
pub const METASTORE_BACKOFF: Backoff = Backoff::from_millis(100, 200);

/// Reads and changes the metadata in a metastore. Clones share their state.
#[derive(Clone)]
pub struct Catalog {
    store: Arc<dyn Metastore>,
    group_commit: GroupCommit,
    /// A separate group commit for marking replicas as complete. These transactions are conditional on ledgers, so they
    /// must not be grouped with changes of those ledgers.
    replica_commits: GroupCommit,
    /// A separate group commit for the checks of the metastore, whose timeouts must not fail other transactions.
    check_commits: GroupCommit,
    own_registrations: Arc<Mutex<BTreeMap<BookieId, RegistrationReads>>>,
    publications: Arc<moves::Publications>,
    ledger_ids: Arc<Coalescer<LedgerId>>,
    rosters: Arc<Coalescer<Arc<roster::Roster>>>,
}

type RegistrationReads = Arc<Coalescer<Option<(Version, Registration)>>>;

impl Catalog {
    /// Creates the catalog of a metastore.
    pub fn new(store: Arc<dyn Metastore>) -> Self {
        Self {
            group_commit: GroupCommit::new(Arc::clone(&store)),
            replica_commits: GroupCommit::new(Arc::clone(&store)),
            check_commits: GroupCommit::new(Arc::clone(&store)),
            own_registrations: Arc::default(),
            store,
            publications: Arc::default(),
            ledger_ids: Arc::default(),
            rosters: Arc::default(),
        }
    }
}

#[cfg(test)]
mod tests;
