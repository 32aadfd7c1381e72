//! The metastore daemon of Inkfast.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! A [`MetastoreServer`] is one member of a [metastore](inkfast_metastore). It stores the state in
//! a directory, replicates every change with Raft, and serves requests over the network. The
//! [`Metastore`](inkfast_metastore::Metastore) trait states the guarantees, and this page explains
//! how they are implemented.
//!
//! | module | contents |
//! |---|---|
//! | `service` | authorization, request handling, leases and watches |
//! | `consensus` | the integration with openraft, and communication between members |
//! | `storage` | the files: identity, Raft log, state and snapshots |
//! | `raft` | Raft's types: entries, votes and membership |
//! | `membership` | bootstrapping, joining and address changes |
//! | `backup` | backups and restores |
//!
//! # Requests
//! The leader serves all requests except stale reads and status. Other members redirect the client
//! to it.
//!
//! *A change* becomes a command, which the leader appends to its Raft log and replicates. Once the
//! command is durable on a majority, every member applies it in log order, and the leader responds.
//! All commands that arrive during an fsync share the next one.
//!
//! *A read* waits until a majority has confirmed the leadership (Raft's ReadIndex), in one round
//! for all reads that arrived meanwhile. It then runs as a read transaction on the leader's state.
//! Any member serves a *stale* read, without that round.
//!
//! # Files
//! `log.redb` contains the member's identity, its vote and its Raft log. It is synced before any
//! response that depends on it. `state.redb` contains the rows that commands change, and the last
//! applied entry. It is synced only occasionally, and before the log is purged: entries that a
//! crash has reverted are applied again. Crash recovery reads the whole log, which is short, but
//! not the state.
//!
//! A *snapshot* is one read transaction of the state, sent in chunks while changes continue. A member
//! that is new, or too far behind, receives a snapshot and then the log after it. A backup is a
//! snapshot in a file.
//!
//! # Authorization
//! A process's certificate states its role and name. Only admins add or remove other members and
//! take backups. Only members take part in Raft, each under its own id. A lease belongs to the
//! certificate that it was granted to. A [`Guard`](inkfast_metastore::guard::Guard) decides which
//! keys clients and bookies may change; the leader consults it before it proposes a change
//! ([`Options::guard`]).
//!
//! # Leases
//! The state stores the leases and their TTLs. The deadlines exist only in the leader's memory, so
//! a keep-alive needs no log entry, only a confirmation of the leadership. A new leader renews
//! every lease for its full TTL, and so does a leader that was suspended or had no majority. When a
//! lease expires, the leader proposes a command that revokes it.
//!
//! # Overload
//! While a majority responds too slowly for Raft's timeouts, the members extend them all, up to 64
//! times, and leases expire later. The timeouts return to normal when the responses do. A leader
//! that has lost its majority meanwhile pings the voters, and resumes once a majority responds.
//!
//! # Failover
//! With the default round trip, a failover takes about a second. A member names a leader only if it has heard from it
//! within the last 2 s, and a majority has acknowledged that leader within 2 s. So `inkfast metastore status` and
//! `inkfast_metastore_leading` show no leader once the majority is lost. Overload extends these times too. A leader
//! that reaches only a minority pauses its heartbeats, so that the connected members can elect another one.
//!
//! A member that is too far from any other cannot join. While the members' round-trip settings differ, the smaller one
//! applies. Distance beyond the setting counts as overload, so elections need several attempts until it is raised.
//!
//! # Watches
//! Every member keeps the latest changes in memory. The client repeatedly requests the next changes
//! on the watch's stream. After a failover, it resumes at the new leader from the last revision
//! that it has seen.
//!
//! # Members
//! A member's identity is created with its directory, and the other members verify it on every
//! connection. A member that has lost its directory therefore returns with a new identity, and
//! cannot vote twice. An empty member waits for the cluster at its addresses to join, or until
//! [`found_cluster`] makes it the first member of a new one. It also waits until an admin has removed any member that
//! has its address. A new member starts as a learner, and becomes a voter once it has caught up.
//! Membership changes use joint consensus, one at a time, and only if the responding members form a
//! majority both before and after.
//!
//! A member stops permanently if it has lost entries that it had acknowledged, or has applied
//! entries that the leader is missing. Both mean that a directory was replaced by an older copy. It also stops if it
//! was removed, or if another process responds with its id.
//!
//! A disk error stops the member: a failed fsync is never retried. [`MetastoreServer::failed`]
//! reports it, and the other members continue.
//!
//! A full disk also stops the member. Before that happens, the leader refuses writes that need more
//! space, starting with new ledgers and logs. It considers its own disk, and those of the members
//! that a majority needs.
//! The reserve does not protect a single follower. A member also stops if its disk stalls a write for 10 s.
//!
//! # Non-goals
//! No encryption at rest, no quotas by client or role, and no history: only the last value of a key is
//! kept.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use inkfast_disk::Disks;
use inkfast_wire::{
    ClientLimits, DEFAULT_MAX_CLIENTS, Endpoint, Identity, Net, Role, ServerConfig,
    check_listen_address, loopback_warning, serve_with,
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

#[doc(hidden)]
pub use backup::{
    BackupContents, BackupState, NewMember, first_number, prepare_member, read_backup,
};
pub use backup::{BackupSummary, RestoreSummary, backup_directory, check_backup, restore};
pub use error::Error;
pub use membership::founding::{Founded, create_founder, found_cluster};
pub use options::{LogLimits, Options};
pub use storage::state_table::StateWriter;

use consensus::Consensus;
use consensus::transport::WireTransport;
use membership::generation::GenerationPublisher;
use membership::place::Place;
use membership::{moved_members, waiting};
use raft::timing::Timing;
use service::MetastoreService;
use storage::identity::LocalMember;
use storage::{Bootstrap, Storage, directory};

/// The most members. Each one costs the leader network bandwidth.
pub const MEMBERS_MAX: usize = 9;

/// How long a stop waits for the consensus to end.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The settings of a member.
#[derive(Clone)]
pub struct Config {
    /// The member's data directory. It is created if it does not exist.
    pub dir: PathBuf,
    /// The address to listen on, `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// The address at which clients and members reach this one, if it differs from `listen`.
    /// Required if `listen` is a wildcard address (`0.0.0.0`).
    pub advertise: Option<String>,
    /// The addresses of members whose cluster a new member joins. If this is empty, a new member
    /// waits for [`found_cluster`]. A member that has been a voter uses the addresses only to find
    /// members that have moved: a removed member does not rejoin.
    pub join: Vec<String>,
    /// The certificate, which must have the role `metastore`.
    pub identity: Identity,
    /// The network implementation.
    pub net: Net,
    /// The file system implementation.
    pub disks: Disks,
    /// The size limits of the Raft log.
    pub log_limits: LogLimits,
}

/// A running member of a metastore.
///
/// Dropping the server stops it immediately, like a crash; every acknowledged write is already
/// durable. The directory stays locked for a moment.
pub struct MetastoreServer {
    local: LocalMember,
    endpoint: Endpoint,
    address: SocketAddr,
    storage: Storage,
    consensus: Consensus,
    /// The tasks that answer requests, end leases and announce the address.
    tasks: JoinSet<()>,
    backups: Arc<parking_lot::Mutex<BackupState>>,
}

impl MetastoreServer {
    /// Starts a member, and returns once it serves requests. There may be no leader yet. A new
    /// member that joins a cluster is a voter by then.
    ///
    /// A new member waits indefinitely for the cluster that it joins, or for [`found_cluster`], and logs that.
    /// The members of a cluster can therefore be started in any order.
    ///
    /// Fails if the directory is in use, belongs to another program or has a newer format, if the
    /// address is in use or cannot be advertised, or if the cluster rejects the member.
    pub fn start(config: Config) -> BoxFuture<'static, Result<Self, Error>> {
        Self::start_with(config, Options::default())
    }

    /// Like [`start`](Self::start), with additional options.
    pub fn start_with(config: Config, options: Options) -> BoxFuture<'static, Result<Self, Error>> {
        // The future is boxed, so that the crates that await it do not compile the whole server again.
        Self::start_member(config, options).boxed()
    }

    /// Opens the directory, starts Raft and the background tasks, serves requests, and joins the cluster if needed.
    async fn start_member(mut config: Config, options: Options) -> Result<Self, Error> {
        let advertised = config.advertise.as_slice();
        check_listen_address(&config.net, &config.listen, advertised).await?;
        if let Some(warning) = loopback_warning(&config.net, &config.listen, advertised).await {
            tracing::warn!("{warning}");
        }

        let executor = config.disks.executor();
        let Config { disks, dir, .. } = config.clone();
        let open_directory = move || {
            let disk = directory::open(&disks, &dir)?;
            Ok::<_, Error>((directory::has_member(&*disk)?, disk))
        };
        let (has_member, disk) = executor.run(open_directory).await?;
        // The value has no effect on a directory that has a member.
        let bootstrap = if has_member {
            Bootstrap::NewCluster
        } else {
            waiting::wait_for_cluster(&mut config).await?
        };
        let mut storage = executor.run(move || Storage::open(disk, executor, bootstrap)).await?;
        storage.log_limits = config.log_limits;
        storage.timing = options.round_trip.map(Timing::new).unwrap_or_default();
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
        let certificate = Some(config.identity.clone());
        let local =
            LocalMember { identity, address: advertised, process: Uuid::new_v4(), certificate };

        let transport = Arc::new(WireTransport::new(endpoint.clone()));
        let (mut service, consensus) =
            MetastoreService::start(local.clone(), &storage, transport.clone()).await?;
        service.guard = options.guard;
        service.rack = options.rack;
        let generation_publisher =
            GenerationPublisher::start(local.clone(), endpoint.clone(), &storage, &consensus)
                .await?;

        let mut tasks = JoinSet::new();
        tasks.spawn(generation_publisher.run());
        tasks.spawn(service.clone().expire_leases());
        tasks.spawn(service.clone().measure_free_space());
        tasks.spawn(consensus.clone().hand_over_while_unfit(config.identity));
        tasks.spawn(service.clone().probe_disk());
        tasks.spawn(service.clone().publish_metrics());
        let place = Place {
            local: local.clone(),
            endpoint: endpoint.clone(),
            consensus: consensus.clone(),
            hints: config.join.clone(),
        };
        tasks.spawn(membership::announce(place.clone()));
        // A member that has been a voter does not join again. It uses the addresses to find members that have moved.
        if !storage.must_join() && !config.join.is_empty() {
            let addresses = config.join.clone();
            tasks.spawn(moved_members::find(addresses, transport, consensus.clone()));
        }

        let backups = Arc::clone(&service.backups);
        let total = options.max_clients.unwrap_or(DEFAULT_MAX_CLIENTS);
        let clients = ClientLimits { total, per_name: options.max_clients_per_name };
        tasks.spawn(serve_with(endpoint.clone(), service, clients));
        tracing::info!(%address, cluster = %local.identity.cluster, "metastore started");

        // Joining has no deadline, so a failure of Raft must end the wait.
        tokio::select! {
            joined = membership::join(&local, &endpoint, &storage, config.join) => joined?,
            error = consensus.failed() => return Err(error),
        }
        tasks.spawn(place.watch());
        Ok(Self { local, endpoint, address, storage, consensus, tasks, backups })
    }

    /// Returns the address on which this member listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the address that this member advertises, which is never a wildcard.
    pub fn advertised_address(&self) -> &str {
        &self.local.address
    }

    /// Returns the id of the cluster.
    pub fn cluster(&self) -> Uuid {
        self.local.identity.cluster
    }

    /// Returns the id of this member.
    pub fn id(&self) -> Uuid {
        self.local.identity.id
    }

    /// Sets how the scheduled backups are going. The member reports that with its status.
    #[doc(hidden)]
    pub fn set_backups(&self, state: BackupState) {
        *self.backups.lock() = state;
    }

    /// Waits until this member fails, and returns the reason. The process
    /// should then exit.
    pub fn failed(&self) -> BoxFuture<'_, Error> {
        self.consensus.failed().boxed()
    }

    /// Shuts the member down gracefully: transfers leadership, and closes all connections and
    /// files. The directory is unlocked when the future resolves.
    pub fn stop(self) -> BoxFuture<'static, ()> {
        self.stop_member().boxed()
    }

    async fn stop_member(mut self) {
        if timeout(STOP_TIMEOUT, self.consensus.stop()).await.is_err() {
            tracing::warn!("Raft did not shut down within {STOP_TIMEOUT:?}");
        }
        self.endpoint.close("the metastore is stopping").await;
        self.tasks.shutdown().await;
        self.storage.close().await;
        tracing::info!(address = %self.address, "metastore stopped");
    }
}
