//! The client's communication with bookies.
//!
//! [`Connections`] resolves a bookie by its id, and shares connections for adds and for reads. They
//! carry five kinds of streams:
//! - an [`add_stream`] carries the entries of many ledgers, each in an [`AddSession`];
//! - a [`push_stream`] tails one stripe of an open ledger;
//! - a [`short_stream`] carries the short reads of many ledgers;
//! - a [`range_stream`] reads a range of a ledger, within the limits of [`read_load`];
//! - a [`recovery_stream`] asks one bookie for each of some entries, as a recovery must.
//!
//! The [`registry`] tracks which bookies are running and which have failed recently, and [`lateness`] runs the timers of
//! all reads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};

use futures::future::join_all;
use inkfast_catalog::Catalog;
use inkfast_protocol::BookieId;
use inkfast_protocol::messages::OpenSession;
use inkfast_wire::Endpoint;
use inkfast_wire::sync::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Duration;

use crate::{Budgets, Deadlines};

use add_stream::AddStream;
use backlog::Backlog;
use connections::Lane;
use precedence::Precedence;
pub(crate) use timestamps::BookieClocks;

pub use add_stream::AddEvent;
pub(crate) use add_stream::AddSession;
pub use connections::{Connections, refusal, silent, unreachable};
pub(crate) use connections::{FailureCause, ReplicaEnd};
pub(crate) use denials::{denial, unconfirmed};
pub(crate) use in_flight::{Charge, InFlight, InFlightBudget, InFlightPermit};
pub use registry::Registry;
pub use send_queue::SendQueue;
pub use timestamps::warn_of_future_time;

mod add_stream;
mod backlog;
mod congestion;
mod connections;
mod denials;
mod in_flight;
mod lateness;
mod precedence;
pub(crate) mod push_stream;
pub(crate) mod range_stream;
pub(crate) mod read_budget;
#[cfg(test)]
mod read_limit_tests;
mod read_load;
mod ready_list;
pub(crate) mod recovery_stream;
mod registry;
mod send_queue;
mod short_queues;
mod short_stream;
#[cfg(test)]
pub(crate) mod test_bookie;
#[cfg(test)]
mod tests;
mod timestamps;

/// How long a bookie may be silent before the client continues with others, if it has a choice.
pub(crate) const HEDGING_DELAY: Duration = Duration::from_millis(100);
/// The least budget for unconfirmed entries.
const UNCONFIRMED_BYTES_MIN: usize = 2 << 20;

/// Adds entries to the bookies, within the budgets that all ledgers of a client share. Clones are
/// the same.
#[derive(Clone)]
pub struct Bookies(Arc<Shared>);

struct Shared {
    connections: Connections,
    /// The streams of each connection: more than one only if it has more sessions than a stream takes.
    add_streams: Mutex<BTreeMap<(BookieId, Lane), Vec<AddStream>>>,
    budgets: Budgets,
    /// The free bytes of the budget for entries that are not confirmed.
    in_flight: Arc<Semaphore>,
    /// The confirmed entries that wait for slow bookies.
    backlog_bytes: Arc<AtomicUsize>,
    precedence: Arc<Precedence>,
    active_writers: AtomicU32,
    clocks: BookieClocks,
}

impl Bookies {
    /// Creates the state that all ledgers of a client share. A budget for unconfirmed entries that is below the minimum
    /// is raised to it.
    pub(crate) fn new(
        endpoint: Endpoint,
        catalog: Catalog,
        deadlines: Deadlines,
        budgets: Budgets,
    ) -> Self {
        let unconfirmed_bytes = budgets.unconfirmed_bytes.max(UNCONFIRMED_BYTES_MIN);
        Self(Arc::new(Shared {
            connections: Connections::new(endpoint, catalog, deadlines, budgets),
            add_streams: Mutex::default(),
            budgets: Budgets { unconfirmed_bytes, ..budgets },
            // Each permit is one byte of that budget.
            in_flight: Arc::new(Semaphore::new(unconfirmed_bytes)),
            backlog_bytes: Arc::default(),
            precedence: Arc::default(),
            active_writers: AtomicU32::new(0),
            clocks: BookieClocks::default(),
        }))
    }

    /// Prepares for [`timestamp`](Self::timestamp): reads the clocks of these bookies, unless some were read recently.
    pub(crate) async fn read_clocks(&self, bookies: &[BookieId]) {
        self.0.clocks.refresh(&self.0.connections, bookies).await;
    }

    /// Returns `own_ms`, which is this machine's Unix time, or the time of the bookies if it is far ahead of theirs.
    pub(crate) fn timestamp(&self, ensemble: &[BookieId], own_ms: u64) -> u64 {
        self.0.clocks.timestamp(&self.0.connections, ensemble, own_ms)
    }

    /// Returns the present timestamp, for a caller that has not read the bookies' clocks.
    pub async fn checked_time_ms(&self, ensemble: &[BookieId]) -> u64 {
        self.read_clocks(ensemble).await;
        self.timestamp(ensemble, crate::clock::unix_time_ms())
    }

    pub(crate) fn clocks(&self) -> &BookieClocks {
        &self.0.clocks
    }

    /// Returns the connections to the bookies.
    pub fn connections(&self) -> &Connections {
        &self.0.connections
    }

    /// Returns the count of the writers that have entries in flight, or a last add confirmed to
    /// send.
    pub(crate) fn active_writers(&self) -> &AtomicU32 {
        &self.0.active_writers
    }

    /// Returns the budget for the entries of one ledger that are not confirmed.
    pub(crate) fn in_flight_budget(&self) -> InFlightBudget {
        InFlightBudget::new(&self.0.in_flight, self.0.budgets.unconfirmed_bytes)
    }

    /// Begins to add the entries of a queue to a bookie.
    ///
    /// Only the newest stream takes sessions, and the streams connect in order. So no session reaches a later process of
    /// the bookie than those that are opened after it, on which [refills](inkfast_protocol::LedgerMetadata::refill_end)
    /// depend.
    pub(crate) fn open_session(&self, bookie: BookieId, session: AddSession<'_>) {
        // A lane is one of the parallel connections to a bookie. A ledger always uses the same one.
        let lane = self.0.connections.lane(session.request.ledger);
        let mut streams_by_connection = self.0.add_streams.lock();
        let streams = streams_by_connection.entry((bookie, lane)).or_default();
        if let Some(stream) = streams.last().filter(|stream| stream.reserve_session()) {
            stream.open(session);
            return;
        }

        // The new stream's backlog, the confirmed entries that it has yet to send,
        // counts towards the client's total.
        let backlog = Backlog::new(&self.0.backlog_bytes);
        let precedence = Arc::clone(&self.0.precedence);
        let connections = self.0.connections.clone();
        let stream =
            AddStream::start(connections, bookie, lane, backlog, precedence, streams.last());
        stream.open(session);
        streams.retain(|stream| !stream.has_ended());
        streams.push(stream);
    }

    /// Opens an add session that writes entries of a ledger back to a bookie, for a recovery or a repair. Returns the
    /// queue into which the caller pushes the entries. `on_event` gets the acknowledgements, and any failure.
    pub fn write_back(
        &self,
        bookie: BookieId,
        request: OpenSession,
        on_event: impl Fn(AddEvent) + Send + Sync + 'static,
    ) -> SendQueue {
        assert!(request.writer.is_none(), "the bookie would take the session for the writer's");
        // The queue has one place, because it serves only this bookie.
        let queue = SendQueue::single();
        self.open_session(bookie, AddSession::single(request, &queue, Arc::new(on_event)));
        queue
    }

    /// Sends the last add confirmed of every open writer, and waits until the bookies have received it or have failed.
    pub(crate) async fn deliver_confirmed(&self) {
        let deliveries: Vec<_> = self
            .0
            .add_streams
            .lock()
            .values()
            .flatten()
            .map(AddStream::deliver_confirmed)
            .collect();
        join_all(deliveries).await;
    }

    /// Gives up the bookie that is furthest behind if more confirmed entries wait for bookies than
    /// the budget allows.
    ///
    /// This ends the add stream with the largest backlog, which frees the entries that wait for it.
    pub(crate) fn bound_backlog(&self) {
        if self.0.backlog_bytes.load(Ordering::Relaxed) <= self.0.budgets.backlog_bytes {
            return;
        }

        let streams = self.0.add_streams.lock();
        // If a stream was already given up, its backlog is about to be dropped. That may free enough of the budget.
        let is_ending = |stream: &AddStream| stream.is_given_up() && stream.backlog_bytes() > 0;
        if streams.values().flatten().any(is_ending) {
            return;
        }

        let bookie_streams = streams.iter().flat_map(|((bookie, _), lane_streams)| {
            lane_streams.iter().map(move |stream| (bookie, stream))
        });
        if let Some((bookie, slowest)) =
            bookie_streams.max_by_key(|(_, stream)| stream.backlog_bytes())
        {
            let backlog_bytes = slowest.backlog_bytes();
            let address = self.connections().registry().address(*bookie);
            tracing::warn!(%bookie, address, backlog_bytes, "bookie too slow, dropped from its ledgers");
            slowest.give_up();
        }
    }
}
