//! The health of a cluster. `inkfast status`, the cluster metrics and the console all report from this evaluation.
//! `inkfast can-stop` and the readiness probes apply its rules to the ledgers that concern them.
//!
//! A registration or a membership only says where to ask. A daemon is healthy if it has just responded there.
//! The evaluation asks every member, and makes a new connection to each bookie, which then writes and syncs the file
//! `.probe` in each data directory, within 5 s.
//!
//! A replica counts as complete only on evidence. A bookie compares each closed ledger with its index, and records the
//! result in the metastore. For all other replicas, the evaluation queries the bookies, and gives them 1.5 s to catch
//! up. It must therefore be able to reach all bookies.
//!
//! The evaluation reads all logs, but only the ledgers that can cause a finding: the `exceptions` that the bookies
//! report, and all ledgers of a bookie that reports none. A *scan* reads all ledgers, and has the same result.
//!
//! An *obstacle* is the reason why a takeover of a log would fail.
//!
//! The result is a list of findings. [`Code`] has all their kinds, and [`Severity`] says which make a cluster unhealthy.
//! A bookie that an operator has drained or made read-only is no finding, unless a ledger or a log needs it. The finding
//! about a metastore that was rolled back replaces all others.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{BoxFuture, FutureExt, join_all, try_join, try_join3};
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

use crate::audit::{LedgerInLimbo, Scope};
use crate::bookies::{Bookie, Bookies};
use crate::failover::Obstacle;
use crate::logs::Logs;
use crate::probe::Question;
use crate::text::{NAMED_MAX, RECOVER_ABANDONED, Sample, up_to};
use crate::topology::{Misplacement, Topology};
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
mod exceptions;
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
    /// When the evaluation began.
    pub began: Instant,
    /// How many ledgers it has read.
    pub ledgers_read: usize,
    /// How many ledgers, records of replicas, logs and cursors it has read.
    pub keys_read: usize,
    /// The ledgers with a bookie that is not available or is missing entries.
    pub under_replicated: BTreeSet<LedgerId>,
    /// The ledgers with incomplete replicas, each with an upper bound on the missing bytes.
    pub incomplete: BTreeMap<LedgerId, u64>,
    /// For each open ledger, an entry above all that were confirmed before the evaluation.
    pub open_ends: BTreeMap<LedgerId, EntryId>,
    /// The open ledgers, with their writers.
    pub open: OpenLedgers,
    /// The ledgers that cannot be read, recovered or written now.
    pub unavailable: Unavailable,
    /// The ledgers whose replicas are in the wrong racks or group.
    pub misplaced: BTreeMap<LedgerId, Misplacement>,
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
    /// How many logs have an unfinished restore from an archive.
    pub restoring_logs: usize,
    /// The rebalances that are running.
    pub rebalances: Vec<RebalanceProgress>,
    /// What needs attention, the most severe first.
    pub findings: Vec<Finding>,
}

/// The ledgers that an evaluation has read, and what their audit has found.
struct Audited<'a> {
    ledger_count: usize,
    misplaced: misplaced::Search<'a>,
    found: audit::Findings,
}

impl Health {
    /// Asks the metastore, each of its members and each bookie. Fails if the metastore is unavailable; then
    /// [`Members::read`] tells why.
    pub fn read<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
    ) -> BoxFuture<'a, Result<Self, Error>> {
        // The future is boxed, so that it is compiled only once.
        Box::pin(async move {
            let catalog = client.catalog();
            let began = Instant::now();
            // If the metastore is electing a leader, these reads wait for it. We ask the members only afterwards, so that
            // a short election is not reported as a problem.
            let in_use = async { Ok(catalog.bookies_with_ledgers().await?) };
            let (mut bookies, mut logs, in_use) =
                try_join3(Bookies::read_roster(catalog), Logs::read(catalog), in_use).await?;
            let roster = bookies.roster();
            let topology = Topology::expected(&roster);

            let (responses, audited) = tokio::join!(
                Responses::read(client, store, &roster),
                Audited::of_exceptions(client, &mut bookies, &mut logs, &topology, &in_use),
            );
            Self::judge(client, began, bookies, &logs, audited?, responses?).boxed().await
        })
    }

    /// Like [`read`](Self::read), but reads every ledger, and shows it to `observe`. Also returns the logs.
    pub fn scan<'a>(
        client: &'a Client,
        store: &'a RemoteMetastore,
        observe: &'a mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> BoxFuture<'a, Result<(Self, Logs), Error>> {
        Box::pin(async move {
            let catalog = client.catalog();
            let began = Instant::now();
            let (mut bookies, mut logs) =
                try_join(Bookies::read(catalog), Logs::read(catalog)).await?;
            let roster = bookies.roster();
            let topology = Topology::expected(&roster);

            let (responses, audited) =
                tokio::join!(Responses::read(client, store, &roster), async {
                    audit::probe_all(client, &mut bookies, Question::Faults).await;
                    Audited::read(client, &mut bookies, &mut logs, &topology, Scope::All, observe)
                        .await
                });
            let health =
                Self::judge(client, began, bookies, &logs, audited?, responses?).boxed().await?;
            Ok((health, logs))
        })
    }

    /// Returns whether all findings are warnings. Then every entry that was confirmed before the evaluation is on
    /// all bookies of its write set, and every log that is not sealed can be taken over.
    pub fn is_healthy(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity != Severity::Unhealthy)
    }

    /// Collects the findings of each check, and reads the few keys that concern the whole cluster.
    async fn judge(
        client: &Client,
        began: Instant,
        mut bookies: Bookies,
        logs: &Logs,
        Audited { ledger_count, misplaced, found }: Audited<'_>,
        Responses { members, loads, mut why_unregistered }: Responses,
    ) -> Result<Self, Error> {
        let catalog = client.catalog();
        let audit::Findings { open_ends, open, unreadable, possibly_lost, mut in_limbo, .. } =
            found;
        failed_repairs::note(&mut bookies, &catalog.intents().await?);
        for bookie in bookies.iter_mut() {
            bookie.why_unregistered = why_unregistered.remove(&bookie.id);
        }

        let scanned = Scanned { logs, open: &open, unreadable: &unreadable };
        let Causes { findings: causes, mut blocked_logs, mut unavailable } =
            causes::find(&members, &bookies, scanned, unix_time_ms());

        // A roster does not show what the bookies have lost.
        let losses = losses::find(&possibly_lost, &bookies);
        lost_ends::retain_lost(&mut in_limbo, &bookies);
        let lost_ends = BTreeSet::from_iter(in_limbo.iter().map(|it| it.reported.metadata.ledger));
        unavailable.unreadable.extend(losses.proven());
        unavailable.unrecoverable.extend(&lost_ends);
        for (name, takeover) in logs.takeovers() {
            if takeover.open.is_some_and(|open| lost_ends.contains(&open.id)) {
                blocked_logs.insert(name.to_owned(), Obstacle::LostEnd);
            }
        }

        let missing_since_restore = catalog.blocking_since_restore().await?;
        let archived_logs = logs.archived(&open_ends);
        let archive_lag = ArchiveLag::read(client, logs, &archived_logs).await;

        let mut findings = Vec::from_iter(recovery::of_missing(&missing_since_restore));
        findings.extend(causes);
        findings.extend(losses::findings(&losses, logs));
        // No writer can save a ledger that has lost entries, so that finding replaces the one about its end.
        let has_entries = |it: &&LedgerInLimbo| !losses.contains(it.reported.metadata.ledger);
        findings.extend(lost_ends::findings(in_limbo.iter().filter(has_entries)));
        findings.extend(of_incomplete(catalog, &bookies, &losses, &lost_ends, &open).await);
        findings.extend(misplaced.findings());
        findings.extend(warnings::of_logs(logs));
        findings.extend(warnings::of_restores(logs, &open_ends));
        findings.extend(archive_lag.iter().filter_map(ArchiveLag::warning));
        findings.extend(warnings::of_clocks(&clocks::readings(&bookies.roster(), &loads)));
        findings.extend(warnings::of_retention(catalog.is_retention_paused().await?, &loads));
        findings.extend(recovery::of_backup(&bookies, logs));
        findings.extend(recovery::of_doubt(&bookies, logs));

        // We read the history last, because a probe makes a bookie report a rollback to the metastore.
        let history = catalog.history().await?;
        if let Some(rollback) = recovery::of_rollback(&history) {
            // The other findings rest on outdated metadata, so their advice could be wrong.
            findings = vec![rollback];
        }
        findings.sort_by_key(|finding| finding.severity);

        let replica_count: usize = bookies.iter().map(|bookie| bookie.ledgers.len()).sum();
        Ok(Self {
            members,
            began,
            ledgers_read: ledger_count,
            keys_read: ledger_count + replica_count + logs.key_count(),
            under_replicated: bookies.iter().flat_map(Bookie::lacking).collect(),
            incomplete: bookies.incomplete(|_| true),
            bookies,
            open_ends,
            open,
            unavailable,
            misplaced: misplaced.ledgers,
            blocked_logs,
            missing_since_restore,
            first_ledger: history.point().first_ledger,
            archived_logs,
            archive_lag,
            restoring_logs: logs.restoring_count(),
            rebalances: catalog.rebalances().await?,
            findings,
        })
    }
}

impl<'a> Audited<'a> {
    /// Probes the bookies, and audits the ledgers that can cause a finding. `in_use` has the bookies with any ledger.
    async fn of_exceptions(
        client: &Client,
        bookies: &mut Bookies,
        logs: &mut Logs,
        topology: &'a Topology,
        in_use: &BTreeSet<BookieId>,
    ) -> Result<Self, Error> {
        audit::probe_all(client, bookies, Question::FaultsAndExceptions).await;
        let mut ledgers = BTreeSet::from_iter(exceptions::reported(bookies));
        ledgers.extend(logs.segments_with_rules());
        ledgers.extend(logs.segments_to_count());

        // A bookie that fails during the audit becomes unknown, and the audit is repeated with its ledgers. No bookie
        // becomes known again, so this ends.
        let mut unknown = exceptions::unknown_bookies(bookies, in_use, topology);
        loop {
            let scope = Scope::Selected { all_of: unknown.clone(), ledgers: ledgers.clone() };
            let audited = Self::read(client, bookies, logs, topology, scope, &mut |_| {}).await?;
            let unknown_now = exceptions::unknown_bookies(bookies, in_use, topology);
            if unknown_now.is_subset(&unknown) {
                return Ok(audited);
            }
            unknown = unknown_now;
        }
    }

    /// Audits the ledgers of a scope. The other checks, and the caller's `observe`, share the audit's reads.
    async fn read(
        client: &Client,
        bookies: &mut Bookies,
        logs: &mut Logs,
        topology: &'a Topology,
        scope: Scope,
        observe: &mut (dyn FnMut(&LedgerMetadata) + Send),
    ) -> Result<Self, Error> {
        let mut ledger_count = 0;
        let mut misplaced = misplaced::Search::new(topology);
        let mut observe_all = |ledger: &LedgerMetadata| {
            ledger_count += 1;
            misplaced.observe(ledger);
            logs.observe(ledger);
            observe(ledger);
        };
        let found = audit::run_on(client, bookies, scope, &mut observe_all).boxed().await?;
        Ok(Self { ledger_count, misplaced, found })
    }
}

/// What the daemons have responded outside the audit.
struct Responses {
    members: Members,
    loads: BTreeMap<BookieId, Load>,
    why_unregistered: BTreeMap<BookieId, String>,
}

impl Responses {
    /// Asks the members and the bookies.
    async fn read(
        client: &Client,
        store: &RemoteMetastore,
        roster: &Roster,
    ) -> Result<Self, Error> {
        let (members, loads, why_unregistered) = tokio::join!(
            Members::read(store),
            clocks::loads(client, roster),
            ask_unregistered(client, roster),
        );
        Ok(Self { members: members?, loads, why_unregistered })
    }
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
