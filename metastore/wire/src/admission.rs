//! Connection limits of a server, so that no client can use up the slots of others.
//!
//! The limit per certificate name is off by default, because many processes may share a name. Refusals are only logged,
//! and `inkfast status` does not show them. A client that the bookies refuse cannot append, and its takeover may fence
//! a writer without replacing it.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Arc, Weak},
};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::sync::Mutex;
use crate::{PeerName, Role, frame_budget::FrameBudget};

/// The default limit on concurrent client connections to a server.
pub const DEFAULT_MAX_CLIENTS: usize = 1024;

/// The most connections of each other role. These processes are the cluster itself, and few.
const OTHERS_MAX: usize = 1024;

/// The connections of health checks that do not count as clients. Any client can claim to be one, so they are bounded.
const HEALTH_CHECKS_MAX: usize = 64;

/// The handshakes in progress with addresses that QUIC has not validated. Beyond it, the server validates an
/// address first: that costs the client a round trip, and the server no memory.
const UNVALIDATED_HANDSHAKES_MAX: usize = 32;

/// The other handshakes in progress, with one address and with all.
const ADDRESS_HANDSHAKES_MAX: usize = 96;
const HANDSHAKES_MAX: usize = 512;

/// The limits on the client connections to a server.
#[derive(Clone, Copy, Debug)]
pub struct ClientLimits {
    /// The limit for all clients together.
    pub total: usize,
    /// The limit for the clients with one certificate name, if there is one.
    pub per_name: Option<usize>,
}

impl From<usize> for ClientLimits {
    fn from(total: usize) -> Self {
        Self { total, per_name: None }
    }
}

/// The slot of a connection, released on drop.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    _name: Option<Arc<()>>,
}

/// The connection slots. Each role has its own.
pub(crate) struct ConnectionLimits {
    clients: ClientLimits,
    /// Each slot of a client holds a reference for its name, if names are limited.
    names: Mutex<BTreeMap<String, Arc<()>>>,
    /// The free slots, in the order of [`Role::ALL`].
    free: [Arc<Semaphore>; Role::ALL.len()],
    health_checks: Arc<Semaphore>,
    /// The budgets of the certificates that are connected.
    frames: Mutex<BTreeMap<PeerName, Weak<FrameBudget>>>,
}

impl ConnectionLimits {
    pub(crate) fn new(clients: ClientLimits) -> Self {
        let max_clients = clients.total.min(Semaphore::MAX_PERMITS);
        let slots = |role| if role == Role::Client { max_clients } else { OTHERS_MAX };
        let free = Role::ALL.map(|role| Arc::new(Semaphore::new(slots(role))));
        let health_checks = Arc::new(Semaphore::new(HEALTH_CHECKS_MAX));
        Self { clients, names: Mutex::default(), free, health_checks, frames: Mutex::default() }
    }

    /// Returns the budget for incomplete frames that all connections with a certificate share.
    pub(crate) fn frame_budget(&self, name: &PeerName) -> Arc<FrameBudget> {
        let mut budgets = self.frames.lock();
        budgets.retain(|_, budget| budget.strong_count() > 0);
        budgets.get(name).and_then(Weak::upgrade).unwrap_or_else(|| {
            let budget = Arc::default();
            budgets.insert(name.clone(), Arc::downgrade(&budget));
            budget
        })
    }

    /// Takes a connection slot. The error is the reason for rejecting the peer.
    pub(crate) fn take_slot(&self, peer: &PeerName, is_health_check: bool) -> Result<Slot, String> {
        // Health checks have slots of their own. If none is free, the check counts like any other connection.
        if is_health_check && let Ok(slot) = Arc::clone(&self.health_checks).try_acquire_owned() {
            return Ok(Slot { _permit: slot, _name: None });
        }

        let name_reference = match self.clients.per_name {
            Some(limit) if peer.role == Role::Client => Some(self.count_name(&peer.name, limit)?),
            _ => None,
        };
        let permit = self.take_permit(peer.role)?;
        Ok(Slot { _permit: permit, _name: name_reference })
    }

    /// Counts a connection towards the limit of its name, until the returned reference is dropped.
    fn count_name(&self, name: &str, limit: usize) -> Result<Arc<()>, String> {
        let mut names = self.names.lock();
        // Each connection holds one reference to the `Arc` of its name, and the map holds one more.
        let connections = |counter: &Arc<()>| Arc::strong_count(counter) - 1;
        names.retain(|_, counter| connections(counter) > 0);

        let counter = names.entry(name.to_owned()).or_default();
        if connections(counter) >= limit {
            return Err(format!(
                "too many clients with the certificate '{name}' are connected: the limit is \
                 --max-clients-per-name {limit}"
            ));
        }
        Ok(Arc::clone(counter))
    }

    /// Takes one of the connection slots of a role. The error is the reason for rejecting the peer.
    fn take_permit(&self, role: Role) -> Result<OwnedSemaphorePermit, String> {
        let free_slots = Arc::clone(&self.free[role as usize]);
        free_slots.try_acquire_owned().map_err(|_| match role {
            Role::Client => {
                format!(
                    "too many clients are connected: the limit is --max-clients {}",
                    self.clients.total
                )
            }
            Role::Bookie | Role::Metastore | Role::Admin => format!(
                "too many processes with the role {role} are connected: the limit is {OTHERS_MAX}"
            ),
        })
    }
}

/// Counts the handshakes in progress by address, so that one address cannot use all slots.
/// Unvalidated addresses count together, because they may be forged.
#[derive(Clone, Default)]
pub(crate) struct Handshakes(Arc<Mutex<BTreeMap<Option<IpAddr>, usize>>>);

impl Handshakes {
    /// Takes a handshake slot, if one is free. An unvalidated address is `None`.
    ///
    /// An address is validated once the client has proved that it receives packets there. The other addresses may be
    /// forged, so they share one limit.
    pub(crate) fn begin(&self, address: Option<IpAddr>) -> Option<Handshake> {
        let mut counts = self.0.lock();
        let address_limit =
            if address.is_some() { ADDRESS_HANDSHAKES_MAX } else { UNVALIDATED_HANDSHAKES_MAX };
        let address_count = counts.get(&address).copied().unwrap_or_default();
        if address_count >= address_limit || counts.values().sum::<usize>() >= HANDSHAKES_MAX {
            return None;
        }

        counts.insert(address, address_count + 1);
        Some(Handshake { address, handshakes: self.clone() })
    }
}

/// A handshake slot, released on drop.
pub(crate) struct Handshake {
    address: Option<IpAddr>,
    handshakes: Handshakes,
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let mut counts = self.handshakes.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}
