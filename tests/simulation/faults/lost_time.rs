//! Processes get a tenth of the time, or do not run at all for a while and then continue as if nothing had
//! been.

use fastrand::Rng;

use super::{Fault, some};
use crate::cluster::{Cluster, Shape};
use crate::world::CpuSpeed;

#[derive(Debug)]
pub(super) struct LostTime {
    machines: Vec<usize>,
    cpu_speed: CpuSpeed,
}

impl LostTime {
    pub(super) fn new(random: &mut Rng, shape: &Shape, cpu_speed: CpuSpeed) -> Self {
        Self { machines: some(random, shape.all()), cpu_speed }
    }
}

impl Fault for LostTime {
    fn begin(&mut self, cluster: &mut Cluster) {
        self.machines.iter().for_each(|index| cluster.machine(*index).cpu_speed = self.cpu_speed);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.machines.iter().for_each(|index| cluster.machine(*index).cpu_speed = CpuSpeed::Full);
    }
}
