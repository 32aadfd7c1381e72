//! The last step of a recovery: locates the replicas that have moved, and closes each open ledger at the last entry
//! that may have been confirmed.
//!
//! # Terms
//! - A *holding* is what one bookie stores of one ledger: entries, or a tombstone.
//! - A *relocation* corrects a ledger's ensembles, so that they name the bookies which store its entries.
//! - A *closing* finds the end of an unclosed ledger.

use std::collections::BTreeMap;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt, TryStreamExt};
use inkfast::Error;
use inkfast::internal::unix_time_ms;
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
struct Inspector<'a> {
    plan: &'a Plan,
    connections: &'a Connections,
}

/// Completes the ledger metadata in the plan. First corrects the ensembles of ledgers whose replicas have moved. Then
/// closes the open ledgers, using the corrected ensembles.
pub(super) async fn complete(plan: &mut Plan, connections: &Connections) -> Result<(), Error> {
    let relocated = Inspector { plan, connections }.relocate_all().await?;
    for metadata in relocated {
        plan.set_relocated(metadata);
    }

    let closed = Inspector { plan, connections }.close_all().await?;
    for metadata in closed {
        plan.set_closed(metadata, unix_time_ms());
    }
    Ok(())
}

/// Works on up to [`LEDGERS_MAX`] ledgers at once, and stops at the first error.
fn run_all(work: Vec<Work<'_>>) -> BoxFuture<'_, Result<Vec<LedgerMetadata>, Error>> {
    stream::iter(work).buffer_unordered(LEDGERS_MAX).try_collect().boxed()
}

impl Inspector<'_> {
    /// Returns the new metadata of all ledgers that the plan relocates.
    async fn relocate_all(self) -> Result<Vec<LedgerMetadata>, Error> {
        let memory = Semaphore::new(LISTED_MAX as usize);
        let mut work = Vec::new();
        for relocation in self.plan.relocations() {
            work.push(self.relocate(relocation, &memory).boxed());
        }
        run_all(work).await
    }

    /// Returns the new metadata of all ledgers that the plan closes.
    async fn close_all(self) -> Result<Vec<LedgerMetadata>, Error> {
        let mut work = Vec::new();
        for (ledger, closing) in self.plan.closings() {
            work.push(self.close(ledger, closing).boxed());
        }
        run_all(work).await
    }

    /// Lists all entries of a ledger, and returns metadata that names the bookies which store them. `memory` has one
    /// permit for each entry that may be listed.
    async fn relocate(
        self,
        relocation: &Relocation,
        memory: &Semaphore,
    ) -> Result<LedgerMetadata, Error> {
        let ledger = relocation.ledger();
        // The permits are held until we return, which limits the memory of all concurrent relocations.
        let _permits = memory.acquire_many(self.estimate_listed_entries(ledger)).await;

        let stored = self.list_entries(ledger, EntryId::FIRST).await?;
        Ok(relocation.relocate(&stored))
    }

    /// Estimates how many entries all bookies together list for a ledger, from the last entry of each. The result is
    /// at most [`LISTED_MAX`].
    fn estimate_listed_entries(self, ledger: LedgerId) -> u32 {
        let mut total: u64 = 0;
        for holding in self.plan.holdings(ledger).values() {
            total = total.saturating_add(holding.last.unwrap_or(0));
        }
        u32::try_from(total).unwrap_or(u32::MAX).min(LISTED_MAX)
    }

    /// Lists the last entries of a ledger, and returns its metadata as closed.
    async fn close(self, ledger: LedgerId, closing: Closing) -> Result<LedgerMetadata, Error> {
        let first_needed_entry = closing.from();
        let stored = self.list_entries(ledger, first_needed_entry).await?;
        let (mut closed, entries_needing_length) = closing.close(&stored);

        // The metadata also records lengths in bytes, which a list of entries does not tell.
        for entry in entries_needing_length {
            if let Some(length) = self.bytes_up_to(ledger, entry).await? {
                set_length(&mut closed, entry, length);
            }
        }
        Ok(closed)
    }

    /// Returns the length of a ledger up to an entry, from the first bookie that can read the entry.
    async fn bytes_up_to(self, ledger: LedgerId, entry: EntryId) -> Result<Option<u64>, Error> {
        for bookie in self.plan.holders(ledger, entry) {
            if let Some(length) = self.connections[&bookie].length(ledger, entry).await? {
                return Ok(Some(length));
            }
        }
        Ok(None)
    }

    /// Lists the entries of a ledger that each bookie stores, starting at `from`.
    async fn list_entries(self, ledger: LedgerId, from: EntryId) -> Result<Stored, Error> {
        let mut stored = Stored::new();
        for bookie in self.plan.holders(ledger, from) {
            let entries = self.connections[&bookie].entries(ledger, from).await?;
            stored.insert(bookie, entries);
        }
        Ok(stored)
    }
}
