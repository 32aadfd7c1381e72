//! Summarizes all logs at once.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use futures::future::try_join4;
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::internal::LedgerSummary;
use inkfast::internal::Permissions;
use inkfast::{Client, Error, LogInfo};
use inkfast_catalog::access::Subject;
use inkfast_catalog::{CatalogError, Kind};
use inkfast_protocol::log::LogMetadata;
use inkfast_protocol::{LedgerId, VersionedLedger};

use crate::ends::{EndQuery, OpenLedger};

/// How many pages of ledgers the bookies are asked about at once.
const PAGES_MAX: usize = 4;

/// The ledgers whose size is known, in the order of their ids.
type Summaries = Vec<(LedgerId, LedgerSummary)>;

/// Returns all logs by name, with a few requests. A log has no summary if it needs requests of its own, for
/// example because it has a retention policy.
pub async fn scan_logs(
    client: &Client,
    with_announcements: bool,
) -> Result<BTreeMap<String, Option<LogInfo>>, Error> {
    let catalog = client.catalog();
    let permissions = Permissions::read(client).await?;
    let may_read = |name: &String| permissions.may_read(&Subject::Log(name.clone()));

    let announcements =
        if with_announcements { catalog.scan_announcements() } else { stream::empty().boxed() };
    let (logs, announcements, with_policy, all_ledgers) = try_join4(
        catalog.scan_logs().try_collect::<Vec<_>>(),
        announcements.try_collect::<HashMap<_, _>>(),
        catalog.logs_with(Kind::Retention),
        summarize(client, &may_read),
    )
    .await?;

    let has_policy = |name: &String, log: &LogMetadata| {
        // The first test only saves the copy of the name.
        !with_policy.is_empty() && with_policy.contains(&(name.clone(), log.id))
    };
    let info_of = |name: &String, log: Option<&LogMetadata>| {
        let log = log?;
        if !may_read(name) || has_policy(name, log) {
            return None;
        }

        let ledgers = segments(log, &all_ledgers)?;
        let last_ledger = ledgers.last().copied().flatten()?;
        let end = log.last().first + last_ledger.count;
        Some(LogInfo::new(log, &ledgers, announcements.get(name), end))
    };
    let summaries =
        logs.iter().map(|(name, log)| (name.clone(), info_of(name, log.as_ref()))).collect();

    // Freeing the scans takes as long as the summaries did, so another task does it.
    tokio::spawn(async move { drop((logs, announcements, with_policy, all_ledgers)) });
    Ok(summaries)
}

/// Summarizes the ledgers of logs while they are scanned. Omits the ledgers of logs that the client may not read, and
/// open ledgers whose exact size is not known.
async fn summarize(
    client: &Client,
    may_read: &impl Fn(&String) -> bool,
) -> Result<Summaries, CatalogError> {
    let skipped_bookies = BTreeSet::new();
    let query = &EndQuery::new(client, skipped_bookies);
    let summarize_page = |(mut page, _): (Vec<VersionedLedger>, _)| async move {
        page.retain(|versioned| versioned.value.log.as_ref().is_some_and(may_read));
        let open: Vec<_> =
            page.iter().filter_map(|versioned| OpenLedger::of(&versioned.value)).collect();
        let ends = query.ends(&open).await;

        let summary = |VersionedLedger { value: ledger, .. }: &VersionedLedger| {
            let exact_end = ends.get(&ledger.ledger).filter(|end| end.is_exact);
            let open_size = exact_end.map(|end| (end.size.entries, end.size.bytes));
            Some((ledger.ledger, LedgerSummary::new(ledger, open_size)?))
        };
        Ok(page.iter().filter_map(summary).collect::<Summaries>())
    };

    let pages = client.catalog().scan_ledgers().map_ok(summarize_page);
    pages.try_buffered(PAGES_MAX).try_concat().await
}

/// Returns the ledger of each segment, unless one is unknown, or the log was rolled or sealed between the scans. Every
/// element is `Some`: the options exist only because `LogInfo::new` takes them.
fn segments<'a>(
    log: &LogMetadata,
    summaries: &'a Summaries,
) -> Option<Vec<Option<&'a LedgerSummary>>> {
    let mut ledgers = Vec::new();
    for segment in &log.segments {
        let index = summaries.binary_search_by_key(&segment.ledger, |(id, _)| *id).ok()?;
        let (_, ledger) = &summaries[index];

        // Logs and ledgers are scanned separately. If any other segment is open, its summary is outdated.
        let may_be_open = !log.sealed && segment.ledger == log.last().ledger;
        if !ledger.is_closed() && !may_be_open {
            return None;
        }
        ledgers.push(Some(ledger));
    }
    Some(ledgers)
}
