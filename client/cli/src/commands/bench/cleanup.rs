//! Lets a benchmark delete its data, also after Ctrl-C.

use futures::stream::{StreamExt, TryStreamExt, iter};
use inkfast::{Error, Log};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::SetOnce;

use crate::error::CommandError;
use crate::output::note;

/// How many logs are deleted at once.
const CONCURRENT_LOGS: usize = 512;

/// The first Ctrl-C sets this.
static INTERRUPTED: SetOnce<()> = SetOnce::const_new();

/// Makes the first Ctrl-C end only the schedule and the [interruptible] parts. The second one ends the process.
pub(super) fn handle_interrupts() -> Result<(), CommandError> {
    let failed = |error| CommandError::Failed(format!("cannot handle Ctrl-C: {error}"));
    let mut interrupts = signal(SignalKind::interrupt()).map_err(failed)?;
    tokio::spawn(async move {
        interrupts.recv().await;
        note("deleting the benchmark's data; press Ctrl-C again to leave it");
        // An error only means that the flag is set already.
        let _ = INTERRUPTED.set(());
        interrupts.recv().await;
        // Shells report a process that SIGINT has ended as 128 + 2.
        std::process::exit(130);
    });
    Ok(())
}

/// Fails after Ctrl-C.
pub(super) fn check_interrupt() -> Result<(), CommandError> {
    if INTERRUPTED.initialized() { Err(interrupted()) } else { Ok(()) }
}

/// Runs a measurement, and drops it at Ctrl-C.
pub(super) async fn interruptible<T>(
    measurement: impl Future<Output = Result<T, impl Into<CommandError>>>,
) -> Result<T, CommandError> {
    tokio::select! {
        biased;
        _ = INTERRUPTED.wait() => Err(interrupted()),
        measured = Box::pin(measurement) => {
            // Ctrl-C also ends the schedule, so a measurement may return early with partial figures.
            check_interrupt()?;
            measured.map_err(Into::into)
        }
    }
}

/// Runs a measurement that creates these logs, and deletes them, however it ends.
pub(super) async fn with_logs<T>(
    logs: &[Log],
    measurement: impl Future<Output = Result<T, impl Into<CommandError>>>,
) -> Result<T, CommandError> {
    let measured = interruptible(measurement).await;
    let deleting = iter(logs).map(delete_if_created).buffer_unordered(CONCURRENT_LOGS);
    let deleted = deleting.try_collect::<()>().await;

    // If both have failed, report the error of the measurement.
    let measured = measured?;
    deleted?;
    Ok(measured)
}

fn interrupted() -> CommandError {
    CommandError::Interrupted("interrupted".to_owned())
}

async fn delete_if_created(log: &Log) -> Result<(), Error> {
    match log.delete().await {
        Err(Error::LogNotFound(_)) => Ok(()),
        deleted => deleted,
    }
}
