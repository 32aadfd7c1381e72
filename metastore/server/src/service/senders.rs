//! Checks that candidates and leaders are members, and use their own ids.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use inkfast_metastore::messages::{Request, answer_from_frame, encode_request};
use inkfast_metastore::{MemberInfo, MemberStatus};
use inkfast_wire::{Frame, Peer};
use prost::Message;
use tokio::sync::Mutex;
use tokio::time::Instant;
use uuid::Uuid;

use super::MetastoreService;
use crate::consensus::transport::KIND_REPORT;
use crate::proto::{Sender, Vote};

/// How long a member may take to report its status.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);
/// How long the answer of the other members counts.
const RESPONSE_VALID: Duration = Duration::from_secs(2);

/// The senders that this member did not know: when it has asked the others, and whether they are members.
pub(super) type UnknownSenders = Arc<Mutex<BTreeMap<Uuid, (Instant, bool)>>>;

impl MetastoreService {
    /// Returns why a request of another member must not be answered; none if it may be.
    pub(super) async fn objection_to(&self, peer: &Peer, request: &Frame) -> Option<String> {
        // A process may ask for this member's report before it has joined.
        if request.kind == KIND_REPORT {
            return None;
        }

        // Every other Raft request carries a vote, which names the candidate or leader that claims to send it.
        let Vote { node: claimed_id, .. } = match Sender::decode(request.body.clone()) {
            Ok(sender) => sender.vote.unwrap_or_default(),
            Err(error) => return Some(error.to_string()),
        };
        if claimed_id[..] != peer.instance.as_bytes()[..] {
            return Some(format!("{} sent a request with another member's id", peer.instance));
        }

        if self.consensus.may_be_member(peer.instance) || self.is_new_member(peer.instance).await {
            return None;
        }
        Some(format!("{} is not a member of this metastore", peer.instance))
    }

    /// Asks the members that this one knows whether `sender` is a member, and caches the result. The sender may have
    /// joined while this member was down, and lead now.
    async fn is_new_member(&self, sender: Uuid) -> bool {
        let mut cache = self.unknown_senders.lock().await;
        cache.retain(|_, (asked_at, _)| asked_at.elapsed() < RESPONSE_VALID);
        if let Some((_, is_member)) = cache.get(&sender) {
            return *is_member;
        }

        let mut other_members = self.consensus.status().members;
        other_members.retain(|member| member.id != self.local.identity.id);
        let requests = other_members.iter().map(|member| self.status_of(member));
        let statuses: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        let mut listed_members = statuses.iter().flat_map(|status| &status.members);

        // If none of the others responds, they may all have been replaced, so the sender is accepted. If there are no
        // others, no member can have joined without this one's knowledge.
        let others_may_be_replaced = statuses.is_empty() && !other_members.is_empty();
        let is_member = others_may_be_replaced || listed_members.any(|member| member.id == sender);
        tracing::info!(%sender, is_member, "checked an unknown sender with the other members");
        cache.insert(sender, (Instant::now(), is_member));
        is_member
    }

    /// Returns the status of a member, if it responds with one.
    async fn status_of(&self, member: &MemberInfo) -> Option<MemberStatus> {
        let request = encode_request(Request::Status);
        let response = self.transport.request(member.id, &member.address, request, STATUS_DEADLINE);
        let frame = response.await.ok()?;
        let Ok(Ok(answer)) = answer_from_frame(frame) else { return None };
        answer.status().ok()
    }
}
