//! Tests that every implementation of [`Metastore`](inkfast_metastore::Metastore) must pass.
//!
//! [`conformance`] checks each of the metastore's guarantees. [`history`] records the requests and
//! responses of concurrent clients, and checks that they are linearizable.

pub mod conformance;
pub mod history;
