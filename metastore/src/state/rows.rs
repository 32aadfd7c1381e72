//! The rows of the state: one ordered map of bytes to bytes, so that a snapshot is a single scan.
//!
//! | row key | value |
//! |---|---|
//! | `c` | the counters |
//! | `k` key | the value, version and lease of the key |
//! | `l` lease | the TTL of the lease |
//! | `m` lease, key | empty; the key belongs to the lease |
//! | `s` name | the next number of the sequence |
//! | `r` request | the response to the request, for its retries |
//! | `o` serial | the id and time of a completed request, oldest first |
//! | `g` | the generation |
//!
//! Numbers in row keys are big-endian, so that they sort. Values are protobuf messages.

use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use uuid::Uuid;

use crate::error::StateError;
use crate::keys::{KeyValue, LeaseId, Version};
use crate::proto::StoredKey;

/// Read access to the rows.
pub trait Rows {
    /// Returns the value of a row.
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StateError>;

    /// Iterates over the rows in the order of their keys, from a bound on.
    fn walk(
        &self,
        from: Bound<Vec<u8>>,
    ) -> Result<impl Iterator<Item = Result<(Vec<u8>, Bytes), StateError>>, StateError>;
}

/// Write access to the rows.
pub trait RowsMut: Rows {
    /// Writes a row.
    fn insert(&mut self, row: &[u8], value: &[u8]) -> Result<(), StateError>;

    /// Removes a row, if it exists.
    fn remove(&mut self, row: &[u8]) -> Result<(), StateError>;
}

impl StoredKey {
    pub(crate) fn into_key_value(self, key: String) -> KeyValue {
        KeyValue {
            key,
            value: self.value,
            version: Version::new(self.version),
            lease: self.lease.map(LeaseId::new),
        }
    }
}

/// Reads a row and decodes its value.
pub(crate) fn read<M: Message + Default>(
    rows: &impl Rows,
    row: &[u8],
) -> Result<Option<M>, StateError> {
    rows.get(row)?.map(|value| decode(row, value)).transpose()
}

/// Encodes a message and writes it to a row.
pub(crate) fn write<M: Message>(
    rows: &mut impl RowsMut,
    row: &[u8],
    message: &M,
) -> Result<(), StateError> {
    rows.insert(row, &message.encode_to_vec())
}

/// Decodes the value of a row.
pub(crate) fn decode<M: Message + Default>(row: &[u8], value: Bytes) -> Result<M, StateError> {
    M::decode(value).map_err(|error| StateError(format!("row {}: {error}", row.escape_ascii())))
}

pub(crate) const COUNTERS: &[u8] = b"c";
pub(crate) const GENERATION: &[u8] = b"g";
pub(crate) const LEASES: &[u8] = b"l";
pub(crate) const SEQUENCES: &[u8] = b"s";

pub(crate) fn key_row(key: &str) -> Vec<u8> {
    [b"k", key.as_bytes()].concat()
}

pub(crate) fn lease_row(lease: u64) -> Vec<u8> {
    [LEASES, &lease.to_be_bytes()].concat()
}

pub(crate) fn lease_key_row(lease: u64, key: &str) -> Vec<u8> {
    [b"m", lease.to_be_bytes().as_slice(), key.as_bytes()].concat()
}

pub(crate) fn sequence_row(name: &str) -> Vec<u8> {
    [SEQUENCES, name.as_bytes()].concat()
}

pub(crate) fn request_row(request: Uuid) -> Vec<u8> {
    [b"r", request.as_bytes().as_slice()].concat()
}

pub(crate) fn order_row(serial: u64) -> Vec<u8> {
    [b"o", serial.to_be_bytes().as_slice()].concat()
}

/// Returns the text after the first `skip` bytes of a row's key.
pub(crate) fn text(row: &[u8], skip: usize) -> Result<String, StateError> {
    String::from_utf8(row.get(skip..).unwrap_or_default().to_vec())
        .map_err(|_| StateError(format!("row {}: the key is not valid UTF-8", row.escape_ascii())))
}
