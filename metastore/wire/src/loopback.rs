//! Detects a server whose host name resolves to loopback on its own machine.

use std::{net::SocketAddr, time::Duration};

use inkfast_text::shell;
use tokio::time::Instant;

use crate::{
    Net,
    resolver::{Resolver, host_name},
};

/// How long a start waits for advertised names. `/etc/hosts` responds at once.
const ADVERTISED_DEADLINE: Duration = Duration::from_secs(1);

/// Returns a warning if a server is unreachable because its host name resolves to loopback, as it
/// does with the line `127.0.1.1 NAME` that Debian and Ubuntu put into `/etc/hosts`.
///
/// `localhost` and literal addresses are taken as intended. A server that listens on all addresses
/// is reachable under any name.
pub async fn loopback_warning(net: &Net, listen: &str, advertised: &[String]) -> Option<String> {
    let resolver = Resolver::new(net);
    // A server listens on the first address of its name.
    let bound_address = resolver.resolve(listen).await.ok()?[0];
    if bound_address.ip().is_unspecified() {
        return None;
    }

    let advice = |name: &str, address: &str| {
        format!(
            "use `--listen 0.0.0.0:{} {advertise}`, or give {name} this machine's network \
             address in /etc/hosts",
            bound_address.port(),
            advertise = shell::option("--advertise", address)
        )
    };

    if let Some(name) = name_unless_localhost(listen)
        && is_loopback(&bound_address)
    {
        let advice = advice(name, advertised.first().map_or(listen, String::as_str));
        return Some(format!(
            "the listen address {listen} resolves to the loopback address {}, which other machines \
             cannot reach: {advice}",
            bound_address.ip()
        ));
    }

    let deadline = Instant::now() + ADVERTISED_DEADLINE;
    for address in advertised {
        let Some(name) = name_unless_localhost(address) else { continue };
        let Ok(resolved) = resolver.resolve_until(deadline, address).await else { continue };
        if resolved.iter().all(is_loopback) {
            // Local processes resolve the name to loopback, so they miss a server on a network address.
            let affected =
                if is_loopback(&bound_address) { "other machines" } else { "local processes" };
            return Some(format!(
                "the advertised address {address} resolves to the loopback address {} and this \
                 server listens on {bound_address}, so {affected} cannot reach it: {}",
                resolved[0].ip(),
                advice(name, address)
            ));
        }
    }
    None
}

/// Returns the host name of an address, unless it is a form of `localhost`.
fn name_unless_localhost(host_port: &str) -> Option<&str> {
    let (name, _) = host_name(host_port)?;
    let is_localhost = name.split(['.', '-']).any(|part| part.eq_ignore_ascii_case("localhost"));
    (!is_localhost).then_some(name)
}

fn is_loopback(address: &SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
