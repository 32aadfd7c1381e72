//! A process's access to the network, shared by all of its connections.

use std::{
    fmt, io,
    net::SocketAddr,
    sync::{Arc, Weak},
    time::Duration,
};

use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

use crate::sync::Mutex;
use crate::{
    Backoff, Connection, Error, Identity, LossLimit, Net, PeerName, Role,
    cluster::{KnownCluster, Origin, OwnGeneration},
    error::CLOSE_DONE,
    handshake,
    names::role_name,
    net::canonical,
    quic_config::{client_transport, endpoint_config, server_transport},
    resolver::Resolver,
    source_ports::SourcePorts,
};

/// How long closing waits, first for the peers to acknowledge it, then for the socket to close.
const CLOSE_DEADLINE: Duration = Duration::from_secs(1);

/// How often closing checks whether the socket is closed.
const CLOSE_CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// How long a server waits for its address. After a restart, the previous process may still be
/// exiting, or the port may have been assigned to a client socket.
const BIND_DEADLINE: Duration = Duration::from_secs(10);

const BIND_BACKOFF: Backoff = Backoff::from_millis(10, 50);

/// A UDP socket through which a process connects to others.
///
/// An endpoint made by [`server`](Self::server) also accepts connections, see
/// [`serve`](crate::serve). One endpoint is enough for a process. Clones share it.
///
/// If handshakes with an address keep failing, the endpoint also tries from other ports.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
    /// Whether it takes the cluster id of the first server if it has none.
    adopts_cluster: bool,
    is_health_check: bool,
    loss_limit: LossLimit,
}

struct Inner {
    /// `None` after the endpoint was closed.
    ports: Mutex<Option<SourcePorts>>,
    /// Shows when quinn has dropped the socket, which frees the address.
    socket: Weak<dyn quinn::AsyncUdpSocket>,
    address: SocketAddr,
    net: Net,
    resolver: Resolver,
    identity: Identity,
    instance: Uuid,
    /// A client may learn its cluster from the first server that it connects to.
    cluster: KnownCluster,
    /// The roles whose connections are accepted.
    roles: &'static [Role],
    /// The last server that has looked for its cluster at this member without one, and when.
    seeker: Mutex<Option<(String, Instant)>>,
}

/// The configuration of an endpoint that accepts connections.
#[derive(Clone, Debug)]
pub struct ServerConfig {
    /// The address to listen on, `host:port`; port 0 selects a free port. Outgoing connections use
    /// its IP address too, so a loopback address reaches only this machine.
    pub listen: String,
    /// The instance id, which identifies this process's data: it is generated when the data is
    /// created, and lost with it. Clients that expect another instance are rejected.
    pub instance: Uuid,
    /// The cluster's id, or [`NO_CLUSTER`](crate::NO_CLUSTER). Peers of other clusters are rejected.
    pub cluster: Uuid,
    /// The key for QUIC stateless resets, which tell peers that a restart has lost their
    /// connections. It must be secret, and must not change while the address stays the same.
    pub reset_key: [u8; 64],
    /// The roles whose connections are accepted.
    pub roles: &'static [Role],
}

/// Checks that a server can listen on an address, and that it advertises no wildcard, such as `0.0.0.0:7000`. Without
/// `advertised` addresses, a server advertises the address of its socket.
///
/// Also fails if the address is still in use after 10 s. The address is released again. Use this to fail early in a
/// server that has work to do before it listens.
pub async fn check_listen_address(
    net: &Net,
    listen: &str,
    advertised: &[String],
) -> Result<(), Error> {
    let addresses = Resolver::new(net).resolve(listen).await?;
    if let Some(wildcard) = advertised.iter().find(|address| is_wildcard(address)) {
        return Err(Error::UnspecifiedAddress { address: wildcard.clone() });
    }
    if advertised.is_empty() && addresses[0].ip().to_canonical().is_unspecified() {
        return Err(Error::UnspecifiedAddress { address: listen.to_owned() });
    }

    if let [address, unused_addresses @ ..] = &addresses[..]
        && !unused_addresses.is_empty()
    {
        // For example, `localhost` has an IPv4 and an IPv6 address. A client that uses the other one gets no response.
        tracing::info!(%listen, %address, not = ?unused_addresses, "listening only on the host name's first address");
    }
    bind(net, listen).await?;
    Ok(())
}

/// Returns whether the host of `host:port` stands for all addresses. Resolvers take short forms such as `0` for that too.
fn is_wildcard(host_port: &str) -> bool {
    if let Ok(address) = host_port.parse::<SocketAddr>() {
        return address.ip().to_canonical().is_unspecified();
    }
    host_port.rsplit_once(':').is_some_and(|(host, _)| host.chars().all(|it| "0.".contains(it)))
}

/// Opens a socket on an address, and waits for some seconds if it is in use.
async fn bind(net: &Net, listen: &str) -> Result<Arc<dyn quinn::AsyncUdpSocket>, Error> {
    // A name resolves to at least one address, and a server listens only on the first.
    let address = Resolver::new(net).resolve(listen).await?[0];
    let deadline = Instant::now() + BIND_DEADLINE;
    let mut has_logged_wait = false;
    let mut backoff = BIND_BACKOFF;
    loop {
        match net.bind(address) {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                if !has_logged_wait {
                    tracing::info!(%address, "address in use, waiting");
                    has_logged_wait = true;
                }
                backoff.wait().await;
            }
            result => return result.map_err(|error| bind_error(listen, &error)),
        }
    }
}

impl Endpoint {
    /// Creates an endpoint that only connects to others, on any free port. Must be called within
    /// a tokio runtime.
    ///
    /// Without a cluster id, the endpoint adopts that of the first server that accepts it, and then
    /// rejects servers of other clusters.
    pub fn client(
        net: &Net,
        identity: &Identity,
        instance: Uuid,
        cluster: Option<Uuid>,
    ) -> Result<Self, Error> {
        let bind_failed = |error| bind_error("any port", &error);
        let socket = net.bind_any().map_err(bind_failed)?;
        // A client accepts no connections, so it has no reset key, no server configuration and no accepted roles.
        let endpoint = Self::new(socket, endpoint_config(None), None, net, identity, instance, &[])
            .map_err(bind_failed)?;
        if let Some(cluster) = cluster {
            // The new endpoint has no cluster id yet, so it always adopts this one.
            endpoint.adopt_or_match_cluster(cluster);
        }
        Ok(endpoint)
    }

    /// Creates an endpoint that also accepts connections, once [`serve`](crate::serve) runs.
    ///
    /// Fails if the address cannot be resolved or bound. Waits up to 10 s for an address that is in
    /// use.
    pub async fn server(
        net: &Net,
        identity: &Identity,
        config: ServerConfig,
    ) -> Result<Self, Error> {
        let ServerConfig { listen, instance, cluster, reset_key, roles } = config;
        let socket = bind(net, &listen).await?;
        let quic_config = endpoint_config(Some(&reset_key));
        let server_config = Some((*identity.credentials().server).clone());
        let endpoint =
            Self::new(socket, quic_config, server_config, net, identity, instance, roles)
                .map_err(|error| bind_error(&listen, &error))?;

        // The new endpoint has no cluster id yet, so it always adopts this one.
        endpoint.adopt_or_match_cluster(cluster);
        Ok(endpoint)
    }

    /// Creates an endpoint on a bound socket. With a `server` configuration, it accepts peers that have one of `roles`.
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
        // The weak reference lets `close` see when quinn has dropped the socket.
        let weak_socket = Arc::downgrade(&socket);
        let runtime = net.runtime();
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, server, socket, runtime)?;

        let inner = Arc::new(Inner {
            ports: Mutex::new(Some(SourcePorts::new(net, quinn))),
            socket: weak_socket,
            address,
            net: net.clone(),
            resolver: Resolver::new(net),
            identity: identity.clone(),
            instance,
            cluster: KnownCluster::default(),
            roles,
            seeker: Mutex::default(),
        });
        Ok(Self {
            inner,
            adopts_cluster: true,
            is_health_check: false,
            loss_limit: LossLimit::default(),
        })
    }

    /// Describes the last bookie or member that has looked for its cluster here, and returns when it did. Only a server
    /// of [`NO_CLUSTER`](crate::NO_CLUSTER) records that.
    pub fn last_seeker(&self) -> Option<(String, Instant)> {
        self.inner.seeker.lock().clone()
    }

    pub(crate) fn note_seeker(&self, description: String) {
        *self.inner.seeker.lock() = Some((description, Instant::now()));
    }

    /// Returns the socket's address, with the port that was selected.
    pub fn local_addr(&self) -> SocketAddr {
        self.inner.address
    }

    /// Returns the cluster's id, if it is known yet.
    pub fn cluster(&self) -> Option<Uuid> {
        self.inner.cluster.id()
    }

    /// Returns an endpoint on the same socket that never adopts a server's cluster id. Until the id
    /// is known, it connects to servers of any cluster; [`Connection::cluster`] tells them apart.
    #[must_use]
    pub fn undecided(&self) -> Self {
        Self { adopts_cluster: false, ..self.clone() }
    }

    /// Returns an endpoint on the same socket whose connections do not count towards a server's limit of clients, as
    /// long as the server has few such connections.
    #[must_use]
    pub fn for_health_checks(&self) -> Self {
        Self { is_health_check: true, ..self.clone() }
    }

    /// Returns an endpoint on the same socket whose connections tolerate this share of lost packets when they send.
    #[must_use]
    pub fn with_loss_limit(&self, loss_limit: LossLimit) -> Self {
        Self { loss_limit, ..self.clone() }
    }

    pub(crate) const fn is_health_check(&self) -> bool {
        self.is_health_check
    }

    /// Returns whether this is our cluster's id. An endpoint without a cluster id adopts it.
    ///
    /// A [`Remote`](crate::Remote) then drops its connection to a server of another cluster.
    pub fn adopt_or_match_cluster(&self, cluster: Uuid) -> bool {
        self.inner.cluster.adopt_or_match(cluster)
    }

    /// Returns the newest generation of the cluster's metastore that this process knows, or 0.
    ///
    /// Each restore from a backup increases the generation. Once any member has reported a
    /// generation, a client rejects members of earlier ones.
    pub fn newest_generation(&self) -> u64 {
        self.inner.cluster.newest()
    }

    /// Records a metastore generation that this process learned earlier, for example before a
    /// restart.
    pub fn learn_generation(&self, generation: u64) {
        self.inner.cluster.learn(generation);
    }

    /// Returns the generation of this metastore member's data, or `None` if it has no data or is
    /// not a metastore member.
    pub fn own_generation(&self) -> Option<u64> {
        match self.inner.cluster.own() {
            OwnGeneration::Known(generation) => Some(generation),
            OwnGeneration::NoData | OwnGeneration::NoMetastore => None,
        }
    }

    /// Sets the generation that this metastore member reports to its clients. Pass `None` until it
    /// has received its cluster's data.
    pub fn set_own_generation(&self, generation: Option<u64>) {
        let generation = generation.map_or(OwnGeneration::NoData, OwnGeneration::Known);
        self.inner.cluster.set_own(generation);
    }

    /// Closes all connections with a reason, refuses new ones, and frees the address.
    ///
    /// Waits up to 1 s for the peers to acknowledge, and up to 1 s for the socket to close. The
    /// address stays in use as long as the caller keeps a [`Connection`] or a stream of this
    /// endpoint.
    pub async fn close(&self, reason: &str) {
        let ports = self.inner.ports.lock().take();
        // `None` means that another call has closed the endpoint.
        let Some(ports) = ports else { return };
        let main = ports.main();
        let sockets = ports.into_sockets();
        for socket in &sockets {
            socket.close(CLOSE_DONE, reason.as_bytes());
        }
        let acknowledged = async move {
            for socket in sockets {
                socket.wait_idle().await;
            }
        };
        if timeout(CLOSE_DEADLINE, acknowledged).await.is_err() {
            tracing::debug!("endpoint closed before all peers acknowledged it");
            // A cancelled handshake keeps its connection, and so the socket, for seconds. Other
            // sockets take its place to free the address: two, since quinn keeps the previous one.
            let replacements = [self.inner.net.bind_any(), self.inner.net.bind_any()];
            for socket in replacements.into_iter().flatten() {
                // After a failure, the address merely stays in use for longer.
                let _ = main.rebind_abstract(socket);
            }
        }
        drop(main);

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
    /// given. The caller sets the deadline. `on_first_response` is called after about one round trip.
    pub(crate) async fn connect(
        &self,
        address: SocketAddr,
        role: Role,
        instance: Option<Uuid>,
        on_first_response: impl FnOnce(),
    ) -> Result<Connection, Error> {
        // TLS verifies this name, and so the server's role and the name of its cluster.
        let server_name = role_name(&self.name().cluster, role);
        let unreachable = |why| Error::Unreachable { address: address.to_string(), why };
        let (source, quinn) = match &mut *self.inner.ports.lock() {
            Some(ports) => ports.for_handshake(canonical(address)),
            None => return Err(unreachable("this endpoint is closed".into())),
        };

        let mut config = self.inner.identity.credentials().client.clone();
        config.transport_config(client_transport(self.loss_limit));
        let mut connecting = quinn
            .connect_with(config, address, &server_name)
            .map_err(|error| unreachable(error.to_string()))?;
        // A handle would keep the socket open while the endpoint closes.
        drop(quinn);

        // After a failure, the handshake reports the same error.
        if connecting.handshake_data().await.is_ok() {
            on_first_response();
        }
        let connection = handshake::connect(self, connecting, instance).await?;
        if let Some(ports) = &mut *self.inner.ports.lock() {
            ports.note_success(canonical(address), source);
        }
        Ok(connection)
    }

    /// Closes a connection that has led to the wrong server. The next handshake with its address is sent from another
    /// port, in case a stale NAT entry is the cause.
    pub fn close_misdirected(&self, connection: &Connection) {
        if let Some(ports) = &mut *self.inner.ports.lock() {
            ports.use_spare_next(connection.address());
        }
        connection.close("another server was expected at this address");
    }

    /// Waits for the next connection attempt. Returns `None` once the endpoint is closed.
    pub(crate) async fn accept(&self) -> Option<quinn::Incoming> {
        let main = self.inner.ports.lock().as_ref()?.main();
        main.accept().await
    }

    /// Returns the configuration of the next connection that is accepted.
    pub(crate) fn server_config(&self) -> Arc<quinn::ServerConfig> {
        let mut config = (*self.inner.identity.credentials().server).clone();
        config.transport_config(server_transport(self.loss_limit));
        Arc::new(config)
    }

    /// Resolves `host:port` to at least one address.
    ///
    /// If the lookup fails or takes more than 200 ms, returns the host's last known addresses. Without
    /// any, it waits up to 60 s. A lookup continues if the future is dropped, and later calls share it.
    pub async fn resolve(&self, host_port: &str) -> Result<Vec<SocketAddr>, Error> {
        self.inner.resolver.resolve(host_port).await
    }

    pub(crate) fn resolver(&self) -> &Resolver {
        &self.inner.resolver
    }

    /// Returns the name in this process's certificate.
    pub fn name(&self) -> &PeerName {
        self.inner.identity.name()
    }

    /// Returns when this process's current certificate expires, as Unix time in milliseconds.
    pub fn certificate_ends_at_ms(&self) -> u64 {
        self.inner.identity.ends_at_ms()
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.inner.identity
    }

    pub(crate) fn instance(&self) -> Uuid {
        self.inner.instance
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
        // Only clients check the generation. Servers verify each other by their instance ids.
        let is_client = self.roles().is_empty();
        self.inner.cluster.check(server, is_client)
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
