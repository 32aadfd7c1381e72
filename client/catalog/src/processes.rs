//! Ensures that only one process acts as each bookie.
//!
//! A data directory can be copied while its bookie is running, and the copy can be started. A process is
//! therefore valid only while its data directories have the newest incarnations known to the metastore:
//! * Startup increments them, and fails while another process is registered.
//! * A process can register only if no other process has incremented them since.
//!
//! Transaction conditions enforce both rules, without clocks. Of two processes, one always detects the other.

use inkfast_metastore::{LeaseId, Transaction, Version};
use inkfast_protocol::BookieId;
use prost::Message;
use uuid::Uuid;

use crate::directories::DirectoryState;
use crate::store::{at, provided};
use crate::{Catalog, CatalogError, Key, Registration};

/// How often a registration is tried again because the state of a directory changed under it.
const REGISTER_TRIES_MAX: usize = 16;

/// The outcome of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registered {
    /// The bookie is registered.
    Yes,
    /// A newer process has started with a copy of the data directory that has this log.
    Replaced(Uuid),
}

impl Catalog {
    /// Returns the registration of a bookie and its version; none if it does not run.
    pub async fn versioned_registration(
        &self,
        bookie: BookieId,
    ) -> Result<Option<(Version, Registration)>, CatalogError> {
        self.get_versioned(Key::Registration(bookie)).await
    }

    /// Records that a process starts with the data directory that holds `journal`, and stores the directory's `state`.
    ///
    /// Both versions are those that the caller has read, or `None` for a key that did not exist. If the registration
    /// has changed since, this returns false and records nothing. If only the directory has, it fails with a conflict.
    pub async fn start_directory(
        &self,
        bookie: BookieId,
        journal: Uuid,
        directory_version: Option<Version>,
        state: &DirectoryState,
        registration_version: Option<Version>,
    ) -> Result<bool, CatalogError> {
        let key = Key::Directory(bookie, journal);
        let conditions = [
            at(Key::Registration(bookie), registration_version),
            at(key.clone(), directory_version),
        ];
        match self.commit(provided(conditions).put(key, state.encode_to_vec())).await {
            Err(error) if error.conflict() == Some(Key::Registration(bookie)) => Ok(false),
            Err(error) => Err(error),
            Ok(_) => Ok(true),
        }
    }

    /// Registers a process of a bookie until the lease ends. A copy without a lease remains as its last registration.
    ///
    /// `incarnations` has the journal id of each data directory, and the incarnation that this process has given it.
    pub async fn register_process(
        &self,
        bookie: BookieId,
        registration: &Registration,
        lease: LeaseId,
        incarnations: &[(Uuid, u64)],
    ) -> Result<Registered, CatalogError> {
        let mut tries = 0;
        loop {
            let value = registration.encode_to_vec();
            let mut transaction = Transaction::new()
                .put_leased(Key::Registration(bookie), value.clone(), lease)
                .put(Key::LastRegistration(bookie), value);

            // A higher incarnation means that another process has started since. The conditions catch one that starts
            // between these reads and the commit.
            for (journal, incarnation) in incarnations {
                let (version, stored) = self.directory(bookie, *journal).await?.unzip();
                if stored.is_some_and(|stored| stored.incarnation > *incarnation) {
                    return Ok(Registered::Replaced(*journal));
                }
                transaction.conditions.push(at(Key::Directory(bookie, *journal), version));
            }

            tries += 1;
            match self.commit(transaction).await {
                // The conflict may be harmless, because this process also updates the state of its directories.
                Err(CatalogError::Conflict { .. }) if tries < REGISTER_TRIES_MAX => {}
                Err(error) => return Err(error),
                Ok(_) => return Ok(Registered::Yes),
            }
        }
    }

    /// Returns the last registration of a bookie, also if the bookie does not run any more.
    pub async fn last_registration(
        &self,
        bookie: BookieId,
    ) -> Result<Option<Registration>, CatalogError> {
        self.get(Key::LastRegistration(bookie)).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use inkfast_metastore::{MemoryMetastore, Metastore};

    use super::*;

    const BOOKIE: BookieId = BookieId(Uuid::from_u128(1));
    const LOG: Uuid = Uuid::from_u128(2);

    fn state(incarnation: u64) -> DirectoryState {
        DirectoryState { incarnation, ..DirectoryState::default() }
    }

    #[tokio::test]
    async fn of_two_processes_only_one_is_registered() {
        let store = Arc::new(MemoryMetastore::new());
        let catalog = Catalog::new(Arc::clone(&store) as Arc<dyn Metastore>);
        let lease = async || store.grant_lease(Duration::from_secs(10)).await.unwrap();
        let register = async |process: &str, lease, incarnation| {
            let registration = Registration { process: process.to_owned(), ..Default::default() };
            let started = [(LOG, incarnation)];
            catalog.register_process(BOOKIE, &registration, lease, &started).await.unwrap()
        };
        let start = async |incarnation, registered| {
            let known = catalog.directory(BOOKIE, LOG).await.unwrap().unzip().0;
            let state = state(incarnation);
            catalog.start_directory(BOOKIE, LOG, known, &state, registered).await.unwrap()
        };
        assert!(start(1, None).await);
        let first = lease().await;
        assert_eq!(register("first", first, 1).await, Registered::Yes);

        assert!(!start(2, None).await, "the first process is registered");
        assert_eq!(catalog.directory(BOOKIE, LOG).await.unwrap().unwrap().1, state(1));
        store.end_lease(first).await.unwrap();
        assert_eq!(catalog.last_registration(BOOKIE).await.unwrap().unwrap().process, "first");
        assert!(start(2, None).await);

        assert_eq!(register("first", lease().await, 1).await, Registered::Replaced(LOG));
        assert_eq!(catalog.versioned_registration(BOOKIE).await.unwrap(), None);
        assert_eq!(register("second", lease().await, 2).await, Registered::Yes);

        // A restart in place needs no end of the lease.
        let registered = catalog.versioned_registration(BOOKIE).await.unwrap().unzip().0;
        assert!(start(3, registered).await);
    }
}
