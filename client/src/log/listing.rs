//! Summarizes all logs at once.

use std::collections::BTreeMap;

use futures::future::try_join;
use inkfast_catalog::access::{Right, Subject};
use inkfast_catalog::log_scan::LogScan;
use inkfast_protocol::log::LogMetadata;
use inkfast_wire::Role;

use super::LogInfo;
use crate::read::sizes::{Sizes, idle_sizes};
use crate::{Client, Error};

impl Client {
    /// Returns all logs by name, with a few requests. A log has no summary if it needs requests of its own, for
    /// example because it has a retention policy.
    #[doc(hidden)]
    pub async fn scan_logs(&self) -> Result<BTreeMap<String, Option<LogInfo>>, Error> {
        self.runtime().run(self.summarize_logs()).await
    }

    async fn summarize_logs(&self) -> Result<BTreeMap<String, Option<LogInfo>>, Error> {
        let (mut scan, rules) =
            try_join(self.catalog().scan_logs(), self.catalog().access_rules()).await?;
        let caller = self.bookies().connections().endpoint().name();
        let may_read = |name: &String| {
            caller.role != Role::Client
                || rules.check(&caller.name, Right::Read, &Subject::Log(name.clone())).is_ok()
        };
        let mut logs = std::mem::take(&mut scan.logs);
        logs.retain(|_, log| log.as_ref().is_none_or(|log| !log.deleting));
        for (name, log) in &mut logs {
            log.take_if(|log| {
                !may_read(name) || scan.with_policy.contains(&(name.clone(), log.id))
            });
        }
        let last_ledgers =
            logs.values().flatten().filter_map(|log| scan.ledgers.get(&log.last().ledger));
        let sizes =
            idle_sizes(self.bookies().connections(), last_ledgers.map(|it| &it.value)).await;
        let summarize = |(name, log): (String, Option<LogMetadata>)| {
            let info = log.and_then(|log| summary(&scan, &sizes, &name, &log));
            (name, info)
        };
        let logs = logs.into_iter().map(summarize).collect();
        // Freeing the scan takes as long as the summaries did.
        tokio::spawn(async move { drop(scan) });
        Ok(logs)
    }
}

fn summary(scan: &LogScan, sizes: &Sizes, name: &str, log: &LogMetadata) -> Option<LogInfo> {
    let ledgers =
        log.segments.iter().map(|segment| Some(Some(&scan.ledgers.get(&segment.ledger)?.value)));
    let ledgers: Vec<_> = ledgers.collect::<Option<_>>()?;
    let (last, earlier) = ledgers.split_last()?;
    // The log was rolled between the scans.
    if earlier.iter().flatten().any(|ledger| ledger.entry_count().is_none()) {
        return None;
    }
    let (count, open_bytes) = match (*last)?.entry_count() {
        Some(count) => (count, 0),
        None => *sizes.get(&log.last().ledger)?,
    };
    let announcement = scan.announcements.get(&(name.to_owned(), log.epoch.get())).cloned();
    Some(LogInfo::new(log, &ledgers, announcement, (log.last().first + count, open_bytes)))
}
