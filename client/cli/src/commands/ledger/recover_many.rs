//! `inkfast ledger recover --abandoned` and `--all`: finds the ledgers to recover, and recovers them together.

use std::collections::BTreeMap;

use futures::stream::{self, StreamExt};
use inkfast::ledger::{EntryId, LedgerId, LedgerMetadata, LedgerState};
use inkfast::{Client, Error};
use inkfast_catalog::access::Right;
use inkfast_control::text::counted;
use inkfast_control::writers::{GRACE, Writer};
use inkfast_text::shell::CommandLine;
use serde::Serialize;
use tokio::time::sleep;

use super::recoverability::warn_if_unrecoverable;
use super::scan::{Scan, denial, warn_of_empty_namespace};
use crate::error::CommandError;
use crate::output::{Format, Output, Progress, note, print_line};
use crate::views::ledger::LedgerView;

/// How many ledgers are recovered at once.
const RECOVERIES_MAX: usize = 32;

pub(super) struct RecoverMany {
    pub(super) selection: Selection,
    pub(super) namespace: Option<String>,
    pub(super) dry_run: bool,
    pub(super) output: Output,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Selection {
    /// The ledgers in recovery.
    InRecovery,
    /// Those, and the open ledgers whose writers are gone.
    Abandoned,
}

/// What one scan has found.
#[derive(Default)]
struct Found {
    selected: BTreeMap<LedgerId, LedgerMetadata>,
    left_open: LeftOpen,
}

/// The printed result. The field names are part of the JSON output.
#[derive(Serialize)]
struct Report {
    dry_run: bool,
    closed: usize,
    failed: usize,
    /// In the order of their ids.
    ledgers: Vec<LedgerResult>,
    left_open: LeftOpen,
}

/// How many open ledgers were not selected, by what is known about their writers.
#[derive(Default, Serialize)]
struct LeftOpen {
    connected: usize,
    none: usize,
    unknown: usize,
}

#[derive(Serialize)]
struct LedgerResult {
    ledger: u64,
    namespace: String,
    log: Option<String>,
    result: Outcome,
    /// Null unless the ledger was closed and has entries.
    last_entry: Option<u64>,
    /// Null unless the ledger was closed.
    length_bytes: Option<u64>,
    /// Why the recovery has failed.
    error: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    WouldRecover,
    Closed,
    /// Another client has deleted the ledger meanwhile.
    Deleted,
    Failed,
}

impl RecoverMany {
    pub(super) async fn run(self, client: &Client) -> Result<(), CommandError> {
        self.check_permission(client).await?;
        warn_of_empty_namespace(client, self.namespace.as_deref()).await;
        let Found { selected, left_open } = self.select(client).await?;
        if self.dry_run {
            warn_if_unrecoverable(client, selected.values()).await;
        }
        let mut ledgers = Vec::new();
        let progress = Progress::bar("recovering ledgers");
        let mut recoveries = stream::iter(selected.values())
            .map(|metadata| self.recover(client, metadata))
            .buffer_unordered(RECOVERIES_MAX);
        while let Some((result, line)) = recoveries.next().await {
            self.print_text(line)?;
            ledgers.push(result);
            progress.set(ledgers.len(), selected.len());
        }
        drop(progress);

        ledgers.sort_by_key(|result| result.ledger);
        let count = |outcome| ledgers.iter().filter(|result| result.result == outcome).count();
        let (closed, failed) = (count(Outcome::Closed), count(Outcome::Failed));
        self.print_text(if self.dry_run {
            format!("{} would be recovered", counted(ledgers.len(), "ledger"))
        } else {
            format!("{} closed", counted(closed, "ledger"))
        })?;
        let mut problems = self.describe_undone(&left_open);
        if left_open.connected > 0 {
            note(format_args!(
                "left {} with a connected writer",
                counted(left_open.connected, "open ledger")
            ));
        }
        if let Format::Json = self.output.format {
            let report = Report { dry_run: self.dry_run, closed, failed, ledgers, left_open };
            print_line(serde_json::to_string_pretty(&report).map_err(std::io::Error::from)?)?;
        }

        if failed > 0 {
            problems.push(format!(
                "{} could not be recovered: resolve the errors, and repeat the command",
                counted(failed, "ledger")
            ));
        }
        if self.dry_run {
            problems.drain(..).for_each(note);
        }
        if problems.is_empty() { Ok(()) } else { Err(CommandError::Failed(problems.join("; "))) }
    }

    /// Fails if the client may not recover the ledgers of the namespace, because a scan would just omit them.
    async fn check_permission(&self, client: &Client) -> Result<(), Error> {
        let namespace = self.namespace.as_deref();
        let right = if self.dry_run { Right::Read } else { Right::Write };
        let Some(denial) = denial(client, namespace, &[right]).await else { return Ok(()) };
        // The default namespace also has the segments of logs, which have grants of their own.
        if namespace != Some("default") {
            return Err(denial);
        }
        note(format_args!(
            "warning: the plain ledgers of this namespace cannot be recovered: {denial}"
        ));
        Ok(())
    }

    /// Returns the ledgers to recover. An open one must be without its writer in two scans, `GRACE` apart.
    async fn select(&self, client: &Client) -> Result<Found, Error> {
        let is_abandoned =
            |writer: Writer| self.selection == Selection::Abandoned && writer.is_gone();
        let first = self.scan(client, |_, writer| is_abandoned(writer)).await?;
        let open =
            first.selected.values().filter(|ledger| ledger.state == LedgerState::Open).count();
        if open == 0 {
            return Ok(first);
        }

        let ledgers = counted(open, "open ledger");
        note(format_args!("{ledgers} without a writer: checking again in {GRACE:?}"));
        let waiting = Progress::timed("waiting for writers to reconnect", GRACE);
        sleep(GRACE).await;
        drop(waiting);
        self.scan(client, |ledger, writer| {
            is_abandoned(writer) && first.selected.contains_key(&ledger)
        })
        .await
    }

    /// Selects the ledgers in recovery, and the open ones that `selects`.
    async fn scan(
        &self,
        client: &Client,
        selects: impl Fn(LedgerId, Writer) -> bool,
    ) -> Result<Found, Error> {
        let _progress = Progress::spinner("looking for ledgers to recover");
        let is_unclosed = |metadata: &LedgerMetadata| metadata.entry_count().is_none();
        let mut scan = Scan::new(client, self.namespace.as_deref(), is_unclosed);
        let mut found = Found::default();
        while let Some(page) = scan.next_page().await? {
            for (metadata, writer) in page {
                let Some(writer) = writer else { continue };
                if metadata.state == LedgerState::InRecovery || selects(metadata.ledger, writer) {
                    found.selected.insert(metadata.ledger, metadata);
                } else {
                    found.left_open.add(writer);
                }
            }
        }
        Ok(found)
    }

    /// Recovers a ledger, unless this is a dry run. Returns the result, also as a line of text.
    async fn recover(&self, client: &Client, metadata: &LedgerMetadata) -> (LedgerResult, String) {
        let ledger = metadata.ledger;
        let mut result = LedgerResult {
            ledger: ledger.get(),
            namespace: metadata.namespace.clone(),
            log: metadata.log.clone(),
            result: Outcome::WouldRecover,
            last_entry: None,
            length_bytes: None,
            error: None,
        };
        let of_log = metadata.log.as_ref().map(|log| format!(" (log {log})")).unwrap_or_default();
        if self.dry_run {
            return (result, format!("ledger {ledger} would be recovered{of_log}"));
        }

        let line = match client.recover_ledger(ledger).await {
            Ok(reader) => {
                let closed = reader.metadata();
                result.result = Outcome::Closed;
                if let LedgerState::Closed { last, length } = closed.state {
                    result.last_entry = last.map(EntryId::get);
                    result.length_bytes = Some(length);
                }
                format!("{}{of_log}", LedgerView::new(&closed).summary())
            }
            Err(Error::LedgerDeleted(_) | Error::LedgerNotFound(_)) => {
                result.result = Outcome::Deleted;
                format!("ledger {ledger} was deleted meanwhile{of_log}")
            }
            Err(error) => {
                result.result = Outcome::Failed;
                result.error = Some(error.to_string());
                format!("ledger {ledger}: {error}")
            }
        };
        (result, line)
    }

    /// Prints a line, unless the output is JSON.
    fn print_text(&self, line: String) -> Result<(), CommandError> {
        match self.output.format {
            Format::Table => Ok(print_line(line)?),
            Format::Json => Ok(()),
        }
    }

    /// Describes the open ledgers that remain although they may have no writer, and says what recovers them.
    fn describe_undone(&self, &LeftOpen { none, unknown, .. }: &LeftOpen) -> Vec<String> {
        let mut undone = Vec::new();
        let left = |count| format!("left {}", counted(count, "open ledger"));
        if none > 0 {
            let mut command = CommandLine::new("ledger recover --abandoned");
            if let Some(namespace) = &self.namespace {
                command = command.option("--namespace", namespace);
            }
            let since = if self.selection == Selection::Abandoned {
                " at only one of the two checks"
            } else {
                ""
            };
            undone.push(format!("{} without a writer{since}: run `{command}`", left(none)));
        }
        if unknown > 0 {
            undone.push(format!(
                "{} whose bookies cannot tell whether there is a writer: see `inkfast status`, or name each ledger \
                 whose writer has crashed",
                left(unknown)
            ));
        }
        undone
    }
}

impl LeftOpen {
    const fn add(&mut self, writer: Writer) {
        match writer {
            Writer::Connected => self.connected += 1,
            Writer::Gone { .. } => self.none += 1,
            Writer::Unknown => self.unknown += 1,
        }
    }
}
