//! What a recovery has gathered, as plain data.
//!
//! # Terms
//! - An *inventory* is what all responding bookies store of each ledger: their *holdings*.
//! - A bookie's *survey* is what it has reported about its state.
//! - A mirror is *set aside* if its bookie has kept it when an older backup was restored.
//! - An *era* is the part of the catalog's history that one leader of the metastore begins.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::Key;
use inkfast_catalog::deleted_ids::DeletedIds;
use inkfast_catalog::directories::DirectoryState;
use inkfast_catalog::history::HistoryPoint;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::{Holding, SurveyResult};
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;

/// A bookie to connect to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    /// The bookie's id, or `None` if the operator has given the address.
    pub(super) id: Option<BookieId>,
    pub(super) addresses: Vec<String>,
}

/// What each bookie stores of a ledger.
pub(super) type Holdings = BTreeMap<BookieId, Holding>;

/// What the bookies have said so far.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) asked: BTreeSet<Target>,
    pub(super) responses: BTreeMap<BookieId, Response>,
    /// The bookies that were asked and have not responded.
    pub(super) silent: BTreeSet<Target>,
    /// Why each bookie has failed, by its address.
    pub(super) failures: BTreeMap<String, String>,
    /// Whether one of the failures has come from a running process, as after a mistake in the certificates.
    pub(super) was_refused: bool,
}

/// A bookie that has responded.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    pub(super) id: BookieId,
    /// The name in its certificate.
    pub(super) name: String,
    pub(super) address: String,
}

/// What a bookie has said about itself.
#[derive(Debug)]
pub(super) struct Response {
    pub(super) peer: Peer,
    pub(super) survey: SurveyResult,
    /// The mirrors that were read so far.
    pub(super) mirrors: BTreeMap<WhichMirror, Snapshot>,
}

/// Names one of a bookie's mirrors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WhichMirror {
    Current,
    /// A mirror that the bookie has kept when an older backup was restored.
    SetAside {
        revision: u64,
    },
}

/// How a bookie's journal compares with the batch that a catalog records as durable in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Journal {
    /// The journal reaches that batch.
    Intact,
    /// The journal ends before that batch, so it has lost writes.
    Truncated,
    /// The catalog does not know the journal, for example because its disk is newer.
    Unknown,
}

/// A fact that the decision asks for.
pub(super) enum Need {
    /// These bookies must be asked for their state.
    Responses(Vec<Target>),
    /// A mirror must be read from a bookie that has responded.
    Mirror { bookie: BookieId, which: WhichMirror },
    /// These bookies must list their ledgers. If `fence_below` is set, they first fence all ledgers with a lower id.
    Inventory { bookies: BTreeSet<BookieId>, fence_below: Option<u64> },
}

/// What one bookie stores.
pub(super) struct BookieInventory {
    /// Whether the bookie has every entry that it has acknowledged.
    pub(super) is_complete: bool,
    pub(super) holdings: Vec<(LedgerId, Holding)>,
}

/// What the bookies store.
#[derive(Debug, Default)]
pub(super) struct ClusterInventory {
    /// The id below which the bookies fenced all ledgers before they listed them, or `None` if they fenced nothing.
    pub(super) fenced_below: Option<u64>,
    /// The bookies that have responded, each with whether it has every entry that it has acknowledged.
    pub(super) is_complete: BTreeMap<BookieId, bool>,
    pub(super) ledgers: BTreeMap<LedgerId, Holdings>,
    /// The deleted ledgers whose tombstones the bookies may have forgotten.
    pub(super) deleted_ids: DeletedIds,
}

/// The state of a catalog, and the bookies that may have confirmed records under it.
#[derive(Clone, Debug)]
pub struct SnapshotSummary {
    pub(super) point: HistoryPoint,
    /// The bookies that are not decommissioned, each with its addresses.
    pub(super) bookies: Vec<(BookieId, Vec<String>)>,
}

impl SnapshotSummary {
    /// Returns the summary of a backup or a mirror.
    pub fn of(snapshot: &Snapshot) -> Self {
        let bookies = snapshot.addresses().filter(|(id, _)| !snapshot.is_decommissioned(*id));
        Self { point: snapshot.history().point(), bookies: bookies.collect() }
    }
}

impl Facts {
    /// Returns the addresses that the operator has given, and at which no bookie has responded.
    pub(super) fn silent_given_addresses(&self) -> BTreeSet<String> {
        let given = self.silent.iter().filter(|target| target.id.is_none());
        given.flat_map(|target| target.addresses.clone()).collect()
    }

    /// Returns whether a bookie has a mirror, which knows where the replicas are.
    pub(super) fn has_mirror(&self) -> bool {
        self.responses.values().any(Response::has_mirror)
    }
}

impl ClusterInventory {
    /// Adds what one bookie has listed.
    pub(super) fn add(&mut self, bookie: BookieId, stored: BookieInventory) {
        self.is_complete.insert(bookie, stored.is_complete);
        for (ledger, holding) in stored.holdings {
            self.ledgers.entry(ledger).or_default().insert(bookie, holding);
        }
    }

    /// Returns the bookies that have listed their ledgers.
    pub(super) fn bookies(&self) -> impl Iterator<Item = BookieId> {
        self.is_complete.keys().copied()
    }

    /// Returns whether a bookie has listed its ledgers.
    pub(super) fn has_bookie(&self, bookie: BookieId) -> bool {
        self.is_complete.contains_key(&bookie)
    }

    /// Returns whether any bookie has a tombstone of a ledger, or may have forgotten one.
    pub(super) fn has_tombstone(&self, ledger: LedgerId) -> bool {
        if self.deleted_ids.contains(ledger) {
            return true;
        }
        let Some(holdings) = self.ledgers.get(&ledger) else { return false };
        holdings.values().any(|holding| holding.deleted)
    }
}

impl Response {
    /// Returns whether the bookie has a current mirror.
    pub(super) const fn has_mirror(&self) -> bool {
        self.survey.mirror_revision > 0
    }

    /// Returns one of the bookie's mirrors, or the need for it if it has not been read yet.
    pub(super) fn mirror(&self, which: WhichMirror) -> Result<&Snapshot, Need> {
        self.mirrors.get(&which).ok_or(Need::Mirror { bookie: self.peer.id, which })
    }

    /// Returns the state of the bookie's current mirror. Returns `None` if the bookie reports no era, because a
    /// revision alone does not tell which history a mirror belongs to.
    pub(super) fn point(&self) -> Option<HistoryPoint> {
        let era = self.survey.mirror_era?;
        Some(HistoryPoint {
            first_ledger: self.survey.mirror_first_ledger,
            revision: self.survey.mirror_revision,
            era: Some(era),
        })
    }

    /// Returns whether one of the bookie's journals ends before the batch that the catalog records as durable.
    pub(super) fn has_truncated_journal(&self, catalog: &Snapshot) -> bool {
        // A bookie that still reaches a metastore has checked its journals itself. It also keeps writing, so the
        // catalog may be newer than its survey.
        if self.survey.has_metastore {
            return false;
        }
        self.compare_journals(catalog).contains(&Journal::Truncated)
    }

    /// Returns whether the bookie still runs on disks that the catalog knows, and none of them has lost writes.
    pub(super) fn has_same_disks(&self, catalog: &Snapshot) -> bool {
        let journals = self.compare_journals(catalog);
        !journals.is_empty() && journals.iter().all(|journal| *journal == Journal::Intact)
    }

    /// Compares each of the bookie's journals with what the catalog records for it. A journal is written in
    /// numbered batches: if the catalog records batch 90 as durable, a journal that ends at batch 80 has lost writes.
    fn compare_journals(&self, catalog: &Snapshot) -> Vec<Journal> {
        let mut journals = Vec::new();
        for (journal_id, &last_batch) in &self.survey.durable_batches {
            let journal = match self.recorded_batch(catalog, journal_id) {
                Some(recorded_batch) if last_batch < recorded_batch => Journal::Truncated,
                Some(_) => Journal::Intact,
                None => Journal::Unknown,
            };
            journals.push(journal);
        }
        journals
    }

    /// Returns the batch that the catalog records as durable in one of the bookie's journals.
    fn recorded_batch(&self, catalog: &Snapshot, journal_id: &str) -> Option<u64> {
        let journal_id = journal_id.parse().ok()?;
        let value = catalog.get(&Key::Directory(self.peer.id, journal_id))?;
        let directory = DirectoryState::decode(&value[..]).ok()?;
        Some(directory.durable_batch)
    }
}

/// Returns whether `ledger` was created before `other`. The metastore issues ledger ids in ascending order.
pub(super) fn is_older(ledger: LedgerId, other: LedgerId) -> bool {
    ledger < other
}
