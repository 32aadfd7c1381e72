//! Advanced settings of a member.

use std::time::Duration;

use inkfast_disk::MinFree;
use inkfast_metastore::guard::Guard;

use crate::raft::timing::Timing;

/// How large a member's Raft log may grow before a snapshot replaces its entries.
#[derive(Clone, Copy, Debug)]
pub struct LogLimits {
    /// The number of entries between two snapshots.
    pub snapshot_entries: u64,
    /// The number of entries kept from before a snapshot, for followers that lag slightly.
    pub kept_entries: u64,
    /// The growth in bytes after which all entries are purged, regardless of their number.
    pub snapshot_bytes: usize,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self { snapshot_entries: 20_000, kept_entries: 5_000, snapshot_bytes: 256 << 20 }
    }
}

impl LogLimits {
    /// Returns how much the log may grow in bytes for followers that are slow to take entries. Past
    /// that, they are sent a snapshot.
    pub(crate) const fn bytes_max(&self) -> usize {
        4 * self.snapshot_bytes
    }
}

/// Advanced settings of a member.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// The maximum round-trip time between members. The default and minimum is 80 ms, and the
    /// limit is [`ROUND_TRIP_MAX`](Self::ROUND_TRIP_MAX). A higher value slows leader failover.
    ///
    /// All members should use the same value, except during a rolling change.
    pub round_trip: Option<Duration>,
    /// The free disk space below which the leader refuses new ledgers and logs. The default is
    /// 5 % of the file system, up to 256 MiB.
    pub min_free: Option<MinFree>,
    /// The guard that decides which keys clients and bookies may change. Without one, they may change all
    /// keys. All members should have the same guard.
    pub guard: Option<&'static dyn Guard>,
    /// The maximum number of concurrent client connections; 1024 by default. Bookies, members
    /// and admins do not count towards this limit.
    pub max_clients: Option<usize>,
    /// The maximum number of concurrent connections of clients with the same certificate name. Unlimited by default.
    pub max_clients_per_name: Option<usize>,
    /// The rack that the member reports, so that operators can tell which members a rack has.
    pub rack: Option<&'static str>,
}

impl Options {
    /// The limit of [`round_trip`](Self::round_trip).
    pub const ROUND_TRIP_MAX: Duration = Timing::ROUND_TRIP_MAX;
}
