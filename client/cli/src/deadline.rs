//! The deadlines of requests to the cluster.

use std::fmt::Display;
use std::time::Duration;

use tokio::time::timeout;

/// Awaits a read, and describes its failure.
pub(crate) async fn within<T>(
    limit: Duration,
    read: impl Future<Output = Result<T, impl Display>>,
) -> Result<T, String> {
    timeout(limit, read).await.map_err(|_| timed_out(limit))?.map_err(|error| error.to_string())
}

pub(crate) fn timed_out(limit: Duration) -> String {
    format!("the cluster did not respond within {limit:?}")
}
