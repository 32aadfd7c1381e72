//! A UDP proxy that partitions the network: between the members of a metastore, in each direction
//! by itself, or between clients and bookies.
//!
//! Every member advertises a socket of the proxy, receives its requests through it, and answers
//! through it. A member sends its own requests from the IP address that it listens on, so the proxy
//! knows the sender by its address. The traffic from member A to member B is thus A's requests,
//! which pass the socket of B, and A's answers, which pass the socket of A. A partition drops both.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// The proxy forgets a sender after this time without an answer. No connection lasts as long
/// without traffic.
const SENDER_TIMEOUT: Duration = Duration::from_secs(8);

const DATAGRAM_BYTES_MAX: usize = 1 << 16;

pub(crate) struct UdpProxy {
    runtime: Runtime,
    rules: Arc<Rules>,
}

/// The direction in which a member is cut off.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    /// The member receives nothing from the others.
    Inbound,
    /// The others receive nothing from the member.
    Outbound,
    Both,
}

#[derive(Default)]
struct Rules {
    /// The addresses that the members listen at.
    members: Mutex<Vec<SocketAddr>>,
    /// The pairs of sender and receiver whose datagrams are dropped.
    dropped: Mutex<BTreeSet<(usize, usize)>>,
    /// Whether all datagrams between members and clients are dropped.
    clients_dropped: AtomicBool,
}

/// The socket that a member advertises.
struct Front {
    member: usize,
    listens_at: SocketAddr,
    socket: UdpSocket,
    /// For each sender, the socket that forwards its datagrams to the member and receives the
    /// answers.
    senders: Mutex<BTreeMap<SocketAddr, Arc<UdpSocket>>>,
    rules: Arc<Rules>,
}

impl UdpProxy {
    pub(crate) fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        Self { runtime, rules: Arc::default() }
    }

    /// Adds the next member. Returns the address for it to advertise.
    pub(crate) fn add(&self, listens_at: SocketAddr) -> SocketAddr {
        let socket = self.runtime.block_on(UdpSocket::bind("127.0.0.1:0")).unwrap();
        let address = socket.local_addr().unwrap();
        let mut members = self.rules.members.lock().unwrap();
        members.push(listens_at);
        let front = Front {
            member: members.len() - 1,
            listens_at,
            socket,
            senders: Mutex::default(),
            rules: Arc::clone(&self.rules),
        };
        self.runtime.spawn(Arc::new(front).forward_to_member());
        address
    }

    /// Cuts a member off from all other members, but not from clients.
    pub(crate) fn partition(&self, member: usize, direction: Direction) {
        let others = (0..self.rules.members.lock().unwrap().len()).filter(|&m| m != member);
        let mut dropped = self.rules.dropped.lock().unwrap();
        for other in others {
            if !matches!(direction, Direction::Outbound) {
                dropped.insert((other, member));
            }
            if !matches!(direction, Direction::Inbound) {
                dropped.insert((member, other));
            }
        }
    }

    /// Cuts all members off from their clients.
    pub(crate) fn partition_clients(&self) {
        self.rules.clients_dropped.store(true, Ordering::SeqCst);
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        self.rules.clients_dropped.store(false, Ordering::SeqCst);
        self.rules.dropped.lock().unwrap().clear();
    }
}

impl Rules {
    /// Returns the member that sends from an address, or `None` for a client. A member that is cut off also tries
    /// other ports, where it is recognized only if it has an IP address of its own.
    fn member_at(&self, address: SocketAddr) -> Option<usize> {
        let members = self.members.lock().unwrap();
        if address.ip() == Ipv4Addr::LOCALHOST {
            members.iter().position(|&member| member == address)
        } else {
            members.iter().position(|member| member.ip() == address.ip())
        }
    }

    fn allow(&self, from: Option<usize>, to: Option<usize>) -> bool {
        let (Some(from), Some(to)) = (from, to) else {
            return !self.clients_dropped.load(Ordering::SeqCst);
        };
        !self.dropped.lock().unwrap().contains(&(from, to))
    }
}

impl Front {
    async fn forward_to_member(self: Arc<Self>) {
        let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
        loop {
            // An error belongs to a datagram that no process took. It is lost, as on any network.
            let Ok((bytes, sender)) = self.socket.recv_from(&mut datagram).await else { continue };
            let socket = self.socket_for(sender).await;
            if self.rules.allow(self.rules.member_at(sender), Some(self.member)) {
                socket.send(&datagram[..bytes]).await.ok();
            }
        }
    }

    /// Returns the socket between a sender and the member.
    async fn socket_for(self: &Arc<Self>, sender: SocketAddr) -> Arc<UdpSocket> {
        let known = self.senders.lock().unwrap().get(&sender).cloned();
        if let Some(socket) = known {
            return socket;
        }
        let socket = Arc::new(UdpSocket::bind("127.0.0.1:0").await.unwrap());
        socket.connect(self.listens_at).await.unwrap();
        self.senders.lock().unwrap().insert(sender, Arc::clone(&socket));
        tokio::spawn(Arc::clone(self).forward_answers(sender, Arc::clone(&socket)));
        socket
    }

    async fn forward_answers(self: Arc<Self>, sender: SocketAddr, socket: Arc<UdpSocket>) {
        let mut datagram = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok(received) = timeout(SENDER_TIMEOUT, socket.recv(&mut datagram)).await {
            // The system reports a refused datagram if the member does not run. It may start again.
            let Ok(bytes) = received else { continue };
            if self.rules.allow(Some(self.member), self.rules.member_at(sender)) {
                self.socket.send_to(&datagram[..bytes], sender).await.ok();
            }
        }
        self.senders.lock().unwrap().remove(&sender);
    }
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    /// Panics unless the next datagram is the expected one. Returns its sender.
    fn assert_receives(socket: &UdpSocket, expected: &[u8]) -> SocketAddr {
        let (datagram, from) = receive(socket, Duration::from_secs(10)).expect("a datagram");
        assert_eq!(datagram, expected);
        from
    }

    fn assert_receives_nothing(socket: &UdpSocket) {
        assert_eq!(receive(socket, Duration::from_millis(300)), None);
    }

    /// Returns the next text. The port may have belonged to a server of another test, whose peers still send
    /// QUIC packets to it.
    fn receive(socket: &UdpSocket, timeout: Duration) -> Option<(Vec<u8>, SocketAddr)> {
        socket.set_read_timeout(Some(timeout)).unwrap();
        let mut datagram = [0; 100];
        loop {
            let (bytes, from) = socket.recv_from(&mut datagram).ok()?;
            if datagram[..bytes].is_ascii() {
                return Some((datagram[..bytes].to_vec(), from));
            }
        }
    }

    #[test]
    fn a_partition_drops_only_its_direction() {
        let proxy = UdpProxy::new();
        let [here, there, client] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let [to_here, to_there] =
            [&here, &there].map(|member| proxy.add(member.local_addr().unwrap()));
        here.send_to(b"from here", to_there).unwrap();
        let answer_here = assert_receives(&there, b"from here");
        there.send_to(b"from there", to_here).unwrap();
        let answer_there = assert_receives(&here, b"from there");
        there.send_to(b"answer", answer_here).unwrap();
        assert_eq!(assert_receives(&here, b"answer"), to_there);

        proxy.partition(1, Direction::Inbound);
        here.send_to(b"lost", to_there).unwrap();
        here.send_to(b"lost answer", answer_there).unwrap();
        assert_receives_nothing(&there);
        there.send_to(b"other direction", to_here).unwrap();
        assert_receives(&here, b"other direction");
        there.send_to(b"answer", answer_here).unwrap();
        assert_receives(&here, b"answer");
        client.send_to(b"from a client", to_there).unwrap();
        assert_receives(&there, b"from a client");

        proxy.heal();
        here.send_to(b"again", to_there).unwrap();
        assert_receives(&there, b"again");
        proxy.partition(1, Direction::Outbound);
        there.send_to(b"lost", to_here).unwrap();
        there.send_to(b"lost answer", answer_here).unwrap();
        assert_receives_nothing(&here);
        here.send_to(b"answer", answer_there).unwrap();
        assert_receives(&there, b"answer");

        proxy.heal();
        proxy.partition(0, Direction::Both);
        here.send_to(b"lost", to_there).unwrap();
        there.send_to(b"lost", to_here).unwrap();
        assert_receives_nothing(&here);
        assert_receives_nothing(&there);
    }
}
