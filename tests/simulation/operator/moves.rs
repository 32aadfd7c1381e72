//! Wipes, decommissions, stops and restarts bookies, and force-closes ledgers, while two planners move replicas at random.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::TryStreamExt;
use inkfast::admin::Remains;
use inkfast::ledger::{BookieId, EntryId, LedgerId, LedgerMetadata, LedgerState};
use inkfast::{Bytes, Client, LogOptions, LogWriter, Replication};
use inkfast_catalog::access::{Grant, Right};
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::health::Health;
use tokio::time::sleep;

use super::{Operator, POLL_INTERVAL, drain, retry};
use crate::cluster::security;
use crate::invariants::losses_are_accepted::{self, History};
use crate::world::{elapsed, stall};

/// The logs, each with its ensemble size and quorums.
const LOGS: [(&str, [usize; 3]); 4] = [
    ("single", [1, 1, 1]),
    ("scattered", [2, 1, 1]),
    ("striped", [3, 2, 2]),
    ("default", [3, 3, 2]),
];
const STEPS: usize = 10;
/// How fast replicas are copied: slowly, so that faults interrupt moves.
const RATE: u64 = 32 << 10;
const REPAIR_DELAY: Duration = Duration::from_secs(3);

struct Trial<'a> {
    operator: &'a mut Operator,
    admin: Client,
    application: Client,
    logs: BTreeMap<String, History>,
    /// The ledgers with one replica that was on a wiped disk. No other closed ledger may lose an entry.
    wiped: BTreeSet<LedgerId>,
}

/// Returns the grants of the application that writes and reads the logs.
pub(crate) fn grants() -> Vec<Grant> {
    security::grants(&LOGS.map(|(name, _)| name), &[Right::Write])
}

pub(super) async fn run(operator: &mut Operator) {
    let admin = Client::connect(operator.session.configs.admin.clone()).await.unwrap();
    let delay_ms = u64::try_from(REPAIR_DELAY.as_millis()).ok();
    let settings = RepairSettings { delay_ms, bytes_per_second: Some(RATE) };
    retry(|| admin.catalog().set_repair_settings(&settings)).await;
    for machine in operator.session.shape.bookies() {
        operator.bookie_on(machine).await;
    }
    let application = operator.application.client.clone();
    let mut trial =
        Trial { operator, admin, application, logs: BTreeMap::new(), wiped: BTreeSet::new() };
    for log in LOGS.into_iter().chain(LOGS) {
        trial.write(log).await.close().await.unwrap();
    }
    for _ in 0..STEPS {
        trial.step().await;
    }
    trial.settle().await;
    let oracle = &trial.operator.session.oracle;
    for (name, history) in &trial.logs {
        match losses_are_accepted::check(&trial.application.log(name), history).await {
            Ok(lost) => oracle.add("lost records reported", lost),
            Err(violation) => oracle.violation(violation),
        }
    }
}

impl Trial<'_> {
    async fn step(&mut self) {
        let random = &mut self.operator.plan.random;
        let (kind, pause) = (random.u8(..8), Duration::from_millis(random.u64(..6000)));
        let mut machines = Vec::from_iter(self.operator.session.shape.bookies());
        random.shuffle(&mut machines);
        let planner = random.usize(self.operator.session.shape.clients());
        tracing::info!(target: "fault", kind, ?machines, "the operator begins a step");
        match kind {
            0 => {
                let until = elapsed() + 5 * pause;
                self.operator.shell.run(move |it| stall(&it.machine(planner).name, until)).await;
                self.count("planners paused");
            }
            1 => self.operator.shell.run(move |it| it.kill(machines[0], Some(1))).await,
            2 | 3 => {
                self.wipe(machines[0]).await;
                // The sources of the refill are down for a while.
                self.outage(&machines[1..3], pause).await;
            }
            4 => {
                self.settle().await;
                drain::run(self.operator).await;
            }
            5 => self.outage(&machines[..4], 5 * pause).await,
            6 => self.force_close().await,
            _ => retry(|| self.admin.catalog().cancel_rebalances()).await,
        }
        for machine in self.operator.session.shape.bookies() {
            self.operator.start(machine).await;
        }
        sleep(pause).await;
    }

    fn count(&self, event: &'static str) {
        self.operator.session.oracle.count(event);
    }

    /// Writes a segment, and leaves it open.
    async fn write(&mut self, (name, [ensemble, write, ack]): (&str, [usize; 3])) -> LogWriter {
        let options =
            LogOptions::default().with_replication(Replication::new(ensemble, write, ack).unwrap());
        let writer = self.application.log(name).with_options(options).take_over().await.unwrap();
        for _ in 0..20 {
            let record = Bytes::from(vec![self.operator.plan.random.u8(..); 1000]);
            let position = writer.append(record.clone()).await.unwrap().await.unwrap();
            self.logs.entry(name.to_owned()).or_default().confirmed.insert(position, record);
        }
        writer
    }

    async fn outage(&self, machines: &[usize], duration: Duration) {
        for machine in machines {
            self.operator.stop(*machine).await;
        }
        sleep(duration).await;
    }

    /// Gives a bookie empty disks, while all entries have all their replicas.
    async fn wipe(&mut self, machine: usize) {
        self.settle().await;
        let bookie = self.operator.bookie_on(machine).await;
        self.operator.shell.run(move |it| it.kill(machine, None)).await;
        self.operator.stop(machine).await;
        // A move that the bookie has published may still be on its way.
        sleep(POLL_INTERVAL).await;
        let is_alone = |it: &LedgerMetadata| {
            it.replication.write_quorum() == 1 && it.bookies().contains(&bookie)
        };
        let ledgers: Vec<_> = retry(|| self.admin.list_ledgers(None).try_collect()).await;
        self.wiped.extend(ledgers.iter().filter(|it| is_alone(it)).map(|it| it.ledger));
        self.operator.shell.run(move |it| it.empty_disks(machine)).await;
        self.operator.start(machine).await;
        self.operator.bookie_on(machine).await;
        self.count("disks wiped during moves");
    }

    /// Closes a ledger without two of its three bookies, which return afterwards.
    async fn force_close(&mut self) {
        self.settle().await;
        let mut machines = BTreeMap::<BookieId, usize>::new();
        for machine in self.operator.session.shape.bookies() {
            machines.insert(self.operator.bookie_on(machine).await, machine);
        }
        let log = LOGS[self.operator.plan.random.usize(2..LOGS.len())];
        let _writer = self.write(log).await;
        let ledger = self.admin.catalog().log(log.0).await.unwrap().unwrap().value.last().ledger;
        // A recovery has begun, so the writer cannot replace the bookies.
        let mut known = self.admin.catalog().ledger(ledger).await.unwrap();
        let recovering = LedgerMetadata { state: LedgerState::InRecovery, ..known.value.clone() };
        let (version, ensemble) = (known.version, recovering.last_fragment().ensemble.clone());
        self.admin.catalog().replace(&mut known, version, recovering).await.unwrap();
        self.outage(&[machines[&ensemble[0]], machines[&ensemble[1]]], Duration::ZERO).await;
        self.admin.recover_ledger(ledger).await.unwrap_err();
        let remains = self.admin.examine_remains(ledger).await.unwrap();
        self.admin.force_end(&remains, "a test".to_owned()).await.unwrap();
        self.note_accepted(ledger, &remains, true).await;
        self.count("ledgers force-closed");
    }

    /// Accepts the losses that the cluster has, and waits until it is healthy.
    async fn settle(&mut self) {
        loop {
            let health = retry(|| Health::read(&self.admin, &self.operator.store)).await;
            self.operator.check_advice(&health).await;
            if health.is_healthy() {
                return self.operator.wait_until_healthy().await;
            }
            tracing::info!(target: "fault", findings = ?health.findings, "the operator waits");
            for &ledger in &health.under_replicated {
                let accepted = self.admin.ledger_metadata(ledger).await.unwrap().lost_entries();
                let remains = self.admin.examine_losses(ledger).await;
                let has_more = |it: &Remains| {
                    let mut entries = (0..EntryId::after(it.last).get()).map(EntryId::new);
                    entries.any(|entry| it.lost.contains(entry) && !accepted.contains(entry))
                };
                let Some(remains) = remains.ok().filter(has_more) else { continue };
                // The examination is void if the ledger has moved meanwhile.
                if self.admin.accept_losses(&remains).await.is_ok() {
                    assert!(
                        self.wiped.contains(&ledger),
                        "a ledger has lost entries without a cause: {remains:?}"
                    );
                    self.note_accepted(ledger, &remains, false).await;
                    self.count("losses of closed ledgers accepted");
                }
            }
            sleep(10 * POLL_INTERVAL).await;
        }
    }

    async fn note_accepted(&mut self, ledger: LedgerId, remains: &Remains, is_forced: bool) {
        let name = self.admin.ledger_metadata(ledger).await.unwrap().log.unwrap();
        let log = self.admin.catalog().log(&name).await.unwrap().unwrap().value;
        let (first, history) =
            (log.link_of(ledger).unwrap().segment.first, self.logs.get_mut(&name).unwrap());
        let end = first + remains.last.map_or(0, |last| last.get() + 1);
        let lost = (first..end).filter(|it| remains.lost.contains(EntryId::new(it - first)));
        history.accepted.extend(lost.map(|position| position..position + 1));
        let confirmed_end = history.confirmed.keys().next_back().unwrap() + 1;
        history.accepted.extend(is_forced.then_some(end..confirmed_end));
    }
}
