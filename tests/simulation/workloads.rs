//! What clients do, one workload a file. A client runs some of them at once.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use inkfast::ledger::{EntryId, LedgerId, LedgerState};
use inkfast::{Client, Error, Replication};
use inkfast_catalog::access::{Grant, Right};
use inkfast_metastore::RemoteMetastore;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::security;
use crate::cluster::{Configs, Shape};
use crate::oracle::{Event, Oracle};

pub(crate) mod alarms;
pub(crate) mod archive;
pub(crate) mod check;
mod delete;
pub(crate) mod flood;
pub(crate) mod idle_writers;
mod late_add;
pub(crate) mod logs;
pub(crate) mod metastore;
pub(crate) mod network;
pub(crate) mod old_writers;
mod race;
pub(crate) mod racks;
pub(crate) mod read;
pub(crate) mod recover;
pub(crate) mod repair_delay;
pub(crate) mod replay;
pub(crate) mod restored_logs;
pub(crate) mod retention;
pub(crate) mod service;
pub(crate) mod tail;
mod write;

/// Ensembles, write quorums and ack quorums. The fewer copies there are, the sooner a lost one is noticed.
const REPLICATIONS: [(usize, usize, usize); 10] = [
    (1, 1, 1),
    (1, 1, 1),
    (1, 1, 1),
    (3, 2, 2),
    (3, 2, 2),
    (3, 3, 2),
    (3, 3, 2),
    (3, 3, 3),
    (4, 3, 2),
    (5, 3, 2),
];

type Workload = fn(Session) -> Pin<Box<dyn Future<Output = ()> + Send>>;

/// Each workload, and how many of 100 clients run it: in most runs, and in those that are about the
/// metastore.
const ALL: [(Workload, u8, u8); 22] = [
    (|session| Box::pin(write::run(session)), 100, 100),
    (|session| Box::pin(write::run(session)), 50, 0),
    (|session| Box::pin(write::run_many(session)), 25, 0),
    (|session| Box::pin(old_writers::run(session)), 50, 10),
    (|session| Box::pin(race::run(session)), 50, 10),
    (|session| Box::pin(recover::run(session)), 50, 10),
    (|session| Box::pin(repair_delay::run(session)), 30, 10),
    (|session| Box::pin(read::run(session)), 50, 10),
    (|session| Box::pin(logs::write(session)), 50, 10),
    (|session| Box::pin(logs::read(session)), 30, 10),
    (|session| Box::pin(logs::follow(session)), 30, 10),
    (|session| Box::pin(logs::consume(session)), 30, 10),
    (|session| Box::pin(logs::delete(session)), 20, 10),
    (|session| Box::pin(logs::stand_by(session)), 60, 60),
    (|session| Box::pin(tail::run(session)), 50, 10),
    (|session| Box::pin(delete::run(session)), 20, 10),
    (|session| Box::pin(flood::run(session)), 20, 10),
    (|session| Box::pin(metastore::transactions::run(session)), 20, 100),
    (|session| Box::pin(metastore::watch::run(session)), 20, 50),
    (|session| Box::pin(metastore::stale_reads::run(session)), 20, 50),
    (|session| Box::pin(metastore::leases::run(session)), 20, 50),
    (|session| Box::pin(metastore::terms::run(session)), 10, 50),
];

/// The pause of a client between two calls that fail.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// A client's connection to the cluster, and what it was told. Clones share it.
#[derive(Clone)]
pub(crate) struct Session {
    pub(crate) client: Client,
    pub(crate) configs: Configs,
    pub(crate) oracle: Oracle,
    /// The client's machine.
    pub(crate) machine: usize,
    pub(crate) shape: Shape,
}

/// Returns the grants that all workloads of a machine need together.
pub(crate) fn grants(machine: usize) -> Vec<Grant> {
    let ledgers = Grant {
        pattern: "default".to_owned(),
        is_namespace: true,
        read: false,
        write: true,
        delete: true,
    };
    [
        vec![ledgers],
        security::grants(
            &["busy-service", "quiet-service", "killed-writer"],
            &[Right::Write, Right::Delete],
        ),
        security::grants(&logs::NAMES, &[Right::Write, Right::Delete]),
        security::grants(&[&format!("temporary-{machine}")], &[Right::Write, Right::Delete]),
        security::grants(&["idle-*"], &[Right::Write]),
    ]
    .concat()
}

/// Runs a client's process until the work is over.
pub(crate) async fn run(configs: Configs, oracle: Oracle, machine: usize, shape: Shape) {
    let Some(client) = connect(configs.client.clone(), &oracle, machine).await else { return };
    let session = Session { client, configs, oracle, machine, shape };
    let mut tasks = JoinSet::new();
    for (workload, percent, metastore_percent) in ALL {
        let percent = if shape.is_about_metastore { metastore_percent } else { percent };
        if fastrand::u8(..100) < percent {
            tasks.spawn(workload(session.clone()));
        }
    }
    tasks.join_all().await;
}

/// Connects a client, or returns none if the work is over.
pub(crate) async fn connect(
    config: inkfast::Config,
    oracle: &Oracle,
    machine: usize,
) -> Option<Client> {
    while !oracle.is_over() {
        let timeout = Duration::from_secs(15);
        let connecting = Client::connect(config.clone());
        match oracle.call(machine, "connect", timeout, connecting).await {
            Ok(client) => return Some(client),
            Err(error) if error.is_metastore_unavailable() => sleep(RETRY_PAUSE).await,
            Err(error) => {
                oracle.violation(format!("not connected: {error}"));
                return None;
            }
        }
    }
    None
}

impl Session {
    /// Returns a client of the metastore itself, which may write all keys.
    pub(crate) fn metastore(&self) -> RemoteMetastore {
        metastore::connect(&self.configs.admin, self.configs.admin.metastore.clone())
    }

    /// Returns a replication for which there are enough bookies.
    fn any_replication(&self) -> Replication {
        let possible = REPLICATIONS.into_iter().filter(|(ensemble, write_quorum, _)| {
            *ensemble <= self.shape.ensemble_max()
                && (*write_quorum > 1 || !self.shape.may_lose_data)
        });
        let chosen = fastrand::choice(possible.collect::<Vec<_>>());
        let (ensemble, write_quorum, ack_quorum) = chosen.expect("there are three bookies");
        Replication::new(ensemble, write_quorum, ack_quorum).expect("it is valid")
    }

    /// Waits for a call, which has to end in time.
    async fn call<T>(&self, name: &'static str, seconds: u64, call: impl Future<Output = T>) -> T {
        self.oracle.call(self.machine, name, Duration::from_secs(seconds), call).await
    }

    /// Notes a failed call on a ledger, and waits a little.
    async fn failed(&self, ledger: LedgerId, error: &Error) {
        if self.shape.is_maintained
            && matches!(error, Error::Fenced(_))
            && !self.is_open(ledger).await
        {
            // Bookies recover a ledger that holds up a refill or a drain if its writer cannot reach them.
            self.oracle.tell(ledger, &Event::RecoveryRequested);
        }
        self.oracle.tell(ledger, &Event::Failed(error));
        sleep(RETRY_PAUSE).await;
    }

    /// Returns whether a ledger exists and is open, once the metastore responds.
    async fn is_open(&self, ledger: LedgerId) -> bool {
        loop {
            match self.client.ledger_metadata(ledger).await {
                Err(error) if error.is_metastore_unavailable() => sleep(RETRY_PAUSE).await,
                found => return found.is_ok_and(|metadata| metadata.state == LedgerState::Open),
            }
        }
    }

    /// Now and then lets a slow reader wait, so that what it reads has to wait for it.
    async fn fall_behind(&self) {
        if fastrand::u8(..50) == 0 {
            self.pause(500).await;
        }
    }

    /// Waits up to this long, or until the work is over.
    async fn pause(&self, milliseconds_max: u64) {
        for _ in 0..fastrand::u64(..=milliseconds_max / 10) {
            if self.oracle.is_over() {
                return;
            }
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// One ledger of many has large entries, so that it fills budgets and disks.
const LEDGERS_PER_LARGE_ONE: u64 = 16;

/// Returns the payload of an entry: always the same, and different from those of all others.
pub(crate) fn payload(ledger: LedgerId, entry: EntryId) -> Bytes {
    let name = format!("entry {entry} of ledger {ledger}");
    let mut random = fastrand::Rng::with_seed(u64::from(crc32c::crc32c(name.as_bytes())));
    let bytes = match random.u8(..) {
        _ if ledger.get() % LEDGERS_PER_LARGE_ONE == 1 => random.usize(..20_000),
        0 => random.usize(..200_000),
        1..30 => random.usize(..10_000),
        _ => random.usize(..200),
    };
    let mut payload = name.into_bytes();
    payload.resize(payload.len() + bytes, random.u8(..));
    payload.into()
}
