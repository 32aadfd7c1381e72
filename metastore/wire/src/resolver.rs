//! Resolves host names, and keeps working while DNS is slow or down.
//!
//! Every use of a name starts a lookup, unless one is in flight, so a changed address is picked up
//! at once. A lookup outlives its caller. If it is slow or fails, the name's last addresses are used.

use std::{collections::BTreeMap, io, mem, net::SocketAddr, process, sync::Arc, time::Duration};

use tokio::{
    sync::watch,
    time::{Instant, timeout_at},
};

use crate::sync::Mutex;
use crate::{Error, Net};

/// How long a lookup may take before the last addresses are used instead.
const SLOW_LOOKUP: Duration = Duration::from_millis(200);

/// How long a caller without a deadline of its own waits. Three dead name servers take glibc 30 s.
const LOOKUP_DEADLINE: Duration = Duration::from_secs(60);

/// The most host names that are remembered, and so the most lookups in flight.
const HOSTS_MAX: usize = 1024;

type Hosts = Mutex<BTreeMap<String, watch::Sender<Host>>>;

/// The table that all endpoints share, so that a process waits for a slow name only once, and the id of that process.
static OS_HOSTS: Mutex<Option<(u32, Arc<Hosts>)>> = Mutex::new(None);

/// Resolves names with the lookups of a [`Net`].
pub(crate) struct Resolver {
    net: Net,
    hosts: Arc<Hosts>,
}

/// What is known about a host name.
struct Host {
    /// The result of the last lookup that succeeded, with any port.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed, if it did.
    failure: Option<String>,
    /// The number of lookups that have completed.
    completed: u64,
    is_in_flight: bool,
    /// When the latest lookup began.
    started_at: Instant,
}

impl Resolver {
    pub(crate) fn new(net: &Net) -> Self {
        let hosts = match net {
            Net::Os => os_hosts(),
            // Simulated processes share no state.
            Net::Given(..) => Arc::default(),
        };
        Self { net: net.clone(), hosts }
    }

    /// Resolves `host:port` to at least one address.
    pub(crate) async fn resolve(&self, host_port: &str) -> Result<Vec<SocketAddr>, Error> {
        self.resolve_until(Instant::now() + LOOKUP_DEADLINE, host_port).await
    }

    /// Like [`resolve`](Self::resolve), with a deadline. The lookup continues after it.
    pub(crate) async fn resolve_until(
        &self,
        deadline: Instant,
        host_port: &str,
    ) -> Result<Vec<SocketAddr>, Error> {
        let failed = |why: String| Error::Resolve { address: host_port.to_owned(), why };
        let Some((name, port)) = host_name(host_port) else {
            // A literal or invalid address needs no lookup, so this call does not block.
            let addresses = self.net.resolve_now(host_port);
            return addresses.map_err(|error| failed(error.to_string()));
        };

        let (mut updates, completed_before) = self.join_lookup(name, host_port).map_err(failed)?;
        // If an earlier lookup has left addresses, use those rather than wait for a slow lookup.
        let deadline = {
            let host = updates.borrow();
            if host.addresses.is_empty() {
                deadline
            } else {
                deadline.min(host.started_at + SLOW_LOOKUP)
            }
        };
        let lookup = updates.wait_for(|host| host.completed > completed_before);
        let is_complete = timeout_at(deadline, lookup).await.is_ok();

        let host = updates.borrow();
        if !host.addresses.is_empty() {
            // The addresses are stored by host name, and may come from a lookup with another port.
            let mut addresses = host.addresses.clone();
            for address in &mut addresses {
                address.set_port(port);
            }
            return Ok(addresses);
        }
        // If this lookup has not completed, the stored failure is that of an earlier one.
        match &host.failure {
            Some(why) if is_complete => Err(failed(why.clone())),
            _ => Err(timed_out(name)),
        }
    }

    /// Returns the error for a wait that has timed out, if the first lookup of a name is still in flight.
    pub(crate) fn timeout_error(&self, host_port: &str) -> Option<Error> {
        let (name, _) = host_name(host_port)?;
        let hosts = self.hosts.lock();
        let host = hosts.get(name)?.borrow();
        (host.is_in_flight && host.addresses.is_empty()).then(|| timed_out(name))
    }

    /// Starts a lookup unless one is in flight. Also returns how many had completed before it.
    ///
    /// The lookup is over when the receiver shows a higher count.
    fn join_lookup(
        &self,
        name: &str,
        host_port: &str,
    ) -> Result<(watch::Receiver<Host>, u64), String> {
        let mut hosts = self.hosts.lock();
        // If the table is full, evict the idle name that was looked up longest ago.
        if hosts.len() >= HOSTS_MAX && !hosts.contains_key(name) {
            let idle = hosts.iter().filter(|(_, host)| !host.borrow().is_in_flight);
            let oldest = idle.min_by_key(|(_, host)| host.borrow().started_at);
            let Some((oldest_name, _)) = oldest else {
                return Err(format!("{HOSTS_MAX} DNS lookups are in flight"));
            };
            let oldest_name = oldest_name.clone();
            hosts.remove(&oldest_name);
        }

        let host = hosts.entry(name.to_owned()).or_insert_with(|| watch::Sender::new(Host::new()));
        let mut completed_before = 0;
        let mut starts_lookup = false;
        host.send_if_modified(|host| {
            completed_before = host.completed;
            starts_lookup = !host.is_in_flight;
            if starts_lookup {
                host.is_in_flight = true;
                host.started_at = Instant::now();
            }
            // Nobody waits for the start of a lookup, so `false` notifies no receiver.
            false
        });
        let host = host.clone();
        drop(hosts);

        if starts_lookup {
            let lookup = Lookup { name: name.to_owned(), host: host.clone(), outcome: None };
            self.net.spawn_lookup(host_port.to_owned(), move |outcome| lookup.complete(outcome));
        }
        Ok((host.subscribe(), completed_before))
    }
}

/// Returns this process's table of host names, and creates it on first use.
fn os_hosts() -> Arc<Hosts> {
    let mut shared = OS_HOSTS.lock();
    let process_id = process::id();
    // After `fork`, the parent's table may be locked, and its lookups never complete.
    let parent_table = shared.take_if(|(owner_id, _)| *owner_id != process_id);
    // Even dropping the table could wait for a lock that a thread of the parent held.
    mem::forget(parent_table);

    let (_, hosts) = shared.get_or_insert_with(|| (process_id, Arc::default()));
    Arc::clone(hosts)
}

impl Host {
    fn new() -> Self {
        let started_at = Instant::now();
        Self { addresses: Vec::new(), failure: None, completed: 0, is_in_flight: false, started_at }
    }
}

/// A lookup in flight. It completes when it is dropped, so also if it could not run.
struct Lookup {
    name: String,
    host: watch::Sender<Host>,
    outcome: Option<io::Result<Vec<SocketAddr>>>,
}

impl Lookup {
    fn complete(mut self, outcome: io::Result<Vec<SocketAddr>>) {
        self.outcome = Some(outcome);
    }
}

impl Drop for Lookup {
    /// Publishes the outcome to the callers that wait. A failure keeps the addresses of the last successful lookup.
    fn drop(&mut self) {
        let outcome = self.outcome.take();
        let outcome = outcome.unwrap_or_else(|| Err(io::Error::other("the lookup could not run")));
        self.host.send_modify(|host| {
            host.completed += 1;
            host.is_in_flight = false;
            match outcome {
                Ok(addresses) => {
                    host.addresses = addresses;
                    host.failure = None;
                }
                Err(error) => {
                    let is_first_failure = host.failure.is_none();
                    if is_first_failure && !host.addresses.is_empty() {
                        let name = &self.name;
                        tracing::info!(%name, %error, "DNS lookup failed, using the last addresses");
                    }
                    host.failure = Some(error.to_string());
                }
            }
        });
    }
}

fn timed_out(name: &str) -> Error {
    Error::TimedOut {
        what: format!("resolving {name} (check the name servers in /etc/resolv.conf)"),
    }
}

/// Splits `host:port` if the host is a name. A literal or invalid address needs no lookup.
pub(crate) fn host_name(host_port: &str) -> Option<(&str, u16)> {
    let (host, port) = host_port.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let is_literal = host_port.parse::<SocketAddr>().is_ok();
    if is_literal { None } else { Some((host, port)) }
}
