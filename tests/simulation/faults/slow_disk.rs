//! The disks of servers get slow, or hang: some accesses then take as long as a client waits. Or
//! each of their reads takes as long as on a network volume.

use std::time::Duration;

use fastrand::Rng;

use super::{Fault, some};
use crate::cluster::{Cluster, Shape};

/// The slowdown of a disk that hangs.
const HANGING: u32 = 3000;
/// The latency of a slow read.
const READ_LATENCY: Duration = Duration::from_millis(3);

#[derive(Debug)]
pub(super) struct SlowDisk {
    servers: Vec<usize>,
    slow: Slow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Slow {
    /// All accesses, by this factor.
    Accesses(u32),
    Reads,
}

impl SlowDisk {
    pub(super) fn new(random: &mut Rng, shape: &Shape) -> Self {
        let slow = match random.usize(..4) {
            0 | 1 => Slow::Accesses(100),
            2 => Slow::Accesses(HANGING),
            _ => Slow::Reads,
        };
        Self { servers: some(random, shape.servers()), slow }
    }

    fn set(&self, cluster: &mut Cluster, is_slow: bool) {
        for server in &self.servers {
            let disks = &cluster.machine(*server).disks;
            match self.slow {
                Slow::Accesses(factor) => disks.set_slowness(is_slow.then_some(factor)),
                Slow::Reads if is_slow => disks.set_read_latency(READ_LATENCY),
                Slow::Reads => disks.set_read_latency(Duration::ZERO),
            }
        }
    }
}

impl Fault for SlowDisk {
    fn begin(&mut self, cluster: &mut Cluster) {
        self.set(cluster, true);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.set(cluster, false);
    }

    /// A server gives up a disk that hangs.
    fn servers_that_may_end(&self) -> Vec<usize> {
        if self.slow == Slow::Accesses(HANGING) { self.servers.clone() } else { Vec::new() }
    }
}
