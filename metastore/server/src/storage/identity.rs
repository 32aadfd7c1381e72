//! The identity of a member.

use bytes::Bytes;
use inkfast_wire::Identity;
use uuid::Uuid;

use crate::proto::StoredIdentity;

/// The identity of a member, created with its directory and never changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberIdentity {
    /// The id of the cluster.
    pub(crate) cluster: Uuid,
    /// The id of the member.
    pub(crate) id: Uuid,
    /// The key of QUIC's stateless resets, by which peers notice a restart at once.
    pub(crate) reset_key: [u8; 64],
}

/// This member as other members reach it.
#[derive(Clone)]
pub(crate) struct LocalMember {
    pub(crate) identity: MemberIdentity,
    /// The advertised address, `host:port`.
    pub(crate) address: String,
    /// The id of this process, which tells it from one with a copy of the directory.
    pub(crate) process: Uuid,
    /// Its certificate; none in tests without a network.
    pub(crate) certificate: Option<Identity>,
}

impl MemberIdentity {
    /// Makes the identity of a new member.
    pub(crate) fn new(cluster: Uuid) -> Self {
        let mut reset_key = [0; 64];
        for part in reset_key.chunks_mut(16) {
            part.copy_from_slice(Uuid::new_v4().as_bytes());
        }
        Self { cluster, id: Uuid::new_v4(), reset_key }
    }
}

impl StoredIdentity {
    pub(crate) fn new(identity: &MemberIdentity, is_founder: bool) -> Self {
        Self {
            cluster: Bytes::copy_from_slice(identity.cluster.as_bytes()),
            id: Bytes::copy_from_slice(identity.id.as_bytes()),
            reset_key: Bytes::copy_from_slice(&identity.reset_key),
            is_founder,
            ..Self::default()
        }
    }

    /// Returns the identity, or none if a field has a wrong length.
    pub(crate) fn identity(&self) -> Option<MemberIdentity> {
        Some(MemberIdentity {
            cluster: Uuid::from_slice(&self.cluster).ok()?,
            id: Uuid::from_slice(&self.id).ok()?,
            reset_key: self.reset_key.as_ref().try_into().ok()?,
        })
    }
}
