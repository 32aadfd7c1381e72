//! Lists the ledgers that the bookie stores.

use inkfast_protocol::messages::{Holdings, ListHoldings, kind};
use inkfast_protocol::{LedgerId, Refusal};
use inkfast_wire::{Frame, Stream};

use super::{BookieService, Served, bad_request, refuse};
use crate::store::HOLDINGS_MAX;

impl BookieService {
    pub(super) async fn serve_holdings(&self, request: &Frame, mut stream: Stream) -> Served {
        match self.holdings(request).await {
            Ok(holdings) => {
                stream.sender.send(&Frame::message(kind::HOLDINGS, &holdings)).await?;
                stream.sender.finish();
                Ok(())
            }
            Err(refusal) => refuse(&mut stream.sender, refusal).await,
        }
    }

    async fn holdings(&self, request: &Frame) -> Result<Holdings, Refusal> {
        let request: ListHoldings =
            request.decode().map_err(|error| bad_request(error.to_string()))?;
        let after = request.after.and_then(LedgerId::new);
        let mut ledgers = Vec::new();
        for store in self.directories.stores() {
            ledgers.extend(store.holdings(after).await?);
        }
        // Each store has listed its first ones.
        ledgers.sort_by_key(|holding| holding.ledger);
        ledgers.truncate(HOLDINGS_MAX);
        Ok(Holdings { ledgers })
    }
}
