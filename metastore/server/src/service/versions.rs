//! Operations that only newer members support.
//!
//! A member stops if it has to apply an unknown operation. The leader therefore proposes an
//! operation only once all members have been upgraded to support it. From then on, a member of an
//! earlier release cannot join.

use std::sync::atomic::Ordering;
use std::time::Duration;

use inkfast_metastore::messages::{Request, answer_from_frame, encode_request};
use inkfast_metastore::state::Answer;
use inkfast_metastore::{Error, MemberInfo, MemberStatus};
use uuid::Uuid;

use super::MetastoreService;
use crate::consensus::transport::PeerTransport;

/// How long a member may take to tell what it knows.
const STATUS_DEADLINE: Duration = Duration::from_secs(2);

impl MetastoreService {
    /// Fails unless all members know the operations of a version.
    pub(super) async fn check_known_by_all(&self, version: u32) -> Result<(), Error> {
        if self.is_known_by_all(version) {
            return Ok(());
        }
        for member in self.consensus.status().members {
            let known = match member.id == self.local.identity.id {
                true => self.version,
                false => version_of(&*self.transport, &member).await?,
            };
            if known < version {
                let MemberInfo { id, address, .. } = member;
                return Err(Error::bad_request(format!(
                    "member {id} at {address} supports operations of version {known}, but this \
                     operation needs version {version}: upgrade all members first"
                )));
            }
        }
        self.note_known_by_all(version);
        Ok(())
    }

    /// Returns whether all members know the operations of a version, as far as that was determined.
    pub(super) fn is_known_by_all(&self, version: u32) -> bool {
        version <= self.known_by_all.load(Ordering::Relaxed)
    }

    pub(super) fn note_known_by_all(&self, version: u32) {
        self.known_by_all.fetch_max(version, Ordering::Relaxed);
    }

    /// Fails unless a new member knows all operations that the log may have: those that every present member
    /// knows.
    pub(super) async fn check_can_join(&self, id: Uuid, address: &str) -> Result<(), Error> {
        let members = self.consensus.status().members;
        // Version 1 is that of the first release.
        if self.version == 1 || members.iter().any(|member| member.id == id) {
            return Ok(());
        }
        let new = MemberInfo { id, address: address.to_owned(), voter: false };
        let known = version_of(&*self.transport, &new).await?;
        let mut used = self.version;
        for member in members.iter().filter(|member| member.id != self.local.identity.id) {
            // One that does not answer may know fewer, but not fewer than are in the log.
            used = used.min(version_of(&*self.transport, member).await.unwrap_or(used));
        }
        if known < used {
            return Err(Error::bad_request(format!(
                "the metastore at {address} supports operations of version {known}, but the others \
                 may have used version {used}: start a newer release there"
            )));
        }
        Ok(())
    }
}

/// Returns the version of the operations that a member knows.
pub(super) async fn version_of(
    transport: &dyn PeerTransport,
    member: &MemberInfo,
) -> Result<u32, Error> {
    Ok(status_of(transport, member).await?.version)
}

/// Returns the status of a member.
pub(super) async fn status_of(
    transport: &dyn PeerTransport,
    MemberInfo { id, address, .. }: &MemberInfo,
) -> Result<MemberStatus, Error> {
    let request = encode_request(Request::Status);
    let answer = transport.request(*id, address, request, STATUS_DEADLINE).await;
    let answer = answer.and_then(answer_from_frame).map_err(|why| {
        Error::unavailable(format!("member {id} at {address} may run an earlier release: {why}"))
    })?;
    answer.and_then(Answer::status)
}
