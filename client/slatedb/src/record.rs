//! The encoding of write batches as records.
//!
//! A batch is one record:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | version of the encoding, 1 |
//! | 8 | sequence number of the batch |
//! | | its rows, each as follows |
//! | 1 | 0 for a value, 1 for a merge operand, 2 for a tombstone; plus 4 with a creation time, plus 8 with an expiry time |
//! | 8, 8 | these times, if there are any |
//! | 4, 4 | bytes of the key and of the value |
//! | | key and value |
//!
//! A batch that is too large for a record is split over several, one after another:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | 2, or 3 for the last part |
//! | 4 | number of the part, counted from 0 |
//! | | the part: some bytes of the encoding above |
//!
//! Numbers are little-endian. If a writer dies between the parts, the next record begins another batch.

use std::mem;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};
use inkfast::PAYLOAD_BYTES_MAX;
use slatedb::{RowEntry, ValueDeletable};

const VERSION: u8 = 1;
const PART: u8 = 2;
const LAST_PART: u8 = 3;
const PART_HEADER_BYTES: usize = 5;

const HAS_CREATION: u8 = 4;
const HAS_EXPIRY: u8 = 8;

/// Encodes the rows of a write batch, which all have the same sequence number, as one record or more.
pub(crate) fn encode(batch: &[RowEntry]) -> Vec<Bytes> {
    split(encode_batch(batch), PAYLOAD_BYTES_MAX)
}

/// Splits a batch that is larger than a record may be.
fn split(batch: Bytes, record_bytes_max: usize) -> Vec<Bytes> {
    if batch.len() <= record_bytes_max {
        return vec![batch];
    }
    let parts = batch.chunks(record_bytes_max - PART_HEADER_BYTES);
    let last = parts.len() - 1;
    let record = |(number, part): (usize, &[u8])| {
        let mut record = BytesMut::with_capacity(PART_HEADER_BYTES + part.len());
        record.put_u8(if number == last { LAST_PART } else { PART });
        // The memory does not hold 2^32 parts.
        record.put_u32_le(number as u32);
        record.put_slice(part);
        record.freeze()
    };
    parts.enumerate().map(record).collect()
}

fn encode_batch(batch: &[RowEntry]) -> Bytes {
    let content: usize = batch.iter().map(|row| row.key.len() + row.value.len() + 25).sum();
    let mut record = BytesMut::with_capacity(9 + content);
    record.put_u8(VERSION);
    record.put_u64_le(batch.first().map_or(0, |row| row.seq));
    for RowEntry { key, value, create_ts, expire_ts, .. } in batch {
        let (kind, value) = match value {
            ValueDeletable::Value(value) => (0, value.clone()),
            ValueDeletable::Merge(operand) => (1, operand.clone()),
            ValueDeletable::Tombstone => (2, Bytes::new()),
        };
        let creation = if create_ts.is_some() { HAS_CREATION } else { 0 };
        let expiry = if expire_ts.is_some() { HAS_EXPIRY } else { 0 };
        record.put_u8(kind | creation | expiry);
        if let Some(time) = create_ts {
            record.put_i64_le(*time);
        }
        if let Some(time) = expire_ts {
            record.put_i64_le(*time);
        }
        // The lengths fit in 32 bits, because SlateDB rejects longer keys and values.
        record.put_u32_le(key.len() as u32);
        record.put_u32_le(value.len() as u32);
        record.put_slice(key);
        record.put_slice(&value);
    }
    record.freeze()
}

/// Decodes the records of a log in their order, and joins the parts of split batches.
#[derive(Default)]
pub(crate) struct Decoder {
    /// The parts of a batch whose last part has not come yet.
    joined: BytesMut,
    /// The number of the next part.
    next: u32,
    /// Whether no batch has begun since a gap in the log.
    is_after_gap: bool,
}

impl Decoder {
    /// Returns a decoder for the records after a gap. It drops the rest of a batch whose earlier parts were lost.
    pub(crate) fn after_gap() -> Self {
        Self { is_after_gap: true, ..Self::default() }
    }

    /// Returns the rows of the batch that this record completes; none if parts are missing.
    pub(crate) fn decode(&mut self, mut record: Bytes) -> Result<Option<Vec<RowEntry>>, String> {
        let kind = record.first().copied();
        if !matches!(kind, Some(PART | LAST_PART)) {
            *self = Self::default();
            return decode_batch(record).map(Some);
        }
        record.advance(1);
        let number = record.try_get_u32_le().map_err(too_short)?;
        if number == 0 {
            // The writer of the parts before has died. Its batch is not applied.
            *self = Self::default();
        }
        if self.is_after_gap {
            return Ok(None);
        }
        if number != self.next {
            return Err(format!(
                "found part {number} of a write batch, but expected part {}",
                self.next
            ));
        }
        self.joined.extend_from_slice(&record);
        self.next += 1;
        if kind == Some(PART) {
            return Ok(None);
        }
        decode_batch(mem::take(self).joined.freeze()).map(Some)
    }
}

/// Decodes the rows of a batch, which share its memory.
fn decode_batch(mut record: Bytes) -> Result<Vec<RowEntry>, String> {
    let version = record.try_get_u8().map_err(too_short)?;
    if version != VERSION {
        return Err(format!("unsupported record version {version}: upgrade inkfast-slatedb"));
    }
    let seq = record.try_get_u64_le().map_err(too_short)?;
    let mut rows = Vec::new();
    while record.has_remaining() {
        rows.push(decode_row(&mut record, seq)?);
    }
    Ok(rows)
}

fn decode_row(record: &mut Bytes, seq: u64) -> Result<RowEntry, String> {
    let kind = record.try_get_u8().map_err(too_short)?;
    let time = |record: &mut Bytes, flag| match kind & flag {
        0 => Ok(None),
        _ => record.try_get_i64_le().map(Some).map_err(too_short),
    };
    let create_ts = time(record, HAS_CREATION)?;
    let expire_ts = time(record, HAS_EXPIRY)?;
    let key_bytes = record.try_get_u32_le().map_err(too_short)? as usize;
    let value_bytes = record.try_get_u32_le().map_err(too_short)? as usize;
    if key_bytes + value_bytes > record.remaining() {
        return Err("a row is longer than its record".to_owned());
    }
    let key = record.split_to(key_bytes);
    let value = record.split_to(value_bytes);
    let value = match kind & 3 {
        0 => ValueDeletable::Value(value),
        1 => ValueDeletable::Merge(value),
        2 => ValueDeletable::Tombstone,
        kind => return Err(format!("unknown row kind {kind}")),
    };
    Ok(RowEntry { key, value, seq, create_ts, expire_ts })
}

fn too_short(_: TryGetError) -> String {
    "the record is too short".to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &'static str, value: ValueDeletable, times: [Option<i64>; 2]) -> RowEntry {
        let [create_ts, expire_ts] = times;
        RowEntry { key: Bytes::from_static(key.as_bytes()), value, seq: 77, create_ts, expire_ts }
    }

    fn batch() -> Vec<RowEntry> {
        vec![
            row("a", ValueDeletable::Value(Bytes::from_static(b"1")), [Some(-5), None]),
            row("", ValueDeletable::Merge(Bytes::new()), [None, Some(i64::MAX)]),
            row("b", ValueDeletable::Tombstone, [Some(1), Some(2)]),
        ]
    }

    fn decode(record: Bytes) -> Result<Option<Vec<RowEntry>>, String> {
        Decoder::default().decode(record)
    }

    #[test]
    fn a_batch_is_decoded_as_it_was_written() {
        let records = encode(&batch());
        let [record] = &records[..] else { panic!("a small batch was split") };
        assert_eq!(decode(record.clone()), Ok(Some(batch())));
        assert_eq!(decode(encode(&[]).remove(0)), Ok(Some(Vec::new())));
        for end in 0..record.len() {
            let rows = decode(record.slice(..end)).map(|rows| rows.map(|rows| rows.len()));
            assert!(rows.is_err() || rows < Ok(Some(3)), "{end} bytes are enough");
        }
        assert!(decode(Bytes::from_static(b"\x04")).is_err());
    }

    #[test]
    fn records_of_the_first_release_are_decoded() {
        let record = b"\x01\x4d\0\0\0\0\0\0\0\
            \x04\xfb\xff\xff\xff\xff\xff\xff\xff\x01\0\0\0\x01\0\0\0a1\
            \x09\xff\xff\xff\xff\xff\xff\xff\x7f\0\0\0\0\0\0\0\0\
            \x0e\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0b";
        assert_eq!(decode(Bytes::from_static(record)), Ok(Some(batch())));
    }

    #[test]
    fn the_rest_of_a_batch_after_a_gap_is_dropped() {
        let parts = split(encode_batch(&batch()), 20);
        let mut decoder = Decoder::after_gap();
        let mut decoded = Vec::new();
        for part in parts[1..].iter().chain(&parts) {
            decoded.extend(decoder.decode(part.clone()).unwrap());
        }
        assert_eq!(decoded, [batch()]);
        assert!(decoder.decode(parts[1].clone()).is_err(), "no gap explains this part");
    }

    #[test]
    fn a_split_batch_is_joined_and_half_of_one_is_not_applied() {
        let split = split(encode_batch(&batch()), 20);
        let [first, middle @ .., last] = &split[..] else { panic!("the batch was not split") };
        assert!(split.iter().all(|record| record.len() <= 20) && middle.len() > 1);
        let other = vec![row("c", ValueDeletable::Tombstone, [None, None])];

        let mut decoder = Decoder::default();
        let mut decode = |record: &Bytes| decoder.decode(record.clone());
        // Of the first writer nothing more has come. The second one has written both kinds of batches.
        for record in [first].into_iter().chain(middle).chain([first]).chain(middle) {
            assert_eq!(decode(record), Ok(None));
        }
        assert_eq!(decode(last), Ok(Some(batch())));
        assert_eq!(decode(first), Ok(None));
        assert_eq!(decode(&encode_batch(&other)), Ok(Some(other)));
        // A part without those before it is damage: it is not skipped.
        assert!(decode(last).is_err());
        assert_eq!(decode(first), Ok(None));
        assert!(decode(&middle[1]).is_err());
    }
}
