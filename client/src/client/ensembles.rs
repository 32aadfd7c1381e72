//! Chooses the id and the ensemble of a new ledger.

use inkfast_catalog::Registration;
use inkfast_catalog::away::AwayBookie;
use inkfast_protocol::{BookieId, LedgerMetadata, Replication, WriterId};

use crate::clock::unix_time_ms;
use crate::{Client, Error, placement};

/// The maximum number of read-only bookies, and of bookies that are down, named in an error.
const SHORTAGE_BOOKIES_MAX: usize = 5;

/// A ledger that does not exist yet.
pub(crate) struct PreparedLedger {
    pub(crate) metadata: LedgerMetadata,
    /// The bookies of its ensemble that are down or read-only.
    pub(crate) away: Vec<AwayBookie>,
}

impl Client {
    /// Allocates a ledger id, and chooses bookies for a ledger that does not exist yet.
    pub(crate) async fn prepare_ledger(
        &self,
        writer: WriterId,
        replication: Replication,
        strict_racks: bool,
    ) -> Result<PreparedLedger, Error> {
        let (ensemble, away) = self.choose_ensemble(replication, strict_racks).await?;
        let ledger = self.catalog.next_ledger_id().await?;
        let metadata = LedgerMetadata {
            owner: self.name.clone(),
            created_at_ms: unix_time_ms(),
            ..LedgerMetadata::new(ledger, writer, replication, ensemble)
        };
        Ok(PreparedLedger { metadata, away })
    }

    /// Chooses the ensemble of a new ledger. Also returns its bookies that are down or read-only, which are
    /// included only if there are too few others.
    async fn choose_ensemble(
        &self,
        replication: Replication,
        strict_racks: bool,
    ) -> Result<(Vec<BookieId>, Vec<AwayBookie>), Error> {
        let registry = self.bookies.connections().registry();
        let registered = self.catalog.registrations().await?;
        let candidates = registry.candidates_of(&registered);
        let why = match placement::ensemble(&candidates, replication, strict_racks) {
            Err(Error::NotEnoughBookies(why)) => why,
            chosen => return Ok((chosen?, Vec::new())),
        };
        if candidates.len() < replication.ensemble() {
            let mut away = self.catalog.away_bookies(&registered).await?;
            away.retain(|away| !registry.is_succeeded(away.bookie, &registered));
            let chosen =
                placement::incomplete_ensemble(&candidates, &away, replication, strict_racks);
            if let Some(ensemble) = chosen {
                away.retain(|away| ensemble.contains(&away.bookie));
                return Ok((ensemble, away));
            }
        }
        Err(Error::NotEnoughBookies(self.explain_shortage(why, &registered).await))
    }

    /// Fails if a new ledger could not get an ensemble now. Sends no request if the known bookies are enough.
    pub(crate) async fn check_ensemble(
        &self,
        replication: Replication,
        strict_racks: bool,
    ) -> Result<(), Error> {
        let known = self.bookies.connections().registry().candidates(&[]);
        match placement::ensemble(&known, replication, strict_racks) {
            Ok(_) => Ok(()),
            Err(_) => self.choose_ensemble(replication, strict_racks).await.map(drop),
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
        let away = self.catalog.bookies().await.unwrap_or_default().into_iter();
        let away = away.filter(|bookie| registered.iter().all(|(other, _)| other != bookie));
        why.extend(
            away.take(SHORTAGE_BOOKIES_MAX).map(|bookie| format!("; bookie {bookie} is down")),
        );
        why
    }
}
