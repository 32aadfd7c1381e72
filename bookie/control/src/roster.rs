//! The roster of bookies, kept up to date by watches. An idle cluster therefore sends no requests for it.

use std::future::pending;
use std::sync::Arc;

use inkfast::Error;
use inkfast_catalog::Catalog;
use inkfast_catalog::roster::Roster;
use tokio::sync::watch;

/// The latest known roster. It stays as it is while the metastore is unavailable. Clones share the watches, which end
/// with the last clone.
#[derive(Clone)]
pub struct RosterWatch {
    catalog: Catalog,
    latest: watch::Receiver<Option<Arc<Roster>>>,
}

impl RosterWatch {
    /// Begins to watch the roster.
    pub fn start(catalog: &Catalog) -> Self {
        // The channel holds `None` until the first roster arrives.
        let (sender, latest) = watch::channel(None);
        let mut updates = catalog.subscribe_to_roster();
        tokio::spawn(async move {
            loop {
                tokio::select! {
                    next = updates.next() => match next {
                        Ok(roster) => {
                            sender.send_replace(Some(Arc::new(roster)));
                        }
                        Err(error) => tracing::warn!(%error, "cannot read the roster of bookies, retrying"),
                    },
                    // The last clone of the `RosterWatch` was dropped.
                    () = sender.closed() => return,
                }
            }
        });
        Self { catalog: catalog.clone(), latest }
    }

    /// Returns the latest known roster. Reads it if the watches have not delivered one yet.
    pub async fn current(&self) -> Result<Arc<Roster>, Error> {
        let latest = self.latest.borrow().clone();
        match latest {
            Some(roster) => Ok(roster),
            None => Ok(self.catalog.roster().await?),
        }
    }

    /// Waits for a roster that this clone has not returned yet.
    pub async fn next(&mut self) -> Arc<Roster> {
        while self.latest.changed().await.is_ok() {
            if let Some(roster) = self.latest.borrow_and_update().clone() {
                return roster;
            }
        }
        // The sender is dropped only when the runtime shuts down.
        pending().await
    }
}
