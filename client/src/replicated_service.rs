//! A replicated service on a log. This module contains only documentation.
//!
//! One instance of the service is the leader and serves clients; the others are standbys. All durable state is
//! in the log, so any instance can take over. The manual explains the rules that this example follows, in
//! `client/docs/replicated-service.md`.
//!
//! ```ignore
#![doc = include_str!("../examples/replicated_service.rs")]
//! ```
