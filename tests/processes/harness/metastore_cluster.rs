//! A cluster whose metastore has several members, each a process.
//!
//! Each member has its port from the beginning, so clients know the addresses of members that start later.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::cli::{Cli, write_config};
use super::daemon::{Daemon, StartingDaemon, create_certs, create_founder, reserve_address};
use super::library::Library;
use super::metastore_status::MetastoreStatus;
use super::process::{Outcome, Process, Signal};
use super::{TIMEOUT, wait_until};

/// A cluster in a temporary directory. Some members of its metastore may not have started yet.
pub(crate) struct MetastoreCluster {
    pub(crate) members: Vec<Member>,
    pub(crate) bookies: Vec<Daemon>,
    /// Knows the addresses of all members, started or not.
    pub(crate) cli: Cli,
    /// The last field, so that the directory is removed after the processes are killed.
    home: TempDir,
}

/// A member of the metastore, which can be killed and started again with its data and address.
pub(crate) struct Member {
    home: PathBuf,
    dir: String,
    pub(crate) address: SocketAddr,
    /// Keeps other processes from getting the port.
    reservation: UdpSocket,
    join: Vec<SocketAddr>,
    process: Option<Process>,
}

impl MetastoreCluster {
    /// Starts a cluster with all of its members.
    pub(crate) fn start(members: usize, bookies: usize) -> Self {
        let mut cluster = Self::start_first(members, bookies);
        (1..members).for_each(|member| cluster.join(member));
        cluster
    }

    /// Starts a cluster with only the first of its members. [`join`](Self::join) starts the others.
    pub(crate) fn start_first(members: usize, bookies: usize) -> Self {
        let home = TempDir::new().unwrap();
        create_certs(home.path(), "certs");
        let member = |index| Member::new(home.path(), index);
        let mut members: Vec<_> = (0..members).map(member).collect();
        members[0].found();
        let addresses: Vec<_> = members.iter().map(|member| member.address).collect();
        let config = write_config(home.path(), "client.toml", &addresses, "certs");
        let cli = Cli::new(home.path(), config);
        let mut cluster = Self { members, bookies: Vec::new(), cli, home };
        let starting: Vec<_> = (0..bookies).map(|index| cluster.spawn_bookie(index)).collect();
        cluster.bookies = starting.into_iter().map(StartingDaemon::wait_ready).collect();
        cluster
    }

    fn spawn_bookie(&self, index: usize) -> StartingDaemon {
        let dir = format!("bookie-{index}");
        let metastore = comma_separated(&self.addresses());
        let mut args = vec!["bookie", "--dir", &dir, "--metastore", &metastore, "--certs", "certs"];
        // The tests must also pass on a disk that is nearly full.
        args.extend(["--min-free", "0"]);
        Daemon::spawn(self.home(), &args)
    }

    /// Starts a member that joins the running ones, and waits until it is a voter.
    pub(crate) fn join(&mut self, member: usize) {
        let running: Vec<_> = self.running().map(|member| self.members[member].address).collect();
        self.members[member].start(&running);
    }

    /// Removes a member that is down, and starts a new one at its address.
    pub(crate) fn replace(&mut self, member: usize) {
        self.leader();
        self.metastore_command("remove-member", member).expect_success();
        self.join(member);
    }

    /// Returns the directory with the data and the logs of all processes.
    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().map(|member| member.address).collect()
    }

    /// Returns the members whose processes run.
    pub(crate) fn running(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|&member| self.members[member].process.is_some())
    }

    /// Returns a client that knows only these members, in this order.
    pub(crate) fn cli_of(&self, members: &[usize]) -> Cli {
        let addresses: Vec<_> = members.iter().map(|&m| self.members[m].address).collect();
        self.cli_at(&addresses)
    }

    fn cli_at(&self, addresses: &[SocketAddr]) -> Cli {
        let file = format!("client-{}.toml", comma_separated(addresses));
        Cli::new(self.home(), write_config(self.home(), &file, addresses, "certs"))
    }

    /// Returns the client library with the addresses of all members. Its requests have a long timeout, because
    /// the duration of an election or a restart depends on the machine's load.
    pub(crate) fn library(&self) -> Library {
        Library::new(self.home().join("certs"), self.addresses()).with_timeout(TIMEOUT)
    }

    /// Waits until a running member leads, and returns it.
    pub(crate) fn leader(&self) -> usize {
        let cli = self.cli_of(&self.running().collect::<Vec<_>>());
        let mut leader = None;
        wait_until("the metastore has a leader", || {
            leader = MetastoreStatus::ask(&cli).and_then(|status| {
                // For a moment, the others still follow a leader that was killed.
                let address = status.leader().filter(|leader| leader.reachable)?.address;
                self.members.iter().position(|member| member.address == address)
            });
            leader.is_some()
        });
        leader.expect("it was waited for")
    }

    /// Returns the running members that do not lead.
    pub(crate) fn followers(&self) -> Vec<usize> {
        let leader = self.leader();
        self.running().filter(|&member| member != leader).collect()
    }

    /// Waits until the metastore has exactly these members, and each is reachable, votes, follows
    /// the leader, and has applied the changes that the leader had applied before.
    pub(crate) fn wait_healthy(&self, members: &[usize]) -> MetastoreStatus {
        let addresses: Vec<_> = members.iter().map(|&m| self.members[m].address).collect();
        self.wait_healthy_at(&addresses)
    }

    /// Does the same for members at these addresses.
    pub(crate) fn wait_healthy_at(&self, addresses: &[SocketAddr]) -> MetastoreStatus {
        let cli = self.cli_at(addresses);
        let mut applied = None;
        let mut healthy = None;
        wait_until("all members are healthy", || {
            healthy = MetastoreStatus::ask(&cli).filter(|status| {
                applied = applied.or_else(|| status.leader()?.applied);
                // Shown only if the test fails.
                eprintln!("waiting for {applied:?}: {status:?}");
                status.is_healthy(addresses, applied)
            });
            healthy.is_some()
        });
        healthy.expect("it was waited for")
    }

    /// Waits until the running members are healthy, and the metastore has no others.
    pub(crate) fn wait_all_healthy(&self) -> MetastoreStatus {
        self.wait_healthy(&self.running().collect::<Vec<_>>())
    }

    /// Runs `inkfast metastore COMMAND ADDRESS` with the address of a member.
    pub(crate) fn metastore_command(&self, command: &str, member: usize) -> Outcome {
        let address = self.members[member].address.to_string();
        self.cli.run(&["metastore", command, &address])
    }
}

impl Member {
    /// Reserves a port for a member.
    pub(crate) fn new(home: &Path, index: usize) -> Self {
        let (address, reservation) = reserve_address();
        Self {
            home: home.into(),
            dir: format!("metastore-{index}"),
            address,
            reservation,
            join: Vec::new(),
            process: None,
        }
    }

    pub(crate) fn dir(&self) -> PathBuf {
        self.home.join(&self.dir)
    }

    /// Changes the directory for the next start.
    pub(crate) fn use_dir(&mut self, dir: &str) {
        dir.clone_into(&mut self.dir);
    }

    /// Starts the member as the first one of a new cluster.
    pub(crate) fn found(&mut self) {
        create_founder(&self.dir());
        self.start(&[]);
    }

    /// Starts the member and waits until it is ready.
    pub(crate) fn start(&mut self, join: &[SocketAddr]) {
        self.spawn(join);
        self.wait_ready();
    }

    /// Starts the member without waiting until it is ready.
    pub(crate) fn spawn(&mut self, join: &[SocketAddr]) {
        assert!(self.process.is_none(), "the member still runs");
        self.join = join.to_vec();
        let address = self.address.to_string();
        let join = comma_separated(join);
        let mut args = vec!["start", "metastore", "--dir", &self.dir, "--certs", "certs"];
        args.extend(["--listen", &address]);
        if !join.is_empty() {
            args.extend(["--join", &join]);
        }
        self.process = Some(Process::start(&self.home, None, &args));
    }

    /// Waits for the line `ready metastore ADDRESS`.
    pub(crate) fn wait_ready(&mut self) {
        let line = self.process().wait_for_line("ready");
        assert_eq!(line, format!("ready metastore {}\n", self.address));
    }

    /// Returns the running process.
    pub(crate) fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the member runs")
    }

    pub(crate) fn signal(&mut self, signal: Signal) {
        self.process().signal(signal);
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().expect("the member runs").kill();
    }

    /// Gives the member another address, at which it starts the next time.
    pub(crate) fn change_address(&mut self) {
        assert!(self.process.is_none(), "the member still runs");
        (self.address, self.reservation) = reserve_address();
    }

    /// Waits until the process exits by itself.
    pub(crate) fn wait(&mut self) -> Outcome {
        self.process.take().expect("the member runs").wait()
    }

    /// Starts the member again with the arguments of its last start.
    pub(crate) fn restart(&mut self) {
        self.respawn();
        self.wait_ready();
    }

    /// Does the same without waiting until it is ready.
    pub(crate) fn respawn(&mut self) {
        self.spawn(&self.join.clone());
    }
}

fn comma_separated(addresses: &[SocketAddr]) -> String {
    let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    addresses.join(",")
}
