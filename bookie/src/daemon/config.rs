//! The settings of a bookie.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use inkfast_disk::{Disks, MinFree};
use inkfast_protocol::{BookieId, Group};
use inkfast_wire::{DEFAULT_MAX_CLIENTS, Identity, LossLimit, Net};

use crate::cluster::registration::DEFAULT_LEASE;

/// The configuration of a bookie.
#[derive(Clone)]
pub struct Config {
    /// The data directories, in any order. Missing directories are created. Empty ones are added to
    /// the bookie that owns the others, or formatted as a new bookie if all are empty.
    pub dirs: Vec<PathBuf>,
    /// The bookie whose lost directories the empty ones in `dirs` replace. The lost entries are
    /// re-replicated from other bookies. Without this, empty directories never reuse the id of a
    /// lost bookie. The start waits until the lease of a killed process of the bookie has expired.
    pub rejoin_empty: Option<BookieId>,
    /// The free space below which a directory refuses writers. The default is 5 % of its file
    /// system, up to 16 GiB.
    pub min_free: Option<MinFree>,
    /// The memory budget in bytes. Up to about two thirds hold entries in flight, recent entries
    /// and index caches, and the rest is headroom. It is not a hard limit: connections and the
    /// locations of entries that are not checkpointed yet are not counted. The default is 256 MiB,
    /// and the minimum 32 MiB. Reads have an additional budget of half this size, and of at least
    /// 128 MiB.
    pub memory_bytes: Option<u64>,
    /// The rate at which the journal of each directory is verified in the background, in bytes per
    /// second. The default is 8 MiB; 0 disables scrubbing.
    pub scrub_rate: Option<u64>,
    /// The listen address, as `host:port`. With port 0, the system chooses a port.
    pub listen: String,
    /// The addresses that clients connect to. The default is the listen address.
    pub advertise: Vec<String>,
    /// The addresses of the metastore's members.
    pub metastore: Vec<String>,
    /// The TLS certificate and key of the process.
    pub identity: Identity,
    /// The machine's rack, for rack-aware ledger placement.
    pub rack: Option<String>,
    /// The network implementation: real or simulated sockets.
    pub net: Net,
    /// The disk implementation: real or simulated directories.
    pub disks: Disks,
}

impl Config {
    /// Returns the addresses that the bookie will register, as far as the system does not choose them.
    pub fn own_addresses(&self) -> Vec<String> {
        if !self.advertise.is_empty() {
            return self.advertise.clone();
        }
        // Registrations have the form of a socket's address.
        let listen: Option<SocketAddr> = self.listen.parse().ok();
        listen.filter(|address| address.port() != 0).iter().map(ToString::to_string).collect()
    }
}

/// Advanced settings of a bookie.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// How long the bookie stays registered after its last lease renewal. The default is 10 s, and
    /// the useful range 1 s to 24 h. With a shorter lease, new ledgers avoid a failed bookie
    /// sooner, but a bookie that only stalls also loses its registration sooner.
    pub lease: Duration,
    /// Whether to refuse empty directories while a bookie with the same name or address is down and
    /// stores ledgers. This guards against a disk that is not mounted. Disabled by default.
    pub checks_place: bool,
    /// The maximum number of concurrent clients, 1024 by default. Bookies and admins do not count
    /// towards this limit.
    pub max_clients: usize,
    /// The maximum number of concurrent connections of clients with the same certificate name. Unlimited by default.
    pub max_clients_per_name: Option<usize>,
    /// Whether empty directories replace lost ones without [`Config::rejoin_empty`]: those of the bookie that owns
    /// the other directories, or else of the bookie that last registered the same address. Disabled by default.
    pub rejoins_in_place: bool,
    /// The bookie's group. It stores only the ledgers of that group. By default, it stores those without one.
    pub group: Option<Group>,
    /// Whether the directories are from a snapshot, and may be missing acknowledged entries. The bookie
    /// then refills them, although it may not have detected the rollback.
    pub is_rolled_back: bool,
    /// The share of lost packets that the responses to reads tolerate before they slow down.
    pub loss_limit: LossLimit,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            lease: DEFAULT_LEASE,
            checks_place: false,
            max_clients: DEFAULT_MAX_CLIENTS,
            max_clients_per_name: None,
            rejoins_in_place: false,
            group: None,
            is_rolled_back: false,
            loss_limit: LossLimit::default(),
        }
    }
}
