//! An empty member, before it belongs to a cluster.
//!
//! It looks for a cluster at the addresses to join, in which no member has its address. Meanwhile it listens on that
//! address, so that nobody takes it for a closed port, and so that an admin can [found](super::founding) a cluster with
//! it. It writes no file before either has happened, because its directory may be the mount point of a missing disk.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::{
    DEFAULT_TIMEOUT, Error as MetastoreError, MemberStatus, Metastore, RemoteMetastore,
};
use inkfast_wire::{Endpoint, Frame, NO_CLUSTER, Peer, Role, ServerConfig, Service, Stream, serve};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

use crate::error::address_taken;
use crate::proto::WaitingMember;
use crate::storage::Bootstrap;
use crate::storage::identity::MemberIdentity;
use crate::{Config, Error};

/// Asks for the [`WaitingMember`].
pub(super) const KIND_DESCRIBE: u8 = 26;
/// Makes the member the first one of a new cluster.
pub(super) const KIND_FOUND: u8 = 27;

/// How long an admin may take to send its request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a new process listens before it describes itself, so that the servers of an existing cluster can reach it.
const LISTEN_TIME: Duration = Duration::from_millis(1500);
/// How long such a server counts after its last attempt.
const SEEKER_LIFETIME: Duration = Duration::from_secs(15);

/// How often a member asks whether its address has become free, and after how many times it repeats its warning.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(1);
const ATTEMPTS_PER_WARNING: usize = 60;

const WITHOUT_JOIN: &str = "the data directory is empty: mount its disk if that is missing, pass --join for an \
                            existing cluster, or run `inkfast metastore init` to create one";
const WAITING: &str =
    "metastore unavailable, waiting to join it, or for `inkfast metastore init` to create it";

#[derive(Clone)]
struct WaitingService {
    member: WaitingMember,
    endpoint: Endpoint,
    started_at: Instant,
    /// Is notified when `inkfast metastore init` chooses this member to found the cluster.
    told_to_found: Arc<Notify>,
}

/// Waits until a cluster at the addresses to join has room for this member, or until an admin makes it found one. The
/// listen address is free again afterwards. If the system has chosen its port, `config` keeps that.
pub(crate) async fn wait_for_cluster(config: &mut Config) -> Result<Bootstrap, Error> {
    let service = WaitingService::listen(config).await?;
    config.listen = service.endpoint.local_addr().to_string();
    let endpoint = service.endpoint.clone();
    let told_to_found = Arc::clone(&service.told_to_found);
    let address = service.member.address.clone();

    // If both happen at once, joining wins, so that no second cluster is founded beside one that exists.
    let bootstrap = tokio::select! {
        biased;
        found = find_cluster(config, &address) => found.map(|cluster| Bootstrap::Join { cluster }),
        () = told_to_found.notified() => Ok(Bootstrap::NewCluster),
        () = serve(endpoint.clone(), service) => unreachable!("only this function closes the endpoint"),
    };
    endpoint.close("the member no longer waits for a cluster").await;
    bootstrap
}

impl WaitingService {
    /// Listens for admins at the member's address, as a server without a cluster.
    async fn listen(config: &Config) -> Result<Self, Error> {
        // The id lasts only for this wait, so a request that was meant for an earlier process is refused.
        let identity = MemberIdentity::new(NO_CLUSTER);
        let server = ServerConfig {
            listen: config.listen.clone(),
            instance: identity.id,
            cluster: NO_CLUSTER,
            reset_key: identity.reset_key,
            roles: &[Role::Admin],
        };
        let endpoint = Endpoint::server(&config.net, &config.identity, server).await?;
        let address = config.advertise.clone().unwrap_or_else(|| endpoint.local_addr().to_string());
        Ok(Self {
            member: WaitingMember { address, join: config.join.clone(), seeker: None },
            endpoint,
            started_at: Instant::now(),
            told_to_found: Arc::new(Notify::new()),
        })
    }
}

/// Waits until the other members have a leader that lists no member at `address`, and returns the id of their cluster.
async fn find_cluster(config: &Config, address: &str) -> Result<Uuid, Error> {
    if config.join.is_empty() {
        tracing::warn!(dir = %config.dir.display(), address, "{WITHOUT_JOIN}");
        return pending().await;
    }
    let mut others = config.join.clone();
    others.retain(|other| other != address);
    // This member has no id yet, and knows no cluster id, so it asks as a client with a random id.
    let endpoint = Endpoint::client(&config.net, &config.identity, Uuid::new_v4(), None)?;
    if others.is_empty() {
        tracing::warn!("{WAITING}");
        return Ok(find_cluster_at_own_address(config, &endpoint).await);
    }

    let metastore = RemoteMetastore::new(&endpoint, others, DEFAULT_TIMEOUT);
    let join_error = |error: MetastoreError| Error::Join(error.to_string());
    metastore.wait_logging(WAITING).await.map_err(join_error)?;
    wait_until_free(&metastore, address).await?;
    metastore.cluster().await.map_err(join_error)
}

/// Waits until the leader lists no member at an address. Fails if that member responds.
async fn wait_until_free(metastore: &RemoteMetastore, address: &str) -> Result<(), Error> {
    let mut refusals = 0;
    loop {
        let statuses = metastore.status().await.into_iter().filter_map(|(_, status)| status.ok());
        let statuses = Vec::from_iter(statuses);
        if let Some(running) = statuses.iter().find(|status| status.address == address) {
            return Err(Error::Join(format!(
                "member {} runs at {address}: give each member its own address with --advertise",
                running.id
            )));
        }
        let leaders = statuses.iter().filter(|status| status.leader == Some(status.id));
        if let Some(MemberStatus { members, .. }) = leaders.max_by_key(|status| status.term) {
            let holder = members.iter().find(|member| member.address == address);
            let Some(holder) = holder else { return Ok(()) };
            if refusals % ATTEMPTS_PER_WARNING == 0 {
                tracing::warn!("waiting to join: {}", address_taken(holder.id, address));
            }
            refusals += 1;
        }
        sleep(ADDRESS_INTERVAL).await;
    }
}

/// Waits for a cluster at the only address to join, which this member also advertises.
///
/// That is usually this member itself, so failures are not reported. If it is another member's address by mistake, the
/// cluster refuses this member, and says why.
async fn find_cluster_at_own_address(config: &Config, endpoint: &Endpoint) -> Uuid {
    let metastore = RemoteMetastore::new(endpoint, config.join.clone(), DEFAULT_TIMEOUT);
    loop {
        match metastore.cluster().await {
            Ok(cluster) => return cluster,
            Err(_) => sleep(DEFAULT_TIMEOUT).await,
        }
    }
}

impl Service for WaitingService {
    async fn serve(&self, peer: Arc<Peer>, mut stream: Stream) {
        let Ok(Ok(Some(request))) = timeout(REQUEST_TIMEOUT, stream.receiver.next()).await else {
            return;
        };
        sleep_until(self.started_at + LISTEN_TIME).await;
        let seeker = self.endpoint.last_seeker().filter(|(_, at)| at.elapsed() < SEEKER_LIFETIME);
        let member = WaitingMember { seeker: seeker.map(|(text, _)| text), ..self.member.clone() };
        // The admin does not depend on the response to `KIND_FOUND`, because it then waits for the cluster.
        let _ = stream.sender.send(&Frame::message(KIND_DESCRIBE, &member)).await;
        stream.sender.finish();
        if request.kind == KIND_FOUND {
            tracing::info!(admin = %peer.name, "creating a new cluster");
            self.told_to_found.notify_one();
        }
    }
}
