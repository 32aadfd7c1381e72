//! The sockets of a simulated machine, as quinn uses them.

use std::collections::VecDeque;
use std::fmt::{self, Debug, Formatter};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use inkfast_wire::SocketFactory;
use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, UdpPoller};

use super::cpu;
use super::network::Network;

/// How many steps of handshakes a socket remembers, to recognise retransmissions.
const HANDSHAKES_REMEMBERED: usize = 512;

/// Opens the sockets of one machine.
pub(super) struct Sockets {
    pub(super) network: Network,
    pub(super) machine: IpAddr,
}

impl SocketFactory for Sockets {
    fn bind(&self, mut address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        if address.ip().is_unspecified() {
            address.set_ip(self.machine);
        }
        if address.ip() != self.machine {
            return Err(io::ErrorKind::AddrNotAvailable.into());
        }
        let address = self.network.bind(address)?;
        Ok(Arc::new(Socket {
            network: self.network.clone(),
            address,
            handshakes: Mutex::default(),
        }))
    }

    fn resolve(&self, host_port: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host_port.parse() {
            return Ok(vec![address]);
        }
        let (name, port) = host_port.rsplit_once(':').ok_or(io::ErrorKind::InvalidInput)?;
        let port = port.parse().map_err(io::Error::other)?;
        let ip = self.network.look_up(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(vec![SocketAddr::new(ip, port)])
    }
}

struct Socket {
    network: Network,
    address: SocketAddr,
    /// The latest connection ids that were seen in handshakes.
    handshakes: Mutex<VecDeque<u64>>,
}

impl Socket {
    /// Counts the work for a received datagram. Only the packets of a handshake have a long header, and each of its
    /// steps has another destination connection id (RFC 9000, sections 7.2 and 17.2).
    fn charge_for(&self, datagram: &[u8]) {
        cpu::charge(cpu::DATAGRAM);
        let Some(id) = datagram.get(6..14).filter(|_| datagram[0] & 0x80 != 0) else { return };
        let id = u64::from_le_bytes(id.try_into().unwrap());
        let mut seen = self.handshakes.lock();
        if !seen.contains(&id) {
            seen.truncate(HANDSHAKES_REMEMBERED - 1);
            seen.push_front(id);
            cpu::charge(cpu::HANDSHAKE_STEP);
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(AlwaysWritable)
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        cpu::charge(cpu::DATAGRAM);
        self.network.send(self.address, transmit);
        Ok(())
    }

    fn poll_recv(
        &self,
        context: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        received: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(received) {
            let Some(next) = self.network.receive(self.address, buffer, context.waker()) else {
                break;
            };
            self.charge_for(&buffer[..next.len]);
            *meta = next;
            count += 1;
        }
        if count == 0 { Poll::Pending } else { Poll::Ready(Ok(count)) }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.address)
    }

    fn may_fragment(&self) -> bool {
        false
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.network.close(self.address);
    }
}

impl Debug for Socket {
    fn fmt(&self, formatter: &mut Formatter<'_>) -> fmt::Result {
        write!(formatter, "Socket({})", self.address)
    }
}

/// A simulated network takes every datagram, and drops what is too much.
#[derive(Debug)]
struct AlwaysWritable;

impl UdpPoller for AlwaysWritable {
    fn poll_writable(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
