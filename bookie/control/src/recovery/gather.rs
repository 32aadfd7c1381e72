//! The first step of a recovery: collects the facts that the decision asks for, and judges none of them.

use std::collections::BTreeMap;

use futures::future::join_all;
use inkfast::Error;
use inkfast_protocol::BookieId;
use inkfast_wire::Endpoint;

use super::connection::Connection;
use super::facts::{Facts, Listing, Need, Peer, Response, Target};

#[derive(Default)]
pub(super) struct Gatherer {
    /// The bookies that have responded, and have not failed since.
    pub(super) connections: BTreeMap<BookieId, Connection>,
    pub(super) facts: Facts,
}

impl Gatherer {
    /// Fetches what the decision needs, and adds it to the facts. A listing is returned instead, because `decide`
    /// consumes it.
    pub(super) async fn get(
        &mut self,
        at: &Endpoint,
        need: Need,
    ) -> Result<Option<Listing>, Error> {
        match need {
            Need::Responses(targets) => self.connect(at, targets).await,
            Need::Mirror(id, set_aside) => {
                let response = self.facts.responses.get_mut(&id).expect("the bookie has responded");
                let revision = set_aside.unwrap_or(response.survey.mirror_revision);
                let mirror = self.connections[&id].read_mirror(set_aside, revision).await?;
                response.mirrors.insert(set_aside, mirror);
            }
            Need::Listing(bookies, fence_below) => {
                self.connections.retain(|id, _| bookies.contains(id));
                return Ok(Some(self.list(fence_below).await));
            }
        }
        Ok(None)
    }

    async fn connect(&mut self, endpoint: &Endpoint, targets: Vec<Target>) {
        let connect = |target: Target| async move {
            let connection = Connection::open(endpoint, target).await?;
            Ok::<_, Error>((connection.survey(None).await?, connection))
        };
        let outcomes = join_all(targets.clone().into_iter().map(connect)).await;
        for (target, outcome) in targets.into_iter().zip(outcomes) {
            self.facts.asked.insert(target.clone());
            match outcome {
                Ok((survey, connection)) => {
                    let (peer, mirrors) = (connection.peer.clone(), BTreeMap::new());
                    let (can_close, survey) = (survey.is_some(), survey.unwrap_or_default());
                    let response = Response { peer, can_close, survey, mirrors };
                    self.facts.responses.insert(connection.peer.id, response);
                    self.connections.insert(connection.peer.id, connection);
                }
                Err(error) => {
                    self.facts.failures.insert(target.1.join(", "), error.to_string());
                    self.facts.silent.insert(target);
                }
            }
        }
    }

    /// Fences the writers, and lists all ledgers. A bookie that cannot do both no longer takes part.
    async fn list(&mut self, fenced_below: Option<u64>) -> Listing {
        // We fence on all bookies before any of them lists its ledgers. A writer could otherwise still confirm an entry
        // on bookies that have already sent their lists, and we would miss that entry.
        let surveys = join_all(self.connections.values().map(|it| it.survey(fenced_below))).await;
        let (mut listing, needs_samples) = (Listing::default(), !self.facts.has_mirror());
        for (bookie, survey) in self.connections.values().zip(surveys) {
            let Peer { id, address, .. } = &bookie.peer;
            match async { Ok::<_, Error>((survey?, bookie.holdings(needs_samples).await?)) }.await {
                Ok((survey, holdings)) => {
                    listing.is_complete.insert(*id, survey.is_none_or(|it| it.is_complete));
                    for (ledger, holding) in holdings {
                        listing.ledgers.entry(ledger).or_default().insert(*id, holding);
                    }
                }
                Err(error) => drop(self.facts.failures.insert(address.clone(), error.to_string())),
            }
        }
        self.connections.retain(|id, _| listing.is_complete.contains_key(id));
        Listing { fenced_below, ..listing }
    }
}
