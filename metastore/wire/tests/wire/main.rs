//! Real endpoints on loopback, with correct and with hostile peers.

#![expect(clippy::unwrap_used, reason = "tests")]

mod chains;
mod golden;
mod handshake;
mod hostile;
mod identity;
mod limits;
mod remote;
mod renewal;
mod resolver;
mod source_ports;
mod streams;
mod support;
