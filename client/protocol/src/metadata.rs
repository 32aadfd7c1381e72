//! Ledger metadata: the ledger's writer, ensembles and state.
//!
//! The metastore stores it as a protobuf message. [`LedgerMetadata::encode`] and
//! [`decode`](LedgerMetadata::decode) both validate it, so invalid metadata is neither stored nor used.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use uuid::Uuid;

use crate::{BookieId, EntryId, LedgerId, Replication, Versioned, WriterId, log_name, placement};

mod stored;

/// The maximum total size of the keys and values of a ledger's custom metadata, in bytes.
pub const CUSTOM_METADATA_BYTES_MAX: usize = 64 << 10;
/// The prefix of the keys of custom metadata that belong to Inkfast.
const RESERVED_PREFIX: &str = "inkfast.";
/// The maximum number of fragments per ledger.
pub const FRAGMENTS_MAX: usize = 10_000;
/// The maximum size of encoded metadata, in bytes. This is the metastore's limit for values.
pub const METADATA_BYTES_MAX: usize = 1 << 20;
/// The maximum length of a namespace or owner name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// A ledger's metadata and its version.
pub type VersionedLedger = Versioned<LedgerMetadata>;

/// The metadata of a ledger, as the metastore stores it.
///
/// It is updated only by compare-and-set: by the ledger's writer, by recoveries, and by re-replication,
/// which replaces lost bookies in fragments that can no longer grow.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct LedgerMetadata {
    /// The ledger's id.
    pub ledger: LedgerId,
    /// The namespace in which the ledger is listed.
    pub namespace: String,
    /// The certificate name of the client that created the ledger.
    pub owner: String,
    /// The only writer that may append, change ensembles, or close the ledger without a recovery.
    #[doc(hidden)]
    pub writer: WriterId,
    /// The ensemble size and quorums.
    pub replication: Replication,
    /// Whether the ledger is open, in recovery or closed.
    pub state: LedgerState,
    /// The fragments, ordered by first entry. The first fragment starts at entry 0.
    pub fragments: Vec<Fragment>,
    /// The creation time, as Unix time in milliseconds by the creator's clock. No entry has an earlier
    /// timestamp. For a segment of a log, it is not earlier than the timestamps of the preceding records.
    pub created_at_ms: u64,
    /// The idempotency key of the request that created the ledger, if any. Retrying that request does not
    /// create another ledger.
    pub request: Option<Uuid>,
    /// Application-defined keys and values, set at creation. Keys that start with `inkfast.` are reserved:
    /// they hold the placement rule, unless that is the default, and the [lost entries](Self::lost_entries).
    pub custom: BTreeMap<String, Bytes>,
    /// Set if the ledger was closed without a recovery because replicas were lost.
    pub forced_end: Option<Box<ForcedEnd>>,
    /// The name of the [log](crate::log) that the ledger is a segment of, if any.
    pub log: Option<String>,
    /// The minimum format version that a program must support to modify this metadata.
    #[doc(hidden)]
    pub modifiable_from: u32,
}

/// Records that an unrecoverable ledger was closed by force. Confirmed entries may be missing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ForcedEnd {
    /// The certificate name of the client that closed the ledger.
    pub by: String,
    /// The time of the close, as Unix time in milliseconds by that client's clock.
    pub at_ms: u64,
    /// Why the ledger could not be recovered, and what may be missing.
    pub doubt: String,
}

/// The state of a ledger. It moves from open to closed, either directly or through recovery, and never
/// back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LedgerState {
    /// The ledger's writer may append.
    Open,
    /// A client is recovering the ledger. The writer can no longer append to it or close it.
    InRecovery,
    /// The ledger is immutable: its last entry never changes.
    Closed {
        /// The last entry, or `None` if the ledger is empty.
        last: Option<EntryId>,
        /// The total payload size, in bytes.
        length: u64,
    },
}

/// Consecutive entries with the same ensemble. A fragment ends where the next one begins.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Fragment {
    /// The first entry of the fragment.
    pub first: EntryId,
    /// The total payload size of all entries before the fragment, in bytes.
    pub length_before: u64,
    /// The bookies, in the order in which the entries are striped over them.
    pub ensemble: Vec<BookieId>,
}

/// An error from encoding or decoding metadata.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MetadataError {
    /// The metadata fails validation, or its bytes are corrupt.
    #[error("invalid metadata: {0}")]
    Invalid(String),
    /// The metadata was written by a newer version of Inkfast, and this version cannot read or modify it.
    #[error(
        "the metadata requires format version {found}, but this program supports only version \
         {FORMAT_VERSION}: upgrade the program"
    )]
    TooNew {
        /// The minimum format version required for the operation.
        found: u32,
    },
}

/// The format version that this program writes.
pub const FORMAT_VERSION: u32 = 1;

impl LedgerMetadata {
    /// Returns the metadata of a new ledger with default options.
    #[doc(hidden)]
    pub fn new(
        ledger: LedgerId,
        writer: WriterId,
        replication: Replication,
        ensemble: Vec<BookieId>,
    ) -> Self {
        Self {
            ledger,
            namespace: "default".to_owned(),
            owner: "unknown".to_owned(),
            writer,
            replication,
            state: LedgerState::Open,
            fragments: vec![Fragment { first: EntryId::FIRST, length_before: 0, ensemble }],
            created_at_ms: 0,
            request: None,
            custom: BTreeMap::new(),
            forced_end: None,
            log: None,
            modifiable_from: FORMAT_VERSION,
        }
    }

    /// Returns the number of entries, or `None` if the ledger is not closed.
    pub fn entry_count(&self) -> Option<u64> {
        match self.state {
            LedgerState::Closed { last, .. } => Some(EntryId::after(last).get()),
            LedgerState::Open | LedgerState::InRecovery => None,
        }
    }

    /// Returns the [custom metadata](Self::custom) that the application has set, without the reserved keys.
    pub fn application_metadata(&self) -> BTreeMap<String, Bytes> {
        let mut custom = self.custom.clone();
        custom.retain(|key, _| !key.starts_with(RESERVED_PREFIX));
        custom
    }

    /// Returns the fragment that new entries belong to.
    ///
    /// # Panics
    /// If there is no fragment. Every ledger is created with one.
    pub fn last_fragment(&self) -> &Fragment {
        self.fragments.last().expect("a ledger has a fragment")
    }

    /// Returns the fragment that an entry belongs to.
    pub fn fragment_of(&self, entry: EntryId) -> &Fragment {
        let after = self.fragments.partition_point(|fragment| fragment.first <= entry);
        // The first fragment begins at 0, so some fragment begins at or before every entry.
        &self.fragments[after.saturating_sub(1)]
    }

    /// Returns the first entry of the fragment that follows the one of an entry, if there is one.
    #[doc(hidden)]
    pub fn next_fragment_after(&self, entry: EntryId) -> Option<EntryId> {
        let after = self.fragments.partition_point(|fragment| fragment.first <= entry);
        self.fragments.get(after).map(|next| next.first)
    }

    /// Returns the payload size of a fragment in bytes. For the last fragment, it is 0 until the ledger is
    /// closed.
    #[doc(hidden)]
    pub fn payload_bytes(&self, fragment: &Fragment) -> u64 {
        let next = self.fragments.iter().find(|next| next.first > fragment.first);
        let end = match (next, self.state) {
            (Some(next), _) => next.length_before,
            (None, LedgerState::Closed { length, .. }) => length,
            (None, LedgerState::Open | LedgerState::InRecovery) => fragment.length_before,
        };
        end.saturating_sub(fragment.length_before)
    }

    /// Switches to a new ensemble, starting at entry `first`. `length_before` is the total payload size of all
    /// earlier entries.
    ///
    /// If the last fragment also starts at `first`, it has no confirmed entries and is replaced.
    #[doc(hidden)]
    pub fn change_ensemble(&mut self, first: EntryId, length_before: u64, ensemble: Vec<BookieId>) {
        if self.last_fragment().first == first {
            self.fragments.pop();
        }
        self.fragments.push(Fragment { first, length_before, ensemble });
    }

    /// Returns all bookies of all fragments.
    pub fn bookies(&self) -> BTreeSet<BookieId> {
        self.fragments.iter().flat_map(|fragment| fragment.ensemble.iter().copied()).collect()
    }

    /// Encodes the metadata for the metastore.
    ///
    /// Fails if the metadata is invalid or exceeds a limit, or if it has a newer format that this version can
    /// read but not modify.
    #[doc(hidden)]
    pub fn encode(&self) -> Result<Bytes, MetadataError> {
        if self.modifiable_from > FORMAT_VERSION {
            return Err(MetadataError::TooNew { found: self.modifiable_from });
        }
        self.check().map_err(MetadataError::Invalid)?;
        let bytes = stored::encode(self);
        if bytes.len() > METADATA_BYTES_MAX {
            let why = format!("too large: {} bytes, limit {METADATA_BYTES_MAX}", bytes.len());
            return Err(MetadataError::Invalid(why));
        }
        Ok(bytes)
    }

    /// Decodes and validates metadata.
    #[doc(hidden)]
    pub fn decode(bytes: &[u8]) -> Result<Self, MetadataError> {
        let metadata = stored::decode(bytes)?;
        metadata.check().map_err(MetadataError::Invalid)?;
        Ok(metadata)
    }

    /// Validates the name of a namespace.
    #[doc(hidden)]
    pub fn check_namespace(name: &str) -> Result<(), String> {
        check_name("namespace", name)
    }

    /// Returns the first violated rule as an error.
    fn check(&self) -> Result<(), String> {
        check_custom_size(&self.custom)?;
        Self::check_namespace(&self.namespace)?;
        check_name("owner", &self.owner)?;
        if let Some(log) = &self.log {
            log_name::check_name(log)?;
        }

        if self.fragments.len() > FRAGMENTS_MAX {
            return Err(format!("the ledger has more than {FRAGMENTS_MAX} fragments"));
        }
        if self.fragments.first().is_none_or(|fragment| fragment.first != EntryId::FIRST) {
            return Err("the first fragment does not start at entry 0".to_owned());
        }
        if !self.fragments.is_sorted_by(|earlier, later| earlier.first < later.first) {
            return Err("the fragments are out of order".to_owned());
        }
        for fragment in &self.fragments {
            self.check_ensemble(fragment)?;
        }
        Ok(())
    }

    /// Checks that a fragment has a bookie for each place, and no bookie twice.
    fn check_ensemble(&self, fragment: &Fragment) -> Result<(), String> {
        let distinct: BTreeSet<_> = fragment.ensemble.iter().collect();
        if fragment.ensemble.len() != self.replication.ensemble()
            || distinct.len() != fragment.ensemble.len()
        {
            return Err(format!(
                "the ensemble at entry {} must have exactly {} distinct bookies",
                fragment.first,
                self.replication.ensemble()
            ));
        }
        Ok(())
    }
}

/// Checks the size of custom metadata.
pub fn check_custom_size(custom: &BTreeMap<String, Bytes>) -> Result<(), String> {
    // Inkfast adds the keys of the placement rule itself, so they do not count towards the application's limit.
    let counted = custom.iter().filter(|(key, _)| !placement::KEYS.contains(&key.as_str()));
    let bytes: usize = counted.map(|(key, value)| key.len() + value.len()).sum();
    if bytes > CUSTOM_METADATA_BYTES_MAX {
        return Err(format!(
            "custom metadata is too large: {bytes} bytes, limit {CUSTOM_METADATA_BYTES_MAX}"
        ));
    }
    Ok(())
}

/// Checks that an application may use a key of custom metadata.
pub fn check_custom_key(key: &str) -> Result<(), String> {
    if key.starts_with(RESERVED_PREFIX) {
        return Err(format!(
            "the key {key:?} of the custom metadata is reserved: choose one that does not start with {RESERVED_PREFIX:?}"
        ));
    }
    Ok(())
}

/// Checks that a name can be part of a metastore key.
fn check_name(kind: &str, name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(['/', '\0']) {
        return Err(format!(
            "the {kind} {name:?} must have 1 to {NAME_BYTES_MAX} bytes and no slash or NUL"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata() -> LedgerMetadata {
        LedgerMetadata {
            ledger: LedgerId::new(9).unwrap(),
            namespace: "default".to_owned(),
            owner: "client".to_owned(),
            writer: WriterId(Uuid::from_u128(1)),
            replication: Replication::new(3, 2, 2).unwrap(),
            state: LedgerState::Closed { last: Some(EntryId::new(11)), length: 70 },
            fragments: vec![fragment(0, [1, 2, 3]), fragment(10, [1, 4, 3])],
            created_at_ms: 1_700_000_000_000,
            request: Some(Uuid::from_u128(5)),
            custom: BTreeMap::from([("purpose".to_owned(), Bytes::from_static(b"a test"))]),
            forced_end: Some(Box::new(ForcedEnd {
                by: "admin".to_owned(),
                at_ms: 7,
                doubt: "much".to_owned(),
            })),
            log: Some("orders".to_owned()),
            modifiable_from: FORMAT_VERSION,
        }
    }

    fn fragment(first: u64, ensemble: [u128; 3]) -> Fragment {
        let ensemble = ensemble.map(|bookie| BookieId(Uuid::from_u128(bookie))).to_vec();
        Fragment { first: EntryId::new(first), length_before: first * 6, ensemble }
    }

    #[test]
    fn encoded_metadata_is_decoded_unchanged() {
        let states = [
            LedgerState::Open,
            LedgerState::InRecovery,
            LedgerState::Closed { last: None, length: 0 },
            LedgerState::Closed { last: Some(EntryId::FIRST), length: 0 },
        ];
        for state in states {
            let metadata = LedgerMetadata { state, ..metadata() };
            assert_eq!(LedgerMetadata::decode(&metadata.encode().unwrap()), Ok(metadata));
        }
    }

    #[test]
    fn an_entry_belongs_to_the_last_fragment_that_begins_at_or_before_it() {
        let metadata = metadata();
        for (entry, first) in [(0, 0), (9, 0), (10, 10), (1000, 10)] {
            assert_eq!(metadata.fragment_of(EntryId::new(entry)).first, EntryId::new(first));
        }
    }

    #[test]
    fn invalid_metadata_is_neither_encoded_nor_decoded() {
        type Corruption = fn(&mut LedgerMetadata);
        let cases: [(&str, Corruption); 6] = [
            ("out of order", |m| m.fragments[1].first = EntryId::FIRST),
            ("entry 0", |m| drop(m.fragments.remove(0))),
            ("distinct bookies", |m| m.fragments[0].ensemble[1] = m.fragments[0].ensemble[0]),
            ("distinct bookies", |m| m.replication = Replication::new(2, 2, 2).unwrap()),
            ("no slash", |m| m.namespace = "a/b".to_owned()),
            ("limit 65536", |m| {
                m.custom.insert("big".to_owned(), vec![0; CUSTOM_METADATA_BYTES_MAX].into());
            }),
        ];
        for (expected, corruption) in cases {
            let mut invalid = metadata();
            corruption(&mut invalid);
            let encoded = invalid.encode().unwrap_err().to_string();
            let decoded =
                LedgerMetadata::decode(&stored::encode(&invalid)).unwrap_err().to_string();
            assert!(encoded.contains(expected), "{encoded}");
            assert_eq!(encoded, decoded);
        }
    }

    #[test]
    fn metadata_of_a_newer_format_is_read_but_not_changed() {
        let newer = LedgerMetadata { modifiable_from: 2, ..metadata() };
        let read = LedgerMetadata::decode(&stored::encode(&newer)).unwrap();
        assert_eq!(read.encode(), Err(MetadataError::TooNew { found: 2 }));
    }
}
