//! The messages of add streams.

use uuid::Uuid;

use super::{FragmentDescriptor, OpenSession, u64_at};
use crate::{BookieId, EntryId, Fragment, LedgerIdentity, Refusal, Replication};

/// The maximum number of concurrent add sessions per stream.
pub const SESSIONS_MAX: usize = 1 << 16;

/// No session has this number. A refusal of it says that some new sessions wait for the metastore.
pub const LOOKUP_NOTICE: u32 = u32::MAX;

/// The length of an acknowledgement without its optional byte of flags.
const ADDED_BYTES: usize = 20;
const FLAG_FOLLOWED: u8 = 1;

impl OpenSession {
    /// Returns the request of a session that adds entries in place of a ledger's writer.
    pub fn of_recovery(ledger: LedgerIdentity) -> Self {
        let original_writer = Some(ledger.creation_bytes());
        Self { ledger: ledger.id.get(), original_writer, ..Self::default() }
    }

    /// Returns the ledger, or a refusal if the request is invalid.
    pub fn parse(&self) -> Result<LedgerIdentity, Refusal> {
        // A writer's session names its `writer`, and a recovery's the `original_writer`.
        let writer = self.writer.as_deref().or(self.original_writer.as_deref());
        LedgerIdentity::parse(self.ledger, writer.unwrap_or_default())
    }
}

impl FragmentDescriptor {
    /// Creates the descriptor of a fragment.
    pub fn new(replication: Replication, fragment: &Fragment) -> Self {
        let to_u32 = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        Self {
            ensemble_size: to_u32(replication.ensemble()),
            write_quorum: to_u32(replication.write_quorum()),
            ack_quorum: to_u32(replication.ack_quorum()),
            first: fragment.first.get(),
            length_before: fragment.length_before,
            ensemble: fragment.ensemble.iter().map(|bookie| bookie.0.as_bytes().to_vec()).collect(),
            label: None,
        }
    }

    /// Returns the replication settings and the fragment, or `None` if they are invalid.
    pub fn parse(&self) -> Option<(Replication, Fragment)> {
        let ensemble_size = usize::try_from(self.ensemble_size).ok()?;
        let write_quorum = usize::try_from(self.write_quorum).ok()?;
        let ack_quorum = usize::try_from(self.ack_quorum).ok()?;
        let replication = Replication::new(ensemble_size, write_quorum, ack_quorum).ok()?;

        let bookies = self.ensemble.iter().map(|id| Uuid::from_slice(id).ok().map(BookieId));
        let fragment = Fragment {
            first: EntryId::new(self.first),
            length_before: self.length_before,
            ensemble: bookies.collect::<Option<_>>()?,
        };
        if fragment.ensemble.len() != replication.ensemble() {
            return None;
        }
        Some((replication, fragment))
    }
}

/// Acknowledges all entries from `first` to `last`, inclusive, that were sent in a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Added {
    /// The session's number.
    pub session: u32,
    /// The lowest acknowledged entry.
    pub first: EntryId,
    /// The highest acknowledged entry.
    pub last: EntryId,
}

impl Added {
    /// Encodes the body of a [`kind::ADDED`](super::kind::ADDED) frame.
    pub fn encode(&self) -> [u8; ADDED_BYTES] {
        let mut body = [0; ADDED_BYTES];
        body[..4].copy_from_slice(&self.session.to_le_bytes());
        body[4..12].copy_from_slice(&self.first.get().to_le_bytes());
        body[12..].copy_from_slice(&self.last.get().to_le_bytes());
        body
    }

    /// Encodes the body with a flag that a tail is following the ledger on this bookie. The writer then sends
    /// its last add confirmed sooner.
    pub fn encode_followed(&self) -> [u8; ADDED_BYTES + 1] {
        let mut body = [FLAG_FOLLOWED; ADDED_BYTES + 1];
        body[..ADDED_BYTES].copy_from_slice(&self.encode());
        body
    }

    /// Returns whether a body has the flag that [`encode_followed`](Self::encode_followed) sets.
    pub fn is_followed(body: &[u8]) -> bool {
        body.get(ADDED_BYTES).is_some_and(|flags| flags & FLAG_FOLLOWED != 0)
    }

    /// Decodes the body of a [`kind::ADDED`](super::kind::ADDED) frame. Returns `None` if it is too
    /// short.
    pub fn decode(body: &[u8]) -> Option<Self> {
        Some(Self {
            session: decode_session(body)?,
            first: EntryId::new(u64_at(body, 4)?),
            last: EntryId::new(u64_at(body, 12)?),
        })
    }
}

/// Reports how far a bookie has read an add stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Receipt {
    /// The number of the last request for a receipt that the bookie has read.
    pub number: u64,
    /// While the stream is faster than a disk: how many of its bytes the bookie queues for that disk.
    pub share_bytes: Option<u64>,
}

impl Receipt {
    /// Encodes the body of a bookie's [`kind::RECEIPT`](super::kind::RECEIPT) frame.
    pub fn encode(&self) -> Vec<u8> {
        let mut body = self.number.to_le_bytes().to_vec();
        if let Some(share_bytes) = self.share_bytes {
            body.extend_from_slice(&share_bytes.to_le_bytes());
        }
        body
    }

    /// Decodes that body. Returns `None` if it is too short. A share of zero stands for none.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let share_bytes = u64_at(body, 8).filter(|bytes| *bytes > 0);
        Some(Self { number: u64_at(body, 0)?, share_bytes })
    }
}

/// Encodes the body of a [`kind::SESSION`](super::kind::SESSION) or
/// [`kind::CLOSE_SESSION`](super::kind::CLOSE_SESSION) frame.
pub const fn encode_session(session: u32) -> [u8; 4] {
    session.to_le_bytes()
}

/// Decodes the body that [`encode_session`] returns. Returns `None` if it is too short.
pub fn decode_session(body: &[u8]) -> Option<u32> {
    body.first_chunk().copied().map(u32::from_le_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_bodies_may_be_longer_but_not_shorter() {
        let added = Added { session: 3, first: EntryId::new(4), last: EntryId::new(9) };
        let mut longer = added.encode().to_vec();
        longer.extend_from_slice(b"a later field");
        assert_eq!(Added::decode(&longer), Some(added));
        assert_eq!(Added::decode(&longer[..19]), None);
        assert_eq!(decode_session(&encode_session(7)), Some(7));
        assert_eq!(decode_session(&[7; 3]), None);
        for share_bytes in [None, Some(5)] {
            let receipt = Receipt { number: 7, share_bytes };
            assert_eq!(Receipt::decode(&receipt.encode()), Some(receipt));
        }
        assert_eq!(Receipt::decode(&[7; 7]), None);
    }
}
