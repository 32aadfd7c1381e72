//! Joins a cluster, and announces this member's address to the others.
//!
//! A member's identity is stored in its directory, and the others verify it on every connection. A
//! member that has lost its directory therefore returns with a new identity, and cannot vote twice.
//!
//! An empty directory may be an unmounted disk. So an empty member [waits](waiting) for an operator's word before it
//! founds a cluster or takes another member's address.
//!
//! Membership changes themselves are part of the [consensus](crate::consensus).

use std::time::Duration;

use inkfast_metastore::{DEFAULT_TIMEOUT, Error as MetastoreError, RemoteMetastore};
use inkfast_wire::{Backoff, Endpoint};

use crate::Error;
use crate::storage::Storage;
use crate::storage::directory::LOG;
use crate::storage::identity::LocalMember;

use place::Place;

pub(crate) mod founding;
pub(crate) mod generation;
pub(crate) mod moved_members;
pub(crate) mod place;
pub(crate) mod waiting;

/// The backoff between attempts to announce a new address.
const ANNOUNCE_BACKOFF: Backoff = Backoff::from_millis(250, 500);
/// How long one of these attempts may take.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// Joins the cluster of the members at these addresses, unless this member was a voter before or
/// there are no addresses. Returns when it is a voter.
///
/// Retries without a deadline: the cluster may be unavailable, or its state may take long to copy.
pub(crate) async fn join(
    local: &LocalMember,
    endpoint: &Endpoint,
    storage: &Storage,
    members: Vec<String>,
) -> Result<(), Error> {
    if members.is_empty() || !storage.must_join() {
        return Ok(());
    }

    let members = RemoteMetastore::new(endpoint, members, DEFAULT_TIMEOUT);
    let failed = |error: MetastoreError| Error::Join(error.to_string());
    loop {
        members.wait_until_available().await.map_err(failed)?;
        match members.join(local.identity.id, &local.address).await {
            Ok(()) => break,
            Err(error @ (MetastoreError::TimedOut { .. } | MetastoreError::Unavailable { .. })) => {
                tracing::info!(%error, "not a voter yet, retrying to join");
            }
            Err(error) => return Err(failed(error)),
        }
    }

    // This durable note keeps the member from joining again after an admin has removed it.
    storage.log.note_joined().await.map_err(|error| Error::file(LOG, error))
}

/// Announces the address of this member to the cluster if the cluster has another one, unless the member still runs
/// there.
///
/// Retries until it succeeds or is rejected: without the new address, the others cannot reach this
/// member.
pub(crate) async fn announce(place: Place) {
    let Place { local, consensus, .. } = &place;
    let id = local.identity.id;
    let mut backoff = ANNOUNCE_BACKOFF;
    loop {
        // There is also nothing to announce if the membership does not list this member.
        let listed = consensus.status().members.into_iter().find(|member| member.id == id);
        let Some(listed) = listed.filter(|listed| listed.address != local.address) else { return };
        if place.yield_to_original(&listed.address).await {
            return;
        }

        let announced = if consensus.leading_term().is_some() {
            consensus.move_member(id, &local.address).await
        } else {
            place.other_members(ANNOUNCE_TIMEOUT).move_member(id, &local.address).await
        };

        match announced {
            Err(error @ MetastoreError::BadRequest { .. }) => {
                tracing::error!(%error, "this member's new address was rejected");
                return;
            }
            Err(error) => {
                tracing::warn!(%error, "announcing this member's new address failed, retrying");
            }
            // A second announcement could undo a later move, which this member's copy of the membership lacks too.
            Ok(()) => return,
        }
        backoff.wait().await;
    }
}
