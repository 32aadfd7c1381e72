//! The cookies and registrations of bookies.

use std::collections::BTreeMap;

use inkfast_metastore::{KeyValue, LeaseId, Transaction, Version};
use inkfast_protocol::BookieId;
use prost::Message;
use unicode_normalization::UnicodeNormalization;

use crate::store::bookie_in;
use crate::value::Value;
use crate::{Catalog, CatalogError, Cookie, Key, Kind, Registration};

/// Returns a rack label in the form in which labels are compared: trimmed, and in Unicode's normalisation form C. A
/// blank label counts as none.
pub fn rack_label(text: &str) -> Option<String> {
    let label: String = text.trim().nfc().collect();
    if label.is_empty() { None } else { Some(label) }
}

impl Cookie {
    /// The name of a bookie that a restore of the metastore has found only in ensembles.
    pub const UNKNOWN_NAME: &str = "lost";

    /// Returns whether the name is that of the bookie's certificate. Otherwise the bookie sets it when it returns.
    pub fn has_name(&self) -> bool {
        self.name != Self::UNKNOWN_NAME || self.formatted_at_ms != 0
    }
}

impl Catalog {
    /// Stores the cookie of a bookie that was just formatted.
    pub async fn add_cookie(&self, bookie: BookieId, cookie: &Cookie) -> Result<(), CatalogError> {
        self.commit(Transaction::new().put(Key::Cookie(bookie), cookie.encode_to_vec())).await?;
        Ok(())
    }

    /// Returns the cookie of a bookie; none if no such bookie was ever formatted.
    pub async fn cookie(&self, bookie: BookieId) -> Result<Option<Cookie>, CatalogError> {
        self.get(Key::Cookie(bookie)).await
    }

    /// Registers a running bookie. The registration ends with the lease.
    pub async fn register(
        &self,
        bookie: BookieId,
        registration: &Registration,
        lease: LeaseId,
    ) -> Result<(), CatalogError> {
        let key = Key::Registration(bookie);
        self.commit(Transaction::new().put_leased(key, registration.encode_to_vec(), lease))
            .await?;
        Ok(())
    }

    /// Returns the registration of a bookie; none if it is not running.
    pub async fn registration(
        &self,
        bookie: BookieId,
    ) -> Result<Option<Registration>, CatalogError> {
        self.get(Key::Registration(bookie)).await
    }

    /// Returns the registrations of all running bookies. Of several at the same addresses only the latest
    /// one counts: the others are of bookies that have lost their directories.
    pub async fn registrations(&self) -> Result<Vec<(BookieId, Registration)>, CatalogError> {
        let (oldest_first, _) = self.registrations_at().await?;
        // A later registration replaces an earlier one with the same addresses.
        let mut by_address = BTreeMap::new();
        for (bookie, registration) in oldest_first {
            by_address.insert(registration.addresses.clone(), (bookie, registration));
        }
        Ok(by_address.into_values().collect())
    }

    /// Returns all registrations, the latest last, and the revision to watch them from.
    pub(crate) async fn registrations_at(
        &self,
    ) -> Result<(Vec<(BookieId, Registration)>, Version), CatalogError> {
        let (mut found, revision) = self.all_under(Kind::Registration.prefix()).await?;
        found.sort_by_key(|found| found.version);
        let parse = |found: &KeyValue| Ok((bookie_in(&found.key)?, Registration::of(found)?));
        Ok((found.iter().map(parse).collect::<Result<_, CatalogError>>()?, revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_that_look_the_same_are_the_same_rack() {
        assert_eq!(rack_label(" zu\u{308}rich\u{a0}\r\n").as_deref(), Some("z\u{fc}rich"));
        assert_eq!([rack_label(""), rack_label(" \t")], [None, None]);
    }
}
