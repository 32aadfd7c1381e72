//! Compares the hosts and addresses that an operator types with those that daemons advertise.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;

/// How long the lookup of a host name may take. After that, the name matches only itself.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(6);

/// An address or a host, with what its name resolves to.
pub(super) struct Address<'a> {
    host: &'a str,
    port: Option<&'a str>,
    ips: BTreeSet<IpAddr>,
}

impl<'a> Address<'a> {
    /// Parses `HOST` or `HOST:PORT`, and looks up the host. If the lookup fails or times out, the host has no IP
    /// addresses, and matches only its own name.
    pub(super) async fn resolve(text: &'a str) -> Self {
        // The colons of an IPv6 address such as `::1` or `[::1]` do not separate a port.
        let is_bare_ip = text.parse::<IpAddr>().is_ok() || text.ends_with(']');
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !is_bare_ip => (host, Some(port)),
            _ => (text, None),
        };
        let host = host.trim_matches(['[', ']']);

        // The lookup requires a port, but only the IP addresses are used.
        let ips = match timeout(LOOKUP_TIMEOUT, lookup_host((host, 0))).await {
            Ok(Ok(addresses)) => addresses.map(|address| address.ip()).collect(),
            Ok(Err(_)) | Err(_) => BTreeSet::new(),
        };
        Self { host, port, ips }
    }

    /// Returns whether another address is this one, or is on this host if no port was given.
    pub(super) fn includes(&self, other: &Self) -> bool {
        (self.port.is_none() || self.port == other.port) && self.has_host_of(other)
    }

    pub(super) fn has_host_of(&self, other: &Self) -> bool {
        self.host.eq_ignore_ascii_case(other.host) || !self.ips.is_disjoint(&other.ips)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_host_includes_all_its_ports_and_names() {
        for (wanted, address, is_included) in [
            ("127.0.0.1", "127.0.0.1:7001", true),
            ("localhost:7001", "127.0.0.1:7001", true),
            ("::1", "[::1]:7001", true),
            ("[::1]", "[::1]:7001", true),
            ("127.0.0.1:700", "127.0.0.1:7001", false),
            ("127.0.0.1", "127.0.0.11:7001", false),
        ] {
            let includes =
                Address::resolve(wanted).await.includes(&Address::resolve(address).await);
            assert_eq!(includes, is_included, "{wanted} {address}");
        }
    }
}
