//! Machines lose, duplicate, delay and reorder datagrams, or have little bandwidth.

use fastrand::Rng;

use super::{Fault, some};
use crate::cluster::{Cluster, Shape};
use crate::world::LinkFaults;

#[derive(Debug)]
pub(super) struct BadLinks {
    machines: Vec<usize>,
    others: Vec<usize>,
    faults: LinkFaults,
}

impl BadLinks {
    pub(super) fn new(random: &mut Rng, shape: &Shape) -> Self {
        let faults = LinkFaults {
            data_bytes_max: None,
            is_cut: false,
            lost_per_mille: [0, 0, 10, 100, 300][random.usize(..5)],
            duplicated_per_mille: [0, 0, 10, 300][random.usize(..4)],
            distance_ms: [0, 0, 0, 50][random.usize(..4)],
            late_ms_max: [0, 0, 10, 500][random.usize(..4)],
            bytes_per_second: [None, None, Some(100_000), Some(1_000_000)][random.usize(..4)],
        };
        Self { machines: some(random, shape.all()), others: shape.all().collect(), faults }
    }

    /// Returns a fault that only delays the datagrams of one machine.
    pub(super) fn slow(machine: usize, shape: &Shape, distance_ms: u64) -> Self {
        let faults = LinkFaults { distance_ms, ..LinkFaults::default() };
        Self { machines: vec![machine], others: shape.all().collect(), faults }
    }

    fn set(&self, cluster: &mut Cluster, faults: LinkFaults) {
        for machine in &self.machines {
            for other in &self.others {
                let set =
                    |link: &mut LinkFaults| *link = LinkFaults { is_cut: link.is_cut, ..faults };
                cluster.change_link(*machine, *other, set);
                cluster.change_link(*other, *machine, set);
            }
        }
    }
}

impl Fault for BadLinks {
    fn begin(&mut self, cluster: &mut Cluster) {
        self.set(cluster, self.faults);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.set(cluster, LinkFaults::default());
    }
}
