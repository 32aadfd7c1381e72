//! Wall clocks jump by up to a day, forward or back.

use fastrand::Rng;

use super::{Fault, some};
use crate::cluster::{Cluster, Shape};

pub(super) const SECONDS_MAX: i64 = 24 * 60 * 60;

#[derive(Debug)]
pub(super) struct ClockJump {
    machines: Vec<usize>,
    seconds: i64,
}

impl ClockJump {
    pub(super) fn new(random: &mut Rng, shape: &Shape) -> Self {
        let machines = some(random, shape.all());
        Self { machines, seconds: random.i64(-SECONDS_MAX..SECONDS_MAX) }
    }

    pub(super) fn of(machine: usize, seconds: i64) -> Self {
        Self { machines: vec![machine], seconds }
    }

    fn turn(&self, cluster: &mut Cluster, seconds: i64) {
        for index in &self.machines {
            cluster.machine(*index).wall_clock_ahead += seconds;
        }
    }
}

impl Fault for ClockJump {
    fn begin(&mut self, cluster: &mut Cluster) {
        self.turn(cluster, self.seconds);
    }

    fn end(&mut self, cluster: &mut Cluster) {
        self.turn(cluster, -self.seconds);
    }
}
