//! The network between the machines: delays, loses, duplicates and cuts datagrams.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use fastrand::Rng;
use parking_lot::{Mutex, MutexGuard};
use quinn::udp::{RecvMeta, Transmit};

use super::link_queue::LinkQueue;
use super::memory::Owner;
use super::system;

/// The bytes that a socket holds for its process; datagrams beyond it are lost.
const SOCKET_BYTES_MAX: usize = 4 << 20;
const FIRST_FREE_PORT: u16 = 40_000;

/// The network. Clones share it.
#[derive(Clone)]
pub(crate) struct Network(Arc<Mutex<State>>);

struct State {
    random: Rng,
    /// What is on its way, by its arrival and a number that keeps the order.
    in_flight: BTreeMap<(Duration, u64), Datagram>,
    sent: u64,
    sockets: BTreeMap<SocketAddr, Inbox>,
    next_port: u16,
    /// The state of each link from a sender to a receiver that is not as the others.
    links: BTreeMap<(IpAddr, IpAddr), LinkFaults>,
    /// The queue of each link from a sender to a receiver.
    queues: BTreeMap<(IpAddr, IpAddr), LinkQueue>,
    interfaces: BTreeMap<IpAddr, Interface>,
    /// What each machine has sent to each other one, whether or not it has arrived.
    bytes_between: BTreeMap<(IpAddr, IpAddr), u64>,
    /// The pairs of a sending and a receiving socket between which nothing arrives.
    dropped_flows: BTreeSet<(SocketAddr, SocketAddr)>,
    /// The address of each host name.
    dns: BTreeMap<String, IpAddr>,
    /// Identifies everything that was ever sent: equal runs have equal ones.
    checksum: u32,
}

/// The faults of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkFaults {
    pub(crate) is_cut: bool,
    /// The link drops datagrams over this size, except those of handshakes.
    pub(crate) data_bytes_max: Option<usize>,
    pub(crate) lost_per_mille: u16,
    pub(crate) duplicated_per_mille: u16,
    /// How much longer all datagrams take.
    pub(crate) distance_ms: u64,
    /// Some datagrams take up to this much longer, and so arrive out of order.
    pub(crate) late_ms_max: u64,
    /// `None` for a link that is never full.
    pub(crate) bytes_per_second: Option<u64>,
}

/// A machine's link to the network, which all its traffic shares.
#[derive(Default)]
struct Interface {
    /// The rate of each direction, or `None` for a link that is never full.
    bytes_per_second: Option<u64>,
    outgoing: LinkQueue,
    incoming: LinkQueue,
    sent_bytes: u64,
}

#[derive(Clone)]
struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    contents: Vec<u8>,
    /// Whether the datagram has entered the queue of the receiver's interface.
    is_at_receiver: bool,
}

/// What has arrived at a socket and was not received yet.
#[derive(Default)]
struct Inbox {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
    waker: Option<Waker>,
}

impl Network {
    pub(crate) fn new(random: Rng) -> Self {
        Self(Arc::new(Mutex::new(State {
            random,
            in_flight: BTreeMap::new(),
            sent: 0,
            sockets: BTreeMap::new(),
            next_port: FIRST_FREE_PORT,
            links: BTreeMap::new(),
            queues: BTreeMap::new(),
            interfaces: BTreeMap::new(),
            bytes_between: BTreeMap::new(),
            dropped_flows: BTreeSet::new(),
            dns: BTreeMap::new(),
            checksum: 0,
        })))
    }

    /// Changes the faults of the link from one machine to another.
    pub(crate) fn change_link(
        &self,
        from: IpAddr,
        to: IpAddr,
        change: impl FnOnce(&mut LinkFaults),
    ) {
        change(self.state().links.entry((from, to)).or_default());
    }

    /// Sets the rate of a machine's interface.
    pub(crate) fn limit_link(&self, machine: IpAddr, bytes_per_second: Option<u64>) {
        self.state().interfaces.entry(machine).or_default().bytes_per_second = bytes_per_second;
    }

    /// Sets how long a datagram may wait for the limited link to a machine.
    pub(crate) fn set_downlink_queue(&self, machine: IpAddr, wait_max: Duration) {
        self.state().interfaces.entry(machine).or_default().incoming.wait_max = Some(wait_max);
    }

    /// Returns the bytes that have left a machine's interface.
    pub(crate) fn sent_bytes(&self, machine: IpAddr) -> u64 {
        self.state().interfaces.get(&machine).map_or(0, |interface| interface.sent_bytes)
    }

    pub(crate) fn bytes_between(&self, from: IpAddr, to: IpAddr) -> u64 {
        self.state().bytes_between.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Permanently drops the flows from the open sockets of one machine to those of another.
    pub(crate) fn drop_flows(&self, from: IpAddr, to: IpAddr) {
        let state = &mut *self.state();
        for sender in state.sockets.keys().filter(|socket| socket.ip() == from) {
            for receiver in state.sockets.keys().filter(|socket| socket.ip() == to) {
                state.dropped_flows.insert((*sender, *receiver));
            }
        }
    }

    pub(crate) fn set_dns_record(&self, name: &str, address: IpAddr) {
        self.state().dns.insert(name.to_owned(), address);
    }

    pub(crate) fn remove_dns_record(&self, name: &str) {
        self.state().dns.remove(name);
    }

    pub(crate) fn look_up(&self, name: &str) -> Option<IpAddr> {
        self.state().dns.get(name).copied()
    }

    /// Puts all that arrives until now into the sockets. Returns the machines that get something.
    pub(crate) fn deliver(&self, now: Duration) -> BTreeSet<IpAddr> {
        let mut state = self.state();
        let mut receivers = BTreeSet::new();
        let mut wakers = Vec::new();
        while let Some(arrival) = state.in_flight.first_entry()
            && arrival.key().0 <= now
        {
            let ((arrived_at, number), mut datagram) = arrival.remove_entry();
            let receiver = state.interfaces.entry(datagram.to.ip()).or_default();
            if receiver.bytes_per_second.is_some() && !datagram.is_at_receiver {
                datagram.is_at_receiver = true;
                let bytes = datagram.contents.len();
                if let Some(at) =
                    receiver.incoming.push(arrived_at, bytes, receiver.bytes_per_second)
                {
                    state.in_flight.insert((at, number), datagram);
                }
                continue;
            }
            let Some(inbox) = state.sockets.get_mut(&datagram.to) else { continue };
            if inbox.bytes + datagram.contents.len() <= SOCKET_BYTES_MAX {
                inbox.bytes += datagram.contents.len();
                receivers.insert(datagram.to.ip());
                inbox.datagrams.push_back(datagram);
                wakers.extend(inbox.waker.take());
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
        receivers
    }

    /// Closes all sockets of a machine, and forgets what they have not sent.
    pub(crate) fn disconnect(&self, machine: IpAddr) {
        self.state().sockets.retain(|address, _| address.ip() != machine);
    }

    /// Returns how many datagrams were sent, and a checksum of all of them with their times.
    pub(crate) fn fingerprint(&self) -> (u64, u32) {
        let state = self.state();
        (state.sent, state.checksum)
    }

    /// Opens a socket; port 0 stands for any free port.
    pub(super) fn bind(&self, mut address: SocketAddr) -> io::Result<SocketAddr> {
        let mut state = self.state();
        if address.port() == 0 {
            address.set_port(state.next_port);
            state.next_port = state.next_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
        }
        if state.sockets.contains_key(&address) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        state.sockets.insert(address, Inbox::default());
        Ok(address)
    }

    pub(super) fn close(&self, address: SocketAddr) {
        self.state().sockets.remove(&address);
    }

    pub(super) fn send(&self, from: SocketAddr, transmit: &Transmit<'_>) {
        let _owner = Owner::none();
        let mut state = self.state();
        // A process that was killed sends nothing more, whatever its destructors try.
        if state.sockets.contains_key(&from) {
            let link = (from.ip(), transmit.destination.ip());
            *state.bytes_between.entry(link).or_default() += transmit.contents.len() as u64;
            let segment_bytes = transmit.segment_size.unwrap_or(transmit.contents.len());
            for contents in transmit.contents.chunks(segment_bytes.max(1)) {
                let to = transmit.destination;
                state.send(Datagram {
                    from,
                    to,
                    contents: contents.to_vec(),
                    is_at_receiver: false,
                });
            }
        }
    }

    /// Takes the next datagram of a socket, or leaves a waker.
    pub(super) fn receive(
        &self,
        address: SocketAddr,
        buffer: &mut [u8],
        waker: &Waker,
    ) -> Option<RecvMeta> {
        let mut state = self.state();
        let inbox = state.sockets.get_mut(&address)?;
        let Some(Datagram { from, to, contents, .. }) = inbox.datagrams.pop_front() else {
            inbox.waker = Some(waker.clone());
            return None;
        };
        let len = contents.len();
        inbox.bytes -= len;
        buffer[..len].copy_from_slice(&contents);
        Some(RecvMeta { addr: from, len, stride: len, ecn: None, dst_ip: Some(to.ip()) })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }
}

impl State {
    fn send(&mut self, datagram: Datagram) {
        let now = system::elapsed();
        self.sent += 1;
        self.checksum = crc32c::crc32c_append(self.checksum, &now.as_nanos().to_le_bytes());
        let ends = format!("{} {}", datagram.from, datagram.to);
        self.checksum = crc32c::crc32c_append(self.checksum, ends.as_bytes());
        self.checksum = crc32c::crc32c_append(self.checksum, &datagram.contents);

        let bytes = datagram.contents.len();
        let sender = self.interfaces.entry(datagram.from.ip()).or_default();
        let Some(left_at) = sender.outgoing.push(now, bytes, sender.bytes_per_second) else {
            return;
        };
        sender.sent_bytes += bytes as u64;

        if self.dropped_flows.contains(&(datagram.from, datagram.to)) {
            return;
        }
        let link = (datagram.from.ip(), datagram.to.ip());
        let faults = self.links.get(&link).copied().unwrap_or_default();
        // The first bit of a QUIC packet is set in a handshake.
        let is_data = datagram.contents.first().is_some_and(|first| first & 0x80 == 0);
        let is_too_large = is_data && faults.data_bytes_max.is_some_and(|max| bytes > max);
        if faults.is_cut || is_too_large || self.random.u16(..1000) < faults.lost_per_mille {
            return;
        }
        let queue = self.queues.entry(link).or_default();
        let Some(sent_at) = queue.push(left_at, bytes, faults.bytes_per_second) else { return };
        let is_duplicated = self.random.u16(..1000) < faults.duplicated_per_mille;
        for copy in 0..=u64::from(is_duplicated) {
            let delay_us = 100 + self.random.u64(..300) + copy * self.random.u64(..20_000);
            let late_ms = if faults.late_ms_max > 0 && self.random.u8(..10) == 0 {
                self.random.u64(..=faults.late_ms_max)
            } else {
                0
            };
            let late_ms = late_ms + faults.distance_ms;
            let arrival = sent_at + Duration::from_micros(delay_us + late_ms * 1000);
            let number = self.sent * 2 + copy;
            self.in_flight.insert((arrival, number), datagram.clone());
        }
    }
}
