//! Changes to the network of a cluster, by the indexes of its machines.

use std::net::IpAddr;

use super::Cluster;
use crate::world::LinkFaults;

impl Cluster {
    /// Changes the faults of the link from one machine to another.
    pub(crate) fn change_link(&self, from: usize, to: usize, change: impl FnOnce(&mut LinkFaults)) {
        self.world.network.change_link(self.ip(from), self.ip(to), change);
    }

    /// Limits the rate of a machine's link to the network, or ends the limit. All that the machine sends shares
    /// one queue, and all that it receives shares another.
    pub(crate) fn limit_link(&self, machine: usize, bytes_per_second: Option<u64>) {
        self.world.network.limit_link(self.ip(machine), bytes_per_second);
    }

    /// Returns the UDP payload that a machine has sent so far, without what the queue of its own link has dropped.
    pub(crate) fn sent_bytes(&self, machine: usize) -> u64 {
        self.world.network.sent_bytes(self.ip(machine))
    }

    fn ip(&self, machine: usize) -> IpAddr {
        self.world.machines[machine].address
    }
}
