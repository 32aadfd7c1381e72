//! The second run of a seed: retention and permissions, with an [auditor](crate::audit) of the metastore.
//!
//! It has a cluster of its own, because its permissions are random, and because at most one clock may be wrong.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use futures::FutureExt;
use inkfast_catalog::access::Grant;
use inkfast_catalog::logs::ChangeDetails;
use inkfast_catalog::retention::LogRetention;
use inkfast_catalog::{Catalog, CatalogError};
use inkfast_protocol::log::{LogMetadata, LogTransaction};
use inkfast_protocol::{LedgerMetadata, LedgerState};
use tokio::time::sleep;

use super::{FAULTS_DURATION, Report, Run};
use crate::audit::guard::{SimulatedGuard, stall_until};
use crate::audit::{Audit, Removal, Rights};
use crate::cluster::security::FOREIGN_LOG;
use crate::cluster::{Cluster, Shape};
use crate::faults;
use crate::invariants::denials_are_intended;
use crate::oracle::Oracle;
use crate::workloads::RETRY_PAUSE;
use crate::workloads::retention::{self, NAMES, any_age, check};
use crate::world::elapsed;

/// How long an admin's step may take.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long clients take to finish their calls after the last fault.
const CALM_TIME: Duration = Duration::from_secs(5);
/// How long expired records may stay. A stall of the enforcing bookie delays its next sweep by up to a minute.
const EXPIRY_TIMEOUT: Duration = Duration::from_secs(120);

/// Runs a seed, with all of its faults or only those with these numbers. Prints them before.
pub(crate) fn run(seed: u64, only: Option<&[usize]>) -> Report {
    let mut random = Rng::with_seed(seed);
    let shape = Shape {
        metastores: [1, 1, 3][random.usize(..3)],
        bookies: random.usize(3..=4),
        clients: 3,
        bookie_dirs: 1,
        is_about_metastore: false,
        may_lose_data: false,
        is_maintained: false,
    };
    let (oracle, audit) = (Oracle::default(), Audit::default());
    let (told, audited) = (oracle.clone(), audit.clone());
    let program = move |configs, machine| {
        retention::run(configs, told.clone(), audited.clone(), machine, shape).boxed()
    };
    let mut cluster = Cluster::new(seed, shape, Box::new(program));
    crate::trace::start();
    cluster.guard = &SimulatedGuard { is_audited: true };
    shape.clients().for_each(|client| cluster.kill(client, None));
    let mut run = Run { cluster, oracle, may_fail: BTreeSet::new() };
    run.audit(&audit, &mut random, only);
    run.report()
}

impl Run {
    /// Returns none if a promise is broken.
    fn audit(&mut self, audit: &Audit, random: &mut Rng, only: Option<&[usize]>) -> Option<()> {
        let shape = self.cluster.shape;
        self.grant_rights(audit, random);
        let enforcer = self.find_enforcer()?;
        let (mut faults, ahead_until) =
            faults::retention::plan(random, &shape, enforcer, FAULTS_DURATION);
        faults.retain(|fault| only.is_none_or(|only| only.contains(&fault.number)));
        println!("{shape:?}\n{:?}", audit.history().rights);
        faults.iter().for_each(|fault| println!("fault {fault}"));
        let (auditor, oracle) = (audit.clone(), self.oracle.clone());
        drop(self.cluster.operate(|store| auditor.run(store, oracle).map(|()| true)));
        shape.clients().for_each(|client| self.cluster.start(client));
        stall_until(FAULTS_DURATION);
        self.break_things(&mut faults);
        self.oracle.end_work();
        self.cluster.run_for(CALM_TIME);
        shape.clients().filter(|_| random.u8(..3) == 0).for_each(|it| self.cluster.kill(it, None));
        for name in NAMES {
            let is_deleted = random.u8(..6) == 0;
            self.administer(move |catalog| leave_work(catalog, name, is_deleted))?;
        }
        self.wait_for_expiry(audit, ahead_until);
        shape.clients().for_each(|client| self.cluster.kill(client, None));
        NAMES.into_iter().try_for_each(|name| self.delete_open_log(audit, name))
    }

    /// Returns the machine of the bookie with the lowest id.
    fn find_enforcer(&mut self) -> Option<usize> {
        let shape = self.cluster.shape;
        let running = self.administer(move |catalog| async move {
            let running = catalog.registrations().await?;
            Ok(Some(running).filter(|running| running.len() == shape.bookies))
        })?;
        let (_, lowest) = running.into_iter().min_by_key(|(id, _)| *id)?;
        shape.bookies().find(|bookie| lowest.addresses.contains(&self.cluster.address(*bookie)))
    }

    /// Denies by default, and gives each log at least a writer and another client that may delete it.
    fn grant_rights(&mut self, audit: &Audit, random: &mut Rng) {
        let mut clients: Vec<_> = self.cluster.shape.clients().collect();
        for log in NAMES {
            random.shuffle(&mut clients);
            for (index, client) in clients.iter().enumerate() {
                let [write, delete] = [0, 1].map(|owner| index == owner || random.u8(..6) == 0);
                // A second one can delete the short-lived log during a trim.
                let delete = delete || (log == NAMES[0] && index == 2);
                let read = random.u8(..4) < [1, 1, 3][index];
                let client = self.cluster.machine(*client).name.clone();
                audit
                    .history()
                    .rights
                    .insert((client, log.to_owned()), Rights { read, write, delete });
            }
        }
        let names =
            Vec::from_iter(self.cluster.world.machines.iter().map(|machine| machine.name.clone()));
        self.cluster.secure(|client| {
            let grants = NAMES.map(|log| {
                let Rights { read, write, delete } = audit.history().rights(&names[client], log);
                Grant { pattern: log.to_owned(), is_namespace: false, read, write, delete }
            });
            grants.into()
        });
        // The clients try everything with the logs of this run, and their workload judges each denial.
        denials_are_intended::intend(|denial| {
            denial.contains("role=client") && !denial.contains(FOREIGN_LOG)
        });
    }

    fn wait_for_expiry(&mut self, audit: &Audit, ahead_until: Duration) {
        let deadline = elapsed() + EXPIRY_TIMEOUT;
        while self.is_sound() {
            self.cluster.run_for(Duration::from_secs(1));
            let Some(overdue) = audit.history().overdue(ahead_until) else { return };
            if elapsed() > deadline {
                self.oracle.violation(format!("no bookie has deleted {overdue}"));
            }
        }
    }

    /// Has the client with the fewest permissions for that delete a log, from the operator's machine.
    fn delete_open_log(&mut self, audit: &Audit, name: &'static str) -> Option<()> {
        let (shape, history) = (self.cluster.shape, audit.history());
        let rights =
            |client: &usize| history.rights(&self.cluster.world.machines[*client].name, name);
        let writer = shape.clients().find(|it| rights(it).write)?;
        let deleters = shape.clients().filter(|it| rights(it).delete);
        let deleter = deleters.min_by_key(|it| (rights(it).write, rights(it).read))?;
        drop(history);
        let client = &self.cluster.world.machines[deleter].name;
        let calls = [Some(u64::MAX), None].map(|before| Removal::new(client, name, before));
        audit.history().removals.extend(calls);
        let [writer, deleter] =
            [writer, deleter].map(|client| self.cluster.config_beside_operator(client));
        let deletion = self
            .cluster
            .machine(shape.operator())
            .spawn(check::delete_open_log(writer, deleter, name));
        self.wait("the deletion of an open log", ADMIN_TIMEOUT, |_| deletion.is_finished());
        if let Err(error) = deletion.now_or_never()?.ok()? {
            self.oracle
                .violation(format!("a permitted operation on log {name} has failed: {error}"));
        }
        self.is_sound().then_some(())
    }

    /// Repeats a step of an admin until it returns something.
    fn administer<T: Send + 'static, F>(
        &mut self,
        step: impl Fn(Catalog) -> F + Send + 'static,
    ) -> Option<T>
    where
        F: Future<Output = Result<Option<T>, CatalogError>> + Send,
    {
        let (output, mut received) = tokio::sync::oneshot::channel();
        self.operate("a step of an admin", |store| async move {
            let catalog = Catalog::new(Arc::new(store));
            loop {
                if let Ok(Some(done)) = step(catalog.clone()).await {
                    return output.send(done).is_ok();
                }
                sleep(RETRY_PAUSE).await;
            }
        });
        received.try_recv().ok()
    }
}

/// Leaves a log to the bookies: as an interrupted deletion does, or with an age that all of its records reach.
async fn leave_work(
    catalog: Catalog,
    name: &str,
    is_deleted: bool,
) -> Result<Option<()>, CatalogError> {
    let Some(log) = catalog.log(name).await?.filter(|log| !log.value.deleting) else {
        return Ok(Some(()));
    };
    if is_deleted {
        // A deletion first begins to recover the last segment, so that its writer cannot roll the log.
        if let Ok(mut last) = catalog.ledger(log.value.last().ledger).await
            && last.value.state == LedgerState::Open
        {
            let (version, state) = (last.version, LedgerState::InRecovery);
            let fenced = LedgerMetadata { state, ..last.value.clone() };
            return catalog.replace(&mut last, version, fenced).await.map(|_| None);
        }
        let marked = Some(LogMetadata { deleting: true, ..log.value });
        let change =
            LogTransaction { version: Some(log.version), log: marked, ledgers: Vec::new() };
        // The next attempt sees whether it was committed.
        return catalog.commit_log(name, &change, &ChangeDetails::default()).await.map(|_| None);
    }
    let (age_ms, bytes) = (any_age().as_millis().try_into().ok(), fastrand::u64(1..400));
    let (age_ms, bytes) = if fastrand::u8(..4) == 0 { (None, Some(bytes)) } else { (age_ms, None) };
    let policy = LogRetention {
        log: name.to_owned(),
        age_ms,
        bytes,
        ignores_cursors: fastrand::u8(..3) > 0,
        archived: None,
    };
    let (_, unchanged) = catalog.retention_or_default(name, log.value.id).await?;
    catalog.set_retention(&log, unchanged, &policy).await.map(Some)
}
