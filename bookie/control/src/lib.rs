//! The control plane: the work that an Inkfast cluster does on itself. The bookies run its loops, and the `inkfast`
//! command asks its questions.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! # One shape
//! Each part reads what it needs, makes its decision in a plain function without I/O, and then acts. The scripts in
//! `testscripts` record these decisions. All parts read from the same sources:
//! * the [roster](inkfast_catalog::roster) of bookies, which a bookie [watches](roster) and a command reads;
//! * one [scan of the ledgers](inkfast_catalog::Catalog::scan_ledgers), and one of the [`logs`];
//! * the replicas of all [`bookies`], which an [`audit`] verifies;
//! * one batched query for the [`ends`] of open ledgers.
//!
//! A decision may be outdated when it takes effect. So a transaction that deletes or moves something is conditional on
//! the metadata that it was decided from, and an outdated roster only costs time.
//!
//! # Questions
//! | Question | Module |
//! |---|---|
//! | Could this log be taken over with this roster? | [`failover`] |
//! | Is every record replicated, and could every log be taken over? May these daemons stop? | [`health`] |
//! | What would break if this bookie accepted no more writes? | [`withdrawal`] |
//! | Which ledgers are in the wrong racks or group? | [`topology`] |
//! | How large are the logs, and how fast do they grow? | [`listing`], [`survey`] |
//!
//! # Work
//! | Work | Who does it | Module |
//! |---|---|---|
//! | Re-replicates the ledgers of lost and drained bookies | each bookie, for its share of the ledgers | [`repair`] |
//! | Moves misplaced replicas | each bookie, for its share of the ledgers | [`placement`] |
//! | Evens out the disk usage | the command | [`rebalance`] |
//! | Enforces retention policies | the running bookie with the lowest id | [`retention`] |
//! | Rebuilds a lost metastore | the command | [`restore`] |
//!
//! The first three only write intents, through a [`planner`]. No entry passes through them.
//!
//! # Not here
//! A bookie pulls, completes, collects and erases its own replicas in the crate `inkfast-bookie`. Takeovers, recoveries and
//! the choice of an ensemble belong to the client library.

pub mod audit;
pub mod bookies;
mod clocks;
pub mod ends;
pub mod failover;
#[cfg(test)]
mod golden;
pub mod health;
pub mod listing;
pub mod logs;
pub mod placement;
pub mod planner;
mod probe;
pub mod rebalance;
pub mod repair;
pub mod restore;
pub mod retention;
pub mod roster;
pub mod survey;
#[cfg(test)]
mod test_support;
pub mod text;
pub mod topology;
pub mod withdrawal;
mod writers;
