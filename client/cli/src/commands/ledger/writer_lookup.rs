//! Asks whether the writer of one ledger is connected, before a command ends that writer.

use std::slice;
use std::time::Duration;

use inkfast::ledger::{LedgerMetadata, LedgerState};
use inkfast::{Client, Error};
use inkfast_control::writers::{Writer, WriterQuery};

use crate::advice::for_advice;

/// How long a bookie that does not respond delays a command, for the sake of a warning.
const WRITER_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the writer of a ledger, or `None` if the ledger is not open. If the lookup fails, the writer is unknown.
pub(crate) async fn writer_of(client: &Client, metadata: &LedgerMetadata) -> Option<Writer> {
    if metadata.state != LedgerState::Open {
        return None;
    }
    let lookup = async {
        let roster = client.catalog().roster().await?;
        let mut query = WriterQuery::new(client, WRITER_TIMEOUT);
        let mut writers = query.writers(&roster, slice::from_ref(metadata)).await;
        Ok::<_, Error>(writers.remove(&metadata.ledger))
    };
    Some(for_advice(lookup).await.flatten().unwrap_or(Writer::Unknown))
}
