//! A bookie that is moved to another machine by a copy of its disks, made while it runs.

use std::mem;

use inkfast_disk::MemoryDisk;
use inkfast_wire::Role;

use super::{Cluster, DISK_BYTES};

impl Cluster {
    /// Starts a second process of a bookie on the spare machine, with copies of its disks. To be called once.
    pub(crate) fn start_copy(&mut self, bookie: usize, disks: Vec<MemoryDisk>) {
        let spare = self.shape.spare();
        assert_eq!(self.nodes.len(), spare, "the spare machine is in use");
        let identity = self.nodes[bookie].identity.clone();
        self.add_node(Role::Bookie, "copy", identity);
        for (dir, disk) in disks.into_iter().enumerate() {
            disk.set_capacity_bytes(Some(DISK_BYTES));
            self.replace_disk(spare, dir, disk);
        }
    }

    /// Lets the copy have the place of its bookie. The original process is on the spare machine then.
    pub(crate) fn move_to_copy(&mut self, bookie: usize) {
        let spare = self.shape.spare();
        self.nodes.swap(bookie, spare);
        self.world.machines.swap(bookie, spare);
        // What has befallen the machine of the bookie ends at the machine with this number.
        if let Ok([moved, original]) = self.world.machines.get_disjoint_mut([bookie, spare]) {
            mem::swap(&mut moved.cpu_speed, &mut original.cpu_speed);
            mem::swap(&mut moved.wall_clock_ahead, &mut original.wall_clock_ahead);
        }
    }

    /// Returns whether a server has a process.
    pub(crate) fn is_running(&self, server: usize) -> bool {
        self.world.machines[server].is_running()
    }
}
