//! The background task of a log's writer: rolls the log to a new ledger when needed, and determines the outcome
//! of unconfirmed records after the writer has failed.
//!
//! *Directives* reach the writer through the metastore: a request to roll, and the limits that a retention policy puts
//! on a segment.

use std::sync::{Arc, Weak};

use futures::future::{FutureExt, join_all};
use inkfast_catalog::logs::{ChangeDetails, ROLLED_SEGMENTS_MAX, WARNING_SEGMENTS};
use inkfast_catalog::unwritable::UnwritableBookie;
use inkfast_protocol::log::{Fate, Fates, Roll, Settlement, VersionedLog};
use inkfast_protocol::{BookieId, LedgerMetadata};
use inkfast_wire::Backoff;
use inkfast_wire::sync::Mutex;
use tokio::sync::{Notify, RwLock};
use tokio::time::{Duration, Instant, sleep_until};

use super::chain::Chain;
use super::next_ledger::{prepare_in_place, prepare_ledger};
use super::operations::{run, run_with};
use super::succession::{NO_NEXT_LEDGER, new_ledger, reason_to_roll, size_limit};
use super::{Log, LogOptions};
use crate::Error;
use crate::client::PreparedLedger;
use crate::directives::DirectiveWatch;
use crate::ledger::write::{OwnerRequest, WriterDriver, continue_in};
use crate::warnings::{Cause, warn_once};

/// The least age at which a segment is ended.
const AGE_MIN: Duration = Duration::from_secs(1);
/// The highest age of a segment that a timer can measure.
const AGE_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// How often the writer of a log with too many segments checks whether the log was trimmed.
const TRIM_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// After how many further segments the warning about their number is repeated.
const WARNING_STEP: usize = 100;
/// The backoff between attempts to roll the log. Appends may be waiting for the roll.
const ROLL_BACKOFF: Backoff = Backoff::from_millis(500, 1000);
/// How long the bookies of the next ledger may take to be connected before the roll.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct LogTask {
    log: Log,
    options: LogOptions,
    /// The metadata cache that the writer's own reads use.
    chain: Chain,
    /// The log as the writer knows it.
    known: VersionedLog,
    driver: Weak<Mutex<WriterDriver>>,
    wake: Arc<Notify>,
    rolling: Arc<RwLock<()>>,
    /// When the last ledger was added.
    rolled_at: Instant,
    /// The fraction of the age limit at which the segment ends. It is random until the timer first fires, so that logs
    /// that were opened together do not roll together. It never exceeds 1, because retention relies on the limit.
    age_fraction: f64,
    backoff: Backoff,
    directives: DirectiveWatch,
    /// Whether the segment is to end because of its age or a request, even if no bookie is writable.
    is_due: bool,
    /// The number of segments at which to warn next.
    warn_at: usize,
}

impl LogTask {
    /// Creates the task of a writer that has just taken over. `known` is the log's metadata after the takeover.
    /// The driver notifies `wake` when it has a request. `rolling` is the lock that a roll holds exclusively while it
    /// switches ledgers.
    pub(super) fn new(
        chain: Chain,
        options: LogOptions,
        known: VersionedLog,
        driver: &Arc<Mutex<WriterDriver>>,
        wake: Arc<Notify>,
        rolling: Arc<RwLock<()>>,
    ) -> Self {
        let log = chain.log.clone();
        // Directives are the segment limits of the log's retention policy, and requests to roll.
        let directives = log.client.watch_directives(known.value.id);
        let mut task = Self {
            log,
            options,
            chain,
            known,
            driver: Arc::downgrade(driver),
            wake,
            rolling,
            rolled_at: Instant::now(),
            age_fraction: 0.5 + fastrand::f64() / 2.0,
            backoff: ROLL_BACKOFF,
            directives,
            is_due: false,
            warn_at: WARNING_SEGMENTS,
        };

        // This also puts the metadata into the cache that the writer's own reads use.
        task.set_known(task.known.clone());
        task.apply_limits(&mut driver.lock());
        task
    }

    /// Runs until the writer has failed or is dropped.
    pub(super) async fn run(mut self) {
        loop {
            // A log with too many segments does not roll by age. Its timer only serves to notice a trim.
            let age_limit = if self.known.value.segments.len() < ROLLED_SEGMENTS_MAX {
                self.directives.current().limits.age.unwrap_or(AGE_MAX)
            } else {
                TRIM_CHECK_INTERVAL
            };
            let full_period = self.options.segment_age.min(age_limit).min(AGE_MAX);
            let timer_period = full_period.mul_f64(self.age_fraction).max(AGE_MIN);

            tokio::select! {
                () = self.wake.notified() => {}
                () = self.directives.changed() => {
                    let Some(driver) = self.driver.upgrade() else { return };
                    Box::pin(self.refresh(&driver)).await;
                }
                () = sleep_until(self.rolled_at + timer_period) => {
                    // The timer restarts even if no roll follows, or it would fire again at once.
                    self.rolled_at = Instant::now();
                    self.age_fraction = 1.0;
                    let Some(driver) = self.driver.upgrade() else { return };
                    // An empty segment never rolls. `end_segment` also does nothing while there are too many segments.
                    if !driver.lock().is_empty() {
                        Box::pin(self.refresh(&driver)).await;
                        self.end_segment(&mut driver.lock(), "segment age limit reached");
                    }
                }
            }

            let Some(driver) = self.driver.upgrade() else { return };
            let request = driver.lock().next_request();
            match request {
                Some(OwnerRequest::Successor(need)) => tokio::select! {
                    biased;
                    // If the writer fails, stop the roll: no append waits for it any more. The settlement then finds
                    // out whether the roll has added its ledger.
                    () = failed(self.driver.clone()) => {}
                    () = Box::pin(self.roll(&driver, reason_to_roll(need))) => {}
                },
                // The writer has failed. Only the outcome of its unconfirmed records remains to be found.
                Some(OwnerRequest::Settlement) => return Box::pin(self.settle(&driver)).await,
                None => {}
            }
        }
    }

    fn set_known(&mut self, known: VersionedLog) {
        // Caching fails if the log is being deleted. The error can be ignored here, because a read reports it.
        let _ = self.chain.note_log(Some(known.clone()));
        self.known = known;
    }

    /// Applies the size limit and a roll request to the current segment. Also warns if the log has many segments.
    fn apply_limits(&mut self, driver: &mut WriterDriver) {
        let segments = self.known.value.segments.len();
        let directives = self.directives.current();

        // A retention policy can lower the writer's own limit. A log with too many segments does not roll by size.
        let bytes = self.options.segment_bytes.min(directives.limits.bytes.unwrap_or(u64::MAX));
        let bytes = if segments < ROLLED_SEGMENTS_MAX { bytes } else { u64::MAX };
        driver.limit_size(size_limit(bytes));

        if directives.roll == Some(driver.ledger()) {
            self.end_segment(driver, "roll requested");
        }

        if segments >= self.warn_at {
            self.warn_at = segments + WARNING_STEP;
            tracing::warn!(
                log = %self.log.name, segments, limit = ROLLED_SEGMENTS_MAX,
                "log has many segments and stops rolling at the limit: trim it, or set a retention policy"
            );
        }
    }

    /// Requests a roll, unless the log has too many segments.
    fn end_segment(&mut self, driver: &mut WriterDriver, why: &str) {
        if self.known.value.segments.len() < ROLLED_SEGMENTS_MAX {
            self.is_due = true;
            driver.request_successor(why.to_owned());
        }
    }

    /// Chooses the bookies of the next ledger. If all disks are full but the segment is due to end, an idle writer
    /// reuses its current bookies, so that the old segment can be trimmed to free space.
    async fn prepare(&self, driver: &Mutex<WriterDriver>) -> Result<PreparedLedger, Error> {
        let shortage = match prepare_ledger(&self.log, &self.options, None).await {
            Err(shortage @ Error::NotEnoughBookies(_)) if self.is_due => shortage,
            prepared => return prepared,
        };
        let Some(current) = driver.lock().idle_ledger() else { return Err(shortage) };
        prepare_in_place(&self.log, &current).await?.ok_or(shortage)
    }

    /// Moves the writer to a new ledger: prepares that ledger, detaches the writer from the current one, and commits
    /// the change to the log. If no ledger can be prepared, or its bookies are rejected, the roll is requested again. A
    /// denial, or any other failure of the commit, fails the writer.
    async fn roll(&mut self, driver: &Arc<Mutex<WriterDriver>>, why: String) {
        let log = Arc::clone(&self.log.name);
        let PreparedLedger { metadata: mut next, unwritable } = match self.prepare(driver).await {
            Ok(next) => next,
            Err(error) => {
                warn_once!(
                    self.log.client.connections(), Cause::Error(error.code()),
                    %log, %error, why, "failed to roll log, retrying"
                );
                return self.retry(driver, why, error).await;
            }
        };
        self.connect(&next, &unwritable).await;
        self.refresh(driver).await;
        let ledger = next.ledger;

        // The lock keeps `watch_fence` from taking the close of the old ledger for a fence.
        let rolling_guard = Arc::clone(&self.rolling).write_owned().await;
        // From here on, appends wait for the next ledger. A writer that has failed or is closed cannot be detached.
        let Some(ledger_to_close) = driver.lock().detach() else { return };
        // Cache the old ledger, so that the writer can read its own records without the metastore.
        let (current, last_confirmed) = driver.lock().readable();
        self.chain.note_ledger(current, last_confirmed);

        // The times of records must not decrease from one ledger to the next.
        next.created_at_ms = next.created_at_ms.max(driver.lock().writer().written_at_ms());

        // The commit also records which bookies may lack entries of the old ledger.
        let incomplete = driver.lock().writer().incomplete_bookies();
        let details = ChangeDetails { unwritable, incomplete, ..ChangeDetails::default() };
        let roll = Roll::new(self.known.clone(), ledger_to_close, next);
        let error = match Box::pin(run_with(&self.log, roll, &details)).await {
            Ok(Ok(segment)) => {
                tracing::info!(%log, %ledger, why, "log rolled");
                self.backoff.reset();
                self.set_known(segment.log.clone());
                self.rolled_at = Instant::now();
                self.is_due = false;
                let catalog = self.log.client.catalog().clone();
                let first_position = segment.log.value.last().first;
                continue_in(
                    driver,
                    catalog,
                    new_ledger(segment, details.unwritable),
                    first_position,
                );
                self.apply_limits(&mut driver.lock());
                return;
            }
            // The log's state rules out the roll, for example because another writer has taken over.
            Ok(Err(error)) => self.log.error(error),
            // A bookie that was down is being drained, so the next ledger needs other bookies. Or the metastore has run
            // out of space since it issued the ledger's id.
            Err(error)
                if matches!(error, Error::NotEnoughBookies(_)) || error.is_metastore_full() =>
            {
                // The lock is not held during the backoff.
                drop(rolling_guard);
                return self.retry(driver, why, error).await;
            }
            Err(error) => error,
        };
        tracing::warn!(%log, %error, why, "failed to roll log");
        self.abandon(&mut driver.lock(), error);
    }

    /// Rereads the log, which may have been trimmed. With stale metadata, the first attempt of a roll would conflict,
    /// and the trimmed segments would still count towards the limit.
    async fn refresh(&mut self, driver: &Arc<Mutex<WriterDriver>>) {
        let catalog = self.log.client.catalog();
        // If another writer has taken over, keep the old metadata. The next roll then fails as fenced. The same holds
        // if the log ends with another ledger: a bookie has ended the segment, or the metastore was rolled back.
        if let Ok(Some(found)) = catalog.log_of_writer(&self.log.name, self.known.value.epoch).await
            && found.value.last().ledger == self.known.value.last().ledger
        {
            self.set_known(found);
        }
        self.apply_limits(&mut driver.lock());
    }

    /// Requests the roll again after a backoff, unless it was denied.
    async fn retry(&mut self, driver: &Arc<Mutex<WriterDriver>>, why: String, error: Error) {
        if error.is_permission_denied() {
            return driver.lock().deny(error);
        }
        driver.lock().note_obstacle(format!("{why}; {NO_NEXT_LEDGER}: {error}"));
        self.backoff.wait().await;
        driver.lock().request_successor(why);
    }

    /// Fails the appends, because the log cannot continue in another ledger.
    fn abandon(&self, driver: &mut WriterDriver, error: Error) {
        driver.abandon(match error {
            // This error goes to the appends whose records turn out not to be in the log. A timeout would wrongly tell
            // them that their outcome is unknown.
            Error::TimedOut { .. } | Error::Metastore(_) if error.is_retryable() => {
                let log = &self.log.name;
                Error::NotEnoughBookies(format!(
                    "log {log} has no bookies for its next ledger: {error}"
                ))
            }
            error => error,
        });
    }

    /// Connects to the bookies of the next ledger, so that its first records need not wait for that.
    async fn connect(&self, next: &LedgerMetadata, unwritable: &[UnwritableBookie]) {
        let connections = self.log.client.connections();
        // A status request opens the connection. Its response is not needed.
        let connect = |bookie: &BookieId| {
            let fence = false;
            connections.status(*bookie, next.into(), fence, CONNECT_TIMEOUT).boxed()
        };

        let ensemble = next.last_fragment().ensemble.iter();
        let writable = ensemble
            .filter(|bookie| unwritable.iter().all(|unwritable| unwritable.bookie != **bookie));
        let connecting: Vec<_> = writable.map(connect).collect();
        // A bookie that does not respond is replaced later.
        join_all(connecting).await;
    }

    /// After the writer has failed, finds out which of its unconfirmed records are in the log, and resolves their
    /// appends. If that fails or times out, their outcome is unknown.
    async fn settle(self, driver: &Arc<Mutex<WriterDriver>>) {
        let epoch = self.known.value.epoch;
        let (failure, has_unconfirmed, time_limit) = {
            let driver = driver.lock();
            (driver.failure(), driver.confirmed() < driver.next(), driver.time_to_settle())
        };

        let settlement = async {
            // Wait for a close that is still in progress. The lock need not be held after that, because the writer has
            // failed, so a later close cannot interfere.
            drop(self.rolling.write().await);
            if !has_unconfirmed {
                // No append is waiting for an outcome.
                return Ok(Fates::UNKNOWN);
            }
            let fates = run(&self.log, Settlement::new(&self.known.value)).await?;
            let LedgerMetadata { ledger, writer, .. } = *driver.lock().writer().metadata();
            let stored = self.log.client.catalog().existing_ledger(ledger).await?;
            // After a rollback of the metastore, a ledger of another writer may have the same id.
            let stored_writer = stored.map(|stored| stored.value.writer);
            Ok(fates.checked(writer, stored_writer))
        };

        let clock = self.log.client.connections().clock();
        let settled = clock.timeout(time_limit, Box::pin(settlement)).await;
        let settled = settled.unwrap_or_else(|| {
            Err(Error::TimedOut { what: format!("recovering the log within {time_limit:?}") })
        });
        let fates = match settled {
            Ok(fates) => fates,
            Err(error) => {
                tracing::warn!(log = %self.log.name, %error, "failed to determine the outcome of unconfirmed records");
                driver.lock().note_unsettled(&error);
                Fates::UNKNOWN
            }
        };

        let failure = failure.unwrap_or_else(|| Error::Closed(format!("log {}", self.log.name)));
        // The driver calls this with the position of each unconfirmed record, to get the result of its append.
        driver.lock().settle(Box::new(move |position| match fates.of(position) {
            Fate::InLog => Ok(()),
            Fate::NotInLog => Err(failure.clone()),
            Fate::Unknown => Err(Error::Unknown { epoch: epoch.get(), position }),
        }));
    }
}

/// Waits until a writer has failed. Also returns if it finds that the writer was dropped.
pub(super) async fn failed(driver: Weak<Mutex<WriterDriver>>) {
    let Some(notify) = driver.upgrade().map(|driver| driver.lock().failed()) else { return };
    loop {
        // The future is created before the check, so that a failure between the check and the wait is not missed.
        let notified = notify.notified();
        let has_failed = |driver: Arc<Mutex<WriterDriver>>| driver.lock().failure().is_some();
        if driver.upgrade().is_none_or(has_failed) {
            return;
        }
        notified.await;
    }
}
