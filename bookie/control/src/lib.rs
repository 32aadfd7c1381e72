//! The control plane: the work that an Inkfast cluster does on itself. The bookies run its loops, and the `inkfast`
//! command asks its questions.
//!
//! **This crate is internal:** its API can change in any release.
//!
//! # One shape
//! Each part reads what it needs, makes its decision in a plain function without I/O, and then acts. The scripts in
//! `testscripts` record these decisions. The parts share these sources:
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
//! | Could this ledger be read, recovered and written with this roster? | [`availability`] |
//! | Could this log be taken over with this roster? | [`failover`] |
//! | Is every record replicated, and could every log be taken over? May these daemons stop? | [`health`] |
//! | What would break if this bookie accepted no more writes? | [`withdrawal`] |
//! | Does this open ledger still have its writer? | [`writers`] |
//! | Which ledgers are in the wrong racks or group? | [`topology`] |
//! | How large are the logs, and how fast do they grow? | [`listing`], [`cluster_scan`] |
//!
//! # Work
//! | Work | Who does it | Module |
//! |---|---|---|
//! | Re-replicates the ledgers of lost and drained bookies | each bookie, for its share of the ledgers | [`repair`] |
//! | Moves misplaced replicas | the running bookie with the highest id | [`placement`] |
//! | Evens out the disk usage | the command | [`rebalance`] |
//! | Enforces retention policies | the running bookie with the lowest id | [`retention`] |
//! | Recovers a lost metastore | the command | [`metastore_recovery`] |
//!
//! The first three only write intents, through a [`planner`]. No entry passes through them.
//!
//! The [`pacer`] has the rates of all background scans, also those of a bookie and of the console.
//!
//! # Moves
//! Repairs, drains, placement and rebalancing all move a replica from a *source* to a *target* bookie:
//! 1. *Plan.* A planner writes an intent, by a compare-and-set. It copies nothing, so it may be paused, duplicated or
//!    killed at any time. If two planners disagree, the metastore accepts one intent. Deleting it cancels the move.
//! 2. *Pull.* The target fetches every entry that the source should have, except those whose loss an admin has
//!    accepted.
//! 3. *Publish.* The target itself puts its name in the source's place, so the metadata names a bookie only after the
//!    entries are durable there. That fails if the ledger or the intent has changed, or if the target has restarted or
//!    got a new disk since it verified the entries.
//! 4. *Erase.* The source erases its replica once the ledger is closed, every bookie of the ledger has verified its
//!    own, and no intent has the source as its target. One transaction confirms all three. Any change of the ledger's
//!    metadata invalidates the verifications. The source keeps a ledger with lost entries, because it may have them.
//!
//! Only fragments with a fixed end move. The last fragment of an open ledger is left to its writer, or is recovered
//! first if the writer is gone. The transactions are in the modules `moves` and `erasure` of `inkfast-catalog`.
//!
//! # Not here
//! A bookie pulls, completes, collects and erases its own replicas in the crate `inkfast-bookie`. Takeovers, recoveries and
//! the choice of an ensemble belong to the client library.

mod absence;
pub mod audit;
pub mod availability;
pub mod bookies;
mod clocks;
pub mod cluster_scan;
pub mod ends;
pub mod failover;
#[cfg(test)]
mod golden;
pub mod health;
pub mod listing;
pub mod logs;
pub mod metastore_recovery;
mod open_ledgers;
pub mod pacer;
pub mod placement;
pub mod planner;
mod probe;
pub mod rebalance;
pub mod repair;
pub mod retention;
pub mod roster;
#[cfg(test)]
mod test_support;
pub mod text;
pub mod topology;
mod unreadable;
pub mod withdrawal;
pub mod writers;
