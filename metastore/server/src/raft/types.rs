//! The types with which openraft is instantiated.

use std::fmt::{self, Debug, Display, Formatter};

use bytes::Bytes;
use inkfast_metastore::Error;
use inkfast_metastore::state::Answer;
use openraft::EntryPayload;
use openraft::impls::leader_id_std;
use uuid::Uuid;

use super::clock::Runtime;

openraft::declare_raft_types!(
    /// Standard Raft: a term has at most one leader, and a log id is term and index.
    pub(crate) Types:
        D = Data,
        R = Outcome,
        NodeId = NodeId,
        Node = Address,
        LeaderId = LeaderId,
        AsyncRuntime = Runtime,
);

/// The answer to a command.
pub(crate) type Outcome = Result<Answer, Error>;
/// A term and its candidate.
pub(crate) type LeaderId = leader_id_std::LeaderId<u64, NodeId>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<Types>;
pub(crate) type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<Types>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<Types>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<Types>;
pub(crate) type Membership = openraft::Membership<NodeId, Address>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
/// The last entry that a state includes, and the membership at that entry.
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// A proposal: an encoded command.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Data(pub(crate) Bytes);

/// The id of a member. It is created with the member's directory.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeId(pub(crate) Uuid);

/// The address of a member, `host:port`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Address(pub(crate) String);

impl Debug for Data {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(self, f)
    }
}

impl Display for Data {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Debug for NodeId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(&self.0, f)
    }
}

impl Display for NodeId {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        Display::fmt(&self.0, f)
    }
}

/// The size of an entry beside its data.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Returns the approximate size of an entry in memory and on the wire.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(Data(data)) => data.len() + ENTRY_OVERHEAD_BYTES,
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD_BYTES,
    }
}

/// openraft's own tests use numbers as ids.
#[cfg(test)]
impl From<u64> for NodeId {
    fn from(number: u64) -> Self {
        Self(Uuid::from_u128(number.into()))
    }
}
