//! What a recovery has gathered, as plain data.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::Key;
use inkfast_catalog::directories::DirectoryState;
use inkfast_catalog::history::HistoryPoint;
use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::{Holding, SurveyResult};
use inkfast_protocol::{BookieId, LedgerId};
use prost::Message;

/// The addresses of a bookie, and its id unless the operator has given the address.
pub(super) type Target = (Option<BookieId>, Vec<String>);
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
    /// Whether the bookie fences writers and lists entries for us, which it does only for an admin. If not, `survey` is
    /// empty, open ledgers are left for clients to recover, and every log gets a gap.
    pub(super) can_close: bool,
    pub(super) survey: SurveyResult,
    /// The mirrors that were read. The key is `None` for the current mirror, or the revision of one that was set aside.
    pub(super) mirrors: BTreeMap<Option<u64>, Snapshot>,
}

/// A fact that the decision asks for.
pub(super) enum Need {
    Responses(Vec<Target>),
    /// The decision needs a bookie's mirror, or the one with this revision that it has set aside.
    Mirror(BookieId, Option<u64>),
    /// These bookies must list their ledgers. If an id is given, they first fence all ledgers below that id.
    Listing(BTreeSet<BookieId>, Option<u64>),
}

/// What the bookies store.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) fenced_below: Option<u64>,
    /// The bookies that have responded, each with whether it has every entry that it has acknowledged.
    pub(super) is_complete: BTreeMap<BookieId, bool>,
    pub(super) ledgers: BTreeMap<LedgerId, Holdings>,
}

/// The state of a catalog, and the bookies that may have confirmed records under it.
#[derive(Clone, Debug)]
pub struct Outline {
    pub(super) point: HistoryPoint,
    pub(super) bookies: Vec<(BookieId, Vec<String>)>,
}

impl Outline {
    /// Returns the outline of a backup or a mirror.
    pub fn of(snapshot: &Snapshot) -> Self {
        let bookies = snapshot.addresses().filter(|(id, _)| !snapshot.is_decommissioned(*id));
        Self { point: snapshot.history().point(), bookies: bookies.collect() }
    }
}

impl Facts {
    /// Returns whether a bookie has a mirror, which knows where the replicas are.
    pub(super) fn has_mirror(&self) -> bool {
        self.responses.values().any(|it| it.survey.mirror_revision > 0)
    }
}

impl Response {
    /// Returns the state of the bookie's mirror, if that has an era.
    pub(super) fn point(&self) -> Option<HistoryPoint> {
        let (revision, era) = (self.survey.mirror_revision, self.survey.mirror_era);
        era.map(|_| HistoryPoint { first_ledger: self.survey.mirror_first_ledger, revision, era })
    }

    /// Returns whether a journal ends before the durable batch that the catalog records for it. This is false for a
    /// bookie that still reaches a metastore: it has checked that itself, and the catalog may be newer than its survey.
    pub(super) fn is_behind(&self, catalog: &Snapshot) -> bool {
        !self.survey.has_metastore && self.journals(catalog).contains(&Some(false))
    }

    /// Returns for each journal of the bookie whether it reaches the durable batch that the catalog records for it, or
    /// `None` if the catalog does not know the journal.
    pub(super) fn journals(&self, catalog: &Snapshot) -> BTreeSet<Option<bool>> {
        let reaches_batch = |(journal, last): (&String, &u64)| {
            let key = Key::Directory(self.peer.id, journal.parse().ok()?).to_string();
            Some(DirectoryState::decode(&catalog.keys.get(&key)?[..]).ok()?.durable_batch <= *last)
        };
        self.survey.durable_batches.iter().map(reaches_batch).collect()
    }
}
