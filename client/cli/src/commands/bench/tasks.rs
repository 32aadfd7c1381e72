//! Spreads a load over tasks, so that it can use all cores.

use inkfast::Error;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::error::CommandError;

/// Returns the number of tasks that drive a load.
pub(super) fn cores() -> usize {
    Handle::current().metrics().num_workers()
}

/// Splits `total` into `parts` sizes that differ by at most one, and returns the size with the index `part`.
pub(super) const fn share(total: usize, parts: usize, part: usize) -> usize {
    (total + part) / parts
}

/// Runs each load in a task of its own, and returns their results. The first error ends all.
///
/// Applications work in tasks too. The main thread is no worker of the runtime, and waking it costs as much as an append.
pub(super) async fn run_all<T: Send + 'static>(
    loads: impl IntoIterator<Item = impl Future<Output = Result<T, Error>> + Send + 'static>,
) -> Result<Vec<T>, CommandError> {
    let mut tasks = JoinSet::from_iter(loads);
    let mut results = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        let task_panicked = |error| CommandError::Failed(format!("the benchmark failed: {error}"));
        let outcome = joined.map_err(task_panicked)?;
        results.push(outcome?);
    }
    Ok(results)
}
