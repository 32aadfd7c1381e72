//! Log takeover.

use std::fmt;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::{BoxFuture, FutureExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::log;
use tokio::time::Duration;

use super::announcer::Announcer;
use super::new_writer::{Conditions, NewWriter};
use super::operations::carry_out;
use super::{Log, LogWriter, parse_epoch};
use crate::Error;
use crate::turn::Turn;
use crate::warnings::{Cause, warn_once};

/// The maximum size of an announcement.
const ANNOUNCEMENT_BYTES_MAX: usize = 4096;
/// The default lease of an announcement.
const LEASE: Duration = Duration::from_secs(5);
/// The minimum lease.
const LEASE_MIN: Duration = Duration::from_millis(500);

/// A takeover, returned by [`Log::take_over`]. It starts when it is awaited.
///
/// A client has at most 128 takeovers, campaigns and recoveries in progress. Further ones wait, and that time counts
/// towards their deadline only while none succeeds.
///
/// To take over only when the leader has failed, use [`Log::campaign`].
///
/// ```
/// # use inkfast_testing::Cluster;
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let cluster = Cluster::start(3).await?;
/// # let client = cluster.client().await?;
/// let log = client.log("orders");
/// let first = log.take_over().after(None).announce("10.0.0.5:8080").await?; // only if there is no log
///
/// // A handover, for example on an operator's request. It is fenced if another process was faster.
/// let second = log.take_over().after(first.epoch()).announce("10.0.0.6:8080").await?;
/// assert!(first.closed().await.is_fenced());
/// # Ok(())
/// # }
/// ```
#[must_use = "a takeover begins when it is awaited"]
pub struct TakeOver {
    log: Log,
    request: Request,
    /// The takeover in progress. The first poll starts it.
    running: Option<BoxFuture<'static, Result<LogWriter, Error>>>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Request {
    /// The epoch that the log must have.
    pub(super) after: Option<Option<u64>>,
    pub(super) announcement: Option<Bytes>,
    pub(super) lease: Option<Duration>,
    pub(super) conditions: Conditions,
}

impl TakeOver {
    pub(super) fn new(log: Log) -> Self {
        Self { log, request: Request::default(), running: None }
    }

    /// Takes over only if the log's current writer has this epoch or, with `None`, only if the log does not
    /// exist. Otherwise the call fails with [`Error::Fenced`] without fencing any writer.
    ///
    /// Of several standbys that race, one therefore wins, and none takes the log from the new leader.
    pub fn after(mut self, epoch: impl Into<Option<u64>>) -> Self {
        self.request.after = Some(epoch.into());
        self
    }

    /// Fails with [`Error::LogNotFound`] instead of creating the log. Use it once the program has seen its log, so that
    /// it does not replace a deleted log with an empty one. It cannot be combined with `after(None)`.
    pub fn only_existing(mut self) -> Self {
        self.request.conditions.only_existing = true;
        self
    }

    /// Publishes up to 4 KiB about the writer, such as its address. [`Log::leaders`] returns it until the
    /// writer terminates or, if its process crashes, until the lease expires (5 s by default).
    pub fn announce(mut self, announcement: impl Into<Bytes>) -> Self {
        self.request.announcement = Some(announcement.into());
        self
    }

    /// Sets the lease of the announcement: how long it outlives a crashed writer. Default: 5 s. A shorter lease
    /// speeds up failover, but is also more likely to expire when the writer is only slow. One below 500 ms is raised to
    /// that, with a warning.
    pub fn with_lease(mut self, lease: Duration) -> Self {
        self.request.lease = Some(lease);
        self
    }
}

impl Future for TakeOver {
    type Output = Result<LogWriter, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { log, request, running } = &mut *self;
        let running = running.get_or_insert_with(|| mem::take(request).run(log.clone()).boxed());
        running.as_mut().poll(context)
    }
}

impl fmt::Debug for TakeOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TakeOver")
            .field("log", &self.log.name)
            .field("request", &self.request)
            .finish_non_exhaustive()
    }
}

impl Request {
    /// Fails if the announcement is too large, or if the conditions contradict each other.
    pub(super) fn check(&self) -> Result<(), Error> {
        if self.conditions.only_existing && self.after == Some(None) {
            let why = "a takeover cannot require both a new log and an existing one: remove one condition";
            return Err(Error::Invalid(why.to_owned()));
        }

        let bytes = self.announcement.as_ref().map_or(0, Bytes::len);
        if bytes > ANNOUNCEMENT_BYTES_MAX {
            let why = format!(
                "announcement of {bytes} bytes exceeds the limit of {ANNOUNCEMENT_BYTES_MAX}"
            );
            return Err(Error::Invalid(why));
        }
        Ok(())
    }

    pub(super) async fn run(self, log: Log) -> Result<LogWriter, Error> {
        self.check()?;
        let operation = match self.after {
            None => log::TakeOver::new(),
            Some(epoch) => log::TakeOver::after(epoch.map(parse_epoch).transpose()?),
        };
        self.run_as(log, operation).await
    }

    /// Runs the given takeover operation, with the announcement and the lease of this request.
    pub(super) async fn run_as(
        self,
        log: Log,
        operation: log::TakeOver,
    ) -> Result<LogWriter, Error> {
        // Run the takeover in its own task. If the caller stopped polling it, it would otherwise keep its turn and
        // block the client's other takeovers.
        let takeover = log.client.runtime().run_in_task(self.take(log.clone(), operation).boxed());
        // If the takeover is denied, the error names the permission to write.
        log.with_permission_hint(&[Right::Write], takeover).await
    }

    /// Waits for a turn among the client's takeovers, carries out the operation, and starts the writer.
    async fn take(self, log: Log, operation: log::TakeOver) -> Result<LogWriter, Error> {
        let Self { announcement, lease, conditions, .. } = self;
        let deadline = log.client.connections().deadlines().recovery;
        // A campaign waits without a timeout. Any other takeover gets `None` if its deadline passes.
        let turn = if conditions.is_campaign {
            Some(Turn::of_campaign(log.client.takeovers()).await)
        } else {
            Turn::within(log.client.takeovers(), deadline).await
        };
        let turn = turn.ok_or_else(|| Error::TimedOut {
            what: format!(
                "taking over log {} ({deadline:?}): the client's earlier takeovers make no progress; try again",
                log.name
            ),
        })?;

        let lease = lease.unwrap_or(LEASE);
        if lease < LEASE_MIN {
            warn_once!(
                log.client.connections(), Cause::Setting,
                log = %log.name, ?lease, "lease below the minimum, using {LEASE_MIN:?}"
            );
        }
        let lease = lease.max(LEASE_MIN);
        let announcer = announcement.map(|bytes| Announcer::new(log.clone(), bytes, lease));
        let deadline_used = turn.waited;
        let mut writer = NewWriter::new(turn, announcer, conditions);
        let outcome = log
            .client
            .runtime()
            .run(carry_out(&log, operation, &mut writer, deadline_used))
            .await?;
        writer.finish(log, outcome)
    }
}
