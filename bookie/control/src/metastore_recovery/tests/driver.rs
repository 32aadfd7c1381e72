//! Drives the real decision, with the bookies of the model in place of the network.

use std::collections::{BTreeMap, BTreeSet};

use inkfast_catalog::mirror::Snapshot;
use inkfast_protocol::messages::SurveyResult;
use inkfast_protocol::{BookieId, EntryId};

use super::model::{Bookie, Cluster};
use crate::metastore_recovery::decide::{Step, decide};
use crate::metastore_recovery::facts::{
    ClusterInventory, Facts, Need, Peer, Response, Target, WhichMirror,
};
use crate::metastore_recovery::relocation::Stored;
use crate::metastore_recovery::{Plan, Prepared, Request};

/// What a recovery has done.
pub(super) struct Outcome {
    pub(super) prepared: Prepared,
    /// The bookies that have listed their ledgers.
    pub(super) respondents: BTreeSet<BookieId>,
    pub(super) fenced_below: Option<u64>,
}

impl Cluster {
    /// Runs a recovery against the model, answering each of its requests. Returns `None` if it is refused without a
    /// plan.
    pub(super) fn recover(&self, request: &Request) -> Option<Outcome> {
        let (mut facts, mut inventory) = (Facts::default(), None);
        let (mut respondents, mut fenced_below) = (BTreeSet::new(), None);
        loop {
            match decide(request, &facts, inventory.take()).ok()? {
                Step::Gather(Need::Responses(targets)) => {
                    targets.into_iter().for_each(|it| self.connect(&mut facts, it))
                }
                Step::Gather(Need::Mirror { bookie: id, which }) => {
                    let Bookie { mirror, set_aside, .. } = self.bookie(id);
                    let mirror = match which {
                        WhichMirror::Current => mirror.as_ref(),
                        WhichMirror::SetAside { revision } => {
                            set_aside.iter().find(|it| it.revision == revision)
                        }
                    };
                    facts
                        .responses
                        .get_mut(&id)?
                        .mirrors
                        .insert(which, Snapshot::clone(mirror.unwrap()));
                }
                Step::Gather(Need::Inventory { bookies, fence_below }) => {
                    fenced_below = fence_below;
                    respondents = inventory
                        .insert(self.list(&mut facts, &bookies, fence_below))
                        .is_complete
                        .keys()
                        .copied()
                        .collect();
                }
                Step::Done(recovery) => {
                    let mut prepared = recovery.with_bookies()?;
                    self.complete(&mut prepared.plan);
                    prepared.plan.check_segments().ok()?;
                    prepared.plan.permit_writing(request, prepared.first_number);
                    return Some(Outcome { prepared, respondents, fenced_below });
                }
            }
        }
    }

    fn bookie(&self, id: BookieId) -> &Bookie {
        self.bookies.iter().find(|it| it.id == id).unwrap()
    }

    fn connect(&self, facts: &mut Facts, target: Target) {
        match self
            .bookies
            .iter()
            .find(|it| it.is_running && target.addresses.contains(&it.address()))
        {
            Some(bookie) => drop(facts.responses.insert(bookie.id, bookie.response())),
            None => {
                facts.failures.insert(target.addresses.join(", "), "down".to_owned());
                facts.silent.insert(target.clone());
            }
        }
        facts.asked.insert(target);
    }

    fn list(
        &self,
        facts: &mut Facts,
        bookies: &BTreeSet<BookieId>,
        fenced_below: Option<u64>,
    ) -> ClusterInventory {
        let mut inventory = ClusterInventory { fenced_below, ..ClusterInventory::default() };
        for bookie in bookies.iter().map(|id| self.bookie(*id)) {
            if bookie.fails {
                facts.failures.insert(bookie.address(), "failed".to_owned());
                continue;
            }
            inventory.is_complete.insert(bookie.id, !bookie.is_refilling);
            for (ledger, replica) in &bookie.replicas {
                inventory.ledgers.entry(*ledger).or_default().insert(bookie.id, replica.clone());
            }
        }
        inventory
    }

    fn complete(&self, plan: &mut Plan) {
        let stored = |plan: &Plan, ledger, from| -> Stored {
            let entries = |id| {
                self.bookie(id).replicas[&ledger]
                    .sample
                    .iter()
                    .copied()
                    .map(EntryId::new)
                    .filter(|it| *it >= from)
                    .collect()
            };
            plan.holders(ledger, from).into_iter().map(|id| (id, entries(id))).collect()
        };
        let relocated = plan
            .relocations()
            .iter()
            .map(|it| it.relocate(&stored(plan, it.ledger(), EntryId::FIRST)));
        Vec::from_iter(relocated).into_iter().for_each(|it| plan.set_relocated(it));
        let closed = plan
            .closings()
            .into_iter()
            .map(|(id, it)| (stored(plan, id, it.from()), it))
            .map(|(stored, it)| it.close(&stored).0);
        Vec::from_iter(closed).into_iter().for_each(|it| plan.set_closed(it, 0));
    }
}

impl Bookie {
    fn response(&self) -> Response {
        let point = self.mirror.as_ref().map(|it| it.history().point()).unwrap_or_default();
        let survey = SurveyResult {
            is_complete: !self.is_refilling,
            has_refused_rollback: self.has_refused_rollback,
            mirror_revision: point.revision,
            mirror_era: point.era,
            mirror_first_ledger: point.first_ledger,
            generation: point.first_ledger,
            set_aside: self.set_aside.iter().map(|it| it.revision).collect(),
            durable_batches: [(self.journal.to_string(), u64::from(!self.has_short_journal))]
                .into(),
            has_metastore: false,
        };
        Response {
            peer: Peer { id: self.id, name: "bookie".to_owned(), address: self.address() },
            survey,
            mirrors: BTreeMap::new(),
        }
    }
}
