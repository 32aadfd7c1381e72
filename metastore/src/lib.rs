//! The API and client of Inkfast's metastore: a small, ordered key-value store, replicated with
//! Raft.
//!
//! The metastore holds the metadata on which all processes of a cluster must agree, such as which
//! bookies store a ledger. It knows nothing about ledgers itself: its users map them to keys.
//!
//! [`Metastore`] is the interface. [`RemoteMetastore`] is the client of a running metastore, and
//! [`MemoryMetastore`] is an in-process store for tests.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), inkfast_metastore::Error> {
//! use inkfast_metastore::{Error, MemoryMetastore, Metastore, Transaction};
//!
//! let store = MemoryMetastore::new();
//! let created = store.commit(Transaction::new().create("owner", "alice")).await?;
//! store.commit(Transaction::new().replace("owner", created, "bob")).await?;
//!
//! // The version is outdated, so the same change cannot be applied twice.
//! let again = store.commit(Transaction::new().replace("owner", created, "carol")).await;
//! assert!(matches!(again, Err(Error::Conflict { .. })));
//! # Ok(())
//! # }
//! ```
//!
//! # Guarantees
//!
//! **Versions.** Keys are strings, sorted bytewise, and values are bytes. The store has one
//! *revision*, which increases with each transaction. The revision that last wrote a key is the
//! key's [`Version`]. Versions are never reused, even after the key is deleted. If a key still has
//! the version that you read, it has not been written since.
//!
//! **Transactions.** Either all conditions of a [`Transaction`] hold and all of its writes happen at
//! one revision, or nothing happens. Conditions compare versions, not values.
//!
//! **Linearizability.** Each request takes effect at one instant between its call and its response.
//! A read sees every write that was acknowledged before the read began. A write is acknowledged
//! once it is durable on a majority of the members, so it survives any crash.
//!
//! **Stale reads.** Any member serves [`Metastore::get_stale`] and [`Metastore::scan_stale`], even
//! without a majority. They may return an older state.
//!
//! **Retries.** A write that gets no response is retried with the same request id. The metastore
//! stores its responses for [a minute](state::REMEMBERED_MS), twice as long as a client retries,
//! and so applies the write only once.
//!
//! **Leases.** A lease's keys are deleted when it is revoked, or when it expires after its TTL
//! without a keep-alive. Leases serve liveness only: they are timed by the metastore's clock, a
//! leader failover extends them, and their holder may notice the expiry late. For mutual exclusion,
//! use a condition on a version, not a lease.
//!
//! **Sequences.** [`Metastore::next_sequence`] returns blocks of numbers. Numbers may be lost, but
//! never repeated.
//!
//! **Watches.** A [`Watch`] returns the changes of the keys with a prefix: each change once, in the
//! order of revisions, and all changes of a transaction together. It returns every change or fails
//! with [`Error::Compacted`]. A change may reach a watch later than a read.
//!
//! # Errors
//!
//! After [`Error::TimedOut`] **the outcome is unknown**: the write may have been applied, and may
//! still be applied later. Only a newer version of the key settles the outcome; reading the old
//! version proves nothing. After any other error, nothing was written.
//!
//! # Limits
//!
//! | what | limit |
//! |---|---|
//! | key, sequence name, prefix | [1 KiB](limits::KEY_BYTES_MAX) |
//! | value | [1 MiB](limits::VALUE_BYTES_MAX) |
//! | transaction | [1024](limits::TRANSACTION_OPERATIONS_MAX) conditions and writes, [2 MiB](limits::TRANSACTION_BYTES_MAX) |
//! | page of a scan | [1000](limits::PAGE_ENTRIES_MAX) entries, [2 MiB](limits::PAGE_BYTES_MAX) |
//! | lease | [1 ms](limits::LEASE_TTL_MIN) to [24 hours](limits::LEASE_TTL_MAX), [1024](limits::LEASE_KEYS_MAX) keys |
//! | all leases | [100,000](limits::LEASES_MAX) |
//! | changes that watches can start from | the last [100,000](state::RECENT_CHANGES_MAX) or [64 MiB](state::RECENT_BYTES_MAX) |
//! | watches | [100,000](state::WATCHERS_MAX), 10,000 from one client, which [shares](RemoteMetastore) them among any number |
//!
//! # How it works
//!
//! [`state`] is a deterministic state machine that applies commands to rows of bytes. The in-memory
//! store and every real member run the same code. [`messages`] describes the wire format. The
//! leader serves all requests except stale reads; [`RemoteMetastore`] discovers it, and follows
//! failovers.
//!
//! # Non-goals
//!
//! - No history: only the latest value of a key is kept.
//! - No reads within a transaction: it only compares versions.
//! - No built-in ACLs: a [`Guard`](guard::Guard) authorizes writes and reads of single keys. Every
//!   process of the cluster may scan and watch all keys.

use std::ops::Range;
use std::time::Duration;

use async_trait::async_trait;
use uuid::Uuid;

mod command;
mod error;
pub mod guard;
mod keys;
pub mod limits;
pub mod memory;
pub mod messages;
#[rustfmt::skip]
#[expect(unreachable_pub, clippy::large_enum_variant, reason = "it is generated")]
mod proto;
mod remote;
pub mod state;
mod status;
mod transaction;
pub mod validation;
mod watch;

pub use error::Error;
#[doc(hidden)]
pub use error::{FOREIGN_LEASE, ends_with};
pub use keys::{Change, KeyValue, LeaseId, Page, Scan, Version};
pub use limits::{
    KEY_BYTES_MAX, PAGE_ENTRIES_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_OPERATIONS_MAX,
    VALUE_BYTES_MAX,
};
pub use memory::MemoryMetastore;
pub use remote::{Backup, RemoteMetastore};
#[doc(hidden)]
pub use status::MemberReport;
pub use status::{MemberInfo, MemberStatus};
pub use transaction::{Condition, Transaction, Write};
pub use watch::Watch;

/// The default request timeout, including retries.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// A key-value store shared by the processes of a cluster, with [these
/// guarantees](crate#guarantees).
///
/// Every request can fail with [`Error::BadRequest`], [`Error::Unavailable`] or
/// [`Error::TimedOut`]. Dropping a request's future does not cancel the request.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), inkfast_metastore::Error> {
/// use inkfast_metastore::{MemoryMetastore, Metastore, Scan, Transaction};
///
/// let store: Box<dyn Metastore> = Box::new(MemoryMetastore::new());
/// store.commit(Transaction::new().put("fruit/apple", "red").put("fruit/plum", "blue")).await?;
///
/// let apple = store.get("fruit/apple").await?.expect("it was written");
/// assert_eq!(apple.value, "red");
/// let page = store.scan(Scan::new("fruit/")).await?;
/// assert_eq!(page.entries.len(), 2);
/// assert_eq!(store.next_sequence("tickets", 10).await?, 0..10);
/// # Ok(())
/// # }
/// ```
#[async_trait]
pub trait Metastore: Send + Sync {
    /// Reads a key. Returns `None` if it does not exist.
    async fn get(&self, key: &str) -> Result<Option<KeyValue>, Error>;

    /// Reads a page of the keys with a prefix.
    async fn scan(&self, scan: Scan) -> Result<Page, Error>;

    /// Reads a key from any member. The entry may be stale.
    ///
    /// This works as long as one member is reachable. A later stale read may return an older state
    /// than an earlier one. Use it for display, or where a later write checks the version.
    async fn get_stale(&self, key: &str) -> Result<Option<KeyValue>, Error>;

    /// Reads a page from any member, like [`get_stale`](Self::get_stale). The whole page is
    /// consistent with its revision.
    async fn scan_stale(&self, scan: Scan) -> Result<Page, Error>;

    /// Applies all writes if all conditions hold, and returns the new version of the written keys.
    ///
    /// Fails with [`Error::Conflict`] if a condition does not hold, and with
    /// [`Error::LeaseNotFound`] if a written key's lease no longer exists.
    async fn commit(&self, transaction: Transaction) -> Result<Version, Error>;

    /// Allocates the next `count` numbers of a sequence. A new sequence starts at 0, or higher if
    /// the metastore was [restored](state::leap).
    async fn next_sequence(&self, name: &str, count: u64) -> Result<Range<u64>, Error>;

    /// Grants a lease, which expires after `ttl` without a keep-alive.
    async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, Error>;

    /// Renews a lease for its full TTL. Fails with [`Error::LeaseNotFound`] if it no longer exists.
    async fn keep_alive(&self, lease: LeaseId) -> Result<(), Error>;

    /// Revokes a lease and deletes its keys. Fails with [`Error::LeaseNotFound`] if it no longer
    /// exists.
    async fn end_lease(&self, lease: LeaseId) -> Result<(), Error>;

    /// Watches the keys with a prefix for changes after a revision.
    ///
    /// Pass the revision of a page that you have read (the first, if there were several), or of the
    /// last change that another watch returned. Revision 0 requests all changes since the store was
    /// created.
    ///
    /// Fails with [`Error::Compacted`] if changes after the revision are no longer in memory: scan
    /// again, and watch from the page's revision. Fails with [`Error::BadRequest`] if the store has
    /// not reached the revision.
    async fn watch(&self, prefix: &str, after: Version) -> Result<Watch, Error>;

    /// Returns the cluster id, which was generated when the first member bootstrapped the cluster.
    async fn cluster(&self) -> Result<Uuid, Error>;

    /// Returns the newest metastore [generation](state::generation) that this process knows. It is
    /// 0 before the first response, and if the metastore was never restored.
    fn newest_generation(&self) -> u64 {
        0
    }

    /// Describes the outcome of this client's last request to each member.
    #[doc(hidden)]
    fn describe_members(&self) -> String {
        String::new()
    }

    /// Returns the random id that the leader of this client's latest commit has drawn when it began to lead, or 0 if it is
    /// unknown. See [`Guard::begin_era`](guard::Guard::begin_era).
    fn latest_era(&self) -> u64 {
        0
    }
}
