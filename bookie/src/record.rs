//! The bookie's records in the journal.
//!
//! | kind | record | payload, little-endian |
//! |---|---|---|
//! | 1 | entries | an entry or a run, as the client encoded it |
//! | 2 | fence | ledger id (u64) |
//! | 3 | first writer | ledger id (u64), UUID of the writer (16 bytes), encoded `FragmentDescriptor` |
//! | 4 | tombstone: the ledger was deleted | ledger id (u64) |

use bytes::{BufMut, Bytes, BytesMut};
use inkfast_protocol::gate::Record;
use inkfast_protocol::{LedgerId, Run, WriterId};
use smallvec::SmallVec;
use uuid::Uuid;

/// The kind of an entry, or of a run of entries.
pub(crate) const ENTRY: u8 = 1;
const FENCE: u8 = 2;
const WRITER: u8 = 3;
const TOMBSTONE: u8 = 4;

/// Encodes a record of a ledger. Returns its kind, and one payload for each run.
pub(crate) fn encode(ledger: LedgerId, record: &Record) -> (u8, SmallVec<Bytes, 1>) {
    match record {
        Record::Entries(batch) => {
            (ENTRY, batch.runs().iter().map(|run| run.bytes().clone()).collect())
        }
        Record::Fence => {
            (FENCE, SmallVec::from([Bytes::copy_from_slice(&ledger.get().to_le_bytes())]))
        }
        Record::Tombstone => {
            (TOMBSTONE, SmallVec::from([Bytes::copy_from_slice(&ledger.get().to_le_bytes())]))
        }
        Record::Writer { id, fragment } => {
            let mut payload = BytesMut::with_capacity(24 + fragment.len());
            payload.put_u64_le(ledger.get());
            payload.put_slice(id.0.as_bytes());
            payload.put_slice(fragment);
            (WRITER, SmallVec::from([payload.freeze()]))
        }
    }
}

/// Decodes a record. Returns it with its ledger, or an error message for the user.
pub(crate) fn decode(kind: u8, payload: &[u8]) -> Result<(LedgerId, Record), String> {
    if kind == ENTRY {
        let run = Run::decode(Bytes::copy_from_slice(payload)).map_err(|e| e.to_string())?;
        return Ok((run.ledger(), Record::Entries(run.into())));
    }

    // All other kinds begin with the ledger id.
    let (ledger, rest) = payload.split_first_chunk().ok_or("a record is too short")?;
    let ledger = LedgerId::new(u64::from_le_bytes(*ledger)).ok_or("a ledger id is too large")?;
    match kind {
        FENCE => Ok((ledger, Record::Fence)),
        TOMBSTONE => Ok((ledger, Record::Tombstone)),
        WRITER => {
            let (id, fragment) = rest.split_first_chunk().ok_or("a writer record is too short")?;
            let id = WriterId(Uuid::from_bytes(*id));
            Ok((ledger, Record::Writer { id, fragment: Bytes::copy_from_slice(fragment) }))
        }
        _ => {
            Err(format!("unknown record kind {kind}, written by a newer version; upgrade Inkfast"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use inkfast_protocol::{Entry, EntryHeader, EntryId};

    #[test]
    fn records_are_decoded_as_they_were_encoded() {
        let ledger = LedgerId::new(77).unwrap();
        let header = EntryHeader {
            ledger,
            entry: EntryId::new(3),
            last_add_confirmed: None,
            length: 1,
            written_at_ms: 0,
        };
        let writer = WriterId(Uuid::from_u128(4));
        for record in [
            Record::Entries(Entry::encode(header, b"x").into()),
            Record::Fence,
            Record::Tombstone,
            Record::Writer { id: writer, fragment: Bytes::from_static(b"brief") },
        ] {
            let (kind, payloads) = encode(ledger, &record);
            assert_eq!(decode(kind, &payloads[0]), Ok((ledger, record)));
        }
    }

    #[test]
    fn invalid_records_are_refused_with_the_reason() {
        assert!(decode(9, &[0; 8]).unwrap_err().contains("newer version"));
        assert!(decode(FENCE, &[0; 7]).unwrap_err().contains("too short"));
        assert!(decode(WRITER, &[0; 9]).unwrap_err().contains("too short"));
        assert!(decode(FENCE, &[255; 8]).unwrap_err().contains("too large"));
    }
}
