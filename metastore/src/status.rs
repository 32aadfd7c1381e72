//! The status of a member of the metastore.

use inkfast_wire::CertificateState;
use uuid::Uuid;

use crate::keys::Version;

/// The status of one member, with its view of the cluster.
///
/// The status can be stale, for example during a network partition. If members disagree, trust the
/// one with the highest term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's id, generated when its directory was created.
    pub id: Uuid,
    /// The member's advertised address, as `host:port`.
    pub address: String,
    /// The Raft term, which increases with each election.
    pub term: u64,
    /// The leader of that term, if a majority has recently acknowledged it and this member has
    /// recently heard from it.
    pub leader: Option<Uuid>,
    /// The index of the last entry in the Raft log, or `None` if the log is empty.
    pub log: Option<u64>,
    /// The index of the last applied entry, or `None` if none was applied yet.
    pub applied: Option<u64>,
    /// The revision of its state.
    pub revision: Version,
    /// The newest version of the [operations](crate::state::Operation::version) that it can apply.
    pub version: u32,
    /// All members that this one knows. It is not listed itself while it is not part of the
    /// cluster.
    pub members: Vec<MemberInfo>,
    /// Problems that need an operator's attention, as sentences: high latency to a member, or a
    /// nearly full disk.
    pub warnings: Vec<String>,
    /// When the member's certificate expires, as Unix time in milliseconds.
    pub certificate_ends_at_ms: Option<u64>,
}

/// The response of one member to a health check.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberReport {
    /// The member's status.
    pub status: MemberStatus,
    /// The member's release, such as `0.2.0`.
    pub release: Option<String>,
    /// Why the member is not ready, as a clause such as "no contact with a leader". A member is ready
    /// if it is a voter, is in contact with a leader that has a majority, and has caught up with the
    /// committed log.
    pub not_ready: Option<String>,
    /// The state of the member's certificate.
    pub certificate: Option<CertificateState>,
    /// The member's rack, if it has a label.
    pub rack: Option<String>,
    /// The size of the member's file system.
    pub capacity_bytes: Option<u64>,
    /// The free space on it.
    pub free_bytes: Option<u64>,
    /// Why the member's last scheduled backup has failed, if it has.
    pub backup_failure: Option<String>,
    /// When the newest scheduled backup in its directory was written, as Unix time in milliseconds.
    pub backup_at_ms: Option<u64>,
    /// The id of the member's process, which is new at each start. Release 0.1.8 reports none.
    pub process: Option<Uuid>,
}

/// A member of a metastore.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberInfo {
    /// The id of the member.
    pub id: Uuid,
    /// The member's advertised address, as `host:port`.
    pub address: String,
    /// Whether the member counts towards a majority. A learner only receives the log.
    pub voter: bool,
}

impl MemberStatus {
    /// Returns the address of the leader, if the member knows it.
    pub fn leader_address(&self) -> Option<&str> {
        let leader = self.leader?;
        if leader == self.id {
            return Some(&self.address);
        }
        let member = self.members.iter().find(|member| member.id == leader)?;
        Some(&member.address)
    }
}
