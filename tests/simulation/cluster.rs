//! The processes of a simulated cluster, as they are run in production.

use std::collections::BTreeMap;
use std::future::pending;
use std::mem;
use std::num::NonZeroU8;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use inkfast::{Budgets, Group};
use inkfast_bookie::MinFree;
use inkfast_disk::MemoryDisk;
use inkfast_metastore::guard::Guard;
use inkfast_metastore_server::LogLimits;
use inkfast_metastore_server::create_founder;
use inkfast_wire::{CertificateAuthority, Identity, Role};
use tokio::sync::{mpsc, oneshot};

use crate::audit::guard::SimulatedGuard;
use crate::world::{Machine, World, elapsed};

mod moved_bookie;
mod network;
mod operator;
mod refusals;
pub(crate) mod security;
mod servers;
mod shape;

pub(crate) use operator::Shell;
pub(crate) use shape::Shape;

use operator::Command;
use refusals::Refusal;
use servers::{run_bookie, run_metastore};

const PORT: u16 = 7000;
/// The pause after which a process that has ended by itself is started again, as systemd does.
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// Each disk of a server. Small, so that a run fills it.
pub(crate) const DISK_BYTES: usize = 64 << 20;

/// The memory budget of each bookie: the least that it can work with.
const BOOKIE_MEMORY_BYTES: usize = 32 << 20;
/// How much memory a bookie may use besides its budget, for its connections and for repairs.
const CONNECTION_BYTES_MAX: usize = 32 << 20;
/// How much memory a metastore may use: half of it for the latest changes, for which watches may ask.
const METASTORE_BYTES_MAX: usize = 128 << 20;
/// How much memory a client may use besides its budgets, for what it reads and for QUIC.
const CLIENT_BYTES_MAX: usize = 32 << 20;

/// The program of a client: it gets the configurations and the number of its machine.
pub(crate) type ClientProgram =
    Box<dyn Fn(Configs, usize) -> Pin<Box<dyn Future<Output = ()> + Send>>>;

/// The configurations of a client's machine.
#[derive(Clone)]
pub(crate) struct Configs {
    pub(crate) client: inkfast::Config,
    /// For what only admins may do, as to write keys of no ledger.
    pub(crate) admin: inkfast::Config,
}

/// The machines of a cluster, and what runs on them.
pub(crate) struct Cluster {
    pub(crate) world: World,
    pub(crate) shape: Shape,
    /// The guard of the metastore's members, from their next start on.
    pub(crate) guard: &'static dyn Guard,
    /// Each with the index of its machine.
    nodes: Vec<Node>,
    client_program: ClientProgram,
    failures: Vec<Failure>,
    /// The `--round-trip` of the members, from their next start on.
    round_trip: Option<Duration>,
    /// What the operator wants to do on the machines, once it has a shell.
    commands: Option<mpsc::Receiver<Command>>,
    /// What the operator has done, by kind.
    pub(crate) operations: BTreeMap<&'static str, u64>,
}

/// A server that has ended by itself, with an error.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) server: usize,
    pub(crate) why: String,
    /// Set if the server has refused to start, for a cause that is present.
    pub(crate) refusal: Option<Refusal>,
}

/// The process that a machine is for.
struct Node {
    role: Role,
    identity: Identity,
    /// Whether a metastore with an empty disk founds a cluster. Others join the one that is there.
    is_founder: bool,
    port: u16,
    /// Whether a server advertises the name of its machine, instead of its IP address.
    has_host_name: bool,
    /// Asks the process to stop; `None` while it does not run.
    stop: Option<oneshot::Sender<()>>,
    /// Whether the latest process, of a bookie, has begun to serve.
    is_serving: Arc<AtomicBool>,
    /// Whether the process is to run. If it ends by itself, it is started again.
    is_wanted: bool,
    /// The process is not started before this time.
    start_at: Duration,
    /// Whether the operator keeps the process stopped, whatever else would start it.
    is_masked: bool,
    /// Whether a member's link to another one was slow when its process started.
    was_far: bool,
    /// When the operator restarts the process with another setting.
    restart_at: Option<Duration>,
    /// How often a process was started.
    starts: u64,
    /// Whether a bookie has `--rejoin-empty` with its own address.
    rejoins: bool,
    /// Set while a bookie has `--rolled-back`: how often it had been started before.
    rollback_declared_at: Option<u64>,
    /// The rack and the group of a bookie.
    labels: (Option<&'static str>, Option<Group>),
}

/// The certificates' files, removed when the identities are loaded.
struct Authority {
    dir: PathBuf,
    authority: CertificateAuthority,
}

impl Cluster {
    /// Creates the machines of a cluster. Their processes start with the first step.
    pub(crate) fn new(seed: u64, shape: Shape, client_program: ClientProgram) -> Self {
        let mut cluster = Self {
            world: World::new(seed),
            shape,
            guard: &SimulatedGuard { is_audited: false },
            nodes: Vec::new(),
            client_program,
            failures: Vec::new(),
            round_trip: None,
            commands: None,
            operations: BTreeMap::new(),
        };
        let authority = Authority::new();
        let roles = [
            (Role::Metastore, shape.metastores),
            (Role::Bookie, shape.bookies),
            (Role::Client, shape.clients),
            (Role::Admin, 1),
        ];
        for (role, count) in roles {
            (0..count).for_each(|number| cluster.add_machine(role, number, &authority));
        }
        cluster.found();
        cluster.disks().for_each(|disk| disk.set_capacity_bytes(Some(DISK_BYTES)));
        cluster
    }

    /// Replaces the program that clients run from their next start on.
    pub(crate) fn set_client_program(&mut self, program: ClientProgram) {
        self.client_program = program;
    }

    /// Runs everything for a while.
    pub(crate) fn run_for(&mut self, duration: Duration) {
        let end = elapsed() + duration;
        while elapsed() < end {
            self.step();
        }
    }

    /// Runs everything for one tick of the clock.
    fn step(&mut self) {
        self.run_commands();
        for index in 0..self.nodes.len() {
            self.restart_if_due(index);
            let node = &self.nodes[index];
            if node.is_wanted
                && !node.is_masked
                && node.start_at <= elapsed()
                && !self.world.machines[index].is_running()
            {
                self.start_process(index);
            }
        }
        for (index, end) in self.world.tick() {
            let node = &mut self.nodes[index];
            node.is_wanted &= node.role != Role::Client;
            node.start_at = elapsed() + RESTART_PAUSE;
            if let Err(why) = end {
                tracing::error!(why, "process failed");
                self.failures.push(Failure {
                    server: index,
                    refusal: self.refusal(index, &why),
                    why,
                });
            }
        }
    }

    /// Returns the servers that have failed since the last call.
    pub(crate) fn take_failures(&mut self) -> Vec<Failure> {
        mem::take(&mut self.failures)
    }

    pub(crate) fn machine(&mut self, index: usize) -> &mut Machine {
        &mut self.world.machines[index]
    }

    /// Returns the disk of a server's data directory.
    pub(crate) fn disk(&self, server: usize, number: usize) -> MemoryDisk {
        self.world.machines[server].disks.disk(&dir(number))
    }

    /// Returns the disks of all servers.
    pub(crate) fn disks(&self) -> impl Iterator<Item = MemoryDisk> {
        let dirs = |server| self.shape.dirs(server).map(move |number| (server, number));
        self.shape.servers().flat_map(dirs).map(|(server, number)| self.disk(server, number))
    }

    /// Puts a disk in the place of another, and returns that.
    pub(crate) fn replace_disk(
        &self,
        server: usize,
        number: usize,
        disk: MemoryDisk,
    ) -> MemoryDisk {
        self.world.machines[server].disks.replace(&dir(number), disk)
    }

    /// Creates a new cluster on the empty disk of the first member.
    pub(crate) fn found(&mut self) {
        self.nodes[0].is_founder = true;
        create_founder(&self.world.machines[0].disks(), &dir(0)).unwrap();
    }

    /// Returns how much memory a machine's process may use.
    pub(crate) fn memory_bytes_max(&self, index: usize) -> usize {
        match self.nodes[index].role {
            Role::Metastore => METASTORE_BYTES_MAX,
            Role::Bookie => BOOKIE_MEMORY_BYTES + CONNECTION_BYTES_MAX,
            Role::Client | Role::Admin => {
                let Budgets { unconfirmed_bytes, backlog_bytes, .. } = budgets(index);
                unconfirmed_bytes + backlog_bytes + CLIENT_BYTES_MAX
            }
        }
    }

    /// Lets the process of a machine run from the next step on.
    pub(crate) fn start(&mut self, index: usize) {
        self.nodes[index].is_wanted = true;
        self.nodes[index].start_at = elapsed();
    }

    fn start_process(&mut self, index: usize) {
        let (stop, stopped) = oneshot::channel();
        self.nodes[index].stop = Some(stop);
        self.nodes[index].starts += 1;
        match self.nodes[index].role {
            Role::Metastore => {
                let config = self.metastore_config(index);
                self.nodes[index].was_far = self.is_far(index);
                let options = inkfast_metastore_server::Options {
                    guard: Some(self.guard),
                    round_trip: self.round_trip,
                    ..Default::default()
                };
                self.world.machines[index].start(run_metastore(config, options, stopped));
            }
            Role::Bookie => {
                // A declaration is used up by a process that has begun to serve with it.
                let Node { rollback_declared_at, is_serving, starts, .. } = &mut self.nodes[index];
                rollback_declared_at
                    .take_if(|at| *at + 1 < *starts && is_serving.load(Ordering::Relaxed));
                let is_serving = Arc::<AtomicBool>::default();
                self.nodes[index].is_serving = is_serving.clone();
                // The address may change with a start. But by the address alone, clients notice that a new
                // bookie is one that has lost its disks.
                if !self.shape.may_lose_data {
                    self.nodes[index].port = PORT + fastrand::u16(..2);
                }
                let config = self.bookie_config(index);
                let options = inkfast_bookie::Options {
                    rejoins_in_place: self.nodes[index].rejoins,
                    is_rolled_back: self.nodes[index].rollback_declared_at.is_some(),
                    group: self.nodes[index].labels.1,
                    ..Default::default()
                };
                self.world.machines[index].start(run_bookie(config, options, is_serving, stopped));
            }
            Role::Admin => self.world.machines[index].start(pending()),
            Role::Client => {
                let program = (self.client_program)(self.configs(index), index);
                self.world.machines[index].start(program.map(Ok));
            }
        }
    }

    /// Returns whether the process of a machine has ended, and is not to be started again.
    pub(crate) fn has_ended(&self, index: usize) -> bool {
        !self.nodes[index].is_wanted && !self.world.machines[index].is_running()
    }

    /// Returns whether the latest process of a bookie has begun to serve.
    pub(crate) fn is_serving(&self, bookie: usize) -> bool {
        self.nodes[bookie].is_serving.load(Ordering::Relaxed)
    }

    /// Asks a server to stop. It is not started again by itself.
    pub(crate) fn stop(&mut self, index: usize) {
        self.nodes[index].is_wanted = false;
        if let Some(stop) = self.nodes[index].stop.take() {
            // The process may have ended meanwhile.
            let _ = stop.send(());
            self.world.machines[index].wake();
        }
    }

    /// Kills a process, with the power of its machine if a seed is given for what the disks keep. It
    /// is not started again by itself.
    pub(crate) fn kill(&mut self, index: usize, power_loss: Option<u64>) {
        match power_loss {
            Some(seed) => self.world.machines[index].lose_power(seed),
            None => self.world.machines[index].kill(),
        }
        self.nodes[index].is_wanted = false;
    }

    fn add_machine(&mut self, role: Role, number: usize, authority: &Authority) {
        let name = format!("{role}-{number}");
        let identity = authority.identity(role, &name);
        self.add_node(role, &name, identity);
    }

    fn add_node(&mut self, role: Role, machine: &str, identity: Identity) {
        self.nodes.push(Node {
            role,
            identity,
            is_founder: false,
            port: PORT,
            has_host_name: false,
            stop: None,
            is_serving: Arc::default(),
            is_wanted: true,
            start_at: elapsed(),
            is_masked: false,
            was_far: false,
            restart_at: None,
            starts: 0,
            rejoins: false,
            rollback_declared_at: None,
            labels: (None, None),
        });
        self.world.add_machine(machine);
    }

    fn metastore_addresses(&self) -> Vec<String> {
        (0..self.shape.metastores).map(|index| self.address(index)).collect()
    }

    /// Returns the address by which others know a server.
    pub(crate) fn address(&self, index: usize) -> String {
        self.named_address(index).unwrap_or_else(|| self.listen_address(index))
    }

    fn named_address(&self, index: usize) -> Option<String> {
        let node = &self.nodes[index];
        node.has_host_name.then(|| format!("{}:{}", self.world.machines[index].name, node.port))
    }

    fn listen_address(&self, index: usize) -> String {
        format!("{}:{}", self.world.machines[index].address, self.nodes[index].port)
    }

    pub(crate) fn client_config(&self, index: usize) -> inkfast::Config {
        let identity = self.nodes[index].identity.clone();
        let mut config = inkfast::Config::new(self.metastore_addresses(), identity);
        config.net = self.world.machines[index].net();
        config.budgets = budgets(index);
        config
    }

    pub(crate) fn configs(&self, index: usize) -> Configs {
        let client = self.client_config(index);
        let identity = self.nodes[self.shape.operator()].identity.clone();
        Configs { admin: inkfast::Config { identity, ..client.clone() }, client }
    }

    fn metastore_config(&self, index: usize) -> inkfast_metastore_server::Config {
        let is_founder = self.nodes[index].is_founder;
        inkfast_metastore_server::Config {
            dir: dir(0),
            listen: self.listen_address(index),
            advertise: self.named_address(index),
            join: if is_founder { Vec::new() } else { self.metastore_addresses() },
            identity: self.nodes[index].identity.clone(),
            net: self.world.machines[index].net(),
            disks: self.world.machines[index].disks(),
            log_limits: log_limits(index),
        }
    }

    fn bookie_config(&self, index: usize) -> inkfast_bookie::Config {
        let mut dirs: Vec<_> = self.shape.dirs(index).map(dir).collect();
        // They may be given in any order.
        fastrand::shuffle(&mut dirs);
        inkfast_bookie::Config {
            dirs,
            min_free: Some(MinFree::Percent(10)),
            memory_bytes: Some(BOOKIE_MEMORY_BYTES as u64),
            scrub_rate: None,
            rejoin_empty: None,
            listen: self.listen_address(index),
            advertise: self.named_address(index).into_iter().collect(),
            metastore: self.metastore_addresses(),
            identity: self.nodes[index].identity.clone(),
            rack: self.nodes[index].labels.0.map(str::to_owned),
            net: self.world.machines[index].net(),
            disks: self.world.machines[index].disks(),
        }
    }
}

impl Authority {
    fn new() -> Self {
        let name = format!("inkfast-simulation-{}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        // A process that was killed may have left one, with which the run would be another.
        let _ = std::fs::remove_dir_all(&dir);
        let authority = CertificateAuthority::open_or_create(&dir, "simulation").unwrap();
        Self { dir, authority }
    }

    fn identity(&self, role: Role, name: &str) -> Identity {
        self.authority.issue(role, Some(name)).unwrap();
        // From memory: a simulated process reads no file again.
        let files = ["ca.pem", &format!("{role}-{name}.pem"), &format!("{role}-{name}.key")];
        let [authority, certificate, key] =
            files.map(|file| std::fs::read(self.dir.join(file)).unwrap());
        Identity::from_bytes(&authority, &certificate, &key).unwrap()
    }
}

impl Drop for Authority {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

/// Returns the budgets of a client. Often little, so that a run notices what is never given back.
fn budgets(client: usize) -> Budgets {
    let Budgets { unconfirmed_bytes, backlog_bytes, .. } = Budgets::default();
    Budgets::default()
        .with_unconfirmed_bytes(unconfirmed_bytes >> (client % 4))
        .with_backlog_bytes(backlog_bytes >> (client % 6))
        .with_connections(NonZeroU8::new([1, 1, 3][client % 3]).unwrap())
}

/// Returns the limits of a metastore's log. Small, so that new members and slow ones need a snapshot, and
/// half of the time also those who have missed little.
fn log_limits(member: usize) -> LogLimits {
    let kept_entries = [5, 50][member % 2];
    LogLimits { snapshot_entries: 200, kept_entries, snapshot_bytes: 1 << 20 }
}

/// Returns the path of the data directory with this number.
fn dir(number: usize) -> PathBuf {
    PathBuf::from(format!("data-{number}"))
}
