//! Servers as processes.

use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::process::{Outcome, Process, Signal};

/// A server that can be killed and started again at its address.
pub(crate) struct Daemon {
    home: PathBuf,
    args: Vec<String>,
    pub(crate) address: SocketAddr,
    /// Keeps other processes from getting the port while the server is killed.
    reservation: Option<Arc<UdpSocket>>,
    /// The id of a bookie.
    pub(crate) id: Option<String>,
    /// `None` while the server is killed.
    pub(crate) process: Option<Process>,
}

/// A server that has not printed `ready` yet.
pub(crate) struct StartingDaemon {
    home: PathBuf,
    args: Vec<String>,
    reservation: Option<Arc<UdpSocket>>,
    process: Process,
}

impl Daemon {
    /// Starts `inkfast start ARGS` at a free port.
    pub(crate) fn spawn(home: &Path, args: &[&str]) -> StartingDaemon {
        let (address, reservation) = reserve_address();
        let reservation = Some(Arc::new(reservation));
        StartingDaemon { reservation, ..Self::spawn_at(home, args, &address.to_string()) }
    }

    pub(crate) fn spawn_at(home: &Path, args: &[&str], listen: &str) -> StartingDaemon {
        let process = run_server(home, args, listen);
        let args = args.iter().map(|&arg| arg.into()).collect();
        StartingDaemon { home: home.into(), args, reservation: None, process }
    }

    /// Returns the running process.
    pub(crate) fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the server runs")
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().expect("the server runs").kill();
    }

    /// Starts a killed server again at its address.
    pub(crate) fn restart(&mut self) {
        *self = self.respawn().wait_ready();
    }

    /// Kills the server, if it runs, and starts it again with more arguments.
    pub(crate) fn restart_with(&mut self, args: &[&str]) {
        if self.process.is_some() {
            self.kill();
        }
        *self = self.respawn_with(args).wait_ready();
    }

    /// Stops a bookie in order, and starts it with an empty directory in place of its only one.
    pub(crate) fn replace_disk(&mut self) {
        self.process().signal(Signal::Terminate);
        self.process.take().unwrap().wait().expect_success();
        let dir = self.args.iter().skip_while(|arg| *arg != "--dir").nth(1).unwrap();
        fs::remove_dir_all(self.home.join(dir)).unwrap();
        let id = self.id.clone().unwrap();
        self.restart_with(&["--rejoin-empty", &id]);
    }

    /// Does the same as [`respawn`](Self::respawn), with more arguments.
    pub(crate) fn respawn_with(&mut self, args: &[&str]) -> StartingDaemon {
        let args: Vec<_> = args.iter().map(|&arg| arg.to_owned()).collect();
        if !self.args.ends_with(&args) {
            self.args.extend(args);
        }
        self.respawn()
    }

    /// Starts a killed server again at its address, without waiting until it is ready.
    pub(crate) fn respawn(&mut self) -> StartingDaemon {
        assert!(self.process.is_none(), "the server still runs");
        let args: Vec<_> = self.args.iter().map(String::as_str).collect();
        let starting = Self::spawn_at(&self.home, &args, &self.address.to_string());
        StartingDaemon { reservation: self.reservation.clone(), ..starting }
    }

    /// Panics unless a text has the id or the address of this bookie.
    pub(crate) fn assert_named_in(&self, text: &str) {
        let id = self.id.as_deref().expect("only a bookie has an id");
        let is_named = text.contains(id) || text.contains(&self.address.to_string());
        assert!(is_named, "bookie {id} at {} is not named in: {text}", self.address);
    }
}

impl StartingDaemon {
    pub(crate) fn wait_for_log(&mut self, text: &str) {
        self.process.wait_for_log(text);
    }

    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    /// Waits until the process exits instead.
    pub(crate) fn wait(self) -> Outcome {
        self.process.wait()
    }

    /// Waits for the line `ready metastore ADDRESS` or `ready bookie ADDRESS ID`.
    pub(crate) fn wait_ready(mut self) -> Daemon {
        let line = self.process.wait_for_line("ready");
        let mut words = line.split_whitespace().skip(2);
        let address = words.next().and_then(|address| address.parse().ok());
        let address = address.unwrap_or_else(|| panic!("no address in `{line}`"));
        let id = words.next().map(str::to_owned);
        let Self { home, args, reservation, process } = self;
        Daemon { home, args, address, reservation, id, process: Some(process) }
    }
}

/// Returns an address to listen on, and a socket with the same port on 127.0.0.1. While that is open, the system
/// gives the port to no other process of the tests: they ask for a free one on 127.0.0.1, or on all addresses.
pub(crate) fn reserve_address() -> (SocketAddr, UdpSocket) {
    let reservation = UdpSocket::bind("127.0.0.1:0").unwrap();
    let port = reservation.local_addr().unwrap().port();
    (([127, 0, 0, 2], port).into(), reservation)
}

/// Starts `inkfast start ARGS --listen ADDRESS` without waiting until it is ready.
pub(crate) fn run_server(home: &Path, args: &[&str], listen: &str) -> Process {
    Process::start(home, None, &[&["start"], args, &["--listen", listen]].concat())
}

/// Creates the first member of an open cluster, which takes less time than `metastore init` does.
pub(crate) fn create_founder(dir: &Path) {
    inkfast_metastore_server::create_founder(&inkfast_disk::Disks::Os, dir).unwrap();
}

/// Creates the certificates of a cluster in a new directory below `home`.
pub(crate) fn create_certs(home: &Path, dir: &str) {
    Process::start(home, None, &["certs", "create", "--dir", dir]).wait().expect_success();
}
