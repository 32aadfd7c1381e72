//! A client gets random permissions for a log, and sends requests without the checks of the library. Exactly
//! those may succeed that its permissions allow, also on a new connection and after a restart of the servers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use inkfast::{Client, Config, LogOptions, Replication};
use inkfast_catalog::Catalog;
use inkfast_catalog::access::{ALL_CLIENTS, ClientAccess, Grant};
use inkfast_metastore::{Condition, Error, Metastore, RemoteMetastore, Transaction, Version};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::messages::kind;
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use uuid::Uuid;

use super::{Admin, Violation};
use crate::invariants::denials_are_intended;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::metastore::connect;

const STEPS: usize = 8;
/// The name starts like the keys of logs.
const LOG: &str = "logs/guarded";
const LOG_KEY: &str = "logs/logs/guarded:";
/// The name in the certificate of the first client machine.
const CLIENT: &str = "client-0";
/// How long the client retries a request: longer than an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long followers and bookies take to learn of a block.
const SPREAD_TIME: Duration = Duration::from_secs(3);

#[derive(Clone, Debug)]
struct Permissions {
    is_closed: bool,
    is_blocked: bool,
    grant: Grant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    SetPolicy,
    RemovePolicy,
    MoveCursor,
    DeleteCursor,
    Announce,
    DeleteLog,
}

/// The log as it is at the beginning of each step.
#[derive(Clone)]
struct Baseline {
    metadata: Bytes,
    policy_key: String,
    cursor_key: String,
}

impl Permissions {
    fn random(random: &mut Rng) -> Self {
        let pattern = [LOG, LOG, "logs/*", "guarded"][random.usize(..4)].to_owned();
        let [read, write, delete] = [(); 3].map(|()| random.u8(..3) == 0);
        let grant = Grant { pattern, is_namespace: false, read, write, delete };
        Self { is_closed: random.u8(..4) > 0, is_blocked: random.u8(..4) == 0, grant }
    }

    fn allow(&self, request: Request) -> bool {
        let Grant { pattern, read, write, delete, .. } = &self.grant;
        let is_granted = match request {
            Request::SetPolicy | Request::RemovePolicy | Request::DeleteLog => *delete,
            Request::MoveCursor | Request::DeleteCursor => *read || *write || *delete,
            Request::Announce => *write,
        };
        !self.is_blocked && (!self.is_closed || (is_granted && pattern != "guarded"))
    }
}

impl Baseline {
    /// Creates the log.
    async fn create(config: Config) -> Result<Self, inkfast::Error> {
        let store = connect(&config, config.metastore.clone());
        let options = LogOptions::default().with_replication(Replication::new(1, 1, 1).unwrap());
        let log = Client::connect(config).await?.log(LOG).with_options(options);
        log.take_over().await?.close().await?;
        let metadata = store.get(LOG_KEY).await?.unwrap().value;
        let id = LogMetadata::decode(&metadata).unwrap().id.get();
        let policy_key = format!("retention/{id:016}");
        Ok(Self { metadata, policy_key, cursor_key: format!("cursors/{id:016}/consumer") })
    }

    /// Restores the log and sets the permissions. Returns the version of the log.
    async fn reset(&self, admin: RemoteMetastore, permissions: Permissions) -> Version {
        let keys = Transaction::new()
            .put(LOG_KEY, self.metadata.clone())
            .put(&*self.policy_key, policy())
            .put(&*self.cursor_key, vec![0; 8]);
        let Permissions { is_closed, is_blocked, grant } = permissions;
        let access = ClientAccess { grants: vec![grant], is_blocked, needs_grants: false };
        let version = admin.commit(keys).await.unwrap();
        let catalog = Catalog::new(Arc::new(admin));
        catalog.change_access(ALL_CLIENTS, |all| all.needs_grants = is_closed).await.unwrap();
        catalog.change_access(CLIENT, |client| client.clone_from(&access)).await.unwrap();
        version
    }

    fn transaction(&self, request: Request, version: Version) -> Transaction {
        let empty = Transaction::new();
        match request {
            Request::SetPolicy => empty.put(&*self.policy_key, policy()),
            Request::RemovePolicy => empty.delete(&*self.policy_key),
            Request::MoveCursor => empty.put(&*self.cursor_key, vec![1; 8]),
            Request::DeleteCursor => empty.delete(&*self.cursor_key),
            Request::Announce => Transaction {
                conditions: vec![Condition::At { key: LOG_KEY.to_owned(), version }],
                ..empty.put(format!("leaders/{LOG}:"), "")
            },
            Request::DeleteLog => empty.remove(LOG_KEY, version),
        }
    }
}

impl Admin<'_> {
    pub(super) fn change_permissions(&mut self, bookie: usize) -> Result<(), Violation> {
        denials_are_intended::intend(|denial| denial.contains(CLIENT));
        let config = self.cluster.client_config(self.cluster.shape.operator());
        let created = self.spawn(async move {
            loop {
                match Baseline::create(config.clone()).await {
                    Ok(baseline) => return baseline,
                    Err(_) => sleep(RETRY_PAUSE).await,
                }
            }
        });
        let baseline = self.finish("the creation of a log", created)?;
        let mut client = self.connect_client()?;
        for _ in 0..STEPS {
            let permissions = Permissions::random(&mut self.random);
            let version = self.reset(&baseline, permissions.clone())?;
            match self.random.u8(..4) {
                0 => client = self.connect_client()?,
                1 => (0..self.cluster.shape.metastores).chain([bookie]).for_each(|server| {
                    self.crash(server);
                    self.cluster.start(server);
                }),
                _ => {}
            }
            let mut requests = vec![
                Request::SetPolicy,
                Request::RemovePolicy,
                Request::MoveCursor,
                Request::DeleteCursor,
                Request::Announce,
            ];
            self.random.shuffle(&mut requests);
            requests.push(Request::DeleteLog);
            if permissions.is_blocked {
                // Each of them takes until its timeout.
                requests = vec![requests[self.random.usize(..requests.len())]];
            }
            for request in requests {
                let (store, transaction) = (client.clone(), baseline.transaction(request, version));
                let sent = self.spawn(async move { store.commit(transaction).await });
                let outcome = self.finish("a request of a client", sent)?;
                self.judge(&permissions, request, &outcome)?;
            }
            if permissions.is_blocked {
                self.check_shut_out(bookie)?;
            }
        }
        Ok(())
    }

    fn reset(
        &mut self,
        baseline: &Baseline,
        permissions: Permissions,
    ) -> Result<Version, Violation> {
        let config = self.cluster.client_config(self.cluster.shape.all().end);
        let baseline = baseline.clone();
        let reset = self.spawn(async move {
            baseline.reset(connect(&config, config.metastore.clone()), permissions).await
        });
        self.finish("a change of permissions", reset)
    }

    fn judge(
        &mut self,
        permissions: &Permissions,
        request: Request,
        outcome: &Result<Version, Error>,
    ) -> Result<(), Violation> {
        let event = match (outcome, permissions.allow(request)) {
            (Ok(_), true) => "requests permitted",
            (Err(_), false) => "requests denied",
            (Err(Error::BadRequest { .. }), true) | (Ok(_), false) => {
                return Err(format!("{request:?} with {permissions:?} returned {outcome:?}"));
            }
            // The servers have just restarted.
            (Err(_), true) => return Ok(()),
        };
        self.cluster.count_operation(event);
        Ok(())
    }

    /// Checks that no server responds to the first request of a new connection.
    fn check_shut_out(&mut self, bookie: usize) -> Result<(), Violation> {
        self.write("after a block", 1)?;
        self.cluster.run_for(SPREAD_TIME);
        let (config, addresses) = (self.client_config(), vec![self.cluster.address(bookie)]);
        let served = self.spawn(async move {
            let statuses = connect(&config, config.metastore.clone()).status().await;
            let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None);
            let target = Target { role: Role::Bookie, instance: None, addresses };
            let bookie = Remote::new(&endpoint.unwrap(), target);
            let frame = Frame { kind: kind::GET_LOAD, body: Bytes::new() };
            bookie.request(frame, REQUEST_TIMEOUT).await.is_ok()
                || statuses.iter().any(|(_, status)| status.is_ok())
        });
        if self.finish("the requests of a blocked client", served)? {
            return Err("a server has responded to a blocked client".to_owned());
        }
        self.cluster.count_operation("clients blocked");
        Ok(())
    }

    /// Returns the configuration of the client, for the operator's machine.
    fn client_config(&self) -> Config {
        let mut config = self.cluster.config_beside_operator(self.cluster.shape.clients().start);
        config.deadlines.metastore = REQUEST_TIMEOUT;
        config
    }

    fn connect_client(&mut self) -> Result<Arc<RemoteMetastore>, Violation> {
        let config = self.client_config();
        let client =
            self.spawn(async move { Arc::new(connect(&config, config.metastore.clone())) });
        self.finish("the start of a client", client)
    }

    fn spawn<T: Send + 'static>(
        &mut self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let operator = self.cluster.shape.all().end;
        self.cluster.machine(operator).spawn(task)
    }
}

/// Encodes a retention policy that names the log and has no limit.
fn policy() -> Vec<u8> {
    [&[10, u8::try_from(LOG.len()).unwrap()], LOG.as_bytes()].concat()
}
