//! What a restore remembers of each catalog that it has seen, also of those that it does not take.

use std::collections::BTreeSet;

use inkfast_catalog::history::Mark;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::BookieId;

/// Bookies, each with the addresses that a catalog has for it.
pub(super) type Addresses = BTreeSet<(BookieId, Vec<String>)>;

/// The state of a catalog, and the bookies that may have confirmed records under it.
#[derive(Debug)]
pub struct Outline {
    pub(super) mark: Mark,
    pub(super) bookies: Addresses,
}

impl Outline {
    /// Returns the outline of a backup or a mirror.
    pub fn of(snapshot: &Snapshot) -> Self {
        let bookies = snapshot.addresses().filter(|(id, _)| !snapshot.is_decommissioned(*id));
        Self { mark: snapshot.history().mark(), bookies: bookies.collect() }
    }
}
