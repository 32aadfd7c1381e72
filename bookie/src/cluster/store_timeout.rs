//! Limits the wait for a store, whose disk may hang.

use std::time::Duration;

use inkfast_protocol::Refusal;
use tokio::time::timeout;

/// The timeout of a request to a store.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Waits for the response of a store.
pub(super) async fn in_time<T>(
    request: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    timeout(RESPONSE_TIMEOUT, request).await.unwrap_or_else(|_| Err(timed_out()))
}

pub(super) fn timed_out() -> Refusal {
    Refusal::Unknown("the data directory has timed out".to_owned())
}
