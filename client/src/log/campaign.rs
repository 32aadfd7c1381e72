//! Leader election: waits until a log has no leader, and takes it over.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt, TryFutureExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::LedgerId;
use inkfast_protocol::log::check_name;
use inkfast_wire::Backoff;

use super::new_writer::{Conditions, warn_of_failed_attempt};
use super::take_over::Request;
use super::{Log, LogWriter};
use crate::Error;

/// The backoff after a takeover has failed for a temporary reason.
const BACKOFF: Backoff = Backoff::from_millis(100, 1000);

/// A leader election, returned by [`Log::campaign`]. It starts when it is awaited.
///
/// It waits, without a timeout, while the log's writer has an announcement. Then it takes over, unless another
/// candidate is faster. A writer without an announcement counts as no leader, and is fenced at once. A writer
/// that announces itself again before that is left alone. A candidate also waits while its client reaches too few
/// bookies to write, which a plain takeover does not check.
///
/// Retryable errors are logged and retried, such as too few bookies. It fails only if retrying cannot help, for
/// example with [`Error::Sealed`] or [`Error::PermissionDenied`]. Drop it to give up.
///
/// It creates the log if there is none. But once it has seen the log, it fails with [`Error::LogDeleted`] if that is
/// deleted or replaced, so that a standby does not become the leader of an empty log.
///
/// ```
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let log = cluster.client().await?.log("orders");
/// let leader = log.campaign("10.0.0.5:8080").await?;
/// let standby = tokio::spawn(log.campaign("10.0.0.6:8080"));
///
/// leader.close().await?; // or it crashes, and its lease expires
/// assert!(standby.await??.epoch() > leader.epoch());
/// # Ok(())
/// # }
/// ```
#[must_use = "a campaign begins when it is awaited"]
pub struct Campaign {
    log: Log,
    request: Request,
    /// From the first poll on.
    running: Option<BoxFuture<'static, Result<LogWriter, Error>>>,
}

impl Campaign {
    pub(super) const fn new(log: Log, announcement: Bytes) -> Self {
        let announcement = Some(announcement);
        let conditions = Conditions { is_campaign: true, only_existing: false, seen_log: None };
        let request = Request { announcement, lease: None, conditions, after: None };
        Self { log, request, running: None }
    }

    /// Fails with [`Error::LogNotFound`] instead of creating the log, also if the log is deleted during the wait.
    ///
    /// Use it if the program has seen its log before this campaign, for example as its leader.
    pub const fn only_existing(mut self) -> Self {
        self.request.conditions.only_existing = true;
        self
    }

    /// Sets the [lease](super::TakeOver::with_lease) of the announcement. Default: 5 s.
    pub const fn with_lease(mut self, lease: Duration) -> Self {
        self.request.lease = Some(lease);
        self
    }
}

impl Future for Campaign {
    type Output = Result<LogWriter, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { log, request, running } = &mut *self;
        let running = running.get_or_insert_with(|| {
            let log = log.clone();
            let request = request.clone();
            async move { log.with_permission_hint(&[Right::Write], run(&log, request)).await }
                .boxed()
        });
        running.as_mut().poll(context)
    }
}

impl fmt::Debug for Campaign {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Campaign").field("log", &self.log.name).finish_non_exhaustive()
    }
}

/// Repeats the takeover until it wins, or fails with an error that is not retryable.
async fn run(log: &Log, mut request: Request) -> Result<LogWriter, Error> {
    request.check()?;
    let mut backoff = BACKOFF;
    loop {
        match take_vacant_log(log, &mut request).await {
            // Another candidate has won, or the leader has announced itself again. Wait for the next vacancy.
            Err(error) if error.is_fenced() => {}
            Err(error) if error.is_retryable() => {
                warn_of_failed_attempt(log, &error);
                // The wait fails only if the client was closed, or its runtime has shut down.
                log.client.runtime().run(backoff.wait().map(Ok)).await?;
            }
            outcome => return outcome,
        }
    }
}

async fn take_vacant_log(log: &Log, request: &mut Request) -> Result<LogWriter, Error> {
    log.client.runtime().run(until_vacant(log, &mut request.conditions.seen_log)).await?;
    request.clone().run(log.clone()).await
}

/// Waits until the log may have no leader. Stores the id of the first log that it finds in `seen_log`.
async fn until_vacant(log: &Log, seen_log: &mut Option<LedgerId>) -> Result<(), Error> {
    let Log { client, name, .. } = log;
    check_name(name).map_err(Error::Invalid)?;
    // A new subscription starts with the current state, even if that equals the state of the last attempt.
    let mut vacancy = client.catalog().subscribe_to_vacancy(name);
    loop {
        let is_vacant = client.while_permitted(name, vacancy.next().err_into()).await?;
        if seen_log.is_none() {
            let found = client.catalog().log(name).await?;
            *seen_log = found.filter(|found| !found.value.deleting).map(|found| found.value.id);
        }
        if is_vacant {
            return Ok(());
        }
    }
}
