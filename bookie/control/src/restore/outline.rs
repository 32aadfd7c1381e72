//! What a restore remembers of each catalog that it has seen, also of those that it does not take.

use std::collections::BTreeSet;

use inkfast_catalog::Kind;
use inkfast_catalog::history::Mark;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::{BookieId, LedgerMetadata};

/// Bookies, each with the addresses that a catalog has for it.
pub(super) type Addresses = BTreeSet<(BookieId, Vec<String>)>;

/// The state of a catalog, and the bookies that may have confirmed records under it.
#[derive(Debug)]
pub struct Outline {
    pub(super) mark: Mark,
    pub(super) bookies: Addresses,
    /// Those that were registered, or that a ledger names.
    pub(super) used: BTreeSet<BookieId>,
}

impl Outline {
    /// Returns the outline of a backup or a mirror.
    pub fn of(snapshot: &Snapshot) -> Self {
        let bookies = snapshot.addresses().filter(|(id, _)| !snapshot.is_decommissioned(*id));
        let bookies: Addresses = bookies.collect();
        let mut used = snapshot.registered.clone().unwrap_or_default();
        let ledgers =
            snapshot.of_kind(Kind::Ledger).filter_map(|(_, it)| LedgerMetadata::decode(it).ok());
        used.extend(ledgers.flat_map(|it| it.bookies()));
        Self { mark: snapshot.history().mark(), bookies, used }
    }
}
