//! Decides whether a session may add to its ledger, and finds the ledger's store.
//!
//! That may take a look at every disk, and a *lookup* in the metastore. The other sessions of the stream must not wait
//! for either, so admissions run beside them.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt};
use futures::stream::{FuturesUnordered, StreamExt};
use inkfast_catalog::access::Right;
use inkfast_protocol::messages::OpenSession;
use inkfast_protocol::{LedgerId, Refusal};
use tokio::time::{Instant, sleep_until};

use super::session::{AddSession, Destination};
use crate::cluster::history::HistoryCheck;
use crate::directories::LedgerDirectories;
use crate::service::BookieService;
use crate::service::access::LedgerAccess;
use crate::service::writers::Writers;

/// How often the client is told that sessions wait for the metastore.
const NOTICE_INTERVAL: Duration = Duration::from_millis(500);

/// The number of a session, and its store or why it has none.
pub(super) type Decision = (u32, Result<Destination, Refusal>);

/// What the stream must act on.
pub(super) enum AdmissionEvent {
    Decided(Decision),
    /// The session's permission was checked again, after a change of the ACLs.
    Rechecked(u32, Result<(), Refusal>),
    /// The client must be told that new sessions wait for the metastore.
    SlowLookup,
}

/// The admissions of one stream that are in progress.
pub(super) struct Admissions {
    directories: LedgerDirectories,
    writers: Writers,
    history: Option<HistoryCheck>,
    access: LedgerAccess,
    deciding: FuturesUnordered<BoxFuture<'static, Decision>>,
    rechecking: FuturesUnordered<BoxFuture<'static, (u32, Result<(), Refusal>)>>,
    /// How many admissions may be waiting for the metastore.
    lookups: Arc<AtomicUsize>,
    /// When the client is next told about them.
    notice_at: Instant,
}

impl Admissions {
    pub(super) fn new(bookie: &BookieService) -> Self {
        Self {
            directories: bookie.directories.clone(),
            writers: bookie.writers.clone(),
            history: bookie.history.clone(),
            access: bookie.access.clone(),
            deciding: FuturesUnordered::new(),
            rechecking: FuturesUnordered::new(),
            lookups: Arc::default(),
            notice_at: Instant::now(),
        }
    }

    /// Begins to admit a session. Returns the decision if it needs no wait, so that the session never has waiting
    /// entries. Otherwise the decision becomes an event.
    pub(super) fn begin(&mut self, open: &OpenSession, session: &AddSession) -> Option<Decision> {
        if !self.has_lookups() {
            self.notice_at = Instant::now() + NOTICE_INTERVAL;
        }
        let lookup = Lookup::begin(&self.lookups);

        let number = open.session;
        // In the message, 0 stands for no era.
        let era = if open.era == 0 { None } else { Some(open.era) };
        let ledger = session.ledger;
        let is_writer = session.is_writer();
        let directories = self.directories.clone();
        let access = self.access.clone();
        let writers = self.writers.clone();
        let history = self.history.clone();
        let find_store = async move {
            // The ledger's era must belong to the history of the catalog that this bookie follows.
            if let Some(history) = &history {
                history.admit(era).await?;
            }
            let is_known = async {
                // This waits for a disk, so the client must not be told that the session waits for the metastore.
                drop(lookup);
                directories.knows(ledger).await
            };
            access.check_change(ledger, &[Right::Write], is_known).await?;
            let store = directories.assign_by_id(ledger).await?;
            if !is_writer {
                writers.admit_repair(ledger)?;
                return Ok(Destination::of_recovery(store, ledger).await);
            }
            let admitted = writers.admit(ledger, history.as_ref()).await?;
            Ok(Destination::new(store, Some(admitted)))
        };

        let mut deciding = async move { (number, find_store.await) }.boxed();
        let decision = (&mut deciding).now_or_never();
        if decision.is_none() {
            self.deciding.push(deciding);
        }
        decision
    }

    /// Lets an admitted session add to its store. Returns the store's number.
    pub(super) fn accept(&self, session: &mut AddSession, destination: Destination) -> usize {
        session.accept(destination, &self.writers)
    }

    /// Begins to check whether the client may still write a session's ledger.
    pub(super) fn recheck(&mut self, number: u32, ledger: LedgerId) {
        let access = self.access.clone();
        let check = async move {
            // Only the ACLs have changed, so we skip the check that the ledger exists.
            let is_known = ready(true);
            (number, access.check_change(ledger, &[Right::Write], is_known).await)
        };
        self.rechecking.push(check.boxed());
    }

    /// Waits for the next decision. Returns `None` if no admission is in progress.
    pub(super) async fn next_decision(&mut self) -> Option<Decision> {
        self.deciding.next().await
    }

    /// Waits for the next event. Returns `None` if nothing is in progress. This method is cancel safe.
    pub(super) async fn next_event(&mut self) -> Option<AdmissionEvent> {
        let has_lookups = self.has_lookups();
        tokio::select! {
            Some(decision) = self.deciding.next() => Some(AdmissionEvent::Decided(decision)),
            Some((number, outcome)) = self.rechecking.next() => {
                Some(AdmissionEvent::Rechecked(number, outcome))
            }
            () = sleep_until(self.notice_at), if has_lookups => {
                self.notice_at = Instant::now() + NOTICE_INTERVAL;
                Some(AdmissionEvent::SlowLookup)
            }
            else => None,
        }
    }

    fn has_lookups(&self) -> bool {
        self.lookups.load(Ordering::Relaxed) > 0
    }
}

/// Counts an admission as waiting for the metastore, until it is dropped.
struct Lookup(Arc<AtomicUsize>);

impl Lookup {
    fn begin(count: &Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::Relaxed);
        Self(Arc::clone(count))
    }
}

impl Drop for Lookup {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
