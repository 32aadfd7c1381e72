//! Finds the closed ledgers that may have permanently lost entries, so that only an admin can help.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use inkfast_protocol::{LedgerId, LedgerMetadata, Places};
use inkfast_wire::shell::CommandLine;

use super::finding::Finding;
use crate::bookies::Bookies;
use crate::logs::Logs;
use crate::text::{NAMED_MAX, counted};

/// The ledgers without a complete replica.
pub(crate) type Losses = BTreeMap<LedgerId, Loss>;

pub(crate) struct Loss {
    log: Option<String>,
    /// The entries of the affected fragments.
    entries: RangeInclusive<u64>,
}

/// Returns the closed ledgers with an entry whose replicas are all incomplete, or not expected back.
pub(crate) fn find(ledgers: &[LedgerMetadata], bookies: &Bookies) -> Losses {
    let mut losses = Losses::new();
    for ledger in ledgers.iter().filter(|ledger| ledger.entry_count().is_some()) {
        // A bookie that we know nothing about is no evidence of a loss.
        let may_be_complete =
            |id| bookies.get(id).is_none_or(|bookie| !bookie.is_suspect(ledger.ledger));

        // A fragment is affected if one of its places needs an entry that no bookie can supply. The default of `Places`
        // is the empty set.
        let affected: Vec<_> = ledger
            .fixed_fragments()
            .filter(|fixed| {
                ledger.places_without_source(*fixed, may_be_complete) != Places::default()
            })
            .collect();

        // One range spans all affected fragments, so it may include intact ones between them.
        if let Some((first_fragment, _)) = affected.first()
            && let Some((_, Some(last_entry))) = affected.last()
        {
            let entries = first_fragment.first.get()..=last_entry.get();
            losses.insert(ledger.ledger, Loss { log: ledger.log.clone(), entries });
        }
    }
    losses
}

/// Describes the first losses, each with its positions and its command.
pub(crate) fn findings(losses: &Losses, logs: &Logs) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (ledger, Loss { log, entries }) in losses.iter().take(NAMED_MAX) {
        let first = entries.start();
        let last = entries.end();

        // Entry 5 of a segment that starts at position 100 is position 105 of its log.
        let log_and_start =
            log.as_ref().and_then(|log| Some((log, logs.first_position(log, *ledger)?)));
        let lost_range = match log_and_start {
            Some((log, segment_start)) => {
                let first = segment_start + first;
                let last = segment_start + last;
                format!("positions {first} to {last} of log {log} (ledger {ledger})")
            }
            None => format!("entries {first} to {last} of ledger {ledger}"),
        };

        let is_archived = log_and_start.is_some_and(|(log, segment_start)| {
            logs.archived_before(log).is_some_and(|before| segment_start + last < before)
        });
        let archive_hint = if is_archived {
            "; if `inkfast archive read` returns them, readers with the archive then get them from there"
        } else {
            ""
        };

        let text = format!(
            "{lost_range} have no complete replica: if this persists and no lost disk can return, run `{command}`, \
             which shows the entries that no bookie has, and gives them up with --yes{archive_hint}",
            command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss")
        );
        findings.push(Finding { logs: log.iter().cloned().collect(), ..Finding::unhealthy(text) });
    }

    if losses.len() > NAMED_MAX {
        findings.push(Finding::unhealthy(format!(
            "there is no complete replica of {} either: see `inkfast ledger list --state under-replicated`",
            counted(losses.len() - NAMED_MAX, "other ledger")
        )));
    }
    findings
}
