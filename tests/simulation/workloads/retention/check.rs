//! Without faults, the permission for an operation is enough to complete it.

use inkfast::{Client, Config, Error, Retention};

/// Writes a log as one client. Another one, which may delete it, empties and deletes it while it is open.
pub(crate) async fn delete_open_log(
    writer: Config,
    deleter: Config,
    name: &str,
) -> Result<(), Error> {
    let writer = Client::connect(writer).await?.log(name).take_over().await?;
    let log = Client::connect(deleter).await?.log(name);
    log.set_retention(Retention::default()).await?;
    let position = writer.append("trimmed").await?.await?;
    let end = log.roll().await?;
    assert!(end > position, "the roll of {name} has ended at {end}, before record {position}");
    assert_eq!(log.trim_forced(end).await?, end);
    writer.append("deleted").await?.await?;
    log.delete().await
}
