//! Chooses the port from which each handshake is sent.
//!
//! A NAT or a router treats all packets between two ports alike. If a NAT entry leads to a container that is gone, every
//! retry from the same port is lost, and also keeps the entry alive. Once handshakes with an address keep failing, they
//! therefore alternate between the endpoint's *main* socket and a *spare* one, whose port changes. The main socket stays
//! in use, because a firewall may allow only its port. An established connection never changes its socket.
//!
//! A process keeps spare sockets after an outage: a client at most 16, a bookie 32, and a member 48. Each has a
//! [receive buffer](crate::compact_socket) of 200 KiB.

use std::{
    collections::{BTreeMap, VecDeque},
    io,
    net::SocketAddr,
    time::Duration,
};

use tokio::{runtime::Handle, time::Instant};

use crate::{Net, compact_socket, quic_config::endpoint_config};

/// How long handshakes with an address fail before they begin to alternate.
const MAIN_ONLY: Duration = Duration::from_secs(1);

/// How long new handshakes share a spare port, so that an outage of many peers needs no more sockets than that of one.
const SPARE_TURN: Duration = Duration::from_secs(3);

/// How long handshakes still prefer a spare socket after one has reached an address. That handshake may have been a mere
/// probe, and the connection that follows it must not start again on a dead flow.
const SPARE_PREFERENCE: Duration = Duration::from_secs(6);

/// The most spare sockets. If all have connections, they take turns without changing their ports. A port's next turn
/// is then at least 48 s later, and Linux forgets an unanswered flow after 30 s.
const SPARES_MAX: usize = 16;

/// The most addresses whose failures are remembered.
const UNREACHED_MAX: usize = 4096;

/// The sockets of an endpoint, and the addresses that it has failed to reach.
///
/// The failures are kept here and not in a [`Remote`](crate::Remote), because some callers create one for each attempt.
pub(crate) struct SourcePorts {
    net: Net,
    /// The runtime of the main socket. A spare socket must not end with the runtime of some caller.
    runtime: Handle,
    main: quinn::Endpoint,
    /// The spare socket whose turn began last is at the back.
    spares: VecDeque<quinn::Endpoint>,
    turn_ends_at: Instant,
    unreached: BTreeMap<SocketAddr, Unreached>,
}

/// An address with which handshakes have begun, none of which has succeeded on the main socket.
struct Unreached {
    since: Instant,
    is_spare_next: bool,
    /// When this record expires. It is set once a spare socket has reached the address.
    expires_at: Option<Instant>,
}

/// The socket from which a handshake is sent.
#[derive(Clone, Copy)]
pub(crate) enum Source {
    Main,
    Spare,
}

impl SourcePorts {
    pub(crate) fn new(net: &Net, main: quinn::Endpoint) -> Self {
        Self {
            net: net.clone(),
            runtime: Handle::current(),
            main,
            spares: VecDeque::new(),
            turn_ends_at: Instant::now(),
            unreached: BTreeMap::new(),
        }
    }

    pub(crate) fn main(&self) -> quinn::Endpoint {
        self.main.clone()
    }

    /// Returns all sockets, the main one first.
    pub(crate) fn into_sockets(self) -> Vec<quinn::Endpoint> {
        let mut sockets = vec![self.main];
        sockets.extend(self.spares);
        sockets
    }

    /// Returns the socket for a new handshake, which counts as failed until [`note_success`](Self::note_success).
    ///
    /// For example, handshakes begin after 0, 0.2, 0.5, 1.1, 2.3, 4.5 and 7 s. The first four use the main socket. The
    /// fourth is later than [`MAIN_ONLY`], so the fifth and the seventh use a spare one.
    ///
    /// A refusal is a failure too: a stale NAT entry may lead to another server.
    pub(crate) fn for_handshake(&mut self, address: SocketAddr) -> (Source, quinn::Endpoint) {
        let unreached = self.unreached(address);
        if !unreached.is_spare_next {
            unreached.is_spare_next = unreached.since.elapsed() >= MAIN_ONLY;
            return (Source::Main, self.main());
        }

        unreached.is_spare_next = false;
        if Instant::now() >= self.turn_ends_at {
            self.turn_ends_at = Instant::now() + SPARE_TURN;
            if let Err(error) = self.begin_turn() {
                tracing::debug!(%error, "cannot open a socket on another port");
            }
        }
        (Source::Spare, self.spares.back().unwrap_or(&self.main).clone())
    }

    /// Notes that a handshake with an address has succeeded.
    pub(crate) fn note_success(&mut self, address: SocketAddr, source: Source) {
        match source {
            Source::Main => {
                self.unreached.remove(&address);
            }
            Source::Spare => {
                if let Some(unreached) = self.unreached.get_mut(&address) {
                    unreached.is_spare_next = true;
                    unreached.expires_at.get_or_insert_with(|| Instant::now() + SPARE_PREFERENCE);
                }
            }
        }
    }

    /// Makes the next handshake with an address use a spare socket.
    pub(crate) fn use_spare_next(&mut self, address: SocketAddr) {
        self.unreached(address).is_spare_next = true;
    }

    /// Returns the record of an address, and creates it if there is none. A full table loses its oldest record.
    fn unreached(&mut self, address: SocketAddr) -> &mut Unreached {
        let expires_at = self.unreached.get(&address).and_then(|unreached| unreached.expires_at);
        if expires_at.is_some_and(|expires_at| expires_at <= Instant::now()) {
            self.unreached.remove(&address);
        }
        if self.unreached.len() >= UNREACHED_MAX && !self.unreached.contains_key(&address) {
            let oldest = self.unreached.iter().min_by_key(|(_, unreached)| unreached.since);
            if let Some((&oldest_address, _)) = oldest {
                self.unreached.remove(&oldest_address);
            }
        }
        let first = Unreached { since: Instant::now(), is_spare_next: false, expires_at: None };
        self.unreached.entry(address).or_insert(first)
    }

    /// Puts another spare socket at the back, with a new port if possible.
    fn begin_turn(&mut self) -> io::Result<()> {
        let unused_index = self.spares.iter().position(|spare| spare.open_connections() == 0);
        if unused_index.is_none() && self.spares.len() >= SPARES_MAX {
            self.spares.rotate_left(1);
            return Ok(());
        }

        // The IP address is that of the main socket, so a server on loopback stays there, and rules by host still apply.
        let mut address = self.main.local_addr()?;
        address.set_port(0);
        let _runtime = self.runtime.enter();
        let socket = compact_socket::wrap(self.net.bind(address)?);

        let spare = if let Some(unused) = unused_index.and_then(|index| self.spares.remove(index)) {
            unused.rebind_abstract(socket)?;
            unused
        } else {
            // Without a server configuration, the socket accepts no connections.
            let config = endpoint_config(None);
            quinn::Endpoint::new_with_abstract_socket(config, None, socket, self.net.runtime())?
        };
        self.spares.push_back(spare);
        Ok(())
    }
}
