//! The health of a cluster. `inkfast status`, the cluster metrics and the console all report from this evaluation.
//! `inkfast can-stop` and the readiness probes apply its rules to the ledgers that concern them.
//!
//! A registration or a membership only says where to ask. A daemon is healthy if it has just responded there.
//! The evaluation asks every member, and makes a new connection to each bookie, which then writes and syncs the file
//! `.probe` in each data directory, within 5 s.
//!
//! A replica counts as complete only on evidence. A bookie compares each closed ledger with its index, and records the
//! result in the metastore. For all other replicas, the evaluation queries the bookies, and gives them 1.5 s to catch
//! up. It therefore reads the metadata of all ledgers, and must be able to reach all bookies.
//!
//! A monitor of a large cluster cannot repeat that scan often. In between, it makes a *recheck*, which asks all daemons
//! again, and judges them by the ledgers and logs of the last scan. A recheck is no evidence that replicas are complete,
//! so no command uses one.
//!
//! An *obstacle* is the reason why a takeover of a log would fail.
//!
//! The result is a list of findings. [`Code`] has all their kinds, and [`Severity`] says which make a cluster unhealthy.
//! A bookie that an operator has drained or made read-only is no finding, unless a ledger or a log needs it. The finding
//! about a metastore that was rolled back replaces all others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, join_all, try_join};
use inkfast::internal::unix_time_ms;
use inkfast::{Client, Error};
use inkfast_catalog::Catalog;
use inkfast_catalog::rebalances::RebalanceProgress;
use inkfast_catalog::roster::{Roster, RosterEntry};
use inkfast_metastore::RemoteMetastore;
use inkfast_protocol::messages::Load;
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata};
use inkfast_text::shell::CommandLine;
use tokio::time::Instant;

use crate::audit::LedgerInLimbo;
use crate::bookies::{Bookie, Bookies};
use crate::failover::Obstacle;
use crate::logs::Logs;
use crate::text::{NAMED_MAX, RECOVER_ABANDONED, Sample, subject, up_to};
use crate::topology::{Misplacement, Topology};
use crate::unreadable::Unreadable;
use crate::{audit, clocks, probe};

use causes::{Causes, Scanned};
use losses::Losses;

pub use crate::logs::ArchivedLog;
pub use crate::open_ledgers::OpenLedgers;
pub use archive::ArchiveLag;
pub use code::Code;
pub use finding::{Finding, Severity};
pub use lost_ledgers::{LostLedger, lost_ledgers};
pub use members::{Member, Members};
pub use readiness::Readiness;
pub use stop::{Daemons, Objections, StopCheck};
pub use unavailable::Unavailable;

mod archive;
mod blocked;
pub(crate) mod causes;
mod code;
mod failed_repairs;
mod finding;
pub(crate) mod losses;
mod lost_ends;
mod lost_ledgers;
pub(crate) mod members;
mod misplaced;
mod outage;
mod readiness;
mod recovery;
pub(crate) mod stop;
mod unavailable;
mod warnings;

/// The state of all daemons and replicas, and what is wrong with it.
#[derive(Debug)]
pub struct Health {
    /// The metastore's members.
    pub members: Members,
    /// The bookies.
    pub bookies: Bookies,
    /// When the scan of the ledgers and logs began.
    pub scanned_at: Instant,
    /// The ledgers with a bookie that is not available or is missing entries.
    pub under_replicated: BTreeSet<LedgerId>,
    /// The ledgers with incomplete replicas, each with an upper bound on the missing bytes.
    pub incomplete: Arc<BTreeMap<LedgerId, u64>>,
    /// For each open ledger, an entry above all that were confirmed before the evaluation.
    pub open_ends: BTreeMap<LedgerId, EntryId>,
    /// The open ledgers, with their writers at the time of the scan.
    pub open: Arc<OpenLedgers>,
    /// The ledgers that cannot be read, recovered or written now.
    pub unavailable: Unavailable,
    /// The ledgers whose replicas are in the wrong racks or group.
    pub misplaced: Arc<BTreeMap<LedgerId, Misplacement>>,
    /// The logs that could not be taken over now, each with the reason.
    pub blocked_logs: BTreeMap<String, Obstacle>,
    /// The bookies that have not registered since the metastore was restored from a backup.
    pub missing_since_restore: BTreeSet<BookieId>,
    /// The first ledger id since the last recovery or restore of the metastore.
    pub first_ledger: u64,
    /// The logs that are being archived.
    pub archived_logs: Vec<ArchivedLog>,
    /// How long the records of those have waited for the archiver.
    pub archive_lag: Option<ArchiveLag>,
    /// The rebalances that are running.
    pub rebalances: Vec<RebalanceProgress>,
    /// What needs attention, the most severe first.
    pub findings: Vec<Finding>,
    /// The open ledgers whose end no recovery can decide.
    lost_ends: BTreeSet<LedgerId>,
    /// The closed ledgers with an entry that no bookie has.
    lost_entries: BTreeSet<LedgerId>,
    /// The ledgers that were unreadable at the time of the scan.
    unreadable: Arc<Unreadable>,
    /// The findings that only another scan can change.
    scan_findings: Vec<Finding>,
}

impl Health {
    /// Asks the metastore, each of its members and each bookie. Fails if the metastore is unavailable; then
    /// [`Members::read`] tells why.
    pub fn read<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        async move { Ok(Self::read_observing(client, store, &mut |_| {}).await?.0) }.boxed()
    }

    /// Like [`read`](Self::read), but shows `observe` every ledger, and also returns the logs.
    pub fn read_observing<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
        observe: &'a mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> BoxFuture<'a, Result<(Self, Logs), Error>> {
        // The future is boxed, so that it is compiled only once.
        Self::evaluate(client, store, observe).boxed()
    }

    /// Returns whether all findings are warnings. Then every entry that was confirmed before the scan is on
    /// all bookies of its write set, and every log that is not sealed can be taken over.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity != Severity::Unhealthy)
    }

    /// Reads the metadata, asks all daemons, and collects the findings of each check.
    async fn evaluate(
        client: &Client,
        store: &RemoteMetastore,
        observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> Result<(Self, Logs), Error> {
        let catalog = client.catalog();
        let scanned_at = Instant::now();
        // If the metastore is electing a leader, these reads wait for it. We ask the members only afterwards, so that a
        // short election is not reported as a problem.
        let (mut bookies, mut logs) = try_join(Bookies::read(catalog), Logs::read(catalog)).await?;
        let roster = bookies.roster();

        // The audit scans all ledgers once. The other checks, and the caller's `observe`, share that scan.
        let mut misplaced = misplaced::Search::new(Topology::expected(&roster));
        let mut observe_all = |ledger: &LedgerMetadata| {
            misplaced.observe(ledger);
            logs.observe(ledger);
            observe(ledger);
        };

        let (responses, audited) = tokio::join!(
            Responses::read(client, store, &roster),
            audit::run(client, &mut bookies, &mut observe_all),
        );
        let audit::Findings { open_ends, open, unreadable, possibly_lost, mut in_limbo, .. } =
            audited?;
        let (members, responses) = responses?;
        failed_repairs::note(&mut bookies, &catalog.intents().await?);

        lost_ends::retain_lost(&mut in_limbo, &bookies);
        let lost_ends = in_limbo.iter().map(|ledger| ledger.reported.metadata.ledger).collect();

        let losses = losses::find(&possibly_lost, &bookies);
        let mut scan_findings = losses::findings(&losses, &logs);
        // No writer can save a ledger that has lost entries, so that finding replaces the one about its end.
        let has_entries = |it: &&LedgerInLimbo| !losses.contains(it.reported.metadata.ledger);
        scan_findings.extend(lost_ends::findings(in_limbo.iter().filter(has_entries)));
        scan_findings.extend(of_incomplete(catalog, &bookies, &losses, &lost_ends, &open).await);
        scan_findings.extend(misplaced.findings());
        scan_findings.extend(warnings::of_logs(&logs));
        scan_findings.extend(warnings::of_restores(&logs, &open_ends));

        let archived_logs = logs.archived(&open_ends);
        let archive_lag = ArchiveLag::read(client, &logs, &archived_logs).await;
        scan_findings.extend(archive_lag.iter().filter_map(ArchiveLag::warning));

        let mut health = Self {
            incomplete: Arc::new(bookies.incomplete(|_| true)),
            open_ends,
            open: Arc::new(open),
            misplaced: Arc::new(misplaced.ledgers),
            missing_since_restore: catalog.blocking_since_restore().await?,
            archived_logs,
            archive_lag,
            lost_ends,
            lost_entries: losses.proven().collect(),
            unreadable: Arc::new(unreadable),
            scan_findings,
            ..Self::new(members, bookies, scanned_at)
        };
        health.judge(catalog, &logs, responses).await?;
        Ok((health, logs))
    }

    /// Asks all daemons again, and judges them by the scan that has returned `self` and `logs`.
    pub async fn recheck(
        &self,
        client: &Client,
        store: &RemoteMetastore,
        logs: &Logs,
    ) -> Result<Self, Error> {
        let mut bookies = self.bookies.with_current_roster(client.catalog()).await?;
        let (members, responses) = ask_daemons(client, store, &mut bookies).await?;

        let mut scan_findings = self.scan_findings.clone();
        scan_findings.extend(of_returned(&self.bookies, &bookies));
        let mut health = Self {
            incomplete: Arc::clone(&self.incomplete),
            open_ends: self.open_ends.clone(),
            open: Arc::clone(&self.open),
            misplaced: Arc::clone(&self.misplaced),
            missing_since_restore: self.missing_since_restore.clone(),
            archived_logs: self.archived_logs.clone(),
            archive_lag: self.archive_lag.clone(),
            lost_ends: self.lost_ends.clone(),
            lost_entries: self.lost_entries.clone(),
            unreadable: Arc::clone(&self.unreadable),
            scan_findings,
            ..Self::new(members, bookies, self.scanned_at)
        };
        health.judge(client.catalog(), logs, responses).await?;
        Ok(health)
    }

    /// Judges only the daemons, for a monitor whose first scan has not ended. The result can show that the cluster is
    /// unhealthy, but not that it is healthy. Its numbers of ledgers and logs are only lower bounds.
    pub fn read_daemons<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        Box::pin(async move {
            let mut bookies = Bookies::read_roster(client.catalog()).await?;
            let (members, responses) = ask_daemons(client, store, &mut bookies).await?;
            let mut health = Self::new(members, bookies, Instant::now());
            health.judge(client.catalog(), &Logs::default(), responses).await?;
            Ok(health)
        })
    }

    /// Begins with the daemons. The caller adds the results of a scan, and `judge` the rest.
    fn new(members: Members, bookies: Bookies, scanned_at: Instant) -> Self {
        Self {
            members,
            under_replicated: bookies.iter().flat_map(Bookie::lacking).collect(),
            bookies,
            scanned_at,
            incomplete: Arc::default(),
            open_ends: BTreeMap::new(),
            open: Arc::default(),
            unavailable: Unavailable::default(),
            misplaced: Arc::default(),
            blocked_logs: BTreeMap::new(),
            missing_since_restore: BTreeSet::new(),
            first_ledger: 0,
            archived_logs: Vec::new(),
            archive_lag: None,
            rebalances: Vec::new(),
            findings: Vec::new(),
            lost_ends: BTreeSet::new(),
            lost_entries: BTreeSet::new(),
            unreadable: Arc::default(),
            scan_findings: Vec::new(),
        }
    }

    /// Sets the findings and what is unavailable, and reads the few keys that concern the whole cluster.
    async fn judge(
        &mut self,
        catalog: &Catalog,
        logs: &Logs,
        responses: Responses,
    ) -> Result<(), Error> {
        let Responses { loads, mut why_unregistered } = responses;
        for bookie in self.bookies.iter_mut() {
            bookie.why_unregistered = why_unregistered.remove(&bookie.id);
        }

        let bookies = &self.bookies;
        let scanned = Scanned { logs, open: &self.open, unreadable: &self.unreadable };
        let Causes { findings: causes, mut blocked_logs, mut unavailable } =
            causes::find(&self.members, bookies, scanned, unix_time_ms());

        // A roster does not show what the bookies have lost.
        unavailable.unreadable.extend(&self.lost_entries);
        unavailable.unrecoverable.extend(&self.lost_ends);
        for (name, takeover) in logs.takeovers() {
            if takeover.open.is_some_and(|open| self.lost_ends.contains(&open.id)) {
                blocked_logs.insert(name.to_owned(), Obstacle::LostEnd);
            }
        }

        let mut findings = Vec::from_iter(recovery::of_missing(&self.missing_since_restore));
        findings.extend(causes);
        findings.extend_from_slice(&self.scan_findings);
        findings.extend(warnings::of_clocks(&clocks::readings(&bookies.roster(), &loads)));
        findings.extend(warnings::of_retention(catalog.is_retention_paused().await?, &loads));
        findings.extend(recovery::of_backup(bookies, logs));
        findings.extend(recovery::of_doubt(bookies, logs));

        // We read the history last, because a probe makes a bookie report a rollback to the metastore.
        let history = catalog.history().await?;
        if let Some(rollback) = recovery::of_rollback(&history) {
            // The other findings rest on outdated metadata, so their advice could be wrong.
            findings = vec![rollback];
        }

        findings.sort_by_key(|finding| finding.severity);
        self.findings = findings;
        self.blocked_logs = blocked_logs;
        self.unavailable = unavailable;
        self.first_ledger = history.point().first_ledger;
        self.rebalances = catalog.rebalances().await?;
        Ok(())
    }
}

/// What the bookies have responded outside the audit.
struct Responses {
    loads: BTreeMap<BookieId, Load>,
    why_unregistered: BTreeMap<BookieId, String>,
}

impl Responses {
    /// Asks the members and the bookies.
    async fn read(
        client: &Client,
        store: &RemoteMetastore,
        roster: &Roster,
    ) -> Result<(Members, Self), Error> {
        let (members, loads, why_unregistered) = tokio::join!(
            Members::read(store),
            clocks::loads(client, roster),
            ask_unregistered(client, roster),
        );
        Ok((members?, Self { loads, why_unregistered }))
    }
}

/// Asks all daemons about themselves, and records in `bookies` which of them respond.
async fn ask_daemons(
    client: &Client,
    store: &RemoteMetastore,
    bookies: &mut Bookies,
) -> Result<(Members, Responses), Error> {
    let roster = bookies.roster();
    let (responses, ()) = tokio::join!(
        Responses::read(client, store, &roster),
        audit::without_ledgers(client, bookies),
    );
    responses
}

/// Warns of the bookies that are up now, but were down when their replicas were to be checked.
fn of_returned(scanned: &Bookies, now: &Bookies) -> Option<Finding> {
    let mut returned = Vec::new();
    for bookie in now.iter() {
        let was_down = scanned.get(bookie.id).is_some_and(Bookie::is_down);
        if was_down && !bookie.is_down() && !bookie.ledgers.is_empty() {
            returned.push(bookie.name());
        }
    }
    if returned.is_empty() {
        return None;
    }
    let text = format!(
        "{} up again, but may still be missing entries: wait for the next scan of the ledgers, or run \
         `inkfast status`",
        subject("bookie", &returned)
    );
    Some(Finding::warning(Code::BookieReturned, text))
}

/// Returns why each bookie that responds at its last address is not registered.
async fn ask_unregistered(client: &Client, roster: &Roster) -> BTreeMap<BookieId, String> {
    let absent = roster.bookies.iter().filter(|(_, it)| !it.is_running && !it.is_replaced);
    let ask = async |(id, entry): (&BookieId, &RosterEntry)| {
        let connections = client.bookies().connections();
        Some((*id, probe::unregistered(connections, *id, &entry.registration).await?))
    };
    join_all(absent.map(ask)).await.into_iter().flatten().collect()
}

/// Describes the ledgers that running bookies are missing entries of, and names the first ones with their logs. Returns
/// `None` if there are none.
async fn of_incomplete(
    catalog: &Catalog,
    bookies: &Bookies,
    losses: &Losses,
    lost_ends: &BTreeSet<LedgerId>,
    open: &OpenLedgers,
) -> Option<Finding> {
    let mut incomplete = bookies.incomplete(|bookie| !bookie.is_down());

    // The ledgers without any complete replica, or with a lost end, have findings of their own.
    incomplete.retain(|ledger, _| !losses.contains(*ledger) && !lost_ends.contains(ledger));

    let mut sample = Sample::default();
    let mut has_open = false;
    for ledger in incomplete.keys() {
        let mut metadata = None;
        // We read only the ledgers that the message names. We scan for each, because a direct read needs a grant.
        // After an error, the message names the ledger without its log.
        if sample.count < NAMED_MAX
            && let Ok(mut scanned) = catalog.ledgers_between(*ledger, *ledger).await
        {
            metadata = scanned.remove(ledger);
        }
        has_open |= metadata.as_ref().is_some_and(|metadata| metadata.entry_count().is_none());
        sample.add_ledger(*ledger, metadata.and_then(|metadata| metadata.log).as_deref());
    }

    let mut text = format!(
        "bookies are missing entries of {}{}: wait until they have caught up, and do not stop any \
         other bookie meanwhile",
        sample.describe("ledger")?,
        up_to(incomplete.values().sum()),
    );
    let is_stuck =
        |it: &&Bookie| !it.is_down() && it.entry.is_read_only && !it.incomplete.is_empty();
    if let Some(read_only) = bookies.iter().find(is_stuck) {
        let command = CommandLine::new("bookie read-only").arg(read_only.name()).arg("off");
        text.push_str(&format!("; a read-only bookie cannot catch up until you run `{command}`"));
    }
    if let Some(faulty) = bookies.iter().find(|it| it.has_disk_fault() && !it.incomplete.is_empty())
    {
        text.push_str(&format!("; bookie {} first needs its disk", faulty.name()));
    }
    if open.abandoned().any(|ledger| incomplete.contains_key(&ledger)) {
        text.push_str(
            "; an open ledger without a writer cannot be completed until it is recovered: ",
        );
        text.push_str(RECOVER_ABANDONED);
    } else if has_open {
        text.push_str(
            "; if an open ledger stays listed, restart its writer, or run `inkfast ledger recover ID` \
             if it has none",
        );
    }
    Some(Finding::unhealthy(Code::ReplicasIncomplete, text).about(&sample))
}
