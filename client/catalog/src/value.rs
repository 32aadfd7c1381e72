//! The types of the values that [keys](crate::Key) have.

use inkfast_metastore::KeyValue;
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, LedgerMetadata, MetadataError, MetadataVersion, Versioned};
use prost::Message;

use crate::proto::{
    AnnouncedLeader, ClientAccess, CloseTimes, Cookie, CursorOwner, DirectoryState, Eras,
    LogRetention, MissingEntries, RebalanceProgress, Registration, RepairSettings, RollRequest,
    StoredOptions, StoredOrigin, StoredProperties,
};
use crate::{CatalogError, rack_label};

/// A value in the metastore.
pub(crate) trait Value: Sized {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable>;

    /// Decodes the value of an entry.
    fn of(found: &KeyValue) -> Result<Self, CatalogError> {
        Self::decode_value(&found.value).map_err(|error| match error {
            Undecodable::Corrupt(why) => CatalogError::corrupt(&found.key, why),
            Undecodable::Metadata(error) => error.into(),
        })
    }

    /// Decodes the value of an entry, and returns it with its version.
    fn versioned(found: &KeyValue) -> Result<Versioned<Self>, CatalogError> {
        Ok(Versioned { version: MetadataVersion(found.version.get()), value: Self::of(found)? })
    }
}

/// Why a value cannot be decoded.
pub(crate) enum Undecodable {
    Corrupt(String),
    /// The metadata of a log or ledger may also have a newer format.
    Metadata(MetadataError),
}

macro_rules! messages {
    ($($message:ty),*) => {
        $(impl Value for $message {
            fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
                Self::decode(bytes).map_err(Undecodable::corrupt)
            }
        })*
    };
}

messages!(AnnouncedLeader, ClientAccess, CloseTimes, Cookie, CursorOwner, DirectoryState);
messages!(LogRetention, MissingEntries, RebalanceProgress, RepairSettings, RollRequest);
messages!(Eras, StoredOptions, StoredOrigin, StoredProperties);

impl Value for LedgerMetadata {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        Self::decode(bytes).map_err(Undecodable::Metadata)
    }
}

impl Value for LogMetadata {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        Self::decode(bytes).map_err(Undecodable::Metadata)
    }
}

impl Value for Registration {
    /// Release 0.1.0 has stored only whether a bookie is read-only, and no reason. Releases up to 0.1.3 have stored a rack
    /// label as it was typed.
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        let stored = Self::decode(bytes).map_err(Undecodable::corrupt)?;
        let Self { is_read_only, read_only, .. } = stored;
        let read_only = read_only.or_else(|| is_read_only.then(|| "no reason given".to_owned()));
        let rack = stored.rack.as_deref().and_then(rack_label);
        Ok(Self { is_read_only: false, read_only, rack, ..stored })
    }
}

impl Value for () {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        if bytes.is_empty() { Ok(()) } else { Err(Undecodable::corrupt("expected no value")) }
    }
}

impl Value for u64 {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        let bytes = bytes.try_into().map_err(|_| Undecodable::corrupt("expected 8 bytes"))?;
        Ok(Self::from_le_bytes(bytes))
    }
}

impl Value for LedgerId {
    fn decode_value(bytes: &[u8]) -> Result<Self, Undecodable> {
        let id = u64::decode_value(bytes)?;
        Self::new(id).ok_or_else(|| Undecodable::corrupt(format!("{id} is not a valid ledger id")))
    }
}

/// Encodes a position, a version or an id.
pub(crate) fn encode_number(number: u64) -> Vec<u8> {
    number.to_le_bytes().to_vec()
}

impl Undecodable {
    pub(crate) fn corrupt(why: impl ToString) -> Self {
        Self::Corrupt(why.to_string())
    }
}
