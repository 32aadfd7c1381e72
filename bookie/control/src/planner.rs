//! What repairs, placement and rebalancing share. They only plan [moves](inkfast_catalog::moves), which the targets
//! carry out.

use inkfast::{Client, Error};
use inkfast_catalog::moves::Intents;
use tokio::sync::watch;

use crate::roster::RosterWatch;

use plans::Targets;

pub(crate) mod plans;

/// A client with the watched roster and intents. Clones share the watches, which end with the last clone.
#[derive(Clone)]
pub struct Planner {
    /// The client.
    pub client: Client,
    /// The roster.
    pub roster: RosterWatch,
    /// The latest known intents. They stay as they are while the metastore is unavailable.
    pub intents: watch::Receiver<Intents>,
}

impl Planner {
    /// Begins to watch the roster and the intents.
    pub fn new(client: &Client) -> Self {
        let (sender, intents) = watch::channel(Intents::default());
        let mut updates = client.catalog().subscribe_to_intents();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    next = updates.next() => match next {
                        Ok(update) => sender.send_modify(|intents| intents.update(update)),
                        Err(error) => tracing::warn!(%error, "cannot read the planned moves, retrying"),
                    },
                    // The last receiver of the intents was dropped.
                    () = sender.closed() => return,
                }
            }
        });
        Self { client: client.clone(), roster: RosterWatch::start(client.catalog()), intents }
    }

    /// Returns the bookies that can receive replicas now.
    pub(crate) async fn targets(&self) -> Result<Targets, Error> {
        let roster = self.roster.current().await?;
        Ok(Targets::new(roster, &self.intents.borrow()))
    }
}
