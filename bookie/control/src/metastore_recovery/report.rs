//! What a recovery has found.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::Kind;
use inkfast_catalog::access::ClientAccess;
use inkfast_catalog::mirror::Snapshot;
use inkfast_catalog::retention::LogRetention;
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;

/// What a recovery has found.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Report {
    /// The number of logs.
    pub logs: usize,
    /// The number of ledgers.
    pub ledgers: usize,
    /// The logs that have segments which the snapshot did not know.
    pub rolled_forward: Vec<String>,
    /// The logs that the snapshot did not know.
    pub new_logs: Vec<String>,
    /// The ledgers whose deletion was completed.
    pub deleted_ledgers: Vec<LedgerId>,
    /// The ledgers of the snapshot of which no bookie has anything.
    pub vanished_ledgers: BTreeSet<LedgerId>,
    /// The logs that have a new gap, or get one at their next takeover.
    pub gaps: BTreeSet<String>,
    /// The segments that are in no log, and are now in the namespace [`LOST_AND_FOUND`](super::LOST_AND_FOUND).
    pub orphans: Vec<LedgerId>,
    /// The ledgers with entries that cannot be rebuilt: no bookie that has responded got them from their writers.
    pub unknown_ledgers: Vec<LedgerId>,
    /// The known bookies that have not responded or have lost entries, each with its last address.
    pub unsure_bookies: BTreeMap<BookieId, Option<String>>,
    /// How many such bookies there are, with those of unknown id.
    pub unsure_count: usize,
    /// The ledgers whose last confirmed entries may be only on these bookies.
    pub uncertain_ledgers: BTreeSet<LedgerId>,
    /// The logs whose last confirmed records may be only on these bookies.
    pub uncertain_logs: Vec<String>,
    /// The addresses of the bookies that have followed another history.
    pub foreign_bookies: Vec<String>,
    /// Whether there are such bookies, and no bookie has seen which history was rolled back.
    pub is_contested: bool,
    /// The clients whose ACL is not the one from before a restore that is undone.
    pub changed_acls: BTreeSet<String>,
    /// The rules of the recovered catalog.
    pub in_force: InForce,
}

/// The access rules and retention policies of a catalog.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct InForce {
    /// The ACL of each client that has one.
    pub access: BTreeMap<String, ClientAccess>,
    /// The retention policies.
    pub policies: Vec<LogRetention>,
}

impl Report {
    /// Returns whether recovering now may lose confirmed records that waiting for more bookies could save.
    pub fn risks_loss(&self) -> bool {
        self.is_contested || !self.uncertain_ledgers.is_empty() || !self.uncertain_logs.is_empty()
    }
}

impl InForce {
    /// Reads the rules of a snapshot.
    pub fn of(snapshot: &Snapshot) -> Self {
        let encoded = snapshot.of_kind(Kind::Retention);
        let policies = encoded.filter_map(|(_, value)| LogRetention::decode(&value[..]).ok());
        Self { access: snapshot.acls(), policies: policies.collect() }
    }
}
