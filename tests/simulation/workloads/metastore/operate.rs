//! Requests of an operator that concern one member. Changes return whether they have surely succeeded.

use inkfast_metastore::RemoteMetastore;
use tokio::time::sleep;
use uuid::Uuid;

use super::leader_status;
use crate::workloads::RETRY_PAUSE;

pub(crate) async fn remove_member(store: RemoteMetastore, address: String) -> bool {
    match member_at(&store, &address).await {
        Some(id) => store.remove_member(id).await.is_ok(),
        None => false,
    }
}

/// Repeats the removal of the member that has an address now, until the leader no longer lists that member.
pub(crate) async fn insist_on_removal(store: RemoteMetastore, address: String) -> bool {
    let mut lost = None;
    loop {
        if let Some(leader) = leader_status(&store).await {
            let listed = leader.members.iter().find(|it| it.address == address).map(|it| it.id);
            match listed.filter(|listed| *lost.get_or_insert(*listed) == *listed) {
                Some(id) => drop(store.remove_member(id).await),
                None => return true,
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

pub(crate) async fn transfer_leader(store: RemoteMetastore, address: String) -> bool {
    match member_at(&store, &address).await {
        Some(id) => store.transfer_leader(id).await.is_ok(),
        None => false,
    }
}

pub(crate) async fn has_member(store: RemoteMetastore, address: String) -> bool {
    loop {
        if let Some(leader) = leader_status(&store).await {
            return leader.members.iter().any(|member| member.address == address);
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn member_at(store: &RemoteMetastore, address: &str) -> Option<Uuid> {
    let members = leader_status(store).await?.members;
    members.into_iter().find(|member| member.address == address).map(|member| member.id)
}
