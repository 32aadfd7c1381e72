//! Tells a dry run whether the real recovery could succeed.

use inkfast::Client;
use inkfast::ledger::LedgerMetadata;
use inkfast_control::availability;
use inkfast_control::text::counted;

use crate::advice::for_advice;
use crate::output::note;

/// Warns if too few bookies are available to recover some of these ledgers.
pub(super) async fn warn_if_unrecoverable(
    client: &Client,
    ledgers: impl IntoIterator<Item = &LedgerMetadata>,
) {
    let Some(roster) = for_advice(client.catalog().roster()).await else { return };
    let is_unrecoverable = |ledger: &&LedgerMetadata| {
        availability::of_ledger(&roster, ledger, |_| false).end.is_some_and(|end| !end.can_recover)
    };
    let count = ledgers.into_iter().filter(is_unrecoverable).count();
    if count > 0 {
        note(format_args!(
            "warning: the recovery of {} may fail, because too few bookies are running and writable: see `inkfast status`",
            counted(count, "ledger")
        ));
    }
}
