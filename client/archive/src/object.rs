//! The contents of the marker and of objects. `archive.proto` declares them.

use std::fmt;
use std::ops::Range;
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use inkfast::Record;
use inkfast::internal::{Branch, LogIdentity, Origin};
use prost::Message;
use uuid::Uuid;

use crate::names::{ObjectName, hash};
use crate::proto::{self, Codec, Marker, Object};

const FORMAT_VERSION: u32 = 1;
/// An object ends once it has this size before compression.
const FULL_BYTES: usize = 4 << 20;
/// What a record adds to that size besides its payload.
const RECORD_BYTES: usize = 16;
/// The most records that an archiver puts into an object.
pub(crate) const OBJECT_RECORDS_MAX: u64 = (FULL_BYTES / RECORD_BYTES) as u64;
/// The limit for an object, and for its payloads once they are decompressed.
pub(crate) const OBJECT_BYTES_MAX: usize = 32 << 20;
const _: () = assert!(FULL_BYTES + inkfast::PAYLOAD_BYTES_MAX + (1 << 20) < OBJECT_BYTES_MAX);

/// The records of an object that is not stored yet.
#[derive(Default)]
pub(crate) struct ObjectBuilder {
    /// The header and the columns, without the payloads.
    object: Object,
    payloads: Vec<u8>,
    time_ms: u64,
}

/// Iterates over the records of an object.
pub struct ObjectRecords {
    /// The payloads are decompressed, and begin with that of the next record.
    object: Object,
    index: usize,
    time_ms: u64,
}

/// What is wrong with an object or the marker. In a message, the text follows the object's name.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Flaw {
    Corrupt(String),
    /// It has this format version.
    TooNew(u32),
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Corrupt(why) => write!(f, "is corrupt: {why}"),
            Self::TooNew(version) => {
                write!(f, "has the format version {version}: upgrade this program")
            }
        }
    }
}

pub(crate) fn encode_marker(id: Uuid) -> Bytes {
    Marker { readable_from: FORMAT_VERSION, id: id.as_bytes().to_vec().into() }
        .encode_to_vec()
        .into()
}

/// Returns the id of the archive, or what is wrong with the marker.
pub(crate) fn decode_marker(bytes: Bytes) -> Result<Uuid, Flaw> {
    let marker = Marker::decode(bytes).map_err(corrupt)?;
    check_version(marker.readable_from)?;
    Uuid::from_slice(&marker.id).map_err(corrupt)
}

impl ObjectBuilder {
    /// Returns whether the record continues the object.
    pub(crate) fn accepts(&self, record: &Record) -> bool {
        let is_next = record.position == self.positions().end && record.epoch == self.object.epoch;
        let bytes = self.payloads.len() + self.object.lengths.len() * RECORD_BYTES;
        self.is_empty() || (is_next && bytes < FULL_BYTES)
    }

    /// Appends a record, which the builder must accept.
    pub(crate) fn push(&mut self, record: &Record) {
        assert!(self.accepts(record), "record {} does not continue its object", record.position);
        if self.is_empty() {
            self.object.first = record.position;
            self.object.epoch = record.epoch;
        }

        let time_ms = record.time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
        let time_ms = u64::try_from(time_ms).unwrap_or(u64::MAX);
        // A time is stored as the difference from the previous record's. If that is negative it wraps, and the reader's
        // sum wraps back.
        self.object.time_steps_ms.push(time_ms.wrapping_sub(self.time_ms));
        self.object.lengths.push(record.bytes.len().try_into().expect("a record has a limit"));
        self.payloads.extend_from_slice(&record.bytes);
        self.time_ms = time_ms;
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.object.lengths.is_empty()
    }

    const fn positions(&self) -> Range<u64> {
        self.object.first..self.object.first + self.object.lengths.len() as u64
    }

    pub(crate) const fn payload_bytes(&self) -> usize {
        self.payloads.len()
    }

    /// Returns the name and the contents of the object.
    pub(crate) fn finish(self, log: &LogIdentity, origin: Option<&Origin>) -> (ObjectName, Bytes) {
        assert!(!self.is_empty(), "an object has no records");
        let Range { start: first, end } = self.positions();
        let epoch = self.object.epoch;
        let (codec, payloads) = compress(self.payloads);

        let object = Object {
            readable_from: FORMAT_VERSION,
            log: log.name.clone(),
            cluster: log.cluster.as_bytes().to_vec().into(),
            log_id: log.id,
            codec: codec.into(),
            payloads: payloads.into(),
            origin: origin.map(|Origin { log, end, branch }| proto::Origin {
                log: log.name.clone(),
                cluster: log.cluster.as_bytes().to_vec().into(),
                log_id: log.id,
                end: *end,
                is_newest: *branch == Some(Branch::Newest),
                epoch: branch.and_then(Branch::epoch),
            }),
            ..self.object
        };

        let bytes = object.encode_to_vec();
        (ObjectName { first, end, epoch, hash: hash(&bytes) }, bytes.into())
    }
}

fn compress(payloads: Vec<u8>) -> (Codec, Vec<u8>) {
    match lz4_flex::block::compress(&payloads) {
        compressed if compressed.len() < payloads.len() => (Codec::Lz4, compressed),
        _ => (Codec::None, payloads),
    }
}

/// Returns the name of the log that an object belongs to, without verifying it.
pub(crate) fn log_name(bytes: Bytes) -> Option<String> {
    Object::decode(bytes).ok().map(|object| object.log)
}

impl ObjectRecords {
    /// Verifies that these are the contents of the object with this name, or returns what is wrong with them.
    pub(crate) fn decode(log: &LogIdentity, name: &ObjectName, bytes: Bytes) -> Result<Self, Flaw> {
        if hash(&bytes) != name.hash {
            return Err(corrupt("its contents do not have the hash in its name"));
        }
        let mut object = Object::decode(bytes).map_err(corrupt)?;
        check_version(object.readable_from)?;

        let record_count = object.lengths.len();
        let matches_folder = object.log == log.name
            && object.cluster[..] == log.cluster.as_bytes()[..]
            && object.log_id == log.id;
        let matches_name = object.first == name.first
            && record_count as u64 == name.end - name.first
            && object.epoch == name.epoch;
        if !matches_folder || !matches_name || object.time_steps_ms.len() != record_count {
            return Err(corrupt("its header does not match its name and folder"));
        }

        let total_length: u64 = object.lengths.iter().copied().map(u64::from).sum();
        let payload_bytes = match usize::try_from(total_length) {
            Ok(payload_bytes) if payload_bytes <= OBJECT_BYTES_MAX => payload_bytes,
            _ => return Err(corrupt("its records exceed the size limit")),
        };
        if Codec::try_from(object.codec).map_err(corrupt)? == Codec::Lz4 {
            let mut payloads = vec![0; payload_bytes];
            let decompressed_bytes =
                lz4_flex::block::decompress_into(&object.payloads, &mut payloads);
            // If the output is too short, the check below rejects it.
            payloads.truncate(decompressed_bytes.map_err(corrupt)?);
            object.payloads = payloads.into();
        }
        if object.payloads.len() != payload_bytes {
            return Err(corrupt("its payloads do not have the lengths in its header"));
        }
        Ok(Self { object, index: 0, time_ms: 0 })
    }

    /// Returns the log that the object's log was restored from.
    pub(crate) fn origin(&self) -> Option<Origin> {
        let proto::Origin { log: name, cluster, log_id: id, end, is_newest, epoch } =
            self.object.origin.clone()?;
        let log = LogIdentity { name, cluster: Uuid::from_slice(&cluster).ok()?, id };
        Some(Origin { log, end, branch: Branch::new(is_newest, epoch) })
    }

    /// Returns the Unix time of the last record in milliseconds.
    pub(crate) fn last_time_ms(&self) -> u64 {
        self.object.time_steps_ms.iter().copied().fold(0, u64::wrapping_add)
    }
}

impl Iterator for ObjectRecords {
    type Item = Record;

    fn next(&mut self) -> Option<Record> {
        let Object { first, epoch, time_steps_ms, lengths, payloads, .. } = &mut self.object;
        let payload = payloads.split_to(*lengths.get(self.index)? as usize);
        self.time_ms = self.time_ms.wrapping_add(time_steps_ms[self.index]);
        let position = *first + self.index as u64;
        self.index += 1;
        Some(Record::new(position, *epoch, self.time_ms, payload))
    }
}

fn check_version(readable_from: u32) -> Result<(), Flaw> {
    match readable_from {
        0 => Err(corrupt("it has no format version")),
        1..=FORMAT_VERSION => Ok(()),
        newer => Err(Flaw::TooNew(newer)),
    }
}

pub(crate) fn corrupt(why: impl fmt::Display) -> Flaw {
    Flaw::Corrupt(why.to_string())
}

#[cfg(test)]
mod tests;
