//! An operator who follows the manuals while faults happen, and waits only for `status` and `can-stop`.
//!
//! Each procedure is an async function in a file of its own, and a row of [`PROCEDURES`]. It reaches the cluster
//! as the command does, and the machines by a [`Shell`].

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::future::{BoxFuture, FutureExt};
use inkfast::Error;
use inkfast::ledger::BookieId;
use inkfast_metastore::RemoteMetastore;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::cluster::{Cluster, Configs, Shape, Shell};
use crate::oracle::Oracle;
use crate::workloads::idle_writers::IdleWriters;
use crate::workloads::racks::Confirmed;
use crate::workloads::restored_logs::Told;
use crate::workloads::{RETRY_PAUSE, Session, check};
use crate::world::elapsed;

mod drain;
pub(crate) mod failover;
mod lose_rack;
pub(crate) mod moves;
mod replace_disks;
pub(crate) mod restore;
mod rolling_restart;
mod status;

/// How often the operator looks whether a process has stopped.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The most procedures in a plan.
const PROCEDURES_MAX: usize = 4;

/// Something that a manual tells operators to do.
#[derive(Clone, Copy)]
struct Procedure {
    name: &'static str,
    /// How often it is chosen in comparison with the others.
    weight: usize,
    is_possible: fn(&Shape) -> bool,
    run: fn(&mut Operator) -> BoxFuture<'_, ()>,
}

const REPLACE_DISKS: &str = "replace all disks";
const DRAIN: &str = "drain a bookie";

const PROCEDURES: [Procedure; 3] = [
    Procedure {
        name: REPLACE_DISKS,
        weight: 3,
        is_possible: |_| true,
        run: |operator| replace_disks::run(operator).boxed(),
    },
    Procedure {
        name: "rolling restart",
        weight: 1,
        is_possible: |_| true,
        run: |operator| rolling_restart::run(operator).boxed(),
    },
    Procedure {
        name: DRAIN,
        weight: 3,
        is_possible: |shape| shape.bookies > shape.ensemble_max(),
        run: |operator| drain::run(operator).boxed(),
    },
];

/// What the operator does in a run.
#[derive(Debug)]
pub(crate) struct Plan {
    procedures: Vec<Procedure>,
    /// No procedure but the first begins after this time.
    end: Duration,
    /// Whether a fault destroys data of the unlucky bookie behind the cluster's back.
    loses_data: bool,
    random: Rng,
}

struct Operator {
    session: Session,
    /// A program with the certificate and the grants of the first client. Health checks need no more than that.
    application: Session,
    /// The metastore, for an admin.
    store: Arc<RemoteMetastore>,
    shell: Shell,
    plan: Plan,
}

impl Plan {
    pub(crate) fn random(mut random: Rng, shape: &Shape, end: Duration, loses_data: bool) -> Self {
        let possible = PROCEDURES.into_iter().filter(|procedure| (procedure.is_possible)(shape));
        let weighted: Vec<_> = possible.flat_map(|it| std::iter::repeat_n(it, it.weight)).collect();
        let count = if shape.is_maintained { random.usize(1..=PROCEDURES_MAX) } else { 0 };
        let procedures = (0..count).map(|_| weighted[random.usize(..weighted.len())]).collect();
        Self { procedures, end, loses_data, random }
    }

    pub(crate) fn replaces_disks(&self) -> bool {
        self.procedures.iter().any(|procedure| procedure.name == REPLACE_DISKS)
    }

    pub(crate) fn drains(&self) -> bool {
        self.procedures.iter().any(|procedure| procedure.name == DRAIN)
    }
}

impl fmt::Debug for Procedure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

/// Starts the operator on its machine. It ends soon after its plan does.
pub(crate) fn start(cluster: &mut Cluster, oracle: &Oracle, plan: Plan) -> JoinHandle<()> {
    spawn(cluster, oracle, plan, Operator::run)
}

/// Starts an operator who only loses and restores the metastore.
pub(crate) fn start_restores(
    cluster: &mut Cluster,
    oracle: &Oracle,
    plan: Plan,
    told: Told,
) -> JoinHandle<()> {
    spawn(
        cluster,
        oracle,
        plan,
        |mut operator| async move { restore::run(&mut operator, told).await },
    )
}

/// Starts an operator who adds bookies, loses a rack, and replaces it.
pub(crate) fn start_rack_loss(
    cluster: &mut Cluster,
    oracle: &Oracle,
    plan: Plan,
    confirmed: Confirmed,
) -> JoinHandle<()> {
    spawn(cluster, oracle, plan, |mut operator| async move {
        lose_rack::run(&mut operator, confirmed).await
    })
}

/// Starts an operator who changes bookies and options, and compares the status with real takeovers.
pub(crate) fn start_failovers(
    cluster: &mut Cluster,
    oracle: &Oracle,
    plan: Plan,
) -> JoinHandle<()> {
    spawn(cluster, oracle, plan, |mut operator| async move { failover::run(&mut operator).await })
}

/// Starts an operator who harms bookies while replicas move.
pub(crate) fn start_moves(cluster: &mut Cluster, oracle: &Oracle, plan: Plan) -> JoinHandle<()> {
    spawn(cluster, oracle, plan, |mut operator| async move { moves::run(&mut operator).await })
}

fn spawn<F: Future<Output = ()> + Send>(
    cluster: &mut Cluster,
    oracle: &Oracle,
    plan: Plan,
    work: impl FnOnce(Operator) -> F + Send + 'static,
) -> JoinHandle<()> {
    // The process of the machine starts with the first tick.
    cluster.run_for(Duration::from_millis(1));
    let (shape, shell) = (cluster.shape, cluster.shell());
    let configs = cluster.configs(shape.operator());
    let client = cluster.config_beside_operator(shape.clients().start);
    let application = check::connect(
        Configs { client, ..configs.clone() },
        oracle.clone(),
        shape.operator(),
        shape,
    );
    let session = check::connect(configs, oracle.clone(), shape.operator(), shape);
    let run = async move {
        let session = session.await;
        let application = application.await;
        let store = Arc::new(session.metastore());
        work(Operator { session, application, store, shell, plan }).await;
    };
    cluster.machine(shape.operator()).spawn(run)
}

impl Operator {
    async fn run(mut self) {
        if self.session.shape.is_maintained {
            self.wait_until_healthy().await;
            let writers = IdleWriters::start(&self.application).await;
            for procedure in self.plan.procedures.clone() {
                tracing::info!(target: "fault", ?procedure, "the operator begins");
                (procedure.run)(&mut self).await;
                if elapsed() >= self.plan.end {
                    break;
                }
            }
            self.watch_status().await;
            self.wait_until_healthy().await;
            writers.append(&self.application).await;
        } else if !self.session.shape.is_about_metastore {
            self.watch_status().await;
        }
    }

    /// Stops a server, and waits until its process has exited.
    async fn stop(&self, server: usize) {
        self.shell.run(move |cluster| cluster.mask(server)).await;
        while self.shell.run(move |cluster| cluster.is_running(server)).await {
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn start(&self, server: usize) {
        self.shell.run(move |cluster| cluster.unmask(server)).await;
    }

    /// Returns the id of the bookie on a machine, as `bookie list` shows it.
    async fn bookie_on(&self, machine: usize) -> BookieId {
        let host = self.shell.run(move |cluster| cluster.machine(machine).address).await;
        let prefix = format!("{host}:");
        loop {
            let running = retry(|| self.session.client.catalog().registrations()).await;
            match running.iter().find(|(_, found)| found.addresses[0].starts_with(&prefix)) {
                Some((bookie, _)) => return *bookie,
                None => sleep(RETRY_PAUSE).await,
            }
        }
    }
}

/// Repeats a command while the metastore is unavailable.
async fn retry<T, F: Future<Output = Result<T, impl Into<Error>>>>(command: impl Fn() -> F) -> T {
    loop {
        match command().await.map_err(Into::<Error>::into) {
            Err(error) if error.is_metastore_unavailable() => sleep(RETRY_PAUSE).await,
            outcome => return outcome.unwrap(),
        }
    }
}
