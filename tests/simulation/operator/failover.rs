//! Changes the options of logs, and stops, drains and withdraws bookies at random. After each change, compares the
//! status with real takeovers, and with the use of plain [`ledgers`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use fastrand::Rng;
use inkfast::ledger::BookieId;
use inkfast::{LogOptions, LogWriter, Replication};
use inkfast_catalog::Catalog;
use inkfast_catalog::access::{Grant, Right};
use inkfast_control::withdrawal::Withdrawal;
use tokio::time::sleep;

use super::{Operator, retry};
use crate::cluster::security;
use crate::invariants::healthy_means_failover;

use ledgers::{Ledgers, NAMESPACE};

mod ledgers;

/// The group of the last three bookies.
pub(crate) const GROUP: &str = "fast";
const LOGS: [&str; 3] = ["orders", "payments", "audit"];
const STEPS: usize = 24;
/// How long the cluster gets to follow a change.
const SETTLING_TIME: Duration = Duration::from_secs(2);

/// What an operator has done to a bookie.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Stop,
    ReadOnly,
    Drain,
}

/// Returns the grants of the application that takes the logs over, and writes the ledgers.
pub(crate) fn grants() -> Vec<Grant> {
    let mut grants = security::grants(&LOGS, &[Right::Write]);
    for grant in security::grants(&[NAMESPACE], &[Right::Read, Right::Write]) {
        grants.push(Grant { is_namespace: true, ..grant });
    }
    grants
}

pub(super) async fn run(operator: &mut Operator) {
    let mut random = operator.plan.random.fork();
    let mut ledgers = Ledgers::new(operator.plan.random.fork());
    let operator = &*operator;
    let mut bookies = BTreeMap::new();
    for machine in operator.session.shape.bookies() {
        bookies.insert(machine, operator.bookie_on(machine).await);
    }
    let client = &operator.application.client;
    let mut writers = Vec::new();
    for name in LOGS {
        writers.push(client.log(name).take_over().await.unwrap());
    }
    let catalog = Catalog::new(operator.store.clone());
    let mut changes = BTreeSet::new();
    for _ in 0..STEPS {
        ledgers.start_writers(operator).await;
        let mut is_permitted_withdrawal = false;
        if random.u8(..3) == 0 {
            let log = client.log(LOGS[random.usize(..LOGS.len())]);
            let options = random_options(&mut random);
            tracing::info!(target: "fault", log = log.name(), ?options, "the operator sets options");
            retry(|| log.set_options(options)).await;
        } else {
            let new = (random.usize(operator.session.shape.bookies()), random.usize(..3));
            let new = (new.0, [Change::Stop, Change::ReadOnly, Change::Drain][new.1]);
            let undone =
                random.choice(&changes).copied().filter(|_| random.usize(..3) < changes.len());
            let (machine, change) = undone.unwrap_or(new);
            let is_on = !changes.remove(&(machine, change)) && changes.insert((machine, change));
            tracing::info!(target: "fault", machine, ?change, is_on, "the operator changes a bookie");
            if is_on && change != Change::Stop {
                is_permitted_withdrawal = may_withdraw(&catalog, bookies[&machine]).await;
            }
            match change {
                Change::Stop if is_on => operator.stop(machine).await,
                Change::Stop => {
                    operator.start(machine).await;
                    operator.bookie_on(machine).await;
                }
                Change::ReadOnly => retry(|| catalog.set_read_only(bookies[&machine], is_on)).await,
                Change::Drain => retry(|| catalog.set_drained(bookies[&machine], is_on)).await,
            }
        }
        sleep(SETTLING_TIME).await;
        ledgers.check(operator, is_permitted_withdrawal).await;
        operator.take_over_all(&mut writers, &mut random).await;
    }
}

/// Returns whether `drain` and `read-only` would proceed without a refusal or a warning about writers.
async fn may_withdraw(catalog: &Catalog, bookie: BookieId) -> bool {
    let roster = retry(|| catalog.roster()).await;
    let leaving = [bookie];
    retry(|| Withdrawal::assess(catalog, &roster, bookie, &leaving)).await.blocked.is_none()
}

impl Operator {
    /// Replaces the writers as far as takeovers succeed. Most of the new ones stay open.
    async fn take_over_all(&self, writers: &mut [LogWriter], random: &mut Rng) {
        let oracle = &self.session.oracle;
        let health = self.health().await;
        for (name, writer) in LOGS.into_iter().zip(writers) {
            let outcome = self.application.client.log(name).take_over().await;
            if let Err(violation) = healthy_means_failover::check(&health, name, &outcome) {
                oracle.violation(violation);
            }
            let Ok(new) = outcome else {
                oracle.count("blocked takeovers reported");
                continue;
            };
            oracle.add("takeovers after a healthy status", health.is_healthy().into());
            new.append("record").await.unwrap().await.unwrap();
            if random.u8(..4) == 0 {
                new.close().await.unwrap();
            }
            *writer = new;
        }
    }
}

/// Returns options that some clusters can meet. Rack rules are not combined with striping, where the search for an
/// ensemble may miss one.
fn random_options(random: &mut Rng) -> LogOptions {
    let (ensemble, write_quorum, ack_quorum) =
        [(3, 3, 2), (3, 3, 2), (3, 3, 3), (2, 2, 1), (4, 3, 2), (5, 5, 3)][random.usize(..6)];
    let has_rack_rule = ensemble == write_quorum && ack_quorum > 1;
    LogOptions::default()
        .with_replication(Replication::new(ensemble, write_quorum, ack_quorum).unwrap())
        .with_strict_racks(has_rack_rule && random.u8(..4) == 0)
        .with_survive_rack_loss(has_rack_rule && random.u8(..3) == 0)
        .with_group((ensemble <= 3 && random.u8(..3) == 0).then(|| GROUP.parse().unwrap()))
}
