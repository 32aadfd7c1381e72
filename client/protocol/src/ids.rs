//! Ids of ledgers, entries, bookies and writers, and version counters.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use uuid::Uuid;

/// Identifies a ledger within its cluster. Ids are never reused.
///
/// Ids are below 2^53, so that languages whose numbers are doubles can represent them exactly.
///
/// ```
/// use inkfast_protocol::LedgerId;
///
/// let ledger: LedgerId = "42".parse().unwrap();
/// assert_eq!(ledger.get(), 42);
/// assert_eq!(LedgerId::new(1 << 53), None);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LedgerId(u64);

impl LedgerId {
    /// The highest ledger id.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// Creates an id, or returns `None` if the number exceeds [`MAX`](Self::MAX).
    pub const fn new(id: u64) -> Option<Self> {
        if id <= Self::MAX.0 { Some(Self(id)) } else { None }
    }

    /// Returns the id as a number.
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for LedgerId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl FromStr for LedgerId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let id = text.parse().map_err(|_| format!("'{text}' is not a valid decimal ledger id"))?;
        Self::new(id).ok_or_else(|| format!("ledger id {id} exceeds the maximum of {}", Self::MAX))
    }
}

/// Identifies an entry within its ledger. Ids are consecutive and start at 0.
///
/// ```
/// use inkfast_protocol::EntryId;
///
/// assert_eq!(EntryId::new(4).next(), EntryId::new(5));
/// assert_eq!(EntryId::FIRST.previous(), None);
/// // The next entry to append, given the last one.
/// assert_eq!(EntryId::after(None), EntryId::FIRST);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntryId(u64);

impl EntryId {
    /// The first entry of every ledger.
    pub const FIRST: Self = Self(0);
    /// The highest id accepted from the network or from disk. It leaves ample headroom against overflow.
    pub const MAX: Self = Self(1 << 62);

    /// Creates an id from a number.
    pub const fn new(id: u64) -> Self {
        Self(id)
    }

    /// Returns the id as a number.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns the id of the following entry.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the id of the preceding entry, or `None` for the first entry.
    pub const fn previous(self) -> Option<Self> {
        match self.0.checked_sub(1) {
            Some(id) => Some(Self(id)),
            None => None,
        }
    }

    /// Returns the ids in a range, in ascending order.
    pub fn each(ids: Range<Self>) -> impl Iterator<Item = Self> + Clone {
        (ids.start.0..ids.end.0).map(Self)
    }

    /// Returns the id after `last`, or the first id if `last` is `None`.
    pub const fn after(last: Option<Self>) -> Self {
        match last {
            Some(last) => last.next(),
            None => Self::FIRST,
        }
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies a bookie. The id is generated when the bookie's disk is formatted, and does not depend on its
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BookieId(pub Uuid);

impl fmt::Display for BookieId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies the writer of one ledger. Every ledger gets a new writer id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriterId(pub Uuid);

impl fmt::Display for WriterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A counter that increases whenever a bookie is assigned to a place in the ensemble. An acknowledgement
/// counts only in the tenure in which the add was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Tenure(pub u64);

/// The metastore's version of a metadata value. Versions increase monotonically and are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetadataVersion(pub u64);

/// Metadata, and the version that a compare-and-set must expect to update it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Versioned<T> {
    /// The version.
    pub version: MetadataVersion,
    /// The metadata.
    pub value: T,
}
