//! Publishes the generation of the state to a member's clients.
//!
//! Each restore increases the generation. Clients and bookies therefore never return to members
//! whose directories predate the restore, even though these have the same cluster id and may form a
//! majority of the old members.

use std::time::Duration;

use inkfast_metastore::Version;
use inkfast_metastore::state::{self, StateError};
use inkfast_wire::Endpoint;
use tokio::time::sleep;

use crate::consensus::{Consensus, ConsensusStatus};
use crate::storage::Storage;
use crate::storage::identity::LocalMember;
use crate::storage::state_store::StateStore;

/// How often a new member checks whether it has received its cluster's state.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Tells the clients of a member the generation of its state.
pub(crate) struct GenerationPublisher {
    local: LocalMember,
    endpoint: Endpoint,
    store: StateStore,
    consensus: Consensus,
    has_state: bool,
}

impl GenerationPublisher {
    /// Publishes the generation, unless the member is new and has yet to receive its state.
    pub(crate) async fn start(
        local: LocalMember,
        endpoint: Endpoint,
        storage: &Storage,
        consensus: &Consensus,
    ) -> Result<Self, StateError> {
        let store = storage.store.clone();
        // A member that must still join gets its state from the leader. `run` then publishes the generation.
        let has_state = !storage.must_join();
        let publisher = Self { local, endpoint, store, consensus: consensus.clone(), has_state };
        publisher.publish().await?;
        Ok(publisher)
    }

    /// Waits until a new member has its state, and publishes the generation. It never changes after that: a
    /// restore makes new members.
    pub(crate) async fn run(mut self) {
        // If the member had its state from the beginning, `start` has already published the final generation.
        let mut is_final = self.has_state;
        while !is_final {
            sleep(POLL_INTERVAL).await;
            let ConsensusStatus { members, applied, .. } = self.consensus.status();
            let is_listed = members.iter().any(|member| member.id == self.local.identity.id);
            // Being listed is not enough: Raft knows the members of a snapshot before the store has its state.
            self.has_state = is_listed && applied.is_some();

            match self.publish().await {
                // At revision 0, the state that we have read was still empty, so we publish again.
                Ok(revision) => is_final = self.has_state && revision.get() > 0,
                Err(error) => {
                    tracing::warn!(%error, "publishing the generation failed");
                    return;
                }
            }
        }
    }

    /// Returns the revision of the state whose generation it has published.
    async fn publish(&self) -> Result<Version, StateError> {
        let revision = self.store.read(state::revision).await?;
        let generation = self.store.read(state::generation).await?;
        self.endpoint.set_own_generation(self.has_state.then_some(generation));
        Ok(revision)
    }
}
