//! The host names under which a server responds. Refusing other names prevents DNS rebinding, by which a foreign
//! page could read the responses through a visitor's browser.

use std::net::IpAddr;

use crate::error::CommandError;

/// The accepted names. IP addresses are always accepted.
#[derive(Clone)]
pub(crate) struct Hosts(Vec<String>);

impl Hosts {
    /// Accepts `localhost`, the machine's name, and the values of `--http-host`.
    pub(crate) fn new(configured: &[String]) -> Result<Self, CommandError> {
        let is_name_char = |char: char| char.is_ascii_alphanumeric() || "-._".contains(char);
        let is_name = |host: &str| !host.is_empty() && host.chars().all(is_name_char);
        let is_valid = |host: &str| is_name(host) || is_address(host);
        // A value may have a port, which `host_of` removes.
        if let Some(value) = configured.iter().find(|value| !is_valid(host_of(value))) {
            return Err(CommandError::Usage(format!(
                "--http-host {value:?} is not a host name: specify one name such as \
                 inkfast.example.com, without a scheme, path or wildcard"
            )));
        }

        let machine_name = rustix::system::uname().nodename().to_string_lossy().into_owned();
        Ok(Self(vec!["localhost".to_owned(), machine_name]).with_addresses(configured))
    }

    /// Also accepts the hosts of these addresses.
    pub(crate) fn with_addresses<'a>(
        mut self,
        addresses: impl IntoIterator<Item = &'a String>,
    ) -> Self {
        self.0.extend(addresses.into_iter().map(|address| host_of(address).to_owned()));
        self
    }

    /// Returns whether the value of a `Host` header is accepted, with any port.
    pub(super) fn accepts(&self, header: &str) -> bool {
        let host = host_of(header);
        is_address(host) || self.0.iter().any(|own| host.eq_ignore_ascii_case(own))
    }
}

/// Removes the port, and the final dot of a fully qualified name.
fn host_of(address: &str) -> &str {
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };
    host.strip_suffix('.').unwrap_or(host)
}

fn is_address(host: &str) -> bool {
    host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}
