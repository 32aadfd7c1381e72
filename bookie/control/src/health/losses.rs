//! Finds the closed ledgers that may have permanently lost entries, so that only an admin can help.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use inkfast_protocol::{LedgerId, LedgerMetadata, Places};
use inkfast_wire::shell::CommandLine;

use super::finding::Finding;
use crate::bookies::{Bookie, Bookies};
use crate::logs::Logs;
use crate::text::{NAMED_MAX, counted};

/// The ledgers without a complete replica.
pub(crate) type Losses = BTreeMap<LedgerId, Loss>;

pub(crate) struct Loss {
    log: Option<String>,
    /// The entries of the affected fragments.
    entries: RangeInclusive<u64>,
}

/// Returns the ledgers that [`find`] needs to see.
pub(crate) fn candidates(bookies: &Bookies) -> BTreeSet<LedgerId> {
    let replicas = bookies.iter().flat_map(|it| it.ledgers.iter().map(move |ledger| (it, *ledger)));
    replicas.filter(|(bookie, ledger)| is_suspect(bookie, *ledger)).map(|(_, it)| it).collect()
}

/// Returns the closed ledgers with an entry whose replicas are all incomplete, or not expected back.
pub(crate) fn find(ledgers: &[LedgerMetadata], bookies: &Bookies) -> Losses {
    let loss = |ledger: &LedgerMetadata| {
        let may_have = |id| bookies.get(id).is_none_or(|it| !is_suspect(it, ledger.ledger));
        let affected = ledger.fixed_fragments();
        let affected =
            affected.filter(|it| ledger.places_without_source(*it, may_have) != Places::default());
        let affected: Vec<_> = affected.collect();
        let entries = affected.first()?.0.first.get()..=affected.last()?.1?.get();
        Some((ledger.ledger, Loss { log: ledger.log.clone(), entries }))
    };
    ledgers.iter().filter(|ledger| ledger.entry_count().is_some()).filter_map(loss).collect()
}

/// Describes the first losses, each with its positions and its command.
pub(crate) fn findings(losses: &Losses, logs: &Logs) -> Vec<Finding> {
    let describe = |(ledger, Loss { log, entries }): (&LedgerId, &Loss)| {
        let (first, last) = (entries.start(), entries.end());
        let place = log.as_ref().and_then(|log| Some((log, logs.first_position(log, *ledger)?)));
        let what = match place {
            Some((log, offset)) => {
                let (first, last) = (offset + first, offset + last);
                format!("positions {first} to {last} of log {log} (ledger {ledger})")
            }
            None => format!("entries {first} to {last} of ledger {ledger}"),
        };
        let is_archived =
            place.is_some_and(|(log, offset)| logs.archived_before(log) > Some(offset + last));
        let archive = match is_archived {
            true => {
                "; if `inkfast archive read` returns them, readers with the archive then get them from there"
            }
            false => "",
        };
        let text = format!(
            "{what} have no complete replica: if this persists and no lost disk can return, run `{command}`, which \
             shows the entries that no bookie has, and gives them up with --yes{archive}",
            command = CommandLine::new("ledger recover").arg(ledger).flag("--accept-loss")
        );
        Finding { logs: log.iter().cloned().collect(), ..Finding::unhealthy(text) }
    };
    let more = losses.len().checked_sub(NAMED_MAX).filter(|more| *more > 0).map(|more| {
        Finding::unhealthy(format!(
            "there is no complete replica of {} either: see `inkfast ledger list --state under-replicated`",
            counted(more, "other ledger")
        ))
    });
    losses.iter().take(NAMED_MAX).map(describe).chain(more).collect()
}

fn is_suspect(bookie: &Bookie, ledger: LedgerId) -> bool {
    match bookie.entry.is_running {
        true => bookie.incomplete.contains_key(&ledger),
        false => bookie.entry.is_drained || bookie.entry.is_replaced,
    }
}
