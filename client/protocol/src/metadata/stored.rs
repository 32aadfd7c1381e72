//! The stored format of ledger metadata, a protobuf message of `metadata.proto`.
//! Field numbers never change.
//!
//! Each bookie's UUID is stored once, in a table that the fragments index into. This lets 10,000 fragments
//! fit within the size limit.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use uuid::Uuid;

use super::{FORMAT_VERSION, ForcedEnd, Fragment, LedgerMetadata, LedgerState, MetadataError};
use crate::proto::{self, ledger_metadata::State};
use crate::{BookieId, EntryId, LedgerId, Replication, WriterId};

pub(super) fn encode(metadata: &LedgerMetadata) -> Bytes {
    let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
    let bookies = metadata.bookies();
    let bookie_indices: BTreeMap<_, _> = bookies.iter().zip(0_u32..).collect();
    let fragments = metadata.fragments.iter().map(|fragment| proto::Fragment {
        first: fragment.first.get(),
        length_before: fragment.length_before,
        ensemble: fragment.ensemble.iter().map(|bookie| bookie_indices[bookie]).collect(),
    });

    let state = match metadata.state {
        LedgerState::Open => State::Open(()),
        LedgerState::InRecovery => State::InRecovery(()),
        LedgerState::Closed { last, length } => {
            State::Closed(proto::End { last: last.map(EntryId::get), length })
        }
    };
    let encode_forced_end = |ForcedEnd { by, at_ms, doubt }| proto::ForcedEnd { by, at_ms, doubt };

    let stored = proto::LedgerMetadata {
        readable_from: FORMAT_VERSION,
        modifiable_from: metadata.modifiable_from,
        ledger: metadata.ledger.get(),
        namespace: metadata.namespace.clone(),
        owner: metadata.owner.clone(),
        writer: metadata.writer.0.as_bytes().to_vec(),
        ensemble: to_u32(metadata.replication.ensemble()),
        write_quorum: to_u32(metadata.replication.write_quorum()),
        ack_quorum: to_u32(metadata.replication.ack_quorum()),
        fragments: fragments.collect(),
        created_at_ms: metadata.created_at_ms,
        custom: metadata.custom.iter().map(|(key, value)| (key.clone(), value.to_vec())).collect(),
        state: Some(state),
        request: metadata.request.map(|request| request.as_bytes().to_vec()),
        bookies: bookies.iter().map(|bookie| bookie.0.as_bytes().to_vec()).collect(),
        forced_end: metadata.forced_end.as_deref().cloned().map(encode_forced_end),
        log: metadata.log.clone(),
    };
    stored.encode_to_vec().into()
}

/// Decodes a ledger's metadata, unless its format is too new. The caller validates the names and the fragments.
pub(super) fn decode(bytes: &[u8]) -> Result<LedgerMetadata, MetadataError> {
    let invalid = |why: &str| MetadataError::Invalid(why.to_owned());
    let stored = proto::LedgerMetadata::decode(bytes)
        .map_err(|error| MetadataError::Invalid(error.to_string()))?;
    if stored.readable_from > FORMAT_VERSION {
        return Err(MetadataError::TooNew { found: stored.readable_from });
    }

    let state = match stored.state.ok_or_else(|| invalid("the ledger state is missing"))? {
        State::Open(_) => LedgerState::Open,
        State::InRecovery(_) => LedgerState::InRecovery,
        State::Closed(end) => {
            LedgerState::Closed { last: end.last.map(EntryId::new), length: end.length }
        }
    };

    let bookies = stored.bookies.iter().map(|bookie| uuid(bookie).map(BookieId));
    let bookies: Vec<_> = bookies.collect::<Result<_, _>>()?;
    let fragments = stored.fragments.iter().map(|stored| fragment(stored, &bookies));

    // A number that does not fit becomes `usize::MAX`, which `Replication::new` rejects.
    let ensemble_size = usize::try_from(stored.ensemble).unwrap_or(usize::MAX);
    let write_quorum = usize::try_from(stored.write_quorum).unwrap_or(usize::MAX);
    let ack_quorum = usize::try_from(stored.ack_quorum).unwrap_or(usize::MAX);
    let decode_forced_end =
        |proto::ForcedEnd { by, at_ms, doubt }| Box::new(ForcedEnd { by, at_ms, doubt });
    Ok(LedgerMetadata {
        ledger: LedgerId::new(stored.ledger).ok_or_else(|| invalid("ledger id out of range"))?,
        namespace: stored.namespace,
        owner: stored.owner,
        writer: WriterId(uuid(&stored.writer)?),
        replication: Replication::new(ensemble_size, write_quorum, ack_quorum)
            .map_err(MetadataError::Invalid)?,
        state,
        fragments: fragments.collect::<Result<_, _>>()?,
        created_at_ms: stored.created_at_ms,
        request: stored.request.as_deref().map(uuid).transpose()?,
        custom: stored.custom.into_iter().map(|(key, value)| (key, value.into())).collect(),
        forced_end: stored.forced_end.map(decode_forced_end),
        log: stored.log,
        modifiable_from: stored.modifiable_from,
    })
}

/// Decodes a fragment, whose stored ensemble consists of indices into `bookies`.
fn fragment(stored: &proto::Fragment, bookies: &[BookieId]) -> Result<Fragment, MetadataError> {
    let bookie_at = |index: &u32| {
        let bookie = usize::try_from(*index).ok().and_then(|index| bookies.get(index));
        bookie.copied().ok_or_else(|| {
            MetadataError::Invalid(format!(
                "the fragment at entry {} refers to bookie index {index}, but only {} are listed",
                stored.first,
                bookies.len()
            ))
        })
    };
    Ok(Fragment {
        first: EntryId::new(stored.first),
        length_before: stored.length_before,
        ensemble: stored.ensemble.iter().map(bookie_at).collect::<Result<_, _>>()?,
    })
}

fn uuid(bytes: &[u8]) -> Result<Uuid, MetadataError> {
    Uuid::from_slice(bytes).map_err(|error| MetadataError::Invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{FRAGMENTS_MAX, METADATA_BYTES_MAX};

    /// Returns metadata with the most fragments that a ledger can have. The entry ids and lengths
    /// are realistic for a ledger of a terabyte.
    fn largest(ensemble: usize, bookies: usize) -> LedgerMetadata {
        let fragment = |number: usize| Fragment {
            first: EntryId::new(number as u64 * 100_000),
            length_before: number as u64 * 100_000_000,
            ensemble: (0..ensemble)
                .map(|place| BookieId(Uuid::from_u128(((number * 7 + place) % bookies) as u128)))
                .collect(),
        };
        let replication = Replication::new(ensemble, 3, 2).unwrap();
        let writer = WriterId(Uuid::from_u128(1));
        LedgerMetadata {
            fragments: (0..FRAGMENTS_MAX).map(fragment).collect(),
            created_at_ms: 1_700_000_000_000,
            ..LedgerMetadata::new(LedgerId::new(9).unwrap(), writer, replication, Vec::new())
        }
    }

    #[test]
    fn metadata_with_the_most_fragments_can_be_stored() {
        for (ensemble, bookies) in [(5, 100), (16, 100), (64, 100), (16, 10_000)] {
            let metadata = largest(ensemble, bookies);
            let stored = metadata.encode().unwrap();
            assert_eq!(LedgerMetadata::decode(&stored), Ok(metadata), "E={ensemble} of {bookies}");
        }
    }

    #[test]
    fn metadata_above_the_size_limit_is_rejected() {
        let refused = largest(64, 10_000).encode().unwrap_err().to_string();
        assert!(refused.contains(&format!("limit {METADATA_BYTES_MAX}")), "{refused}");
    }

    #[test]
    fn a_bookie_index_out_of_range_is_rejected() {
        let mut stored = proto::LedgerMetadata::decode(&encode(&largest(5, 100))[..]).unwrap();
        stored.fragments[1].ensemble[2] = 100;
        let refused = LedgerMetadata::decode(&stored.encode_to_vec()).unwrap_err().to_string();
        let expected = "fragment at entry 100000 refers to bookie index 100, but only 100 are";
        assert!(refused.contains(expected), "{refused}");
    }
}
