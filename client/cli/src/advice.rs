//! Lookups that serve only a warning or a hint, and so must neither delay a command for long nor fail it.

use std::time::Duration;

use tokio::time::timeout;

/// How long a command waits for a lookup that its work does not need.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a lookup whose result only decides on a warning or a hint. Returns `None` if it fails or times out.
pub(crate) async fn for_advice<T, E>(lookup: impl Future<Output = Result<T, E>>) -> Option<T> {
    match timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(found)) => Some(found),
        Ok(Err(_)) | Err(_) => None,
    }
}
