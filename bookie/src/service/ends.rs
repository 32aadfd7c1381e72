//! Reports how far the bookie has each of many ledgers.

use std::future::ready;

use futures::stream::{self, StreamExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{ENDS_MAX, Ends, GetEnds};
use inkfast_protocol::{LedgerIdentity, Refusal};
use inkfast_wire::Frame;

use super::{BookieService, bad_request, decode};

/// For how many ledgers of a request the permission and the store are looked up at once.
const LOOKUPS_MAX: usize = 64;

impl BookieService {
    /// Returns the ends of the requested ledgers, with one query per store. Leaves out each ledger that the client may
    /// not read, or whose end the bookie cannot tell.
    pub(super) async fn ends(&self, request: &Frame) -> Result<Ends, Refusal> {
        let GetEnds { ledgers, creations } = decode(request)?;
        if ledgers.len() > ENDS_MAX {
            return Err(bad_request(format!("expected at most {ENDS_MAX} ledgers")));
        }

        let mut lookups = Vec::new();
        for (id, creation) in ledgers.into_iter().zip(creations) {
            let Ok(ledger) = LedgerIdentity::parse(id, &creation) else { continue };
            // We leave out replicas that may be missing entries, because we would report too low an end for them.
            if self.directories.may_miss_entries(ledger.id) {
                continue;
            }
            // We look the store up by id alone. `Store::ends` checks the creations later, for all ledgers in one query.
            lookups.push(async move {
                self.access.check(ledger.id, &[Right::Read]).await.ok()?;
                let store = self.directories.find_by_id(ledger.id).await.ok()?;
                Some((store.number(), ledger))
            });
        }
        let mut by_store: Vec<_> =
            stream::iter(lookups).buffer_unordered(LOOKUPS_MAX).filter_map(ready).collect().await;
        by_store.sort_unstable();

        let mut ends = Ends::default();
        for in_store in by_store.chunk_by(|(store, _), (next_store, _)| store == next_store) {
            let (store_number, _) = in_store[0];
            let ledgers = in_store.iter().map(|(_, ledger)| *ledger).collect();
            // If a store fails, we leave its ledgers out. The client then asks their other bookies.
            if let Ok(store_ends) = self.directories.store(store_number).ends(ledgers).await {
                ends.ends.extend(store_ends);
            }
        }
        Ok(ends)
    }
}
