//! `inkfast ledger recover --lost --accept-loss`: gives up the lost entries of many ledgers, after one confirmation.

use std::fmt;

use futures::stream::{self, StreamExt};
use inkfast::admin::Remains;
use inkfast::ledger::LedgerId;
use inkfast::{Client, Error};
use inkfast_control::health::{LostLedger, lost_ledgers};
use inkfast_control::text::counted;
use inkfast_control::writers::Writer;
use serde::Serialize;

use super::loss::describe_remains;
use super::scan::warn_of_empty_namespace;
use crate::confirmation::confirm;
use crate::error::CommandError;
use crate::output::{Output, Progress, escaped, note};

/// How many ledgers are treated at once. Most of the time, each waits for its ordinary recovery to fail.
const LEDGERS_MAX: usize = 256;

pub(super) struct RecoverLost {
    pub(super) namespace: Option<String>,
    pub(super) dry_run: bool,
    pub(super) yes: bool,
    pub(super) output: Output,
}

/// The printed result. The field names are part of the JSON output.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    ledgers: Vec<LedgerReport>,
}

#[derive(Serialize)]
struct LedgerReport {
    ledger: u64,
    namespace: String,
    log: Option<String>,
    /// The first and the last entry of those among which some are lost. Null if only the end is unknown.
    entries: Option<[u64; 2]>,
    has_writer: bool,
    /// Why the loss was not accepted.
    error: Option<String>,
}

impl RecoverLost {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        warn_of_empty_namespace(client, self.namespace.as_deref()).await;
        let progress = Progress::spinner("looking for lost ledgers");
        let mut lost = lost_ledgers(client).await?;
        drop(progress);
        lost.retain(|_, it| {
            self.namespace.as_ref().is_none_or(|name| *name == it.metadata.namespace)
        });

        let mut report =
            Report { dry_run: true, ledgers: lost.values().map(LedgerReport::new).collect() };
        if !self.dry_run && !lost.is_empty() {
            note(&report);
            confirm("this cannot be undone, and fences the writers", self.yes)?;
            let progress = Progress::bar("accepting losses");
            let mut outcomes =
                stream::iter(lost.keys()).map(|id| accept(client, *id)).buffered(LEDGERS_MAX);
            for (done, ledger) in report.ledgers.iter_mut().enumerate() {
                progress.set(done, lost.len());
                ledger.error = outcomes.next().await.and_then(Result::err).map(|it| it.to_string());
            }
        }
        report.dry_run = self.dry_run;
        self.output.print(&report)?;

        match report.ledgers.iter().filter(|ledger| ledger.error.is_some()).count() {
            0 => Ok(()),
            failed => Err(CommandError::Failed(format!(
                "the loss of {} was not accepted: resolve the errors, and repeat the command",
                counted(failed, "ledger")
            ))),
        }
    }
}

/// Closes a ledger, by force if its recovery fails, and gives up the entries that no bookie has.
async fn accept(client: &Client, id: LedgerId) -> Result<(), CommandError> {
    match client.recover_ledger(id).await {
        Ok(reader) => {
            let remains = client.examine_losses(id).await?;
            check_all_responded(client, &remains).await?;
            if remains.lost != reader.metadata().lost_entries() {
                client.accept_losses(&remains).await?;
            }
        }
        Err(Error::NotRecovered { why, .. }) => {
            let remains = client.examine_remains(id).await?;
            check_all_responded(client, &remains).await?;
            client.force_end(&remains, describe_remains(client, id, &why, &remains).await?).await?;
        }
        Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {
            note(format_args!("ledger {id} was deleted meanwhile"));
        }
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Fails if a bookie that may have entries is silent. The confirmation was for proven losses, and did not name it.
async fn check_all_responded(client: &Client, remains: &Remains) -> Result<(), CommandError> {
    for (bookie, why) in remains.missing.iter().chain(&remains.awaited) {
        if !client.catalog().is_decommissioned(*bookie).await? {
            return Err(CommandError::Failed(format!(
                "bookie {bookie} may have entries ({why}): start it, or decommission it if it is lost"
            )));
        }
    }
    Ok(())
}

impl LedgerReport {
    fn new(LostLedger { metadata, entries, writer }: &LostLedger) -> Self {
        Self {
            ledger: metadata.ledger.get(),
            namespace: metadata.namespace.clone(),
            log: metadata.log.clone(),
            entries: entries.as_ref().map(|entries| [*entries.start(), *entries.end()]),
            has_writer: *writer == Some(Writer::Connected),
            error: None,
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for LedgerReport { ledger, namespace, log, entries, has_writer, error } in &self.ledgers {
            let (kind, name) = log.as_ref().map_or(("namespace", namespace), |log| ("log", log));
            write!(f, "ledger {ledger} of {kind} {}: ", escaped(name))?;
            match (error, entries) {
                (Some(error), _) => write!(f, "{error}")?,
                (None, Some([first, last])) => {
                    write!(f, "some or all of entries {first} to {last}")?
                }
                (None, None) => write!(f, "any entries after the last readable one")?,
            }
            writeln!(
                f,
                "{}",
                if *has_writer && error.is_none() { "; its writer is fenced" } else { "" }
            )?;
        }
        let count = counted(self.ledgers.iter().filter(|it| it.error.is_none()).count(), "ledger");
        match (self.ledgers.is_empty(), self.dry_run) {
            (true, _) => write!(f, "no ledger is known to be lost"),
            (false, true) => write!(f, "these entries of {count} would be given up for good"),
            (false, false) => write!(f, "these entries of {count} are given up"),
        }
    }
}
