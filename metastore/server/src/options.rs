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

/// Advanced settings of a member. Later releases may add more.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    pub(crate) timing: Timing,
    pub(crate) min_free: Option<MinFree>,
    pub(crate) guard: Option<&'static dyn Guard>,
    pub(crate) max_clients: Option<usize>,
    pub(crate) max_clients_per_name: Option<usize>,
    pub(crate) rack: Option<&'static str>,
}

impl Options {
    /// The longest round trip that [`with_round_trip`](Self::with_round_trip) accepts.
    pub const ROUND_TRIP_MAX: Duration = Timing::ROUND_TRIP_MAX;

    /// Sets the maximum round-trip time between members. The default and minimum is 80 ms, and the
    /// limit is [`ROUND_TRIP_MAX`](Self::ROUND_TRIP_MAX). A higher value slows leader failover.
    ///
    /// All members should use the same value, except during a rolling change.
    #[must_use]
    pub fn with_round_trip(mut self, round_trip: Duration) -> Self {
        self.timing = Timing::new(round_trip);
        self
    }

    /// Sets the free disk space below which the leader refuses new ledgers and logs. The default is
    /// 5 % of the file system, up to 256 MiB.
    #[must_use]
    pub const fn with_min_free(mut self, min_free: MinFree) -> Self {
        self.min_free = Some(min_free);
        self
    }

    /// Sets the guard that decides which keys clients and bookies may change. Without one, they may change all
    /// keys. All members should have the same guard.
    #[must_use]
    pub const fn with_guard(mut self, guard: &'static dyn Guard) -> Self {
        self.guard = Some(guard);
        self
    }

    /// Sets the maximum number of concurrent client connections; 1024 by default. Bookies, members
    /// and admins do not count towards this limit.
    #[must_use]
    pub const fn with_max_clients(mut self, max_clients: usize) -> Self {
        self.max_clients = Some(max_clients);
        self
    }

    /// Sets the maximum number of concurrent connections of clients with the same certificate name. Unlimited by default.
    #[must_use]
    pub const fn with_max_clients_per_name(mut self, max_clients: Option<usize>) -> Self {
        self.max_clients_per_name = max_clients;
        self
    }

    /// Sets the rack that the member reports, so that operators can tell which members a rack has.
    #[must_use]
    pub const fn with_rack(mut self, rack: &'static str) -> Self {
        self.rack = Some(rack);
        self
    }
}
