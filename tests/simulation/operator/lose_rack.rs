//! Adds a bookie to each of three racks. While replicas move, one rack is destroyed with its metastore member, and
//! is replaced later.

use std::time::Duration;

use futures::future::{join, join_all};
use inkfast::Error;
use inkfast::ledger::LedgerState;
use inkfast_catalog::Catalog;
use inkfast_catalog::repair::RepairSettings;
use inkfast_control::planner::Planner;
use tokio::time::{sleep, timeout};

use super::{Operator, retry};
use crate::workloads::metastore::operate;
use crate::workloads::racks::{Confirmed, STRICT_LOGS, crowded};

/// How fast replicas are copied: slowly, so that the loss interrupts moves.
const RATE: u64 = 32 << 10;
/// How long a takeover may take after the loss: an election, and a timeout for the lost bookies.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(operator: &mut Operator, confirmed: Confirmed) {
    let random = &mut operator.plan.random;
    let (rack, work, bookie) =
        (random.usize(..3), random.u8(..3), random.usize(operator.session.shape.bookies()));
    let (before, after) =
        (random.u64(..[6_000, 6_000, 16_000][usize::from(work)]), random.u64(..30_000));
    let operator = &*operator;
    let procedure = async {
        operator.grow().await;
        let lose = async {
            sleep(Duration::from_millis(before)).await;
            operator.lose(rack, &confirmed).await;
        };
        join(operator.move_replicas(work, rack, bookie), lose).await;
        sleep(Duration::from_millis(after)).await;
        // It gets two replicas in one rack, and its writer stays.
        let plain = operator.session.client.log("plain").take_over().await.unwrap();
        assert!(confirmed.append(&plain).await);
        operator.replace(rack).await;
        operator.wait_for_placement().await;
        assert!(confirmed.append(&plain).await, "the writer of a misplaced log has failed");
        operator.finish(rack, &confirmed).await;
    };
    tokio::select! {
        () = procedure => {}
        () = operator.watch_writers() => {}
    }
}

impl Operator {
    async fn grow(&self) {
        let settings = RepairSettings { delay_ms: Some(1000), bytes_per_second: Some(RATE) };
        let catalog = Catalog::new(self.store.clone());
        retry(|| catalog.set_repair_settings(&settings)).await;
        sleep(Duration::from_secs(15)).await;
        for machine in self.session.shape.bookies().rev().take(3) {
            self.start(machine).await;
            self.bookie_on(machine).await;
        }
    }

    async fn move_replicas(&self, work: u8, rack: usize, machine: usize) {
        let (oracle, catalog) = (&self.session.oracle, Catalog::new(self.store.clone()));
        match work {
            0 => {
                oracle.count("racks lost during a rebalance");
                self.rebalance().await;
            }
            1 => {
                oracle.count("racks lost during a drain");
                let bookie = self.bookie_on(machine).await;
                retry(|| catalog.set_drained(bookie, true)).await;
            }
            _ => {
                oracle.count("racks lost during a repair");
                let first = self.session.shape.bookies().start + rack;
                self.shell.run(move |cluster| cluster.destroy(first)).await;
            }
        }
    }

    /// Does what `inkfast bookie rebalance` does. Returns whether all moves have succeeded.
    async fn rebalance(&self) -> bool {
        let (plan, _) = retry(|| inkfast_control::rebalance::prepare(&self.session.client)).await;
        let planner = Planner::new(&self.session.client);
        let moved =
            join_all(plan.moves.iter().map(|(ledger, it)| planner.transfer(*ledger, &it.targets)))
                .await;
        self.session.oracle.add("ledgers rebalanced", moved.iter().flatten().count());
        moved.iter().all(Result::is_ok)
    }

    fn servers_in(&self, rack: usize) -> impl Iterator<Item = usize> + use<> {
        self.session.shape.servers().filter(move |server| server % 3 == rack)
    }

    async fn lose(&self, rack: usize, confirmed: &Confirmed) {
        let servers = self.servers_in(rack);
        self.shell.run(move |cluster| servers.for_each(|server| cluster.destroy(server))).await;
        let take_over = async |name| {
            let log = self.session.client.log(name);
            let earlier = confirmed.snapshot();
            match timeout(TAKEOVER_TIMEOUT, log.take_over()).await {
                // A client may have been faster.
                Ok(Ok(_) | Err(Error::Fenced(_))) => earlier.check(&log).await,
                other => panic!("log {name} cannot be taken over without a rack: {other:?}"),
            }
        };
        join_all(STRICT_LOGS.map(take_over)).await;
    }

    async fn replace(&self, rack: usize) {
        if !self.health().await.misplaced.is_empty() {
            self.session.oracle.count("misplaced ledgers reported");
        }
        let address = self.shell.run(move |cluster| cluster.address(rack)).await;
        while !operate::remove_member(self.session.metastore(), address.clone()).await {
            sleep(POLL_INTERVAL).await;
        }
        for server in self.servers_in(rack) {
            self.start(server).await;
        }
    }

    /// Waits until the status is healthy without misplaced ledgers, which must then be true.
    async fn wait_for_placement(&self) {
        loop {
            let health = self.health().await;
            if health.is_healthy() && health.misplaced.is_empty() {
                return self.check_placement().await;
            }
            tracing::info!(target: "fault", findings = ?health.findings, "the operator waits for the placement");
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn check_placement(&self) {
        let crowded = retry(|| crowded(&self.session.client, |ledger| &ledger.fragments)).await;
        assert!(crowded.is_empty(), "misplaced ledgers were not reported: {crowded:?}");
    }

    /// Rebalances, and then reads all records from the new rack alone.
    async fn finish(&self, rack: usize, confirmed: &Confirmed) {
        let Self { session, shell, .. } = self;
        session.oracle.end_work();
        let logs = Vec::from_iter(
            STRICT_LOGS.into_iter().chain(["plain"]).map(|it| session.client.log(it)),
        );
        for log in &logs {
            retry(|| log.seal()).await;
        }
        self.wait_for_placement().await;
        assert!(self.rebalance().await, "a move has failed in a healthy cluster");
        self.check_placement().await;
        self.wait_for_placement().await;
        let others = session.shape.bookies().filter(move |bookie| bookie % 3 != rack);
        shell.run(move |cluster| others.for_each(|bookie| cluster.destroy(bookie))).await;
        join_all(logs.iter().map(|log| confirmed.check(log))).await;
    }

    /// Checks forever that no writer of a strict log has an ack quorum in one rack.
    async fn watch_writers(&self) {
        loop {
            let crowded = retry(|| {
                crowded(&self.session.client, |ledger| match ledger.state {
                    LedgerState::Open if ledger.log.as_deref() != Some("plain") => {
                        &ledger.fragments[ledger.fragments.len() - 1..]
                    }
                    _ => &[],
                })
            });
            let crowded = crowded.await;
            assert!(crowded.is_empty(), "one rack can confirm records: {crowded:?}");
            sleep(POLL_INTERVAL).await;
        }
    }
}
