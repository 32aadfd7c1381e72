//! Chooses the id and the ensemble of a new ledger.

use futures::future::try_join;
use inkfast_catalog::Registration;
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::{BookieId, LedgerMetadata, WriterId};

use crate::clock::unix_time_ms;
use crate::placement::{self, Rule, Site};
use crate::{Client, Error};

/// The maximum number of read-only bookies, and of bookies that are down, named in an error.
const SHORTAGE_BOOKIES_MAX: usize = 5;

/// A ledger that does not exist yet.
pub(crate) struct PreparedLedger {
    pub(crate) metadata: LedgerMetadata,
    /// The bookies of its ensemble that are down or read-only.
    pub(crate) unwritable: Vec<UnwritableBookie>,
}

impl Client {
    /// Allocates a ledger id, and chooses bookies for a ledger that does not exist yet.
    pub(crate) async fn prepare_ledger(
        &self,
        writer: WriterId,
        rule: Rule,
    ) -> Result<PreparedLedger, Error> {
        let (ensemble, unwritable) = self.choose_ensemble(rule).await?;
        let ledger = self.catalog.next_ledger_id().await?;
        let metadata = LedgerMetadata {
            owner: self.name.clone(),
            created_at_ms: unix_time_ms(),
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
        rule.check()?;
        let registry = self.bookies.connections().registry();
        let registered = self.catalog.shared_registrations().await?;
        let candidates = registry.candidates_of(&registered);
        let (ensemble, mut unwritable) = match placement::ensemble(&candidates, rule) {
            Err(Error::NotEnoughBookies(why)) => {
                let unwritable = self.unwritable_bookies(&registered).await?;
                match placement::degraded_ensemble(&candidates, &unwritable, rule) {
                    Some(ensemble) => (ensemble, unwritable),
                    None => {
                        return Err(Error::NotEnoughBookies(
                            self.explain_shortage(why, &registered).await,
                        ));
                    }
                }
            }
            chosen => (chosen?, Vec::new()),
        };
        unwritable.retain(|(unwritable, _)| ensemble.contains(&unwritable.bookie));
        unwritable
            .iter()
            .for_each(|(unwritable, site)| registry.note_site(unwritable.bookie, site));
        let chosen = candidates.iter().filter(|candidate| ensemble.contains(&candidate.bookie));
        chosen.for_each(|candidate| registry.note_site(candidate.bookie, &candidate.site));
        Ok((ensemble, unwritable.into_iter().map(|(unwritable, _)| unwritable).collect()))
    }

    /// Returns the bookies that are down or read-only and expected back, with their last sites.
    async fn unwritable_bookies(
        &self,
        registered: &[(BookieId, Registration)],
    ) -> Result<Vec<(UnwritableBookie, Site)>, Error> {
        let registry = self.bookies.connections().registry();
        let (mut unwritable, last) = try_join(
            self.catalog.unwritable_bookies(registered),
            self.catalog.last_registrations(),
        )
        .await?;
        unwritable.retain(|unwritable| !registry.is_succeeded(unwritable.bookie, registered));
        let site = |bookie| {
            let running = registered.iter().find(|(id, _)| *id == bookie).map(|(_, found)| found);
            running.or_else(|| last.get(&bookie)).map(Site::of).unwrap_or_default()
        };
        Ok(unwritable.into_iter().map(|unwritable| (unwritable, site(unwritable.bookie))).collect())
    }

    /// Fails if a new ledger could not get an ensemble now. Sends no request if the known bookies are enough.
    pub(crate) async fn check_ensemble(&self, rule: Rule) -> Result<(), Error> {
        rule.check()?;
        let known = self.bookies.connections().registry().candidates(&[]);
        match placement::ensemble(&known, rule) {
            Ok(_) => Ok(()),
            Err(_) => self.choose_ensemble(rule).await.map(drop),
        }
    }

    /// Adds to an error message which bookies are not writable, and why.
    async fn explain_shortage(
        &self,
        mut why: String,
        registered: &[(BookieId, Registration)],
    ) -> String {
        let refusing = registered.iter().filter_map(|(bookie, found)| {
            let reason = found.read_only.as_ref()?;
            Some(format!(
                "; bookie {bookie} at {} is read-only: {reason}",
                found.addresses.join(",")
            ))
        });
        why.extend(refusing.take(SHORTAGE_BOOKIES_MAX));
        let unwritable = self.catalog.bookies().await.unwrap_or_default().into_iter();
        let unwritable =
            unwritable.filter(|bookie| registered.iter().all(|(other, _)| other != bookie));
        why.extend(
            unwritable
                .take(SHORTAGE_BOOKIES_MAX)
                .map(|bookie| format!("; bookie {bookie} is down")),
        );
        why
    }
}
