//! Ends a member whose place in the cluster belongs to another one.
//!
//! * A *copy* of a directory has the id of the original. It is refused for good once it has met the original's process,
//!   because that has voted and acknowledged without it.
//! * A *removed* member gets no more requests, so only the leader's list of members tells it.
//!
//! Silence proves neither.

use std::time::Duration;

use inkfast_metastore::{DEFAULT_TIMEOUT, MemberReport, MemberStatus, RemoteMetastore};
use inkfast_text::shell::CommandLine;
use inkfast_wire::Endpoint;
use tokio::time::sleep;
use uuid::Uuid;

use crate::consensus::Consensus;
use crate::storage::identity::LocalMember;

/// How often a member without a leader asks the others.
const INTERVAL: Duration = Duration::from_secs(2);

const CHECKS_PER_WARNING: u64 = 30;

/// Asks other processes about this member's place.
#[derive(Clone)]
pub(crate) struct Place {
    pub(crate) local: LocalMember,
    pub(crate) endpoint: Endpoint,
    pub(crate) consensus: Consensus,
    /// Further addresses at which the other members may be.
    pub(crate) hints: Vec<String>,
}

/// What another member's status says about a member that has been a voter.
#[derive(Debug, PartialEq, Eq)]
enum Listing<'a> {
    /// The other member may have an outdated list.
    Unknown,
    Removed,
    At(&'a str),
}

impl Place {
    /// Stops this member for good if another process with its id responds at an address. Returns whether it has.
    pub(crate) async fn yield_to_original(&self, address: &str) -> bool {
        let remote = RemoteMetastore::new(&self.endpoint, vec![address.into()], DEFAULT_TIMEOUT);
        let is_original = |report: MemberReport| {
            report.status.id == self.local.identity.id && report.process != Some(self.local.process)
        };
        let is_copy = remote.report(address).await.is_ok_and(is_original);
        if is_copy {
            tracing::error!(address, "another process runs as this member");
            self.consensus.stop_as_copy().await;
        }
        is_copy
    }

    /// Watches for as long as this member has its place. Call it only for a member that has been a voter.
    pub(crate) async fn watch(self) {
        let id = self.local.identity.id;
        // A clone of a machine has the original's configuration too, so that its address leads to the original.
        if self.yield_to_original(&self.local.address).await {
            return;
        }
        // A member that has just moved is listed elsewhere once, until its announcement arrives.
        let mut elsewhere_count = 0;
        loop {
            sleep(INTERVAL).await;
            let own = self.consensus.status();
            if own.leader.is_some() {
                continue;
            }
            for (_, status) in self.other_members(DEFAULT_TIMEOUT).status().await {
                let Ok(status) = status else { continue };
                match listing(id, own.term, &status) {
                    Listing::Removed => return self.consensus.stop_as_removed().await,
                    Listing::At(address) if self.yield_to_original(address).await => return,
                    Listing::At(address) if address != self.local.address => {
                        elsewhere_count += 1;
                        if elsewhere_count % CHECKS_PER_WARNING == 2 {
                            warn_of_other_address(id, address);
                        }
                    }
                    Listing::At(_) | Listing::Unknown => {}
                }
            }
        }
    }

    /// Returns a client of the other members.
    pub(crate) fn other_members(&self, timeout: Duration) -> RemoteMetastore {
        let members = self.consensus.status().members.into_iter();
        let others = members.filter(|member| member.id != self.local.identity.id);
        let addresses = others.map(|member| member.address).chain(self.hints.clone()).collect();
        RemoteMetastore::new(&self.endpoint, addresses, timeout)
    }
}

/// Says that the leader seeks this member at a silent address. A copy may have acknowledged changes there.
fn warn_of_other_address(id: Uuid, address: &str) {
    tracing::warn!(
        "the cluster expects this member at {address}, where a copy of it may have run: start that one again, or run \
         `{}`, and start this member on an empty directory",
        CommandLine::new("metastore remove-member").arg(id)
    );
}

/// Looks a member up in another one's status. Only a leader of the member's `term` or a later one certainly has the
/// change that made the member a voter.
fn listing(id: Uuid, term: u64, other: &MemberStatus) -> Listing<'_> {
    if other.leader != Some(other.id) || other.term < term {
        return Listing::Unknown;
    }
    match other.members.iter().find(|member| member.id == id) {
        Some(member) => Listing::At(&member.address),
        None => Listing::Removed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_leader_shows_a_removal() {
        let [own, other] = [1, 2].map(Uuid::from_u128);
        let status = |term, leader| MemberStatus {
            id: other,
            address: String::new(),
            term,
            leader,
            log: None,
            applied: None,
            revision: inkfast_metastore::Version::new(0),
            version: 0,
            members: Vec::new(),
            warnings: Vec::new(),
            certificate_ends_at_ms: None,
        };
        assert_eq!(listing(own, 5, &status(5, Some(other))), Listing::Removed);
        assert_eq!(listing(own, 5, &status(4, Some(other))), Listing::Unknown);
        assert_eq!(listing(own, 5, &status(6, None)), Listing::Unknown);
    }
}
