//! The last stage of a run: an admin changes permissions and members at random, also by mistake.
//!
//! It has the cluster to itself, because it closes the cluster and ends with the loss of confirmed changes.

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use inkfast_metastore::{Metastore, Transaction};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::cluster::{Cluster, Failure};
use crate::workloads::RETRY_PAUSE;
use crate::world::elapsed;

mod divergence;
mod membership;
mod permissions;

/// How long a step may take: longer than a change of the members.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A violated invariant.
type Violation = String;

struct Admin<'a> {
    cluster: &'a mut Cluster,
    random: Rng,
    /// The machines whose members may have been removed, and then exit.
    removed: BTreeSet<usize>,
}

/// Starts the servers that the stage needs, and kills them at its end.
pub(crate) fn run(cluster: &mut Cluster) -> Result<(), Violation> {
    let shape = cluster.shape;
    let bookie = shape.bookies().end - 1;
    shape.clients().for_each(|client| cluster.kill(client, None));
    (0..shape.metastores).chain([bookie]).for_each(|server| cluster.start(server));
    let removed = (0..shape.metastores).collect();
    let mut admin = Admin { cluster, random: Rng::with_seed(fastrand::u64(..)), removed };
    admin.restore_members()?;
    admin.removed.clear();
    admin.change_permissions(bookie)?;
    shape.bookies().for_each(|bookie| admin.cluster.kill(bookie, None));
    if shape.metastores >= 3 {
        admin.change_members()?;
        admin.roll_a_member_back()?;
    }
    shape.servers().for_each(|server| admin.cluster.kill(server, None));
    Ok(())
}

impl Admin<'_> {
    /// Runs the cluster until a task ends. Only a removed member may fail meanwhile.
    fn finish<T>(&mut self, what: &str, task: JoinHandle<T>) -> Result<T, Violation> {
        let deadline = elapsed() + STEP_TIMEOUT;
        while !task.is_finished() && elapsed() < deadline {
            self.cluster.run_for(POLL_INTERVAL);
            let is_removed =
                |it: &Failure| self.removed.contains(&it.server) && it.why.contains("was removed");
            if let Some(failure) = self.cluster.take_failures().iter().find(|it| !is_removed(it)) {
                return Err(format!("a server has failed during {what}: {failure:?}"));
            }
        }
        let output = task.now_or_never().and_then(Result::ok);
        output.ok_or_else(|| format!("{what} took more than {STEP_TIMEOUT:?}"))
    }

    /// Writes a key several times. The metastore must have a majority for that.
    fn write(&mut self, key: &'static str, times: usize) -> Result<(), Violation> {
        let writes = self.cluster.operate(async move |store| {
            for _ in 0..times {
                while store.commit(Transaction::new().put(key, "")).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                }
            }
            true
        });
        self.finish("a write with a majority of the members running", writes).map(drop)
    }

    /// Kills a server, with or without a loss of power.
    fn crash(&mut self, server: usize) {
        let power_loss = self.random.bool().then(|| self.random.u64(..));
        self.cluster.kill(server, power_loss);
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use super::*;
    use crate::cluster::Shape;
    use crate::process::simulate;

    #[test]
    fn mistakes_of_admins_and_clients_do_no_harm() {
        let test = "workloads::metastore::administration::tests::mistakes_of_admins_and_clients_do_no_harm";
        simulate(test, || {
            let seed = std::env::var("INKFAST_SEED").map_or(0, |seed| seed.parse().unwrap_or(0));
            let metastores = [3, 3, 5][usize::try_from(seed % 3).unwrap()];
            let shape = Shape { metastores, ..Shape::random(&mut Rng::with_seed(seed)) };
            let shape = Shape { bookies: 1, ..shape };
            let mut cluster = Cluster::new(seed, shape, Box::new(|_, _| pending().boxed()));
            crate::trace::start();
            cluster.run_for(Duration::from_secs(3));
            run(&mut cluster).unwrap();
            println!("{:?} in {:?}", cluster.operations, elapsed());
        });
    }
}
