//! Chooses the id and the ensemble of a new ledger.

use inkfast_catalog::roster::Roster;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::{BookieId, LedgerId, LedgerMetadata, WriterId};

use crate::clock::unix_time_ms;
use crate::placement::{self, Rule, Site};
use crate::warnings::{Cause, warn_once};
use crate::{Client, Error};

/// How many bookies that are not writable an error names.
const SHORTAGE_BOOKIES_MAX: usize = 10;

/// A ledger that does not exist yet.
pub(crate) struct PreparedLedger {
    pub(crate) metadata: LedgerMetadata,
    /// The bookies of its ensemble that are down or read-only.
    pub(crate) unwritable: Vec<UnwritableBookie>,
}

impl Client {
    /// Chooses bookies for a ledger that does not exist yet, and allocates its id unless one is `reserved`. The placement
    /// rule is stored in the ledger's custom metadata, so that later ensembles follow it too.
    pub(crate) async fn prepare_ledger(
        &self,
        writer: WriterId,
        rule: Rule,
        reserved: Option<LedgerId>,
    ) -> Result<PreparedLedger, Error> {
        rule.check()?;
        let choose = async {
            let (ensemble, unwritable) = self.choose_ensemble(rule).await?;
            self.bookies.read_clocks(&ensemble).await;
            Ok::<_, Error>((ensemble, unwritable))
        };
        let allocate = async {
            match reserved {
                Some(ledger) => Ok(ledger),
                None => Ok(self.catalog.next_ledger_id().await?),
            }
        };
        // If no ensemble can be chosen, the id stays unused.
        let ((ensemble, unwritable), ledger) = tokio::try_join!(choose, allocate)?;
        let metadata = LedgerMetadata {
            owner: self.name.clone(),
            created_at_ms: self.bookies.timestamp(&ensemble, unix_time_ms()),
            custom: rule.placement.to_custom(),
            ..LedgerMetadata::new(ledger, writer, rule.replication, ensemble)
        };
        Ok(PreparedLedger { metadata, unwritable })
    }

    /// Chooses the ensemble of a new ledger. Also returns its bookies that are down or read-only, which are
    /// included only if the others cannot satisfy the rule.
    async fn choose_ensemble(
        &self,
        rule: Rule,
    ) -> Result<(Vec<BookieId>, Vec<UnwritableBookie>), Error> {
        // Try the writable bookies alone first. The watched registrations may be a moment behind, but a bookie can also
        // fail just after a read, and the writer then replaces it.
        let registry = self.connections().registry();
        registry.until_loaded().await;
        let candidates = registry.writable();
        if let Ok(ensemble) = placement::ensemble(&candidates, rule) {
            let admitted = candidates.iter().filter(|candidate| rule.admits(&candidate.site));
            if let Some(warning) = placement::lack_of_spare(rule.replication, admitted.count()) {
                warn_once!(self.connections(), Cause::NoSpare, "{warning}");
            }
            return Ok((ensemble, Vec::new()));
        }

        // These do not suffice. Try again with the roster, which is current, and also lists the bookies that are down.
        let roster = self.catalog.roster().await?;
        let running = roster.bookies.iter().filter(|(_, entry)| entry.is_running);
        let candidates =
            registry.candidates_of(running.map(|(id, entry)| (*id, &entry.registration)));
        let (ensemble, unwritable) = placement::first_ensemble(&candidates, &roster, rule)
            .map_err(|error| explain_shortage(error, &roster, rule))?;
        // The writer needs the site of each of its bookies, even of one that is down.
        for bookie in &ensemble {
            registry.note_site(*bookie, &Site::of(&roster.bookies[bookie].registration));
        }
        Ok((ensemble, unwritable))
    }

    /// Fails if a new ledger could not get an ensemble now. Sends no request if the known bookies are enough.
    pub(crate) async fn check_ensemble(&self, rule: Rule) -> Result<(), Error> {
        rule.check()?;
        let known = self.connections().registry().candidates(&[]);
        if placement::ensemble(&known, rule).is_err() {
            self.choose_ensemble(rule).await?;
        }
        Ok(())
    }
}

/// Adds to a shortage of bookies which of them are not writable and why, and whether the rule can be met at all. Other errors
/// are returned unchanged.
fn explain_shortage(error: Error, roster: &Roster, rule: Rule) -> Error {
    let Error::NotEnoughBookies(mut message) = error else { return error };
    let reasons = roster.bookies.iter().filter_map(|(bookie, entry)| {
        let state = if entry.is_running {
            // A running bookie that is not read-only is writable, and is not listed.
            let reason = entry.registration.read_only.as_ref()?;
            format!("is read-only: {reason}")
        } else if entry.is_withdrawn() {
            "is down, and an operator has drained it or made it read-only".to_owned()
        } else {
            "is down".to_owned()
        };

        let addresses = entry.registration.addresses.join(",");
        if addresses.is_empty() {
            Some(format!("; bookie {bookie} {state}"))
        } else {
            Some(format!("; bookie {bookie} at {addresses} {state}"))
        }
    });
    message.extend(reasons.take(SHORTAGE_BOOKIES_MAX));

    let sites = Vec::from_iter(roster.bookies.values().map(|entry| Site::of(&entry.registration)));
    message.extend(
        placement::for_impossible_rule(rule, sites.iter()).map(|advice| format!("; {advice}")),
    );
    Error::NotEnoughBookies(message)
}
