//! Whether a ledger or a log that the metastore lacks is certain not to exist.
//!
//! Programs take "not found" as proof, and forget the ledger. So it must not be said while a recovery of the metastore
//! may still bring the ledger back.

use inkfast_metastore::Error as StoreError;
use inkfast_protocol::LedgerId;

use crate::history::{History, ROLLED_BACK};
use crate::{Catalog, CatalogError};

const RESTORED_ALONE: &str = "it was restored from a backup without the bookies, which may have a ledger or log that it \
    lacks: run `inkfast metastore recover` once they are back, or decommission them if they are lost";

/// Returns why a ledger, or else a log, may exist although the metastore lacks it. `has_older_bookies` says whether a
/// bookie from before the last restore is still part of the cluster.
fn doubt(
    history: &History,
    ledger: Option<LedgerId>,
    has_older_bookies: bool,
) -> Option<&'static str> {
    if history.is_rolled_back {
        return Some(ROLLED_BACK);
    }
    let may_be_from_before_restore =
        ledger.is_none_or(|ledger| ledger.get() < history.point().first_ledger);
    let may_be_newer_than_backup = history.may_lack && may_be_from_before_restore;
    (may_be_newer_than_backup && has_older_bookies).then_some(RESTORED_ALONE)
}

impl Catalog {
    /// Fails as unavailable if the metastore was rolled back, and so may lack any ledger or log.
    pub async fn check_not_rolled_back(&self) -> Result<(), CatalogError> {
        if self.history().await?.is_rolled_back {
            return Err(StoreError::unavailable(ROLLED_BACK).into());
        }
        Ok(())
    }

    /// Fails as unavailable if a ledger that the metastore lacks may exist nevertheless.
    pub async fn check_absence_of_ledger(&self, ledger: LedgerId) -> Result<(), CatalogError> {
        self.check_absence(Some(ledger)).await
    }

    /// Fails as unavailable if a log that the metastore lacks may exist nevertheless. A new log under its name would
    /// confirm its positions again.
    pub async fn check_absence_of_log(&self) -> Result<(), CatalogError> {
        self.check_absence(None).await
    }

    async fn check_absence(&self, ledger: Option<LedgerId>) -> Result<(), CatalogError> {
        let history = self.history().await?;
        let has_older_bookies = history.may_lack && self.has_bookies_from_before_restore().await?;
        match doubt(&history, ledger, has_older_bookies) {
            Some(why) => Err(StoreError::unavailable(why).into()),
            None => Ok(()),
        }
    }
}
