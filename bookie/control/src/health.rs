//! The health of a cluster. `inkfast status`, `inkfast can-stop`, the readiness probes, the cluster metrics and the
//! console all report from this evaluation.
//!
//! A registration or a membership only says where to ask. A daemon is healthy if it has just responded there.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, FutureExt};
use inkfast::internal::unix_time_ms;
use inkfast::{Client, Error};
use inkfast_catalog::Catalog;
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata};

use crate::topology::Misplacement;

pub use bookies::{Bookie, Bookies};
pub use finding::{Finding, Severity};
pub use members::{Member, Members};
pub use misplaced::topology;
pub use readiness::Readiness;
pub use stop::Daemons;
pub use text::{counted, megabytes, up_to};

mod bookies;
mod finding;
mod members;
mod misplaced;
mod readiness;
mod stop;
mod text;
mod warnings;

/// The state of all daemons and replicas, and what is wrong with it.
#[derive(Debug)]
pub struct Health {
    /// The metastore's members.
    pub members: Members,
    /// The bookies.
    pub bookies: Bookies,
    /// The under-replicated ledgers, each with the bookies that are not available or are missing entries.
    pub under_replicated: BTreeMap<LedgerId, BTreeSet<BookieId>>,
    /// The ledgers with incomplete replicas, each with an upper bound on the missing bytes.
    pub incomplete: BTreeMap<LedgerId, u64>,
    /// For each open ledger, an entry above all that were confirmed before the evaluation.
    pub open_ends: BTreeMap<LedgerId, EntryId>,
    /// The ledgers whose replicas are in the wrong racks or group.
    pub misplaced: BTreeMap<LedgerId, Misplacement>,
    /// The bookies that have not registered since the metastore was restored from a backup.
    pub missing_since_restore: BTreeSet<BookieId>,
    /// What needs attention, the most severe first.
    pub findings: Vec<Finding>,
}

impl Health {
    /// Asks the metastore, each of its members and each bookie. Fails if the metastore is unavailable; then
    /// [`Members::read`] tells why.
    pub fn read<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        async move { Self::read_observing(client, store, &mut |_| {}).await }.boxed()
    }

    /// Like [`read`](Self::read), and shows `observe` every ledger.
    pub fn read_observing<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
        observe: &'a mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> BoxFuture<'a, Result<Self, Error>> {
        // Boxed, so that this large future is compiled once.
        Self::evaluate(client, store, observe).boxed()
    }

    /// Returns whether all findings are warnings. Then every entry that was confirmed before the evaluation is on
    /// all bookies of its write set.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity != Severity::Unhealthy)
    }

    /// Returns why these daemons must not be stopped now. If there is no reason, they may also lose their disks.
    pub async fn objections(
        &self,
        catalog: &Catalog,
        stopped: &Daemons,
    ) -> Result<Vec<String>, Error> {
        stop::objections(catalog, &self.members, &self.bookies, stopped).await
    }

    async fn evaluate(
        client: &Client,
        store: &RemoteMetastore,
        observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> Result<Self, Error> {
        let catalog = client.catalog();
        // This waits for an election, so the members are asked afterwards.
        let repair_delay_s = catalog.repair_settings().await?.delay().as_secs();
        let mut misplaced = misplaced::Search::new(topology(catalog).await?);
        let mut observe = |ledger: &LedgerMetadata| {
            misplaced.observe(ledger);
            observe(ledger);
        };
        let (members, replicas, of_clocks, of_logs) = tokio::join!(
            Members::read(store),
            crate::audit::run(client, &mut observe),
            warnings::of_clocks(client),
            warnings::of_logs(catalog),
        );
        let mut replicas = replicas?;
        let mut health = Self {
            members: members?,
            under_replicated: replicas.under_replicated(),
            incomplete: replicas.incomplete(),
            open_ends: std::mem::take(&mut replicas.ends),
            bookies: Bookies::read(catalog, replicas).await?,
            missing_since_restore: catalog.blocking_since_restore().await?,
            misplaced: misplaced.ledgers(),
            findings: Vec::new(),
        };
        let mut findings = Vec::from_iter(health.of_restore().map(Finding::unhealthy));
        findings.extend(health.members.findings());
        findings.extend(health.bookies.findings(unix_time_ms(), repair_delay_s));
        findings.extend(health.of_incomplete(catalog).await.map(Finding::unhealthy));
        findings.extend(misplaced.findings());
        findings.extend(of_logs?.into_iter().chain(of_clocks?).map(Finding::warning));
        findings.extend(warnings::of_retention(catalog).await?.map(Finding::warning));
        findings.sort_by_key(|finding| finding.severity);
        health.findings = findings;
        Ok(health)
    }

    fn of_restore(&self) -> Option<String> {
        let missing: Vec<_> = self.missing_since_restore.iter().map(ToString::to_string).collect();
        (!missing.is_empty()).then(|| {
            format!(
                "the metastore was restored, and logs with a possible gap cannot be taken over until these \
                 bookies have registered: {}; start them, or run `inkfast bookie decommission ID` if they \
                 are lost",
                missing.join(", ")
            )
        })
    }

    /// Describes the ledgers that bookies are missing entries of, and names the first ones with their logs.
    async fn of_incomplete(&self, catalog: &Catalog) -> Option<String> {
        self.incomplete.first_key_value()?;
        let (mut names, mut has_open) = (Vec::new(), false);
        for ledger in self.incomplete.keys().take(text::NAMED_LEDGERS_MAX) {
            let metadata = catalog.ledger(*ledger).await.ok().map(|known| known.value);
            has_open |= metadata.as_ref().is_some_and(|it| it.entry_count().is_none());
            names.push(text::ledger(*ledger, metadata.and_then(|it| it.log).as_deref()));
        }
        let mut text = format!(
            "bookies are missing entries of {}{}: wait until they have caught up, and do not stop any \
             other bookie meanwhile",
            text::ledgers(self.incomplete.len(), &names),
            up_to(self.incomplete.values().sum()),
        );
        if has_open {
            text.push_str(
                "; if an open ledger stays listed, restart its writer, or run `inkfast ledger recover ID` \
                 if it has none (with --accept-loss if several disks were lost at once)",
            );
        }
        Some(text)
    }
}
