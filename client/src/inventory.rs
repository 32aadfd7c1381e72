//! Collects what the bookies hold, from which a lost metastore is rebuilt.

use std::time::Duration;

use inkfast_catalog::rebuilt::Inventory;
use inkfast_protocol::BookieId;
use inkfast_protocol::messages::{Holding, Holdings, ListHoldings, kind};
use inkfast_wire::{Endpoint, Frame, Remote, Role, Target};

use crate::Error;
use crate::bookies::refusal;

/// How long a bookie may take to respond: it reads up to 256 ledgers from its index.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Asks the bookies at these addresses for everything that they have. Fails if one does not respond.
pub async fn read(endpoint: &Endpoint, addresses: &[String]) -> Result<Inventory, Error> {
    let mut inventory = Inventory::default();
    for address in addresses {
        let addresses = vec![address.clone()];
        let target = Target { role: Role::Bookie, instance: None, addresses };
        let remote = Remote::new(endpoint, target);
        let connection = remote.connection().await?;
        let bookie = BookieId(connection.peer().instance);
        let mut holdings: Vec<Holding> = Vec::new();
        loop {
            let after = holdings.last().map(|last| last.ledger);
            let request = Frame::message(kind::LIST_HOLDINGS, &ListHoldings { after });
            let response = remote.request(request, RESPONSE_TIMEOUT).await?;
            if response.kind != kind::HOLDINGS {
                let why = refusal(&response);
                return Err(Error::Invalid(format!("bookie {bookie} at {address}: {why}")));
            }
            let Holdings { ledgers } = response.decode()?;
            if ledgers.is_empty() {
                break;
            }
            holdings.extend(ledgers);
        }
        inventory.add(bookie, connection.peer().name.name.clone(), holdings);
    }
    Ok(inventory)
}
