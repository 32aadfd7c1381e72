//! Simulated machines in one thread: each runs a process, and all share a network and a clock.
//!
//! One seed determines everything, down to each datagram: `system` gives all chance and all time.

use std::time::Duration;

use fastrand::Rng;

pub(crate) mod cpu;
mod disks;
mod link_queue;
mod machine;
mod memory;
mod network;
mod socket;
mod system;
mod uncounted_disk;
mod volume;

pub(crate) use machine::{
    CpuSpeed, Machine, ProcessEnd, current_machine, processes_started, stall, suspended,
};
pub(crate) use network::{LinkFaults, Network};
pub(crate) use system::{elapsed, ticks};
pub(crate) use volume::VolumeLimits;

/// The step of the clock: tokio's own resolution. Datagrams that arrive during a tick are received in
/// the next one.
const TICK: Duration = Duration::from_millis(1);

/// All machines.
pub(crate) struct World {
    pub(crate) machines: Vec<Machine>,
    pub(crate) network: Network,
}

impl World {
    /// Creates a world without machines, and makes this thread's chance and time its own. To be
    /// called first of all on a new thread.
    pub(crate) fn new(seed: u64) -> Self {
        system::simulate(seed);
        Self { machines: Vec::new(), network: Network::new(Rng::with_seed(seed)) }
    }

    /// Adds a machine without a process.
    pub(crate) fn add_machine(&mut self, name: &str) -> &Machine {
        let number = u8::try_from(self.machines.len() + 1).expect("the network is small");
        self.machines.push(Machine::new(name, number, &self.network));
        &self.machines[self.machines.len() - 1]
    }

    /// Runs all processes for one tick. Returns those that have ended by themselves, each with the
    /// index of its machine.
    pub(crate) fn tick(&mut self) -> Vec<(usize, ProcessEnd)> {
        let now = elapsed();
        let receivers = self.network.deliver(now);
        let mut ended = Vec::new();
        for (index, machine) in self.machines.iter_mut().enumerate() {
            if receivers.contains(&machine.address) {
                machine.wake();
            }
            ended.extend(machine.run(now).map(|end| (index, end)));
        }
        system::set_elapsed(now + TICK);
        ended
    }
}
