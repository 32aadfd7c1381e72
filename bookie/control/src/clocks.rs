//! Reads the clocks of the bookies, by which the age of records is measured.

use std::collections::BTreeMap;

use futures::future::join_all;
use inkfast::{Client, Error};
use inkfast_catalog::retention::expiry::ClockReading;
use inkfast_protocol::BookieId;
use tokio::time::{Duration, timeout};

/// How long a bookie may take to report its clock.
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// Reads the clocks of all bookies that respond within a second. Bookies of earlier releases do not report theirs.
pub(crate) async fn read(client: &Client) -> Result<BTreeMap<BookieId, ClockReading>, Error> {
    let (catalog, connections) = (client.catalog(), client.bookies().connections());
    let (bookies, places) = (catalog.bookies().await?, catalog.last_registrations().await?);
    let read = |bookie: BookieId| {
        let address = places.get(&bookie).and_then(|place| place.addresses.first());
        let host = address.and_then(|it| it.rsplit_once(':')).map(|(host, _)| host.to_owned());
        async move {
            let load = match connections.registry().registration(bookie) {
                Some(_) => timeout(CLOCK_TIMEOUT, connections.load(bookie)).await.ok(),
                None => None,
            };
            let time_ms = load.and_then(|load| load.ok()?.time_ms);
            (bookie, ClockReading { host: host.unwrap_or_else(|| bookie.to_string()), time_ms })
        }
    };
    Ok(join_all(bookies.into_iter().map(read)).await.into_iter().collect())
}
