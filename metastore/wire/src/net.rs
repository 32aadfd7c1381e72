//! Sockets, name resolution and the async runtime: the operating system's, or simulated ones.

use std::{
    fmt, io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    sync::{Arc, Once},
    thread,
    time::Duration,
};

use quinn::udp::UdpSocketState;
use socket2::{Domain, Protocol, Socket, Type};

use crate::bursts::BurstRuntime;

/// The requested size of a socket's send and receive buffers. The system may grant less.
const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// Selects the sockets and the runtime that an endpoint uses.
#[derive(Clone)]
pub enum Net {
    /// The operating system's sockets and the current tokio runtime.
    Os,
    /// Other sockets and another runtime, such as those of a simulation.
    Given(Arc<dyn SocketFactory>, Arc<dyn quinn::Runtime>),
}

/// Opens UDP sockets and resolves host names.
pub trait SocketFactory: Send + Sync {
    /// Opens a socket. An endpoint without a listen address binds `0.0.0.0:0`.
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>>;

    /// Resolves `host:port` to addresses, the preferred one first.
    fn resolve(&self, host_port: &str) -> io::Result<Vec<SocketAddr>>;

    /// Returns how long the lookup of a host name takes, to simulate slow DNS. The default is no time.
    fn lookup_delay(&self, _host_port: &str) -> Duration {
        Duration::ZERO
    }
}

impl Net {
    /// Resolves `host:port` to at least one address. Blocks if the host is a name.
    pub(crate) fn resolve_now(&self, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        let addresses = match self {
            Self::Os => host_port.to_socket_addrs()?.collect(),
            Self::Given(sockets, _) => sockets.resolve(host_port)?,
        };
        if addresses.is_empty() {
            return Err(io::Error::other("the host name has no address"));
        }
        Ok(addresses)
    }

    /// Resolves `host:port` in the background. Drops `done` if the lookup cannot run.
    pub(crate) fn spawn_lookup(
        &self,
        host_port: String,
        done: impl FnOnce(io::Result<Vec<SocketAddr>>) + Send + 'static,
    ) {
        let net = self.clone();
        match self {
            // The lookup gets a thread, because a runtime that shuts down would wait for a blocking task.
            Self::Os => {
                let thread = thread::Builder::new().name("inkfast-dns".into());
                // If the thread cannot start, `done` is dropped, which tells the caller.
                let _ = thread.spawn(move || done(net.resolve_now(&host_port)));
            }
            Self::Given(sockets, _) => {
                let delay = sockets.lookup_delay(&host_port);
                tokio::spawn(async move {
                    tokio::time::sleep(delay).await;
                    done(net.resolve_now(&host_port));
                });
            }
        }
    }

    pub(crate) fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        match self {
            Self::Os => bind_os(address),
            Self::Given(sockets, _) => sockets.bind(address),
        }
    }

    /// Opens a socket on any free port, for IPv6 and IPv4 where the system supports both.
    pub(crate) fn bind_any(&self) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
        let any_v4 = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        match self {
            Self::Os => {
                bind_os(SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0))).or_else(|_| bind_os(any_v4))
            }
            Self::Given(sockets, _) => sockets.bind(any_v4),
        }
    }

    pub(crate) fn runtime(&self) -> Arc<dyn quinn::Runtime> {
        match self {
            Self::Os => Arc::new(BurstRuntime),
            Self::Given(_, runtime) => runtime.clone(),
        }
    }
}

impl fmt::Debug for Net {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Os => "Os",
            Self::Given(..) => "Given",
        })
    }
}

/// Returns the size that the system grants for a UDP socket's send and receive buffers, the
/// smaller one of the two.
///
/// Below 4 MiB, bursts of packets overflow the buffer and throughput suffers.
pub fn socket_buffer_bytes() -> io::Result<usize> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    request_buffers(&socket, &UdpSocketState::new((&socket).into())?)
}

/// Opens a socket of the operating system with large buffers. Warns once per process if it gets smaller ones.
fn bind_os(address: SocketAddr) -> io::Result<Arc<dyn quinn::AsyncUdpSocket>> {
    static WARNED: Once = Once::new();
    let socket = open_socket(address)?;
    let granted_bytes = request_buffers(&socket, &UdpSocketState::new((&socket).into())?)?;
    if granted_bytes < SOCKET_BUFFER_BYTES {
        WARNED.call_once(|| {
            tracing::warn!(
                granted_bytes,
                "UDP socket buffers too small for full throughput: set the sysctls \
                 net.core.rmem_max and net.core.wmem_max to {SOCKET_BUFFER_BYTES}"
            );
        });
    }
    quinn::Runtime::wrap_udp_socket(&BurstRuntime, socket)
}

/// Opens a socket. One that is bound to all IPv6 addresses reaches IPv4 peers as well.
fn open_socket(address: SocketAddr) -> io::Result<UdpSocket> {
    let is_ipv6_wildcard = address.is_ipv6() && address.ip().is_unspecified();
    if !is_ipv6_wildcard {
        return UdpSocket::bind(address);
    }

    let socket = Socket::new(Domain::IPV6, Type::DGRAM, Some(Protocol::UDP))?;
    // The default is a setting of the system (on Linux `net.ipv6.bindv6only`), and some systems have only
    // one family for a socket. The call fails there, and the socket still serves IPv6.
    let _ = socket.set_only_v6(false);
    socket.bind(&address.into())?;
    Ok(socket.into())
}

/// Requests large buffers, and returns the size of the smaller one.
fn request_buffers(socket: &UdpSocket, state: &UdpSocketState) -> io::Result<usize> {
    // Linux grants less without an error, and other systems may fail: only the size that results
    // counts.
    let _ = state.set_send_buffer_size(socket.into(), SOCKET_BUFFER_BYTES);
    let _ = state.set_recv_buffer_size(socket.into(), SOCKET_BUFFER_BYTES);
    let bytes = state.send_buffer_size(socket.into())?.min(state.recv_buffer_size(socket.into())?);
    // Linux doubles the requested size for its own bookkeeping, and reports the double (socket(7)).
    Ok(if cfg!(target_os = "linux") { bytes / 2 } else { bytes })
}

/// Returns an address as users write it. A socket for both families reports 127.0.0.1 as `::ffff:127.0.0.1`.
pub(crate) fn canonical(mut address: SocketAddr) -> SocketAddr {
    address.set_ip(address.ip().to_canonical());
    address
}
