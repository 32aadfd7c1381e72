//! A machine: its address, its disks, and the process that runs on it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use inkfast_disk::{Disks, Executor};
use inkfast_wire::Net;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinHandle;

use super::TICK;
use super::cpu::{self, Slice};
use super::disks::{self, MachineDisks};
use super::memory::{self, Owner};
use super::network::Network;
use super::socket::Sockets;
use super::system;

/// A slow machine runs in the first tenth of each of these.
const SLOW_PERIOD_MS: u128 = 100;

thread_local! {
    /// How long the current machine was suspended so far.
    static SUSPENDED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static NAME: RefCell<String> = const { RefCell::new(String::new()) };
    /// Until when machines are stalled, by their names.
    static STALLS: RefCell<BTreeMap<String, Duration>> = const { RefCell::new(BTreeMap::new()) };
    static PROCESSES_STARTED: Cell<u64> = const { Cell::new(0) };
}

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) address: IpAddr,
    pub(crate) disks: MachineDisks,
    pub(crate) cpu_speed: CpuSpeed,
    /// How many seconds the machine's wall clock is ahead of the others.
    pub(crate) wall_clock_ahead: i64,
    /// How long processes were suspended here, all together.
    pub(crate) suspended: Duration,
    /// The most memory that its processes had at the end of a tick.
    pub(crate) memory_bytes_max: usize,
    /// The processor time that its processes would have needed at full speed.
    pub(crate) work: Duration,
    slice: Slice,
    number: u8,
    network: Network,
    process: Option<Process>,
}

/// How much of the time a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CpuSpeed {
    Full,
    /// In turns with others, which get nine times as much.
    Tenth,
    /// On an overloaded [processor](cpu), with disks that are as slow.
    Fiftieth,
    Suspended,
}

/// How a process has ended by itself: an error is what it would write to its log.
pub(crate) type ProcessEnd = Result<(), String>;

/// Returns how long the machine of this process was suspended so far.
pub(crate) fn suspended() -> Duration {
    SUSPENDED.get()
}

/// Suspends a machine from now until this time. The process of another machine may call this.
pub(crate) fn stall(machine: &str, until: Duration) {
    STALLS.with_borrow_mut(|stalls| stalls.insert(machine.to_owned(), until));
}

/// Returns the name of the machine whose process runs now, or ran last.
pub(crate) fn current_machine() -> String {
    NAME.with_borrow(String::clone)
}

/// Returns how many processes were started so far, on all machines.
pub(crate) fn processes_started() -> u64 {
    PROCESSES_STARTED.get()
}

/// A process: a runtime of its own, so that it can be killed at any point.
struct Process {
    runtime: Runtime,
    main: JoinHandle<ProcessEnd>,
    /// When the next timer of a task ends.
    timer_at: Option<Duration>,
    /// Whether something else than a timer may have woken a task.
    is_woken: Cell<bool>,
}

impl Machine {
    pub(super) fn new(name: &str, number: u8, network: &Network) -> Self {
        Self {
            name: name.to_owned(),
            address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, number)),
            disks: MachineDisks::default(),
            cpu_speed: CpuSpeed::Full,
            wall_clock_ahead: 0,
            suspended: Duration::ZERO,
            memory_bytes_max: 0,
            work: Duration::ZERO,
            slice: Slice::default(),
            number,
            network: network.clone(),
            process: None,
        }
    }

    /// Returns the sockets of the machine.
    pub(crate) fn net(&self) -> Net {
        let sockets = Sockets { network: self.network.clone(), machine: self.address };
        Net::Given(Arc::new(sockets), Arc::new(quinn::TokioRuntime))
    }

    /// Returns the disks of the machine, as a server takes them.
    pub(crate) fn disks(&self) -> Disks {
        Disks::Given(Arc::new(self.disks.clone()), Executor::Delayed(disks::next_delay))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Starts a process, which ends with this future. The machine must have none.
    pub(crate) fn start(&mut self, main: impl Future<Output = ProcessEnd> + Send + 'static) {
        assert!(self.process.is_none(), "{} has a process", self.name);
        PROCESSES_STARTED.set(PROCESSES_STARTED.get() + 1);
        // With I/O, because a runtime without it would wait in a way that the simulation does not see.
        let runtime = Builder::new_current_thread().enable_all().build();
        let runtime = runtime.expect("there are enough file descriptors");
        let main = runtime.spawn(main);
        self.process = Some(Process { runtime, main, timer_at: None, is_woken: Cell::new(true) });
    }

    /// Runs the process in the next tick, though none of its timers may end: something has happened that its
    /// tasks wait for.
    pub(crate) fn wake(&self) {
        if let Some(process) = &self.process {
            process.is_woken.set(true);
        }
    }

    /// Starts a task in the running process.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.wake();
        let process = self.process.as_ref();
        process.expect("the machine has a process").runtime.spawn(task)
    }

    /// Kills the process, as `kill -9` does: what it has written is in the files, synced or not.
    pub(crate) fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            self.network.disconnect(self.address);
            // Destructors run, but reach neither the disks nor the network.
            self.disks.while_unusable(|| drop(process));
        }
    }

    /// Cuts the power: as [`kill`](Self::kill), and the disks keep a random part of what was not
    /// synced.
    pub(crate) fn lose_power(&mut self, seed: u64) {
        self.kill();
        self.disks.lose_power(seed);
    }

    /// Runs the process for one tick, unless it is suspended or has nothing to do. Returns how the process
    /// has ended if it did so by itself.
    pub(super) fn run(&mut self, now: Duration) -> Option<ProcessEnd> {
        let process = self.process.as_mut()?;
        let runs = match self.cpu_speed {
            CpuSpeed::Full => true,
            CpuSpeed::Tenth => now.as_millis() % SLOW_PERIOD_MS < SLOW_PERIOD_MS / 10,
            CpuSpeed::Fiftieth => self.slice.is_running(now),
            CpuSpeed::Suspended => false,
        };
        if !runs || STALLS.with_borrow(|all| all.get(&self.name).is_some_and(|end| now < *end)) {
            self.suspended += TICK;
            return None;
        }
        if !process.is_woken.take() && process.timer_at.is_none_or(|timer_at| timer_at > now) {
            return None;
        }
        SUSPENDED.set(self.suspended);
        NAME.with_borrow_mut(|name| name.clone_from(&self.name));
        system::set_wall_clock_ahead(self.wall_clock_ahead);
        let is_slow = self.cpu_speed == CpuSpeed::Fiftieth;
        disks::set_slowness(self.disks.slowness().at_least(if is_slow {
            cpu::SLOWNESS
        } else {
            1
        }));
        let owner = Owner::machine(self.number);
        let wait = process.runtime.block_on(poll_fn(|context| system::poll_idle(context)));
        process.timer_at = wait.map(|wait| now + wait);
        drop(owner);
        let work = cpu::WAKE_UP + cpu::take_work();
        self.work += work;
        if is_slow {
            self.slice.spend(work);
        }
        self.memory_bytes_max = self.memory_bytes_max.max(memory::live_bytes(self.number));
        if !process.main.is_finished() {
            return None;
        }
        let end = (&mut process.main).now_or_never();
        self.kill();
        end.map(|end| end.unwrap_or_else(|error| Err(error.to_string())))
    }
}
