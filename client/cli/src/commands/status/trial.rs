//! The ledger that `status --complete` writes, reads and deletes.

use std::time::Duration;

use inkfast::ledger::CreateOptions;
use inkfast::{Client, Error, Replication};
use tokio::time::timeout;

const ENTRY: &[u8] = b"inkfast status";
const NAMESPACE: &str = "inkfast-status";
/// A bookie that fails meanwhile would otherwise hold the check up for the `quorum` deadline.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Fails unless all bookies of a default ensemble store an entry, and return it.
pub(super) async fn store_ledger(client: &Client) -> Result<(), Error> {
    let ensemble = Replication::DEFAULT.ensemble();
    let on_all = Replication::new(ensemble, ensemble, ensemble).map_err(Error::Invalid)?;
    let options = CreateOptions::default().with_replication(on_all).with_namespace(NAMESPACE);
    let writer = client.create_ledger(options).await?;

    let write_and_read = async {
        writer.append(ENTRY).await?.await?;
        writer.close().await?;
        match client.open_ledger(writer.id()).await?.read(..).next().await.transpose()? {
            Some(entry) if entry.payload() == ENTRY => Ok(()),
            _ => Err(Error::Invalid(format!("ledger {} lacks its entry", writer.id()))),
        }
    };
    let timed_out = || Error::TimedOut { what: format!("storing ledger {}", writer.id()) };
    let outcome = timeout(TIMEOUT, write_and_read).await.unwrap_or_else(|_| Err(timed_out()));
    let deleted = client.delete_ledger(writer.id()).await;
    outcome.and(deleted)
}
