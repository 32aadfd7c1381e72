//! What the members agree on: entries of the log, votes and members, as openraft's types and as messages.
//!
//! Nothing here knows a file or a connection.

pub(crate) mod codec;
pub(crate) mod landmarks;
pub(crate) mod timing;
pub(crate) mod types;
