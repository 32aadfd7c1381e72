//! The ninth run of a seed: clients [replay many logs at once](crate::workloads::replay) from slow disks, beside a
//! writer. In some seeds, a bookie freezes meanwhile.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use inkfast::{Client, Error};

use super::{Report, Run};
use crate::cluster::security::is_secured;
use crate::cluster::{Cluster, Shape};
use crate::oracle::Oracle;
use crate::workloads::replay::{self, Logs};
use crate::world::{CpuSpeed, elapsed};

/// How long a phase may take. The slowest disks need a third of it.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The most disk reads for 100 delivered records, including those of the index.
const READS_PERCENT_MAX: u64 = 130;
/// A read latency at which every request is late, so that each one is hedged.
const LATE_LATENCY: Duration = Duration::from_millis(150);

/// Runs a seed. It has no plan of faults.
pub(crate) fn run(seed: u64, _: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: 1,
        bookies: 3,
        clients: random.usize(2..=4),
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: false,
        is_maintained: false,
    };
    let logs = Logs::random(&mut random);
    let latency = Duration::from_millis([3, 10, 30][random.usize(..3)]);
    let interval = Duration::from_millis([2, 50][random.usize(..2)]);
    let frozen = random.bool().then(|| random.usize(shape.bookies()));
    println!(
        "{shape:?}\n{logs:?}\nreads of {latency:?}, appends every {interval:?}, frozen {frozen:?}"
    );
    let mut cluster = Cluster::new(seed, shape, Box::new(|_, _| pending().boxed()));
    crate::trace::start();
    if is_secured(seed) {
        cluster.secure(|client| replay::grants(client == shape.clients().start));
    }
    let mut run = Run { cluster, oracle: Oracle::default(), may_fail: BTreeSet::new() };
    run.cluster.run_for(Duration::from_secs(2));
    let writer = shape.clients().start;
    run.on_clients("the appends", [writer], move |client, _| logs.write(client));

    // The restart empties the caches.
    shape.bookies().for_each(|bookie| run.cluster.stop(bookie));
    run.cluster.run_for(Duration::from_secs(1));
    shape.bookies().for_each(|bookie| run.cluster.start(bookie));
    run.cluster.run_for(Duration::from_secs(10));
    run.set_read_latency(LATE_LATENCY);
    run.on_clients("a read from late bookies", [writer], move |client, _| logs.read(client, 0..1));

    run.set_read_latency(latency);
    let before = run.disk_reads();
    let config = run.cluster.client_config(writer);
    let appends = run.cluster.machine(writer).spawn(replay::keep_appending(config, interval));
    let readers: Vec<_> = shape.clients().skip(1).collect();
    let share = logs.count / readers.len();
    let freeze_at = elapsed() + Duration::from_millis(random.u64(..1000));
    let replays = run.begin_on_clients(readers.clone(), move |client, index| {
        logs.read(client, index * share..(index + 1) * share)
    });
    run.wait("the replay", TIMEOUT, |cluster| {
        if let Some(bookie) = frozen.filter(|_| elapsed() >= freeze_at) {
            cluster.machine(bookie).cpu_speed = CpuSpeed::Suspended;
        }
        replays.iter().all(|replay| replay.is_finished())
    });
    run.judge("the replay", replays.into_iter().chain([appends]));
    let (reads, records) =
        (run.disk_reads() - before, (share * readers.len()) as u64 * logs.records);
    println!("{reads} disk reads for {records} records");
    if reads * 100 > records * READS_PERCENT_MAX {
        run.oracle.violation(format!("{reads} disk reads have delivered {records} records"));
    }
    run.oracle.add("logs replayed", share * readers.len());
    run.report()
}

type Task = tokio::task::JoinHandle<Result<(), Error>>;

impl Run {
    /// Starts a task on each of some machines, with a new client and the machine's index among them.
    fn begin_on_clients<F: Future<Output = Result<(), Error>> + Send>(
        &mut self,
        machines: impl IntoIterator<Item = usize>,
        task: impl FnOnce(Client, usize) -> F + Copy + Send + 'static,
    ) -> Vec<Task> {
        let begin = |(index, machine)| {
            let config = self.cluster.client_config(machine);
            let task = async move { task(Client::connect(config).await?, index).await };
            self.cluster.machine(machine).spawn(task)
        };
        machines.into_iter().enumerate().map(begin).collect()
    }

    /// Runs such tasks, which must succeed in time.
    fn on_clients<F: Future<Output = Result<(), Error>> + Send>(
        &mut self,
        what: &str,
        machines: impl IntoIterator<Item = usize>,
        task: impl FnOnce(Client, usize) -> F + Copy + Send + 'static,
    ) {
        let tasks = self.begin_on_clients(machines, task);
        self.wait(what, TIMEOUT, |_| tasks.iter().all(Task::is_finished));
        self.judge(what, tasks);
    }

    /// Reports the tasks that have failed.
    fn judge(&self, what: &str, tasks: impl IntoIterator<Item = Task>) {
        for task in tasks {
            match task.now_or_never() {
                Some(Ok(Err(error))) => {
                    self.oracle.violation(format!("{what} has failed: {error}"))
                }
                Some(Err(panic)) => self.oracle.violation(format!("{what} has failed: {panic}")),
                Some(Ok(Ok(()))) | None => {}
            }
        }
    }

    fn disk_reads(&self) -> u64 {
        self.cluster.shape.bookies().map(|bookie| self.cluster.disk(bookie, 0).reads()).sum()
    }
}
