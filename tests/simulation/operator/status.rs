//! `inkfast status` and `inkfast can-stop`. Every report that permits something is checked against the machines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::TryStreamExt;
use futures::future::{try_join, try_join_all};
use inkfast::Error;
use inkfast::ledger::{BookieId, EntryId, LedgerId};
use inkfast_control::health::{Daemons, Health, StopCheck};
use inkfast_control::topology::Topology;
use inkfast_metastore::{Metastore, Scan, Version};
use inkfast_protocol::{MetadataVersion, VersionedLedger};
use tokio::time::sleep;

use super::{Operator, retry};
use crate::cluster::Cluster;
use crate::invariants::advised_losses_are_real::{self, ADVICE};
use crate::invariants::healthy_means_replicated::{self, Disks};
use crate::invariants::permitted_stop_is_safe;
use crate::invariants::status_overlooks_no_ledger::{self, Unchanged};
use crate::world::elapsed;

/// How often `--wait` repeats a check.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two reports while the operator has nothing else to do.
const WATCH_INTERVAL_MAX_MS: u64 = 8000;

/// What the operator is told.
#[derive(Default)]
struct Report {
    is_healthy: bool,
    /// The daemons of which any one may be stopped, with their addresses.
    bookies: BTreeMap<BookieId, String>,
    members: BTreeSet<String>,
}

impl Operator {
    pub(super) async fn wait_until_healthy(&self) {
        while !self.report().await.is_healthy {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits for a yes from `can-stop`, or for a healthy status: some quorums never allow a stop without an outage.
    pub(super) async fn wait_until_stoppable(&self, server: usize) {
        let host = self.shell.run(move |cluster| cluster.machine(server).address).await;
        let is_there = |address: &String| address.starts_with(&format!("{host}:"));
        loop {
            let Report { is_healthy, bookies, members } = self.report().await;
            if is_healthy || bookies.values().chain(&members).any(is_there) {
                return;
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks for the status at random times until the plan ends.
    pub(super) async fn watch_status(&mut self) {
        loop {
            let interval = Duration::from_millis(self.plan.random.u64(..WATCH_INTERVAL_MAX_MS));
            if elapsed() + interval >= self.plan.end {
                return;
            }
            sleep(interval).await;
            self.report().await;
        }
    }

    /// Runs `status` as the admin.
    pub(super) async fn health(&self) -> Health {
        let health = retry(|| Health::read(&self.session.client, &self.store)).await;
        self.check_advice(&health).await;
        health
    }

    /// Compares each advice to accept a loss with the disks.
    pub(super) async fn check_advice(&self, health: &Health) {
        for finding in &health.findings {
            if !finding.text.contains(ADVICE) {
                continue;
            }
            let exempt = self.plan.loses_data.then(|| self.session.shape.unlucky_bookie());
            let ledgers: Vec<_> =
                retry(|| self.session.client.list_ledgers(None).try_collect()).await;
            let disks = self.shell.run(move |cluster| Disks::read(cluster, exempt, &[])).await;
            match advised_losses_are_real::check(&finding.text, health, &ledgers, &disks) {
                Ok(()) => self.session.oracle.count("advised losses checked"),
                Err(violation) => self.session.oracle.violation(violation),
            }
        }
    }

    async fn report(&self) -> Report {
        match self.checked_report().await {
            Err(error) if error.is_metastore_unavailable() => Report::default(),
            checked => checked.unwrap(),
        }
    }

    async fn checked_report(&self) -> Result<Report, Error> {
        let oracle = &self.session.oracle;
        let confirmed = self.confirmed_ends().await?;
        let topology = Topology::expected(&*self.session.client.catalog().roster().await?);
        let began = self.store.scan(Scan::new("no such key")).await?.revision;
        let before = self.shell.run(|cluster| cluster.processes()).await;
        let client = &self.application.client;
        let (health, (check, mut report)) =
            try_join(Health::read(client, &self.store), self.ask_about_each()).await?;
        let health = &health;
        report.is_healthy = health.is_healthy();
        let down = self.shell.run(move |cluster| cluster.down_since(&before)).await;
        tracing::info!(target: "fault", findings = ?health.findings, "the operator is told");
        let down_members = down.iter().filter(|it| **it < self.session.shape.metastores);
        let down_members: Vec<_> = down_members.copied().collect();
        let addresses =
            move |it: &mut Cluster| down_members.iter().map(|n| it.address(*n)).collect();
        let down_members = self.shell.run(addresses).await;
        let mut checks = vec![permitted_stop_is_safe::check_members(
            health,
            &check.members,
            &report.members,
            &down_members,
        )];
        // Problems of the metastore do not make a report about the replicas less true.
        let is_refilling = health.bookies.iter().any(|bookie| bookie.is_refilling);
        let is_replicated =
            report.is_healthy || (health.under_replicated.is_empty() && !is_refilling);
        let mut disks = None;
        if is_replicated || !report.bookies.is_empty() {
            let exempt = self.plan.loses_data.then(|| self.session.shape.unlucky_bookie());
            disks = Some(self.shell.run(move |cluster| Disks::read(cluster, exempt, &down)).await);
        }
        let unchanged = self.unchanged_since(began, topology, health).await?;
        checks.push(status_overlooks_no_ledger::check(health, &unchanged));
        if let Some(disks) = disks {
            for VersionedLedger { value: ledger, .. } in unchanged.ledgers {
                let end = confirmed.get(&ledger.ledger).copied().unwrap_or(EntryId::FIRST);
                checks.extend(
                    is_replicated.then(|| healthy_means_replicated::check(&disks, &ledger, end)),
                );
                let stop = |it: &BookieId| permitted_stop_is_safe::check(&disks, &ledger, end, *it);
                checks.extend(report.bookies.keys().map(stop));
            }
            oracle.add("healthy reports checked", is_replicated.into());
            oracle.add("permitted stops checked", report.bookies.len());
        }
        checks
            .into_iter()
            .filter_map(Result::err)
            .for_each(|violation| oracle.violation(violation));
        self.check_advice(health).await;
        Ok(report)
    }

    /// Runs `can-stop` for each daemon.
    async fn ask_about_each(&self) -> Result<(StopCheck, Report), Error> {
        let client = &self.application.client;
        let check = StopCheck::read(client, &self.store).await?;
        let mut report = Report::default();
        for member in &check.members.all {
            let stopped = Daemons { members: [member.id].into(), ..Daemons::default() };
            if check.objections(client, &stopped).await?.reasons.is_empty() {
                report.members.insert(member.address.clone());
            }
        }

        let stops = Vec::from_iter(
            check
                .bookies
                .in_use()
                .map(|bookie| Daemons { bookies: [bookie.id].into(), ..Daemons::default() }),
        );
        let answers = try_join_all(stops.iter().map(|stop| check.objections(client, stop))).await?;
        for (bookie, objections) in check.bookies.in_use().zip(answers) {
            if objections.reasons.is_empty() {
                report.bookies.insert(bookie.id, bookie.name());
            }
        }
        Ok((check, report))
    }

    /// Returns for each ledger that is written the entry after the last one that a client was told of.
    async fn confirmed_ends(&self) -> Result<BTreeMap<LedgerId, EntryId>, Error> {
        let oracle = &self.session.oracle;
        let ledgers = oracle.ledgers().into_iter();
        let mut ends: BTreeMap<_, _> =
            ledgers.map(|(ledger, known)| (ledger, EntryId::after(known.confirmed))).collect();
        for name in oracle.logs.names() {
            let end = oracle.logs.end(&name);
            if let Some(log) = self.session.client.catalog().log(&name).await? {
                let last = log.value.last();
                ends.insert(last.ledger, EntryId::new(end.saturating_sub(last.first)));
            }
        }
        Ok(ends)
    }

    /// Scans what has not changed since a revision. A report may be about either version of the rest. `topology` is that
    /// from before the status.
    async fn unchanged_since(
        &self,
        revision: Version,
        topology: Topology,
        health: &Health,
    ) -> Result<Unchanged, Error> {
        let catalog = self.session.client.catalog();
        let is_unchanged = |version: MetadataVersion| version.0 <= revision.get();
        let mut ledgers = catalog.scan_ledgers().map_ok(|(page, _)| page).try_concat().await?;
        ledgers.retain(|ledger| is_unchanged(ledger.version));

        let bookies = Vec::from_iter(health.bookies.iter().map(|bookie| bookie.id));
        let found = try_join_all(bookies.iter().map(|id| catalog.replica_records(*id))).await?;
        let mut records = BTreeMap::new();
        for (bookie, of_bookie) in bookies.into_iter().zip(found) {
            records
                .extend(of_bookie.into_iter().map(|(ledger, record)| ((bookie, ledger), record)));
        }
        records.retain(|_, record| is_unchanged(record.version));

        let is_same = topology.digest() == Topology::expected(&health.bookies.roster()).digest();
        Ok(Unchanged { ledgers, records, topology: is_same.then_some(topology) })
    }
}
