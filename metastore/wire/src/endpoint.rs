//! A process's UDP socket, shared by all of its connections.

use std::{
    fmt, io,
    net::SocketAddr,
    ops::RangeInclusive,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use parking_lot::RwLock;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::{
    Connection, Error, Identity, Net, PROTOCOL_VERSIONS, PeerName, Role,
    cluster::{KnownCluster, Origin, OwnGeneration},
    error::CLOSE_DONE,
    handshake,
    names::role_name,
    quic_config::endpoint_config,
};

/// How long closing waits, first for the peers to acknowledge it, then for the socket to close.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

/// How often closing checks whether the socket is closed.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// How long a server waits for its address. After a restart, the process before it may still be ending, or a
/// client of another server may have been given its port.
const BIND_DEADLINE: Duration = Duration::from_secs(10);

const BIND_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Owns a UDP socket, and connects to other processes through it.
///
/// An endpoint made by [`server`](Self::server) also accepts connections, see
/// [`serve`](crate::serve). One endpoint is enough for a process. Clones share it.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
    /// Whether it takes the cluster id of the first server if it has none.
    adopts_cluster: bool,
}

struct Inner {
    /// `None` after the endpoint was closed.
    quinn: RwLock<Option<quinn::Endpoint>>,
    /// Shows when quinn has dropped the socket, which frees the address.
    socket: Weak<dyn quinn::AsyncUdpSocket>,
    address: SocketAddr,
    net: Net,
    identity: Identity,
    instance: Uuid,
    /// A client may learn its cluster from the first server that it connects to.
    cluster: KnownCluster,
    /// The roles whose connections are accepted.
    roles: &'static [Role],
    /// The newest version of the protocol that is spoken.
    newest_version: AtomicU32,
}

/// Configures an endpoint that accepts connections.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The address to listen on, `host:port`; port 0 selects a free port. The process also connects
    /// to others from this address, so a loopback address reaches this machine only.
    pub listen: String,
    /// The instance id, which names the data of this process: it is chosen when the data is
    /// created, and lost with it. Clients that expect another instance are rejected.
    pub instance: Uuid,
    /// The cluster's id. Peers of other clusters are rejected.
    pub cluster: Uuid,
    /// The key of QUIC's stateless resets, by which a restarted process tells its peers that their
    /// connections are lost. It must be secret, and stay the same as long as the address.
    pub reset_key: [u8; 64],
    /// The roles whose connections are accepted.
    pub roles: &'static [Role],
}

/// Checks that a server can listen on an address and that others can reach it there.
///
/// Fails if the address stays in use, or if it stands for all addresses of the machine (such as
/// `0.0.0.0:7000`) and `is_advertised` is false, because no other address is announced. The check
/// leaves the address free. It lets a server fail early that has work to do before it listens.
pub async fn check_listen_address(
    net: &Net,
    listen: &str,
    is_advertised: bool,
) -> Result<(), Error> {
    match listen.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() && !is_advertised => {
            return Err(Error::UnspecifiedAddress { address: listen.to_string() });
        }
        _ => {}
    }
    let addresses = net.resolve(listen).await?;
    if let [address, others @ ..] = &addresses[..]
        && !others.is_empty()
    {
        // Such as `localhost` in both families. A client that knows only another address gets no answer.
        tracing::info!(%listen, %address, not = ?others, "listening only on the first address of the name");
    }
    bind(net, listen).await.map(drop)
}

/// Opens a socket on an address, and waits for some seconds if it is in use.
async fn bind(net: &Net, listen: &str) -> Result<Arc<dyn quinn::AsyncUdpSocket>, Error> {
    let address = net.resolve(listen).await?[0];
    let deadline = Instant::now() + BIND_DEADLINE;
    let mut is_waiting = false;
    loop {
        match net.bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                if !is_waiting {
                    tracing::info!(%address, "waiting, because the address is in use");
                    is_waiting = true;
                }
                sleep(BIND_RETRY_INTERVAL).await;
            }
            bound => return bound.map_err(|error| bind_error(listen, &error)),
        }
    }
}

impl Endpoint {
    /// Creates an endpoint that only connects to others, on any free port. Must be called within
    /// a tokio runtime.
    ///
    /// Without a cluster id, the endpoint takes that of the first server that accepts it, and
    /// rejects servers of other clusters from then on.
    pub fn client(
        net: &Net,
        identity: &Identity,
        instance: Uuid,
        cluster: Option<Uuid>,
    ) -> Result<Self, Error> {
        let failed = |error| bind_error("any port", &error);
        let socket = net.bind_any().map_err(failed)?;
        let endpoint = Self::new(socket, endpoint_config(None), None, net, identity, instance, &[])
            .map_err(failed)?;
        if let Some(cluster) = cluster {
            endpoint.adopt_or_match_cluster(cluster);
        }
        Ok(endpoint)
    }

    /// Creates an endpoint that also accepts connections, once [`serve`](crate::serve) runs.
    ///
    /// Fails if the address cannot be resolved or stays in use.
    pub async fn server(
        net: &Net,
        identity: &Identity,
        config: ServerConfig,
    ) -> Result<Self, Error> {
        let ServerConfig { listen, instance, cluster, reset_key, roles } = config;
        let socket = bind(net, &listen).await?;
        let quic = endpoint_config(Some(&reset_key));
        let server = Some((*identity.credentials().server).clone());
        let endpoint = Self::new(socket, quic, server, net, identity, instance, roles)
            .map_err(|error| bind_error(&listen, &error))?;
        endpoint.adopt_or_match_cluster(cluster);
        Ok(endpoint)
    }

    fn new(
        socket: Arc<dyn quinn::AsyncUdpSocket>,
        config: quinn::EndpointConfig,
        server: Option<quinn::ServerConfig>,
        net: &Net,
        identity: &Identity,
        instance: Uuid,
        roles: &'static [Role],
    ) -> io::Result<Self> {
        let address = socket.local_addr()?;
        let weak_socket = Arc::downgrade(&socket);
        let runtime = net.runtime();
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;
        let inner = Arc::new(Inner {
            quinn: RwLock::new(Some(quinn)),
            socket: weak_socket,
            address,
            net: net.clone(),
            identity: identity.clone(),
            instance,
            cluster: KnownCluster::default(),
            roles,
            newest_version: AtomicU32::new(*PROTOCOL_VERSIONS.end()),
        });
        Ok(Self { inner, adopts_cluster: true })
    }

    /// Returns the socket's address, with the port that was selected.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.address
    }

    /// Returns the cluster's id, if it is known yet.
    pub fn cluster(&self) -> Option<Uuid> {
        self.inner.cluster.id()
    }

    /// Returns an endpoint with the same socket that takes the cluster id of no server. As long as the id is
    /// not known, it connects to servers of all clusters, which [`Connection::cluster`] tells apart.
    #[must_use]
    pub fn undecided(&self) -> Self {
        Self { adopts_cluster: false, ..self.clone() }
    }

    /// Returns whether this is our cluster's id. An endpoint without a cluster id adopts it.
    ///
    /// A [`Remote`](crate::Remote) gives up its connection to a server of another cluster.
    pub fn adopt_or_match_cluster(&self, cluster: Uuid) -> bool {
        self.inner.cluster.adopt_or_match(cluster)
    }

    /// Returns the newest generation of the cluster's metastore that this process knows, or 0.
    ///
    /// Each restore of the metastore from a backup raises its generation. A client refuses the metastores of
    /// earlier generations from the moment on at which any metastore has named a newer one.
    pub fn newest_generation(&self) -> u64 {
        self.inner.cluster.newest()
    }

    /// Remembers a generation of the cluster's metastore that this process has known before.
    pub fn learn_generation(&self, generation: u64) {
        self.inner.cluster.learn(generation);
    }

    /// Returns the generation of this metastore's data; none if it has no data, or is no metastore.
    pub fn own_generation(&self) -> Option<u64> {
        match self.inner.cluster.own() {
            OwnGeneration::Known(generation) => Some(generation),
            OwnGeneration::NoData | OwnGeneration::NoMetastore => None,
        }
    }

    /// Sets the generation of this metastore's data, which it tells its clients from now on: none as long as
    /// it has yet to receive the data of its cluster.
    pub fn set_own_generation(&self, generation: Option<u64>) {
        let generation = generation.map_or(OwnGeneration::NoData, OwnGeneration::Known);
        self.inner.cluster.set_own(generation);
    }

    /// Speaks only versions of the protocol up to this one from now on, as an earlier release does. For
    /// tests of clusters that are being upgraded.
    #[doc(hidden)]
    pub fn limit_version(&self, newest: u32) {
        self.inner.newest_version.store(newest, Ordering::Relaxed);
    }

    /// Closes all connections with a reason, refuses new ones, and frees the address.
    ///
    /// Waits up to 1 s for the peers to acknowledge, and up to 1 s for the socket to close. The
    /// address stays in use as long as the caller keeps a [`Connection`] or a stream of this
    /// endpoint.
    pub async fn close(&self, reason: &str) {
        let quinn = self.inner.quinn.write().take();
        let Some(quinn) = quinn else { return };
        quinn.close(CLOSE_DONE, reason.as_bytes());
        if timeout(CLOSE_DEADLINE, quinn.wait_idle()).await.is_err() {
            tracing::debug!("endpoint closed before all peers have acknowledged it");
            // A cancelled handshake keeps its connection, and so the socket, for seconds. Other
            // sockets take its place to free the address: two, since quinn keeps the previous one.
            for socket in
                [self.inner.net.bind_any(), self.inner.net.bind_any()].into_iter().flatten()
            {
                let _ = quinn.rebind_abstract(socket);
            }
        }
        drop(quinn);
        // Quinn's tasks end by themselves now, but there is no way to wait for them.
        let socket_closed = async {
            while self.inner.socket.strong_count() > 0 {
                sleep(CLOSE_CHECK_INTERVAL).await;
            }
        };
        if timeout(CLOSE_DEADLINE, socket_closed).await.is_err() {
            tracing::debug!(address = %self.inner.address, "socket of a closed endpoint still in use");
        }
    }

    /// Connects to a process of our cluster with this role, and with this instance id if one is
    /// given. The caller sets the deadline.
    pub(crate) async fn connect(
        &self,
        address: SocketAddr,
        role: Role,
        instance: Option<Uuid>,
    ) -> Result<Connection, Error> {
        let server_name = role_name(&self.name().cluster, role);
        let unreachable = |why| Error::Unreachable { address: address.to_string(), why };
        let quinn = self.quinn().ok_or_else(|| unreachable("this endpoint is closed".into()))?;
        let connecting = quinn
            .connect_with(self.inner.identity.credentials().client.clone(), address, &server_name)
            .map_err(|error| unreachable(error.to_string()))?;
        // A handle would keep the socket open while the endpoint closes.
        drop(quinn);
        handshake::connect(self, connecting, instance).await
    }

    /// Waits for the next connection attempt. Returns `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<quinn::Incoming> {
        self.quinn()?.accept().await
    }

    /// Returns the configuration of the next connection that is accepted.
    pub(crate) fn server_config(&self) -> Arc<quinn::ServerConfig> {
        self.inner.identity.credentials().server.clone()
    }

    /// Returns quinn's endpoint, unless this endpoint is closed. The handle keeps the socket open.
    fn quinn(&self) -> Option<quinn::Endpoint> {
        self.inner.quinn.read().clone()
    }

    /// Resolves `host:port` to at least one address.
    pub async fn resolve(&self, host_port: &str) -> Result<Vec<SocketAddr>, Error> {
        self.inner.net.resolve(host_port).await
    }

    pub(crate) fn name(&self) -> &PeerName {
        self.inner.identity.name()
    }

    /// Returns when the certificate of this process ends, in milliseconds since 1970. It follows a renewal.
    pub fn certificate_ends_at_ms(&self) -> u64 {
        self.inner.identity.ends_at_ms()
    }

    pub(crate) fn instance(&self) -> Uuid {
        self.inner.instance
    }

    pub(crate) fn versions(&self) -> RangeInclusive<u32> {
        *PROTOCOL_VERSIONS.start()..=self.inner.newest_version.load(Ordering::Relaxed)
    }

    pub(crate) fn roles(&self) -> &'static [Role] {
        self.inner.roles
    }

    /// Returns the newest generation that this process knows, if it is a metastore.
    pub(crate) fn announced_generation(&self) -> Option<u64> {
        let is_metastore = self.inner.cluster.own() != OwnGeneration::NoMetastore;
        is_metastore.then(|| self.newest_generation())
    }

    /// Checks that a server belongs to our cluster and, if it is a metastore, has its newest data. The error
    /// says what is wrong.
    pub(crate) fn check_origin(&self, server: &Origin) -> Result<(), String> {
        if self.adopts_cluster {
            self.adopt_or_match_cluster(server.cluster);
        }
        // Servers verify each other by their instance ids.
        self.inner.cluster.check(server, self.roles().is_empty())
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Endpoint({} {})", self.name(), self.inner.instance)
    }
}

fn bind_error(address: &str, error: &io::Error) -> Error {
    let why = match error.kind() {
        io::ErrorKind::AddrInUse => {
            "the address is in use; stop the other process or choose another port".into()
        }
        io::ErrorKind::AddrNotAvailable => "this machine does not have that address".into(),
        _ => error.to_string(),
    };
    Error::Bind { address: address.to_string(), why }
}
