//! Lets empty directories replace the lost ones of a bookie.

use std::time::Duration;

use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use inkfast_wire::Endpoint;
use tokio::time::sleep;

use crate::Error;
use crate::cluster::newcomer::is_running_at;

/// How often the registration of a killed process is read until its lease expires.
const INTERVAL: Duration = Duration::from_millis(500);

/// Returns the bookie that last registered one of these addresses, or `None` if no bookie has.
///
/// Of several, only those that store ledgers count. Fails if that leaves more than one.
pub(super) async fn last_at(
    catalog: &Catalog,
    addresses: &[String],
) -> Result<Option<BookieId>, Error> {
    let roster = catalog.roster().await?;
    let at_address = roster.select(|entry| {
        entry.registration.addresses.iter().any(|address| addresses.contains(address))
    });
    let at_address: Vec<_> = at_address.collect();

    let mut candidates = Vec::new();
    for bookie in &at_address {
        if at_address.len() == 1 || !catalog.ledgers_of(*bookie, None).await?.is_empty() {
            candidates.push(*bookie);
        }
    }

    match candidates[..] {
        [bookie, other, ..] => {
            let why = format!("bookie {other} had the same address; pass the id of the lost one");
            Err(Error::NotRejoined { bookie, why })
        }
        [bookie] => Ok(Some(bookie)),
        [] => Ok(None),
    }
}

/// Waits until the lease of the bookie's last process has expired. Fails if that process responds, or unless a
/// bookie with this id and name exists.
pub(super) async fn wait_until_absent(
    catalog: &Catalog,
    endpoint: &Endpoint,
    bookie: BookieId,
    name: &str,
) -> Result<(), Error> {
    let refused = |why| Err(Error::NotRejoined { bookie, why });
    let Some(cookie) = catalog.cookie(bookie).await? else {
        return refused("no bookie has this id; `inkfast status` lists the ids".to_owned());
    };
    if cookie.name != name {
        let cookie_name = cookie.name;
        return refused(format!(
            "the bookie is named '{cookie_name}', but the certificate is for '{name}'"
        ));
    }

    let Some(registration) = catalog.registration(bookie).await? else { return Ok(()) };
    let addresses = registration.addresses.join(", ");
    tracing::warn!(%bookie, addresses, "waiting for the lease of the previous process to expire");
    if is_running_at(endpoint, bookie, registration.addresses).await {
        return refused(format!(
            "the bookie is still registered at {addresses}, and responds; check that this is the bookie whose disk is \
             lost, and only then stop it"
        ));
    }

    // The process does not respond, so we expect its registration to expire with its lease.
    while catalog.registration(bookie).await?.is_some() {
        sleep(INTERVAL).await;
    }
    Ok(())
}
