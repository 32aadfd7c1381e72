//! The last step of a recovery: locates the replicas that have moved, and closes each open ledger at the last entry that
//! may have been confirmed.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast_protocol::rebuild::{Closing, set_length};
use inkfast_protocol::{BookieId, EntryId, LedgerId, LedgerMetadata};
use tokio::sync::Semaphore;

use super::connection::Connection;
use super::plan::Plan;
use super::relocation::{Relocation, Stored};

/// How many ledgers are relocated or closed at once.
const LEDGERS_MAX: usize = 128;
/// How many entries the relocations list at once, unless a single ledger has more. Each takes 8 bytes.
const LISTED_MAX: u32 = 16 << 20;

type Connections = BTreeMap<BookieId, Connection>;
/// Work that returns the new metadata of a ledger.
type Work<'a> = BoxFuture<'a, Result<LedgerMetadata, Error>>;

/// Asks the bookies for the entries that a plan needs.
#[derive(Clone, Copy)]
struct Inspector<'a>(&'a Plan, &'a Connections);

pub(super) async fn complete(plan: &mut Plan, bookies: &Connections) -> Result<(), Error> {
    let (inspector, memory) = (Inspector(plan, bookies), Semaphore::new(LISTED_MAX as usize));
    let relocations = plan.relocations().iter().map(|it| inspector.relocate(it, &memory).boxed());
    run_all(relocations.collect()).await?.into_iter().for_each(|it| plan.set_relocated(it));
    let closings = plan.closings().map(|(id, it)| Inspector(plan, bookies).close(id, it).boxed());
    run_all(closings.collect()).await?.into_iter().for_each(|it| plan.set_closed(it));
    Ok(())
}

fn run_all(work: Vec<Work<'_>>) -> BoxFuture<'_, Result<Vec<LedgerMetadata>, Error>> {
    stream::iter(work).buffer_unordered(LEDGERS_MAX).try_collect().boxed()
}

impl Inspector<'_> {
    async fn relocate(self, it: &Relocation, memory: &Semaphore) -> Result<LedgerMetadata, Error> {
        let lasts = self.0.holdings(it.ledger()).values().filter_map(|it| it.last);
        let listed = u32::try_from(lasts.fold(0, u64::saturating_add)).unwrap_or(LISTED_MAX);
        let _reserved = memory.acquire_many(listed.min(LISTED_MAX)).await;
        Ok(it.relocate(&self.stored(it.ledger(), EntryId::FIRST).await?))
    }

    async fn close(self, ledger: LedgerId, closing: Closing) -> Result<LedgerMetadata, Error> {
        let stored = self.stored(ledger, closing.from()).await?;
        let (mut closed, unmeasured) = closing.close(&stored);
        for entry in unmeasured {
            for bookie in self.0.holders(ledger, entry) {
                if let Some(length) = self.1[&bookie].length(ledger, entry).await? {
                    set_length(&mut closed, entry, length);
                    break;
                }
            }
        }
        Ok(closed)
    }

    /// Lists the entries of a ledger that each bookie stores, starting at `from`.
    async fn stored(self, ledger: LedgerId, from: EntryId) -> Result<Stored, Error> {
        let mut stored = Stored::new();
        for bookie in self.0.holders(ledger, from) {
            stored.insert(bookie, self.1[&bookie].entries(ledger, from).await?);
        }
        Ok(stored)
    }
}
