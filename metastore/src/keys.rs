//! Keys with their versions, the pages of a scan, and changes.

use std::fmt::{self, Display, Formatter};

use bytes::Bytes;

use crate::limits::PAGE_ENTRIES_MAX;

/// A revision of the store. A key's version is the revision that last wrote it.
///
/// The whole store has one revision, which only increases. A key that is deleted and recreated
/// therefore has a new version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

impl Version {
    /// Creates a version from its number, for example a stored one.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the version's number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl Display for Version {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a lease. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(u64);

impl LeaseId {
    /// Creates a lease id from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the id's number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl Display for LeaseId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An entry of the store: a key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyValue {
    /// The key.
    pub key: String,
    /// Its value.
    pub value: Bytes,
    /// The revision that last wrote the key.
    pub version: Version,
    /// The key's lease, if any. The key is deleted when the lease expires or is revoked.
    pub lease: Option<LeaseId>,
}

/// A request for a page of the keys with a prefix, in byte order.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), inkfast_metastore::Error> {
/// # use inkfast_metastore::{MemoryMetastore, Metastore, Scan};
/// # let store = MemoryMetastore::new();
/// let mut scan = Scan::new("fruit/");
/// loop {
///     let page = store.scan(scan.clone()).await?;
///     // ... use `page.entries` ...
///     if !page.more {
///         break;
///     }
///     scan.after = page.entries.last().map(|last| last.key.clone());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The prefix. The empty prefix asks for all keys.
    pub prefix: String,
    /// The page begins after this key. Pass the last key of the previous page.
    pub after: Option<String>,
    /// The maximum number of entries in the page, capped at [`PAGE_ENTRIES_MAX`].
    pub limit: usize,
}

impl Scan {
    /// Requests the first page of a prefix, as large as a page can be.
    pub fn new(prefix: impl Into<String>) -> Self {
        Self { prefix: prefix.into(), after: None, limit: PAGE_ENTRIES_MAX }
    }
}

/// A page of a scan: entries at one revision.
///
/// The next page may be read at a later revision, so a key that is written between two pages may be
/// missed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The entries in the order of their keys.
    pub entries: Vec<KeyValue>,
    /// Whether more entries follow. This can be true for a page below the limit, because pages are
    /// also limited in bytes.
    pub more: bool,
    /// The revision of the page. A watch from here on returns all later changes.
    pub revision: Version,
}

/// A change of a key, as a watch returns it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The revision that changed the key.
    pub revision: Version,
    /// The key.
    pub key: String,
    /// The new entry, or `None` if the key was deleted, by a transaction or together with its
    /// lease.
    pub now: Option<KeyValue>,
}
