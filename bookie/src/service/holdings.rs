//! Lists the ledgers that the bookie stores.

use inkfast_protocol::messages::{Holdings, ListHoldings};
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::Frame;

use super::{BookieService, decode};
use crate::store::HOLDINGS_MAX;

impl BookieService {
    /// Returns one page of the ledgers of all stores: those with the lowest ids above the request's `after`.
    pub(super) async fn holdings(&self, request: &Frame) -> Result<Holdings, Refusal> {
        let request: ListHoldings = decode(request)?;
        let after = request.after.and_then(LedgerId::new);
        let mut ledgers = Vec::new();
        for store in self.directories.stores() {
            ledgers.extend(store.holdings(after).await?);
        }

        // Each store has listed its own first page, so the lowest ids of them all are the first page of the bookie.
        ledgers.sort_by_key(|holding| holding.ledger);
        ledgers.truncate(HOLDINGS_MAX);
        Ok(Holdings { ledgers })
    }
}
