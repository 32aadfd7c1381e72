//! What the commands and the web console both show. A *view* is a type that is printed as JSON, or as text.
//!
//! A view that only one command prints is beside that command.

pub(crate) mod bookie;
pub(crate) mod cluster;
pub(crate) mod cursors;
pub(crate) mod finding;
pub(crate) mod key_values;
pub(crate) mod ledger;
pub(crate) mod log;
pub(crate) mod log_options;
pub(crate) mod metastore;
pub(crate) mod policy;
pub(crate) mod record;
pub(crate) mod stats_order;
pub(crate) mod takeovers;
