//! The client library in the test's own process.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::ledger::LedgerId;
use inkfast::{Client, Config};
use inkfast_metastore::{DEFAULT_TIMEOUT, Metastore, RemoteMetastore};
use inkfast_wire::{Endpoint, Identity, Net, Role};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;
use uuid::Uuid;

/// A runtime for the client library, and the certificates and addresses of a cluster.
pub(crate) struct Library {
    runtime: Runtime,
    certs: PathBuf,
    members: Vec<SocketAddr>,
    /// The timeout of metastore requests.
    timeout: Duration,
}

impl Library {
    pub(crate) fn new(certs: PathBuf, members: Vec<SocketAddr>) -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        Self { runtime, certs, members, timeout: DEFAULT_TIMEOUT }
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Blocks until the future is ready.
    pub(crate) fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.runtime.block_on(future)
    }

    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(future)
    }

    /// Connects a new client.
    pub(crate) fn client(&self) -> Client {
        let members = self.members.iter().map(SocketAddr::to_string).collect();
        let mut config = Config::new(members, self.identity(Role::Client));
        config.deadlines = config.deadlines.with_metastore(self.timeout);
        self.run(Client::connect(config)).unwrap()
    }

    /// Returns a client of the metastore that knows all members, and may write all keys.
    pub(crate) fn store(&self) -> Arc<dyn Metastore> {
        self.store_of(&self.members, self.timeout)
    }

    /// Returns a client of the metastore that knows only these members.
    pub(crate) fn store_of(&self, members: &[SocketAddr], timeout: Duration) -> Arc<dyn Metastore> {
        Arc::new(self.remote(members, timeout))
    }

    /// Does the same for requests about the members themselves.
    pub(crate) fn remote(&self, members: &[SocketAddr], timeout: Duration) -> RemoteMetastore {
        let _entered = self.runtime.enter();
        let identity = self.identity(Role::Admin);
        let endpoint = Endpoint::client(&Net::Os, &identity, Uuid::new_v4(), None).unwrap();
        let members = members.iter().map(SocketAddr::to_string).collect();
        RemoteMetastore::new(&endpoint, members, timeout)
    }

    /// Returns the ids of all ledgers in ascending order.
    pub(crate) fn ledgers(&self) -> Vec<LedgerId> {
        let client = self.client();
        let ids = client.list_ledgers(None).map_ok(|metadata| metadata.ledger);
        self.run(ids.try_collect()).unwrap()
    }

    fn identity(&self, role: Role) -> Identity {
        Identity::load(&self.certs, role, None).unwrap()
    }
}
