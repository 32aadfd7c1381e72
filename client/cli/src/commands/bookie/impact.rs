//! `inkfast bookie check-impact`: the ledgers that are affected if some bookies go down.

use std::collections::BTreeSet;
use std::fmt;

use inkfast::ledger::BookieId;
use inkfast::{Client, Error};
use inkfast_control::audit::audited_bookies;
use inkfast_control::availability;
use inkfast_protocol::VersionedLedger;
use serde::Serialize;

use crate::output::counted;

/// How many ledgers of each kind are listed.
const LISTED_MAX: usize = 20;

/// The affected ledgers, grouped by their worst effect. The field names are part of the JSON
/// output.
#[derive(Default, Serialize)]
pub(super) struct ImpactView {
    /// Some entries have no replica on the remaining bookies.
    unreadable: AffectedLedgers,
    /// The ledgers are open, and cannot be recovered if their writers die.
    unrecoverable: AffectedLedgers,
    /// Entries have fewer replicas.
    under_replicated: AffectedLedgers,
}

#[derive(Default, Serialize)]
struct AffectedLedgers {
    count: usize,
    /// The first of them.
    ledgers: Vec<u64>,
}

impl ImpactView {
    /// Determines the impact of losing these bookies, in addition to those that are already down.
    /// An incomplete replica counts as missing.
    pub(super) async fn read(client: &Client, bookies: &BTreeSet<BookieId>) -> Result<Self, Error> {
        let catalog = client.catalog();
        let audited = audited_bookies(client).await?;
        let before = audited.serving_roster();
        let after = before.with(|id, entry| entry.is_running &= !bookies.contains(&id));
        // For each under-replicated ledger, this has the bookies that are down or missing entries already.
        let mut unproven_by_ledger = audited.unproven();
        let named_bookies = bookies.iter().filter_map(|bookie| audited.get(*bookie));
        // The ledgers of the named bookies that the scan has not reached yet.
        let mut unseen: BTreeSet<_> =
            named_bookies.flat_map(|bookie| bookie.ledgers.iter().copied()).collect();

        let mut view = Self::default();
        let mut count_ledger = |stored: VersionedLedger| {
            let metadata = stored.value;
            let unproven = unproven_by_ledger.remove(&metadata.ledger).unwrap_or_default();
            let judge =
                |roster| availability::of_ledger(roster, &metadata, |id| unproven.contains(&id));
            let is_recoverable = |roster| judge(roster).end.is_none_or(|end| end.can_recover);

            // A named bookie may also be the spare that the recovery of another ledger needs.
            let is_on_named_bookie = unseen.remove(&metadata.ledger);
            let loses_its_spare = || is_recoverable(&before) && !is_recoverable(&after);
            let is_affected = is_on_named_bookie
                || (metadata.bookies().is_disjoint(bookies) && loses_its_spare());
            if !is_affected {
                return;
            }

            let affected = if judge(&after).replicas == 0 {
                &mut view.unreadable
            } else if !is_recoverable(&after) {
                &mut view.unrecoverable
            } else {
                &mut view.under_replicated
            };
            affected.count += 1;
            if affected.ledgers.len() < LISTED_MAX {
                affected.ledgers.push(metadata.ledger.get());
            }
        };

        // Unlike the read of a single ledger, a scan needs no permission for each ledger.
        let scan = catalog.for_each_ledger(&mut count_ledger).await?;
        // A ledger that the scan has left out was deleted, unless it could not be decoded.
        if let Some(error) = scan.undecodable
            && !unseen.is_empty()
        {
            return Err(error.into());
        }
        Ok(view)
    }

    /// Returns whether ledgers could not be read or recovered.
    pub(super) const fn is_harmful(&self) -> bool {
        self.unreadable.count + self.unrecoverable.count > 0
    }
}

impl fmt::Display for ImpactView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} would have entries without a replica", self.unreadable)?;
        writeln!(f, "{} would be unrecoverable if the writer crashed", self.unrecoverable)?;
        write!(f, "{} would be under-replicated", self.under_replicated)
    }
}

impl fmt::Display for AffectedLedgers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&counted(self.count, "ledger"))?;
        if self.count == 0 {
            return Ok(());
        }
        let listed = Vec::from_iter(self.ledgers.iter().map(u64::to_string)).join(", ");
        write!(f, " ({listed}{})", if self.count > self.ledgers.len() { ", ..." } else { "" })
    }
}
