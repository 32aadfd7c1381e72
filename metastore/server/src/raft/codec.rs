//! The conversion of the types of openraft to protobuf messages, as members send them and files store them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::impls::leader_id_std;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use prost::Message;
use uuid::Uuid;

use super::types::{
    Address, CommittedLeaderId, Data, Entry, LogId, Membership, NodeId, SnapshotMeta,
    StoredMembership, Types, Vote,
};
use crate::proto::{self, append_response::Appended, entry::Payload};

/// A message that cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid message: {0}")]
pub(crate) struct Malformed(String);

/// A type of openraft with a protobuf message.
pub(crate) trait Coded: Sized {
    type Message: Message + Default;

    fn to_message(&self) -> Self::Message;

    fn from_message(message: Self::Message) -> Result<Self, Malformed>;

    fn encode(&self) -> Vec<u8> {
        self.to_message().encode_to_vec()
    }

    fn decode(bytes: Bytes) -> Result<Self, Malformed> {
        Self::Message::decode(bytes)
            .map_err(|error| Malformed(error.to_string()))
            .and_then(Self::from_message)
    }
}

impl Coded for LogId {
    type Message = proto::LogId;

    fn to_message(&self) -> proto::LogId {
        proto::LogId { term: self.leader_id.term, index: self.index }
    }

    fn from_message(proto::LogId { term, index }: proto::LogId) -> Result<Self, Malformed> {
        Ok(Self { leader_id: CommittedLeaderId::new(term), index })
    }
}

impl Coded for Vote {
    type Message = proto::Vote;

    fn to_message(&self) -> proto::Vote {
        let leader_id_std::LeaderId { term, voted_for } = self.leader_id;
        proto::Vote { term, node: node_bytes(voted_for), committed: self.committed }
    }

    fn from_message(message: proto::Vote) -> Result<Self, Malformed> {
        let leader_id =
            leader_id_std::LeaderId { term: message.term, voted_for: node(&message.node)? };
        Ok(Self { leader_id, committed: message.committed })
    }
}

impl Coded for Membership {
    type Message = proto::Membership;

    fn to_message(&self) -> proto::Membership {
        let encode_voters = |ids: &BTreeSet<NodeId>| proto::Voters {
            ids: ids.iter().copied().map(node_bytes).collect(),
        };
        let encode_node = |(id, Address(address)): (&NodeId, &Address)| proto::Node {
            id: node_bytes(*id),
            address: address.clone(),
        };
        proto::Membership {
            // A config is a set of voters. There are two during a change of the voters. `nodes` includes learners.
            configs: self.get_joint_config().iter().map(encode_voters).collect(),
            nodes: self.nodes().map(encode_node).collect(),
        }
    }

    fn from_message(message: proto::Membership) -> Result<Self, Malformed> {
        // A config is a set of voters. There are two during a change of the voters. `nodes` includes learners.
        let mut configs = Vec::new();
        for voters in message.configs {
            let mut config = BTreeSet::new();
            for id in &voters.ids {
                config.insert(node(id)?);
            }
            configs.push(config);
        }
        let mut nodes = BTreeMap::new();
        for proto::Node { id, address } in message.nodes {
            nodes.insert(node(&id)?, Address(address));
        }

        // A new member has an empty membership until it bootstraps or joins a cluster.
        if configs.is_empty() && nodes.is_empty() {
            return Ok(Self::default());
        }
        Self::new(configs, nodes).map_err(|error| Malformed(error.to_string()))
    }
}

impl Coded for SnapshotMeta {
    type Message = proto::SnapshotMeta;

    fn to_message(&self) -> proto::SnapshotMeta {
        proto::SnapshotMeta {
            last: log_id_message(self.last_log_id),
            membership_at: log_id_message(*self.last_membership.log_id()),
            membership: Some(self.last_membership.membership().to_message()),
        }
    }

    fn from_message(message: proto::SnapshotMeta) -> Result<Self, Malformed> {
        let membership = Membership::from_message(message.membership.unwrap_or_default())?;
        Ok(Self {
            last_log_id: log_id(message.last)?,
            last_membership: StoredMembership::new(log_id(message.membership_at)?, membership),
        })
    }
}

impl Coded for Entry {
    type Message = proto::Entry;

    fn to_message(&self) -> proto::Entry {
        let payload = match &self.payload {
            EntryPayload::Blank => None,
            EntryPayload::Normal(Data(data)) => Some(Payload::Data(data.clone())),
            EntryPayload::Membership(membership) => {
                Some(Payload::Membership(membership.to_message()))
            }
        };
        proto::Entry { log_id: Some(self.log_id.to_message()), payload }
    }

    fn from_message(message: proto::Entry) -> Result<Self, Malformed> {
        let payload = match message.payload {
            // A blank entry, such as a new leader's first one, is encoded without a payload.
            None => EntryPayload::Blank,
            Some(Payload::Data(data)) => EntryPayload::Normal(Data(data)),
            Some(Payload::Membership(membership)) => {
                EntryPayload::Membership(Membership::from_message(membership)?)
            }
        };
        let missing_id_error = || Malformed("an entry has no log id".into());
        Ok(Self { log_id: log_id(message.log_id)?.ok_or_else(missing_id_error)?, payload })
    }
}

impl Coded for VoteRequest<Types> {
    type Message = proto::VoteRequest;

    fn to_message(&self) -> proto::VoteRequest {
        proto::VoteRequest {
            vote: Some(self.vote.to_message()),
            last: log_id_message(self.last_log_id),
            leadership_transfer: self.leadership_transfer_from.is_some(),
        }
    }

    /// The message does not name the leader that has asked for a transfer, so the receiver adds it.
    fn from_message(message: proto::VoteRequest) -> Result<Self, Malformed> {
        Ok(Self::new(vote(message.vote)?, log_id(message.last)?))
    }
}

impl Coded for VoteResponse<Types> {
    type Message = proto::VoteResponse;

    fn to_message(&self) -> proto::VoteResponse {
        proto::VoteResponse {
            vote: Some(self.vote.to_message()),
            granted: self.vote_granted,
            last: log_id_message(self.last_log_id),
        }
    }

    fn from_message(message: proto::VoteResponse) -> Result<Self, Malformed> {
        Ok(Self {
            vote: vote(message.vote)?,
            vote_granted: message.granted,
            last_log_id: log_id(message.last)?,
        })
    }
}

impl Coded for AppendEntriesRequest<Types> {
    type Message = proto::AppendRequest;

    /// Leaves the fields that openraft does not know at their defaults. `PeerClient::append_entries` fills them in.
    fn to_message(&self) -> proto::AppendRequest {
        proto::AppendRequest {
            vote: Some(self.vote.to_message()),
            previous: log_id_message(self.prev_log_id),
            commit: log_id_message(self.leader_commit),
            entries: self.entries.iter().map(Coded::to_message).collect(),
            ..proto::AppendRequest::default()
        }
    }

    fn from_message(message: proto::AppendRequest) -> Result<Self, Malformed> {
        let entries = message.entries.into_iter().map(Entry::from_message);
        Ok(Self {
            vote: vote(message.vote)?,
            prev_log_id: log_id(message.previous)?,
            leader_commit: log_id(message.commit)?,
            entries: entries.collect::<Result<_, _>>()?,
        })
    }
}

/// Encodes a follower's response. It accepts all entries of a request or none, and sends no hint with a conflict.
pub(crate) fn encode_appended(result: &AppendResult<Types>) -> Vec<u8> {
    let appended = match result {
        Ok(_) => Appended::All(()),
        Err(AppendError::Conflict { .. }) => Appended::Conflict(()),
        Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.to_message()),
    };
    proto::AppendResponse { appended: Some(appended) }.encode_to_vec()
}

/// Decodes a follower's response to a request. On success, the result is the last entry that is known to match.
///
/// The inner error is the follower's rejection of the request. The outer error means that the response is invalid.
pub(crate) fn decode_appended(
    bytes: Bytes,
    request: &AppendEntriesRequest<Types>,
) -> Result<AppendResult<Types>, Malformed> {
    let message =
        proto::AppendResponse::decode(bytes).map_err(|error| Malformed(error.to_string()))?;
    Ok(match (message.appended, request.prev_log_id) {
        (Some(Appended::All(())), _) => Ok(request.last_log_id()),
        (Some(Appended::UpTo(last)), _) => Ok(Some(LogId::from_message(last)?)),
        (Some(Appended::Nothing(())), previous) => Ok(previous),
        (Some(Appended::Conflict(())), Some(log_id)) => {
            Err(AppendError::Conflict { log_id, hint: None })
        }
        (Some(Appended::HigherVote(higher_vote)), _) => {
            Err(AppendError::HigherVote(Vote::from_message(higher_vote)?))
        }
        // A request without a previous entry cannot conflict.
        (Some(Appended::Conflict(())), None) | (None, _) => {
            return Err(Malformed("the result of an append is missing, or does not fit it".into()));
        }
    })
}

impl Coded for TransferLeaderRequest<Types> {
    type Message = proto::Transfer;

    fn to_message(&self) -> proto::Transfer {
        proto::Transfer {
            from: Some(self.from_leader().to_message()),
            to: node_bytes(*self.to_node_id()),
            last: log_id_message(self.last_log_id().copied()),
        }
    }

    fn from_message(message: proto::Transfer) -> Result<Self, Malformed> {
        Ok(Self::new(vote(message.from)?, node(&message.to)?, log_id(message.last)?))
    }
}

impl Coded for SnapshotResponse<Types> {
    type Message = proto::Vote;

    fn to_message(&self) -> proto::Vote {
        self.vote.to_message()
    }

    fn from_message(message: proto::Vote) -> Result<Self, Malformed> {
        Ok(Self::new(Vote::from_message(message)?))
    }
}

fn node_bytes(NodeId(id): NodeId) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

fn node(bytes: &[u8]) -> Result<NodeId, Malformed> {
    Uuid::from_slice(bytes).map(NodeId).map_err(|error| Malformed(error.to_string()))
}

fn log_id_message(id: Option<LogId>) -> Option<proto::LogId> {
    id.map(|id| id.to_message())
}

fn log_id(message: Option<proto::LogId>) -> Result<Option<LogId>, Malformed> {
    message.map(LogId::from_message).transpose()
}

fn vote(message: Option<proto::Vote>) -> Result<Vote, Malformed> {
    Vote::from_message(message.ok_or_else(|| Malformed("the vote is missing".into()))?)
}

#[cfg(test)]
mod tests;
