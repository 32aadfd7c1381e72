//! Lists the ledgers that only an accepted loss can help: those with a [proven loss](super::losses), and those with a
//! [lost end](super::lost_ends) that no writer can restore.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use inkfast::{Client, Error};
use inkfast_protocol::{LedgerId, LedgerMetadata, LedgerState};

use super::{losses, lost_ends};
use crate::audit::{self, Findings, ReportedLedger};
use crate::bookies::Bookies;
use crate::writers::Writer;

/// A ledger that has lost entries, or its end.
#[derive(Debug)]
pub struct LostLedger {
    /// The metadata that was judged.
    pub metadata: LedgerMetadata,
    /// The entries among which some are lost. `None` means that only the end is unknown.
    pub entries: Option<RangeInclusive<u64>>,
    /// What is known about its writer, unless it is closed.
    pub writer: Option<Writer>,
}

/// Asks the bookies, and returns the lost ledgers. A bookie that does not respond makes none lost.
pub async fn lost_ledgers(client: &Client) -> Result<BTreeMap<LedgerId, LostLedger>, Error> {
    let mut bookies = Bookies::read(client.catalog()).await?;
    let Findings { possibly_lost, mut in_limbo, open, .. } =
        audit::run(client, &mut bookies, &mut |_| {}).await?;
    let losses = losses::find(&possibly_lost, &bookies);

    lost_ends::retain_lost(&mut in_limbo, &bookies);
    let without_end = in_limbo.into_iter().map(|ledger| ledger.reported).filter(|it| {
        let has_no_writer = match open.writer(it.metadata.ledger) {
            Some(Writer::Gone { .. }) => true,
            // The bookies that might know are given up.
            Some(Writer::Unknown) => {
                !lost_ends::can_be_fenced(&it.metadata, |id| bookies.is_decommissioned(id))
            }
            Some(Writer::Connected) | None => false,
        };
        has_no_writer || it.metadata.state == LedgerState::InRecovery
    });
    let with_loss =
        possibly_lost.into_iter().filter(|it| losses.entries(it.metadata.ledger).is_some());

    let describe = |ReportedLedger { metadata, .. }| {
        let id = metadata.ledger;
        (id, LostLedger { metadata, entries: losses.entries(id), writer: open.writer(id) })
    };
    Ok(with_loss.chain(without_end).map(describe).collect())
}
