//! Raft's log entries, votes and membership, as openraft's types and as messages.
//!
//! This module does no I/O.

pub(crate) mod clock;
pub(crate) mod codec;
pub(crate) mod landmarks;
pub(crate) mod timing;
pub(crate) mod types;
