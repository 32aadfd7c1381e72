//! Reports misplaced ledgers.

use std::collections::BTreeMap;

use futures::future::try_join4;
use inkfast::Error;
use inkfast::placement::Site;
use inkfast_catalog::Catalog;
use inkfast_protocol::{LedgerId, LedgerMetadata};

use super::finding::Finding;
use super::text::{self, NAMED_LEDGERS_MAX};
use crate::topology::{Misplacement, Topology};

/// The misplaced ledgers among those seen so far.
pub(super) struct Search {
    topology: Topology,
    found: BTreeMap<Misplacement, Found>,
}

#[derive(Default)]
struct Found {
    ledgers: Vec<LedgerId>,
    names: Vec<String>,
    has_open: bool,
}

/// Reads the topology of all bookies. One that is down counts, because it is expected back.
pub async fn topology(catalog: &Catalog) -> Result<Topology, Error> {
    let (mut known, running, drained, read_only) = try_join4(
        catalog.last_registrations(),
        catalog.registrations(),
        catalog.drained_bookies(),
        catalog.read_only_bookies(),
    )
    .await?;
    // A bookie whose address another one has taken over does not return.
    let is_succeeded =
        |addresses: &[String]| running.iter().any(|(_, it)| it.addresses == addresses);
    let gone: Vec<_> = known.extract_if(.., |_, last| is_succeeded(&last.addresses)).collect();
    let gone = gone.into_iter().map(|(id, last)| (id, Site::of(&last), false));
    let others = known.into_iter().chain(running.iter().cloned());
    let others = others
        .map(|(id, it)| (id, Site::of(&it), !drained.contains(&id) && !read_only.contains(&id)));
    Ok(Topology::new(gone.chain(others)))
}

impl Search {
    pub(super) const fn new(topology: Topology) -> Self {
        Self { topology, found: BTreeMap::new() }
    }

    pub(super) fn observe(&mut self, ledger: &LedgerMetadata) {
        let Some(misplacement) = self.topology.misplacement(ledger) else { return };
        let found = self.found.entry(misplacement).or_default();
        found.ledgers.push(ledger.ledger);
        found.has_open |= ledger.entry_count().is_none();
        if found.names.len() < NAMED_LEDGERS_MAX {
            found.names.push(text::ledger(ledger.ledger, ledger.log.as_deref()));
        }
    }

    pub(super) fn ledgers(&self) -> BTreeMap<LedgerId, Misplacement> {
        let all =
            self.found.iter().flat_map(|(kind, found)| found.ledgers.iter().map(|it| (*it, *kind)));
        all.collect()
    }

    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        self.found.iter().map(|(kind, Found { ledgers, names, has_open })| {
            let ledgers = text::ledgers(ledgers.len(), names);
            let open = match has_open {
                true => "; if an open ledger stays listed, run `inkfast log roll LOG`, or close the ledger",
                false => "",
            };
            let advice = format!(
                "the bookies move the replicas once the missing rack or group has a writable bookie, see \
                 `inkfast ledger list --state misplaced`{open}"
            );
            match kind {
                Misplacement::Violation => Finding::unhealthy(format!("the placement rule is violated for {ledgers}: {advice}")),
                Misplacement::Improvable => Finding::warning(format!("a better placement exists for {ledgers}: {advice}")),
            }
        })
    }
}
