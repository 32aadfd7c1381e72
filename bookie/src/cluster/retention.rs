//! Enforces the retention policies of logs.

use std::time::Duration;

use inkfast::{Client, Error};
use inkfast_protocol::BookieId;
use tokio::time::sleep;

/// How often retention is enforced.
const INTERVAL: Duration = Duration::from_secs(60);
/// The delay before the first run.
const FIRST_DELAY: Duration = Duration::from_secs(5);

/// Enforces the retention of all logs if this is the running bookie with the lowest id. Two bookies
/// may briefly both do so, which is harmless.
pub(crate) async fn run(client: Client, bookie: BookieId) {
    let mut delay = FIRST_DELAY;
    loop {
        sleep(delay).await;
        delay = INTERVAL;
        if let Err(error) = enforce(&client, bookie).await {
            tracing::warn!(%error, "cannot enforce log retention, retrying");
        }
    }
}

async fn enforce(client: &Client, bookie: BookieId) -> Result<(), Error> {
    let running = client.catalog().registrations().await?;
    if running.iter().map(|(id, _)| *id).min() == Some(bookie) {
        client.enforce_retention().await?;
    }
    Ok(())
}
