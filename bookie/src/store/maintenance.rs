//! Background maintenance of a store: keeps the index current, and the journal small and intact.
//!
//! `compaction` and `scrub` run alongside the store's task, and send it `requests` through a
//! handle. `checkpoint`, `rebuild` and `commands` are part of that task.

pub(super) mod checkpoint;
pub(super) mod commands;
pub(crate) mod compaction;
pub(super) mod corruption;
pub(super) mod rebuild;
mod requests;
pub(crate) mod scrub;
pub(crate) mod suspects;
