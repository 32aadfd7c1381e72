//! Reports how far the bookie has each of many ledgers.

use std::future::ready;
use std::iter::repeat;

use futures::stream::{self, StreamExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::messages::{ENDS_MAX, Ends, GetEnds};
use inkfast_protocol::{LedgerIdentity, Refusal};
use inkfast_wire::Frame;

use super::{BookieService, bad_request, decode};

/// For how many ledgers of a request the permission and the store are looked up at once.
const LOOKUPS_MAX: usize = 64;

impl BookieService {
    pub(super) async fn ends(&self, request: &Frame) -> Result<Ends, Refusal> {
        let GetEnds { ledgers, creations } = decode(request)?;
        if ledgers.len() > ENDS_MAX {
            return Err(bad_request(format!("expected at most {ENDS_MAX} ledgers")));
        }
        // We look the store up by id alone. `Store::ends` checks the creations later, for all ledgers in one query.
        let find = |ledger: LedgerIdentity| async move {
            Some((self.store_for(ledger.id.into(), &[Right::Read]).await.ok()?.number(), ledger))
        };
        let ledgers = ledgers.into_iter().zip(creations.into_iter().chain(repeat(Vec::new())));
        let ledgers =
            ledgers.filter_map(|(id, creation)| LedgerIdentity::parse(id, &creation).ok());
        // We leave out replicas that may be missing entries, because we would report too low an end for them.
        let finding: Vec<_> =
            ledgers.filter(|it| !self.directories.may_miss_entries(it.id)).map(find).collect();
        let mut found: Vec<_> =
            stream::iter(finding).buffer_unordered(LOOKUPS_MAX).filter_map(ready).collect().await;
        found.sort_unstable();
        let mut ends = Ends::default();
        for ledgers in found.chunk_by(|one, next| one.0 == next.0) {
            let store = self.directories.store(ledgers[0].0);
            // If a store fails, we leave its ledgers out. The client then asks their other bookies.
            ends.ends.extend(
                store.ends(ledgers.iter().map(|(_, id)| *id).collect()).await.unwrap_or_default(),
            );
        }
        Ok(ends)
    }
}
