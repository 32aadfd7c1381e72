//! Orders of events that are rare among random seeds, each as a scenario. A deliberate mistake shows that
//! nothing else notices them.

mod addresses;
mod busy_metastore;
mod clocks;
mod contracts;
mod control_plane;
mod copied_disks;
mod costs;
mod incomplete_round;
mod losses;
mod lost_fence;
mod mass_failover;
mod metastore_leader;
mod metastore_links;
mod metastore_start;
mod metric_count;
mod mirrors;
mod monitor;
mod moves;
mod overload;
mod placement;
mod readiness;
mod reads;
mod restores;
mod returned_bookie;
mod roll;
mod rollbacks;
mod runs;
mod shared_volumes;
mod slow_links;
mod slow_reads;
mod stale_bookie;
mod standbys;
mod tail_of_a_log;
mod undos;
mod watch;
