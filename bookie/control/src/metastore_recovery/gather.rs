//! The first step of a recovery: collects the facts that the decision asks for, and judges none of them.
//!
//! # Terms
//! - A *survey* asks a bookie for its state, and can also make it fence writers.
//! - An *inventory* is what all responding bookies store of each ledger: their *holdings*.
//! - A holding's *sample* has the ids of some of its entries.
//! - A *complete* bookie still has every entry that it has acknowledged.
//! - A mirror is *set aside* if its bookie has kept it when an older backup was restored.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::{FutureExt, join_all};
use futures::stream::{self, StreamExt};
use inkfast::Error;
use inkfast_protocol::BookieId;
use inkfast_wire::Endpoint;

use super::connection::{Connection, Samples};
use super::facts::{BookieInventory, ClusterInventory, Facts, Response, Target, WhichMirror};

/// How many bookies list their ledgers at once. Each reads its index for every ledger.
const LISTING_BOOKIES_MAX: usize = 16;

/// The connections of a recovery, and the facts that have arrived on them.
#[derive(Default)]
pub(super) struct Gatherer {
    /// The bookies that have responded, and have not failed since.
    pub(super) connections: BTreeMap<BookieId, Connection>,
    pub(super) facts: Facts,
}

impl Gatherer {
    /// Connects to bookies concurrently, and adds the response or the failure of each to the facts.
    pub(super) async fn connect(&mut self, endpoint: &Endpoint, targets: Vec<Target>) {
        let attempts = targets.iter().map(|target| connect_and_survey(endpoint, target.clone()));
        let outcomes = join_all(attempts).await;

        for (target, outcome) in targets.into_iter().zip(outcomes) {
            self.facts.asked.insert(target.clone());
            match outcome {
                Ok((connection, response)) => {
                    let bookie = connection.peer.id;
                    self.facts.responses.insert(bookie, response);
                    self.connections.insert(bookie, connection);
                }
                Err(error) => {
                    self.facts.failures.insert(target.addresses.join(", "), error.to_string());
                    self.facts.was_refused |= !error.is_retryable();
                    self.facts.silent.insert(target);
                }
            }
        }
    }

    /// Reads a mirror from a bookie that has responded, and adds it to the facts.
    pub(super) async fn read_mirror(
        &mut self,
        bookie: BookieId,
        which: WhichMirror,
    ) -> Result<(), Error> {
        let response = self.facts.responses.get_mut(&bookie).expect("the bookie has responded");
        let reported_revision = match which {
            WhichMirror::Current => response.survey.mirror_revision,
            WhichMirror::SetAside { revision } => revision,
        };

        let mirror = self.connections[&bookie].read_mirror(which, reported_revision).await?;
        response.mirrors.insert(which, mirror);
        Ok(())
    }

    /// Asks `bookies` to fence the ledgers below `fence_below`, if that is set, and then to list all their ledgers.
    /// Only the bookies that succeed stay connected.
    pub(super) async fn list(
        &mut self,
        bookies: &BTreeSet<BookieId>,
        fence_below: Option<u64>,
    ) -> ClusterInventory {
        self.connections.retain(|id, _| bookies.contains(id));

        // A survey request with `fence_below` also fences. All surveys must end before any bookie lists its ledgers. A
        // writer could otherwise still confirm an entry on bookies that have sent their lists, and we would miss it.
        let requests = self.connections.values().map(|connection| connection.survey(fence_below));
        let surveys = join_all(requests).await;

        // Each replica is listed with a sample of its entry ids, which is needed only if the replica has moved. Without
        // a mirror, any replica may have moved.
        let samples = if self.facts.has_mirror() { Samples::KeepIfMoved } else { Samples::KeepAll };
        let mut reads = Vec::new();
        for (connection, survey) in self.connections.values().zip(surveys) {
            let read = async move {
                let is_complete = survey?.is_complete;
                let holdings = connection.holdings(samples).await?;
                Ok::<_, Error>(BookieInventory { is_complete, holdings })
            };
            reads.push(read.map(move |stored| (connection, stored)).boxed());
        }

        let mut inventory =
            ClusterInventory { fenced_below: fence_below, ..ClusterInventory::default() };
        let mut inventories = stream::iter(reads).buffer_unordered(LISTING_BOOKIES_MAX).boxed();
        while let Some((connection, stored)) = inventories.next().await {
            match stored {
                Ok(stored) => inventory.add(connection.peer.id, stored),
                Err(error) => {
                    self.facts.failures.insert(connection.peer.address.clone(), error.to_string());
                }
            }
        }
        drop(inventories);

        self.connections.retain(|id, _| inventory.has_bookie(*id));
        inventory
    }
}

/// Connects to a bookie, and asks for its state without fencing any writer.
async fn connect_and_survey(
    endpoint: &Endpoint,
    target: Target,
) -> Result<(Connection, Response), Error> {
    let connection = Connection::open(endpoint, target).await?;
    let fence_below = None;
    let survey = connection.survey(fence_below).await?;
    let response = Response { peer: connection.peer.clone(), survey, mirrors: BTreeMap::new() };
    Ok((connection, response))
}
