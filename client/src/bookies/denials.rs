//! Denials by bookies.
//!
//! A bookie learns of a grant a moment after the metastore, or much later if it is cut off from it. So a denial
//! ends a call only if the ACLs in the metastore confirm it. Otherwise it is a temporary failure of that bookie.

use inkfast_catalog::CatalogError;
use inkfast_catalog::access::{Right, Subject};
use inkfast_protocol::Refusal;

use super::Connections;
use crate::Error;

/// Returns the reason if a bookie has refused because the client lacks a permission, or is blocked.
pub(crate) fn denial(refusal: &Refusal) -> Option<&str> {
    let Refusal::BadRequest(why) = refusal else { return None };
    inkfast_wire::denial(why)
}

/// Converts a denial that the metastore has not confirmed to a temporary refusal.
pub(crate) fn unconfirmed(why: &str) -> Refusal {
    Refusal::Unknown(format!("denied by the bookie, whose ACLs may be out of date: {why}"))
}

impl Connections {
    /// Fails if the ACLs in the metastore confirm a bookie's denial: the client has none of these permissions.
    ///
    /// `subject` is the log or namespace. `Ok` means only that the denial is unconfirmed: the ACLs allow the access, or
    /// cannot be read.
    pub(crate) async fn confirm_denial(
        &self,
        rights: &[Right],
        subject: &Subject,
    ) -> Result<(), Error> {
        match self.catalog().access_rules().await {
            Ok(rules) => {
                rules.check_any(self.name(), rights, subject).map_err(Error::PermissionDenied)
            }
            // The metastore itself denies this client, which confirms the denial.
            Err(CatalogError::PermissionDenied(why)) => Err(Error::PermissionDenied(why)),
            Err(error) => {
                tracing::debug!(%error, "failed to read the ACLs after a bookie's denial");
                Ok(())
            }
        }
    }
}
