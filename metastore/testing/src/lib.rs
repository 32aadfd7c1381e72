//! Tests that every implementation of [`Metastore`](inkfast_metastore::Metastore) must pass.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! [`conformance`] checks each of the metastore's guarantees. [`history`] records the requests and
//! responses of concurrent clients, and checks that they are linearizable.

pub mod conformance;
pub mod history;
