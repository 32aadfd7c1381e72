//! The command as its users run it: processes of the built `inkfast`, which are killed, paused, cut
//! off and restarted.
//!
//! These tests see only output, exit status, and the content of ledgers. [`harness`] starts the
//! processes. The name of a test is its claim.
//!
//! All ports are free ones on loopback, and all files are in temporary directories. A wait ends
//! with the awaited event, or fails after a timeout. A failing test prints the logs of its
//! processes.
//!
//! Tests that take much processor time are ignored as "slow", and `scripts/check slow-tests` runs them.
//!
//! With `INKFAST_LONG` set, outages last as long as real ones, leaders are killed a hundred times,
//! and long stalls are failures. `INKFAST_SEED` repeats the random choices of a run.

#![expect(clippy::unwrap_used, reason = "tests")]

mod abandoned;
mod access;
mod advice;
mod alerts;
mod archive;
mod bench;
mod certs;
mod client_limit;
mod configure;
mod confirmations;
mod console;
mod console_data;
mod copied_directories;
mod copies;
#[path = "../crashed_writer.rs"]
mod crashed_writer;
mod deployment;
mod directories;
mod doctor;
mod ensemble_changes;
mod everyday;
mod failover;
mod foreign_peers;
mod gate;
mod harness;
mod health;
mod help;
mod http;
mod invalid_input;
mod logs;
mod maintenance;
mod metastore;
#[path = "../metric_names.rs"]
mod metric_names;
mod monitoring;
mod one_process;
mod places;
mod racks;
mod read_write;
mod recovery;
mod references;
mod releases;
mod repair;
mod restarts;
mod retention;
mod roles;
mod startup;
mod storage;
mod tail;
mod three_bookies;
mod unread_output;
