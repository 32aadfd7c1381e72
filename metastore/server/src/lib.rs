//! The metastore daemon of Inkfast.
//!
//! A [`MetastoreServer`] is one member of a [metastore](inkfast_metastore). It keeps the state in a
//! directory, agrees with the other members on every change, and answers requests over the network.
//! The trait [`Metastore`](inkfast_metastore::Metastore) says what the metastore promises. This page
//! says how the promises are kept.
//!
//! | module | contents |
//! |---|---|
//! | `service` | decides who may do what, answers requests, keeps leases and watches |
//! | `consensus` | talks to openraft and to the other members |
//! | `storage` | the files: identity, log, state and snapshots |
//! | `raft` | what the members agree on: entries, votes, members |
//! | `membership` | the way of a member into its cluster |
//! | `backup` | backups and restores |
//!
//! # Requests
//! Only the leader answers. Any other member returns the leader's address, and the client goes there.
//!
//! *A change* becomes a command, which the leader proposes: it writes the command to its log and
//! sends it to the others. Once a majority has it on disk, every member applies it, in the same
//! order, and the leader answers. All commands that arrive during a sync share the next one.
//!
//! *A read* waits until a majority has confirmed that the leader still leads, in one round for all
//! reads that arrived meanwhile. Then it is a read transaction of the leader's state. A *stale* read
//! is answered by any member, without a round.
//!
//! # Files
//! `log.redb` has the identity of the member, its vote and its log. It is synced before any answer
//! that depends on it. `state.redb` has the rows that commands change, and the last entry applied. It
//! is synced only now and then, and before the log is purged: entries that a crash has reverted are
//! applied again. An open after a crash reads the whole log, which is short, but not the state.
//!
//! A *snapshot* is one read transaction of the state, sent in chunks while changes continue. A member
//! that is new, or too far behind, receives a snapshot and then the log after it. A backup is a
//! snapshot in a file.
//!
//! # Roles
//! The certificate of a process says its role and name. Only admins change the members and take backups. Only
//! members take part in the consensus, each in its own name. A lease is of the certificate that it was granted
//! to. Which keys clients and bookies may change is decided by a [`Guard`](inkfast_metastore::guard::Guard),
//! which the leader asks before it proposes a change ([`Options::with_guard`]).
//!
//! # Leases
//! The state has the leases and their TTL. Only the leader's memory has their deadlines, so a
//! keep-alive costs no entry of the log, just a confirmation that the leader still leads. A new leader
//! gives every lease its whole TTL again, and so does one that was suspended. When a lease expires,
//! the leader proposes the command that ends it.
//!
//! # Watches
//! Every member keeps the latest changes in memory. On the stream of a watch, the client requests the
//! next changes again and again. After a change of leader, it continues at the new one after the last
//! revision that it has seen.
//!
//! # Members
//! The identity of a member is created with its directory, and the others verify it with every
//! connection. So a lost directory comes back as another member, and never votes twice in the name of
//! the first. A new member starts as a learner, and becomes a voter once it has caught up. Changes of
//! the membership are made one at a time, by joint consensus, and only if the members that respond are a
//! majority before and after. A new member replaces a silent one at the same address.
//!
//! A member stops permanently if it has forgotten entries that it had acknowledged, or has applied entries
//! that the leader lacks. Both mean that a directory was replaced by an older copy.
//!
//! A disk error stops the member: a failed sync is never retried. [`MetastoreServer::failed`] reports
//! it, and the other members continue.
//!
//! So does a full disk. Before it is full, the leader refuses what needs more space: new ledgers and logs
//! first. It does so for its own disk, and for those of the others that a majority needs.
//!
//! # Not here
//! No encryption at rest, no quotas by client or role, and no history: only the last value of a key is
//! kept.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use inkfast_disk::Disks;
use inkfast_wire::{
    DEFAULT_MAX_CLIENTS, Endpoint, Identity, Net, Role, ServerConfig, check_listen_address,
    serve_with,
};
use tokio::task::JoinSet;
use tokio::time::timeout;
use uuid::Uuid;

mod backup;
mod consensus;
mod error;
mod membership;
mod metrics;
mod options;
#[rustfmt::skip]
#[expect(unreachable_pub, reason = "it is generated")]
mod proto;
mod raft;
mod service;
mod storage;
#[cfg(test)]
mod test_support;

pub use backup::{BackupSummary, RestoreSummary, backup_directory, recreate, restore};
pub use error::Error;
pub use options::{LogLimits, Options};
pub use storage::state_table::StateWriter;

use consensus::Consensus;
use consensus::transport::WireTransport;
use membership::generation::GenerationPublisher;
use membership::moved_members;
use service::MetastoreService;
use storage::identity::LocalMember;
use storage::{Storage, directory};

/// How long a stop waits for the consensus to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a member.
#[derive(Clone)]
pub struct Config {
    /// The directory of the member. It is created if it is missing.
    pub dir: PathBuf,
    /// The address to listen on, `host:port`. Port 0 takes any free port.
    pub listen: String,
    /// The address at which clients and members reach this one, if that is not `listen`. Required if
    /// `listen` means all addresses of the machine (`0.0.0.0`).
    pub advertise: Option<String>,
    /// The addresses of members whose cluster a new member joins. If there are none, a new member
    /// starts a new cluster. One that was a voter before only looks there for members that have moved: a
    /// removed member does not join again.
    pub join: Vec<String>,
    /// The certificate, of the role `metastore`.
    pub identity: Identity,
    /// The source of sockets.
    pub net: Net,
    /// The source of the directory.
    pub disks: Disks,
    /// The length of the log.
    pub log_limits: LogLimits,
}

/// A running member of a metastore.
///
/// Dropping it stops it at once, as a crash would: all that was answered is on disk. The directory
/// stays locked for a moment.
pub struct MetastoreServer {
    local: LocalMember,
    endpoint: Endpoint,
    address: SocketAddr,
    storage: Storage,
    consensus: Consensus,
    /// The tasks that answer requests, end leases and announce the address.
    tasks: JoinSet<()>,
}

impl MetastoreServer {
    /// Starts a member, and returns when it answers requests. There may be no leader yet. A new member
    /// that joins a cluster has become a voter.
    ///
    /// A new member waits without a deadline for the cluster that it joins, and logs that it waits. So
    /// the members of a cluster may be started in any order.
    ///
    /// Fails if the directory is in use, belongs to another program or has a newer format, if the
    /// address is in use or cannot be advertised, or if the cluster rejects the member.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        Self::start_with(config, Options::default())
    }

    /// Does the same with more settings.
    pub fn start_with(config: Config, options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        // Boxed, so that the crates that await it do not compile the whole server again.
        Self::start_member(config, options).boxed()
    }

    async fn start_member(config: Config, options: Options) -> Result<Self, Error> {
        check_listen_address(&config.net, &config.listen, config.advertise.is_some()).await?;
        let executor = config.disks.executor();
        let Config { disks, dir, .. } = config.clone();
        let open = move || {
            let disk = directory::open(&disks, &dir)?;
            Ok::<_, Error>((directory::has_member(&*disk)?, disk))
        };
        let (has_member, disk) = executor.run(open).await?;
        let bootstrap = membership::bootstrap(&config, has_member).await?;
        let mut storage = executor.run(move || Storage::open(disk, executor, bootstrap)).await?;
        storage.log_limits = config.log_limits;
        storage.timing = options.timing;
        storage.store.space().set_min_free(options.min_free);
        let identity = storage.identity.clone();
        let server = ServerConfig {
            listen: config.listen,
            instance: identity.id,
            cluster: identity.cluster,
            reset_key: identity.reset_key,
            roles: &[Role::Client, Role::Bookie, Role::Metastore, Role::Admin],
        };
        let endpoint = Endpoint::server(&config.net, &config.identity, server).await?;
        let address = endpoint.local_addr();
        let advertised = config.advertise.unwrap_or_else(|| address.to_string());
        let certificate = Some(config.identity);
        let local = LocalMember { identity, address: advertised, certificate };
        let transport = Arc::new(WireTransport::new(endpoint.clone()));
        let (mut service, consensus) =
            MetastoreService::start(local.clone(), &storage, transport.clone()).await?;
        service.guard = options.guard;
        let publisher =
            GenerationPublisher::start(local.clone(), endpoint.clone(), &storage, &consensus)
                .await?;
        let mut tasks = JoinSet::new();
        tasks.spawn(publisher.run());
        tasks.spawn(service.clone().expire_leases());
        tasks.spawn(service.clone().measure_free_space());
        let hints = config.join.clone();
        tasks.spawn(membership::announce(
            local.clone(),
            endpoint.clone(),
            consensus.clone(),
            hints,
        ));
        if !storage.must_join() && !config.join.is_empty() {
            let addresses = config.join.clone();
            tasks.spawn(moved_members::find(addresses, transport, consensus.clone()));
        }
        let max_clients = options.max_clients.unwrap_or(DEFAULT_MAX_CLIENTS);
        tasks.spawn(serve_with(endpoint.clone(), service, max_clients));
        tracing::info!(%address, cluster = %local.identity.cluster, "metastore started");
        tokio::select! {
            joined = membership::join(&local, &endpoint, &storage, config.join) => joined?,
            why = consensus.failed() => return Err(Error::Ended(why)),
        }
        Ok(Self { local, endpoint, address, storage, consensus, tasks })
    }

    /// Returns the address on which this member listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> Uuid {
        self.local.identity.cluster
    }

    /// Returns the id of this member.
    pub fn id(&self) -> Uuid {
        self.local.identity.id
    }

    /// Returns the reason when this member has stopped working: its disk failed, or its consensus
    /// ended. All requests fail from then on, and the process should end.
    pub fn failed(&self) -> BoxFuture<'_, Error> {
        self.consensus.failed().map(Error::Ended).boxed()
    }

    /// Stops the member: transfers leadership, closes all connections, and closes the files. The
    /// directory is free when it returns.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        self.stop_member().boxed()
    }

    async fn stop_member(mut self) {
        if timeout(STOP_TIMEOUT, self.consensus.stop()).await.is_err() {
            tracing::warn!("the consensus has not ended within {STOP_TIMEOUT:?}");
        }
        self.endpoint.close("the metastore is stopping").await;
        self.tasks.shutdown().await;
        self.storage.close().await;
        tracing::info!(address = %self.address, "metastore stopped");
    }
}
