//! The deadlines of requests to the cluster.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::timeout;

/// The timeout of a health evaluation, which may wait for an election and then for a disk that hangs.
pub(super) const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);

/// Awaits a read, and describes its failure.
pub(super) async fn within<T>(
    limit: Duration,
    read: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, String> {
    timeout(limit, read).await.map_err(|_| timed_out(limit))?.map_err(|error| error.to_string())
}

pub(super) fn timed_out(limit: Duration) -> String {
    format!("the cluster did not respond within {limit:?}")
}
