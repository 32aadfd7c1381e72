//! The final check, when everything is repaired: no promise may depend on the power, on any one of the
//! bookies, or on writers that stop when their ledgers are recovered.

use std::future::pending;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::Run;
use crate::faults::bit_rot::BitRot;
use crate::faults::rollback::Rollback;
use crate::faults::{Fault, lost_disk};
use crate::workloads::old_writers::{self, OldWriter};
use crate::workloads::{Session, check, flood, logs, metastore, repair_delay, tail};

mod takeover;

/// How long each part of the check may take.
const PART_TIMEOUT: Duration = Duration::from_secs(600);
/// How long bookies may take to complete their copies, and those of a lost bookie.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(120);
/// How long bookies take to publish what they have on disk.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(3);
/// How often, and after which pauses, a bookie is restarted while others are repaired.
const RESTARTS: usize = 5;
const RESTART_INTERVAL: Duration = Duration::from_secs(4);
/// How long the bookies cannot reach each other when they begin to repair.
const SEPARATION_TIME: Duration = Duration::from_secs(20);
/// Longer than a bookie waits until it looks for damage again.
const SCRUB_SECONDS: i64 = 8 * 24 * 60 * 60;
/// The slowdown of the disk that is to miss the newest entries.
const SLOWNESS: u32 = 100;
/// How long servers may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// What a bookie has lost, which starts again as if nothing had happened.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Loss {
    SinceAnEarlierStart,
    SinceItsStart,
    All,
}

impl Run {
    /// Checks everything, and stops all servers. Some of it happens without one bookie, which may be the
    /// only one that has lost data. Returns none if a promise is broken.
    pub(super) fn check(&mut self, unlucky_bookie: usize) -> Option<()> {
        self.cluster.set_client_program(Box::new(|_, _| pending().boxed()));
        self.cluster.start(self.cluster.shape.clients().start);
        self.check_takeover()?;
        let mut writers = self.recover_without_a_bookie(unlucky_bookie, None)?;
        if self.cluster.shape.may_lose_data && !self.cluster.shape.is_maintained {
            for loss in [Loss::SinceAnEarlierStart, Loss::SinceItsStart, Loss::All] {
                writers.extend(self.recover_without_a_bookie(unlucky_bookie, Some(loss))?);
            }
        }
        writers.extend(self.client("writing", old_writers::create)?);
        self.cluster.machine(unlucky_bookie).disks.set_slowness(Some(SLOWNESS));
        self.client("reading what was just confirmed", check::read_confirmed)?;
        self.client("flooding all budgets", flood::check)?;
        self.cluster.machine(unlucky_bookie).disks.set_slowness(None);
        self.client("following many ledgers", tail::check)?;
        let followers = self.client("following all logs", logs::check::follow)?;
        self.lose_power();
        self.client("recovering all ledgers", check::recover_all)?;
        self.client("checking all directories", check::directories)?;
        self.client("checking all logs", |session| logs::check::run(session, followers))?;
        self.client("appending to old ledgers", |session| old_writers::append(session, writers))?;
        self.cluster.kill(unlucky_bookie, None);
        self.client("reading all ledgers", |session| check::read_all(session, 1))?;
        self.check_copies(unlucky_bookie)?;
        self.client("checking the metastore", metastore::check::run)?;
        self.cluster.shape.servers().for_each(|server| self.cluster.stop(server));
        self.wait("the end of all servers", STOP_TIMEOUT, |cluster| {
            cluster.shape.servers().all(|server| cluster.has_ended(server))
        });
        self.is_sound().then_some(())?;
        let administered = metastore::administration::run(&mut self.cluster);
        administered.map_err(|violation| self.oracle.violation(violation)).ok()
    }

    /// Checks that bookies complete their copies, and those of a lost bookie if there is another one that
    /// can have them.
    fn check_copies(&mut self, unlucky_bookie: usize) -> Option<()> {
        let shape = self.cluster.shape;
        // Bookies look for missing copies when they start, and then every hour. For damage they look once
        // a week.
        for bookie in shape.bookies() {
            self.cluster.machine(bookie).wall_clock_ahead += SCRUB_SECONDS;
        }
        if shape.may_lose_data {
            BitRot::new(&mut Rng::with_seed(unlucky_bookie as u64), &shape)
                .begin(&mut self.cluster);
        }
        self.lose_power();
        self.client("leaving ledgers open", |session| async {
            repair_delay::run(session.clone()).await;
            let writers = old_writers::create(session).await;
            // Until the slowest bookie has the entries.
            sleep(PUBLISH_INTERVAL).await;
            drop(writers);
        })?;
        // The last leader has the leases of the bookies from a snapshot.
        self.replace_member();
        self.change_leaders();
        let (lost, others): (Vec<_>, Vec<_>) =
            shape.bookies().partition(|bookie| *bookie == unlucky_bookie && shape.bookies > 3);
        lost.into_iter().for_each(|bookie| self.cluster.kill(bookie, None));
        if shape.clients.is_multiple_of(2) {
            self.separate_bookies(true);
            self.cluster.run_for(SEPARATION_TIME);
            self.separate_bookies(false);
        } else {
            for _ in 0..RESTARTS {
                self.cluster.run_for(RESTART_INTERVAL);
                self.cluster.kill(others[others.len() - 1], None);
                self.cluster.start(others[others.len() - 1]);
            }
        }
        self.cluster.run_for(COMPLETION_TIMEOUT);
        let running = others.len();
        self.client("checking all repairs", move |session| check::repairs(session, running))?;
        let others = others.into_iter().filter(|bookie| *bookie != unlucky_bookie);
        others.take(2).for_each(|bookie| self.cluster.kill(bookie, None));
        self.client("reading the last copies", |session| check::read_all(session, 2))
    }

    /// Cuts or mends the links between all bookies. They still reach the metastore.
    fn separate_bookies(&self, is_cut: bool) {
        for from in self.cluster.shape.bookies() {
            for to in self.cluster.shape.bookies().filter(|to| *to != from) {
                self.cluster.change_link(from, to, |link| link.is_cut = is_cut);
            }
        }
    }

    /// Recovers ledgers without one of the bookies, just after another one has lost what it had on disk.
    /// Returns the writers of some ledgers.
    fn recover_without_a_bookie(
        &mut self,
        unlucky_bookie: usize,
        loss: Option<Loss>,
    ) -> Option<Vec<OldWriter>> {
        let shape = self.cluster.shape;
        let missing = shape.bookies().rfind(|bookie| *bookie != unlucky_bookie)?;
        let mut rollback = Rollback::new(&shape);
        match loss {
            Some(Loss::SinceItsStart) => rollback.copy_disks(&self.cluster),
            Some(Loss::SinceAnEarlierStart) => rollback.begin(&mut self.cluster),
            Some(Loss::All) | None => {}
        }
        let writers = self.client("writing", old_writers::create)?;
        self.cluster.run_for(PUBLISH_INTERVAL);
        self.lose_power();
        match loss {
            Some(Loss::All) => lost_disk::replace_all(&mut self.cluster),
            Some(_) => rollback.end(&mut self.cluster),
            None => {}
        }
        self.cluster.disks().for_each(|disk| disk.set_capacity_bytes(None));
        if loss == Some(Loss::SinceItsStart) {
            // The next start has to remember the loss.
            self.cluster.run_for(PUBLISH_INTERVAL);
            self.lose_power();
        }
        self.set_metastore_distance(unlucky_bookie, 200);
        self.cluster.kill(missing, None);
        let mut recovery = self.begin(check::recover_some);
        // Some ledgers cannot be recovered without it.
        self.cluster.run_for(check::RECOVERY_TIME);
        self.cluster.start(missing);
        self.finish("recovering some ledgers", &mut recovery)?;
        self.set_metastore_distance(unlucky_bookie, 0);
        Some(writers)
    }

    /// Delays the datagrams from a bookie to the metastore. So its start takes longer, and clients are back
    /// earlier.
    fn set_metastore_distance(&self, bookie: usize, distance_ms: u64) {
        for metastore in 0..self.cluster.shape.metastores {
            self.cluster.change_link(bookie, metastore, |link| link.distance_ms = distance_ms);
        }
    }

    /// Runs a part of the check with a client of its own, all in one process. Returns none if a
    /// promise is broken.
    pub(super) fn client<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        what: &str,
        part: impl FnOnce(Session) -> F + Send + 'static,
    ) -> Option<T> {
        let mut part = self.begin(part);
        self.finish(what, &mut part)
    }

    fn begin<T: Send + 'static, F: Future<Output = T> + Send + 'static>(
        &mut self,
        part: impl FnOnce(Session) -> F + Send + 'static,
    ) -> JoinHandle<T> {
        let shape = self.cluster.shape;
        let machine = shape.clients().start;
        // The process may be new.
        self.cluster.run_for(Duration::from_millis(1));
        let configs = self.cluster.configs(machine);
        let session = check::connect(configs, self.oracle.clone(), machine, shape);
        let part = async move { part(session.await).await };
        self.cluster.machine(machine).spawn(part)
    }

    fn finish<T>(&mut self, what: &str, part: &mut JoinHandle<T>) -> Option<T> {
        self.wait(what, PART_TIMEOUT, |_| part.is_finished());
        part.now_or_never()?.ok()
    }
}
