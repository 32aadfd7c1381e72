//! Reads what the plan of a rebalance is made from.

use inkfast_protocol::LedgerMetadata;

use crate::health::{Bookie, Bookies};
use crate::placement::Site;
use crate::placement::balance::{self, Disk, Plan};
use crate::{Client, Error};

impl Client {
    /// Plans a rebalance between the bookies that respond, and returns it with all bookies. Under-replicated ledgers
    /// are left to the repairs. [`Repairer::transfer`](super::Repairer::transfer) carries out each move.
    #[doc(hidden)]
    pub async fn plan_rebalance(&self) -> Result<(Plan, Bookies), Error> {
        let mut ledgers = Vec::new();
        let status = self.audit(&mut |it: &LedgerMetadata| ledgers.push(it.clone())).await?;
        let pinned = status.under_replicated().into_keys().collect();
        let bookies = Bookies::read(self.catalog(), status).await?;
        let takes_part = |it: &&Bookie| {
            it.replicas.is_available() && !it.is_drained && it.place.capacity_bytes > 0
        };
        let disks = bookies.0.iter().filter(takes_part).map(|it| {
            let (site, capacity_bytes) = (Site::of(&it.place), it.place.capacity_bytes);
            (it.id, Disk { site, capacity_bytes, is_target: it.is_writable() && !it.is_withdrawn })
        });
        Ok((balance::plan(&ledgers, &pinned, &disks.collect()), bookies))
    }
}
