//! Plans a rebalance. [`Mover::transfer`](crate::mover::Mover::transfer) carries out each of its moves.

use inkfast::placement::Site;
use inkfast::{Client, Error};
use inkfast_protocol::LedgerMetadata;

use crate::audit;
use crate::bookies::{Bookie, Bookies};

use plan::Disk;
pub use plan::{Move, Plan};

pub(crate) mod plan;

/// Plans a rebalance between the bookies that respond, and returns it with all bookies. Under-replicated ledgers are
/// left to the repairs.
pub async fn prepare(client: &Client) -> Result<(Plan, Bookies), Error> {
    let mut bookies = Bookies::read(client.catalog()).await?;
    let mut ledgers = Vec::new();
    audit::run(client, &mut bookies, &mut |it: &LedgerMetadata| ledgers.push(it.clone())).await?;
    let pinned = bookies.under_replicated().into_keys().collect();
    let disk = |bookie: &Bookie| {
        let registration = bookie.registration()?;
        let capacity_bytes = registration.capacity_bytes;
        let takes_part = bookie.is_available() && !bookie.entry.is_drained && capacity_bytes > 0;
        let disk =
            Disk { site: Site::of(registration), capacity_bytes, is_target: bookie.is_writable() };
        takes_part.then_some((bookie.id, disk))
    };
    let disks = bookies.iter().filter_map(disk).collect();
    Ok((plan::plan(&ledgers, &pinned, &disks), bookies))
}
