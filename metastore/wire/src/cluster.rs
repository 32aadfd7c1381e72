//! What a process knows about its cluster: the id, and the metastore's newest generation.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

use crate::sync::Mutex;
use uuid::Uuid;

/// The cluster of a process, as far as it is known.
#[derive(Default)]
pub(crate) struct KnownCluster {
    id: OnceLock<Uuid>,
    /// The newest generation that any metastore has named.
    newest: AtomicU64,
    /// The newest generation at the last error in the log about an older one.
    logged: AtomicU64,
    own: Mutex<OwnGeneration>,
}

/// The generation of this process's own data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OwnGeneration {
    /// This process is not a metastore member.
    #[default]
    NoMetastore,
    /// It has yet to receive the data of its cluster.
    NoData,
    Known(u64),
}

/// What a server says in the handshake about its cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin {
    pub(crate) cluster: Uuid,
    /// Whether it is a metastore. Only these have a generation.
    pub(crate) is_metastore: bool,
    /// The generation of its data.
    pub(crate) generation: Option<u64>,
    /// The newest generation that it knows.
    pub(crate) newest: Option<u64>,
}

impl KnownCluster {
    pub(crate) fn id(&self) -> Option<Uuid> {
        self.id.get().copied()
    }

    /// Returns whether this is our cluster's id. Adopts it if there is none yet.
    pub(crate) fn adopt_or_match(&self, cluster: Uuid) -> bool {
        *self.id.get_or_init(|| cluster) == cluster
    }

    pub(crate) fn newest(&self) -> u64 {
        self.newest.load(Ordering::Relaxed)
    }

    pub(crate) fn learn(&self, generation: u64) {
        self.newest.fetch_max(generation, Ordering::Relaxed);
    }

    pub(crate) fn own(&self) -> OwnGeneration {
        *self.own.lock()
    }

    pub(crate) fn set_own(&self, generation: OwnGeneration) {
        if let OwnGeneration::Known(generation) = generation {
            self.learn(generation);
        }
        *self.own.lock() = generation;
    }

    /// Checks that a server belongs to our cluster, if that is known. With `checks_generation`, a metastore
    /// must also have the newest generation. The error says what is wrong.
    ///
    /// Each restore of the metastore begins a higher generation.
    pub(crate) fn check(&self, server: &Origin, checks_generation: bool) -> Result<(), String> {
        let Some(our_cluster) = self.id() else { return Ok(()) };
        let server_cluster = server.cluster;
        if our_cluster != server_cluster {
            return Err(format!(
                "the server belongs to cluster {server_cluster}, the client to {our_cluster}"
            ));
        }
        if !server.is_metastore {
            return Ok(());
        }

        // A member reports the generation of its data, and the newest that it has heard of. We keep the highest.
        self.learn(server.newest.unwrap_or(0).max(server.generation.unwrap_or(0)));
        if checks_generation {
            self.check_generation(server)?;
        }
        Ok(())
    }

    /// Fails if a metastore lacks the data of the newest generation. Outdated data is logged once per newest
    /// generation.
    ///
    /// Each restore of the metastore begins a higher generation.
    fn check_generation(&self, server: &Origin) -> Result<(), String> {
        let newest = self.newest();
        let has_no_data = server.generation.is_none();
        // In generation 0 nothing was ever restored, and a member without data is accepted.
        if has_no_data && newest > 0 {
            return Err("this metastore has not joined its cluster yet".into());
        }

        let generation = server.generation.unwrap_or(0);
        if generation >= newest {
            return Ok(());
        }

        let why = format!(
            "this metastore has data from before a restore: generation {generation}, but the \
             newest is {newest}; if that member still runs, stop it, empty its directory, \
             and start it with --join; if no newer member is left, run `inkfast metastore recover`"
        );
        let newest_at_last_log = self.logged.swap(newest, Ordering::Relaxed);
        if newest_at_last_log != newest {
            tracing::error!(why, "outdated metastore rejected");
        }
        Err(why)
    }
}
