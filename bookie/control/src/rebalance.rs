//! Reads what the plan of a rebalance is made from.

use inkfast::placement::Site;
use inkfast_protocol::LedgerMetadata;

use crate::health::{Bookie, Bookies};
use plan::Disk;
pub use plan::{Move, Plan};

pub(crate) mod plan;

use inkfast::{Client, Error};

/// Plans a rebalance between the bookies that respond, and returns it with all bookies. Under-replicated ledgers
/// are left to the repairs. [`Mover::transfer`](crate::mover::Mover::transfer) carries out each move.
pub async fn prepare(client: &Client) -> Result<(Plan, Bookies), Error> {
    let mut ledgers = Vec::new();
    let status =
        crate::audit::run(client, &mut |it: &LedgerMetadata| ledgers.push(it.clone())).await?;
    let pinned = status.under_replicated().into_keys().collect();
    let bookies = Bookies::read(client.catalog(), status).await?;
    let takes_part =
        |it: &&Bookie| it.replicas.is_available() && !it.is_drained && it.place.capacity_bytes > 0;
    let disks = bookies.0.iter().filter(takes_part).map(|it| {
        let (site, capacity_bytes) = (Site::of(&it.place), it.place.capacity_bytes);
        (it.id, Disk { site, capacity_bytes, is_target: it.is_writable() && !it.is_withdrawn })
    });
    Ok((plan::plan(&ledgers, &pinned, &disks.collect()), bookies))
}
