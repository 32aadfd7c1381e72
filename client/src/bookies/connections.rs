//! The client's connections to each bookie: some for adds, and as many for reads.

use std::collections::BTreeMap;
use std::future::pending;
use std::num::NonZeroU8;
use std::sync::{Arc, Weak};

use inkfast_catalog::{Catalog, CatalogError, Registration};
use inkfast_protocol::messages::{Ends, Fence, FenceStatus, GetEnds, Refused, kind};
use inkfast_protocol::policy::{Latencies, Ranking};
use inkfast_protocol::{BookieId, EntryId, LedgerIdentity, Refusal};
use inkfast_wire::sync::Mutex;
use inkfast_wire::{Backoff, Connection, Endpoint, Frame, Remote, Role, Stream, Target, denied};
use prost::Message;
use tokio::sync::watch;
use tokio::time::{Duration, sleep, sleep_until};

use super::read_budget::ReadBudget;
use super::read_load::ReadLoad;
use super::registry::{Registry, dropped};
use super::short_queues::ShortQueues;
use crate::clock::Clock;
use crate::metastore_outage::MetastoreOutage;
use crate::metrics::{ReadMetrics, WriterMetrics};
use crate::runtime::ClientRuntime;
use crate::warnings::Warnings;
use crate::{Budgets, Deadlines};

mod silence;

/// The delay before the first probe of a bookie that was reachable but refused an add.
const FIRST_PROBE_DELAY: Duration = Duration::from_millis(100);
/// The backoff between probes of a failed bookie. Writers may be waiting for the bookie, so it does not grow.
const PROBE_BACKOFF: Backoff = Backoff::from_millis(100, 100);
/// The round trips that a read may take beyond its deadline: one for the response, and two to repeat a lost packet.
const READ_ROUND_TRIPS: u32 = 3;
/// How often the connections are checked for use.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// A connection is closed when this many checks in a row find it unused, which takes five minutes. Counting the checks
/// excludes the time for which the process was suspended.
const IDLE_CHECKS_MAX: u32 = 10;

/// Reaches bookies by their id, wherever they run. Clones share the connections.
#[derive(Clone)]
pub struct Connections(Arc<Shared>);

/// Connections that close when the client is dropped.
pub(super) struct WeakConnections(Weak<Shared>);

struct Shared {
    endpoint: Endpoint,
    catalog: Catalog,
    registry: Registry,
    deadlines: Deadlines,
    clock: Clock,
    writer_metrics: WriterMetrics,
    read_metrics: ReadMetrics,
    read_load: ReadLoad,
    short_queues: ShortQueues<(BookieId, Lane)>,
    read_budget: ReadBudget,
    warnings: Warnings,
    metastore_outage: MetastoreOutage,
    runtime: ClientRuntime,
    /// The number of connections to each bookie for adds, and also that for reads.
    lanes: NonZeroU8,
    remotes: Mutex<BTreeMap<(BookieId, Traffic), RegisteredBookie>>,
}

/// A bookie as it was registered.
#[derive(Clone)]
struct RegisteredBookie {
    remote: Remote,
    /// The name in its certificate, if it has registered that.
    certificate: Option<String>,
    /// The checks since the connection was last requested, or had a stream.
    idle_checks: u32,
}

/// The purpose of a connection. A reader that does not take its entries fills the flow control
/// window of its connection. That must not hold up the acknowledgements for a writer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Traffic {
    Adds(Lane),
    Reads(Lane),
}

/// One of the connections that share a kind of traffic.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Lane(u64);

/// How a bookie has failed.
#[derive(Clone, Copy)]
pub(crate) enum FailureCause {
    /// It has refused, or was too slow.
    RefusedOrLate,
    /// Its connection was lost, or was replaced because it was silent. The client's own link may be the cause.
    Lost,
    /// It has responded after a failure, and then its entries have failed again. So its path passes only some packets.
    Repeated,
}

/// The end of a ledger on one bookie.
pub(crate) struct ReplicaEnd {
    /// The highest last add confirmed that the bookie knows.
    pub(crate) confirmed: Option<EntryId>,
    /// The last entry that it has.
    pub(crate) written: Option<EntryId>,
    /// Whether it may have lost later entries.
    pub(crate) is_in_limbo: bool,
    /// Whether the writer is connected to it.
    pub(crate) has_writer: bool,
}

impl Connections {
    /// Starts the background tasks, but connects to no bookie yet.
    pub(super) fn new(
        endpoint: Endpoint,
        catalog: Catalog,
        deadlines: Deadlines,
        budgets: Budgets,
    ) -> Self {
        let shared = Arc::new(Shared {
            endpoint,
            registry: Registry::start(catalog.clone()),
            catalog,
            deadlines,
            clock: Clock::start(),
            writer_metrics: WriterMetrics::new(),
            read_metrics: ReadMetrics::new(),
            read_load: ReadLoad::new(),
            short_queues: ShortQueues::new(),
            read_budget: ReadBudget::new(budgets.read_bytes),
            warnings: Warnings::default(),
            metastore_outage: MetastoreOutage::default(),
            runtime: ClientRuntime::current(),
            lanes: budgets.connections,
            remotes: Mutex::default(),
        });

        // This task closes the connections to bookies that have moved. Its reference is weak, so that it does not keep
        // the client alive.
        tokio::spawn(leave_replaced(Arc::downgrade(&shared), shared.registry.changes()));
        tokio::spawn(leave_idle(Arc::downgrade(&shared), shared.registry.changes()));
        Self(shared)
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.0.endpoint
    }

    /// Returns the client's timeouts.
    pub fn deadlines(&self) -> &Deadlines {
        &self.0.deadlines
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.0.clock
    }

    pub(crate) fn writer_metrics(&self) -> &WriterMetrics {
        &self.0.writer_metrics
    }

    /// Counts entries that were read from a bookie.
    pub(crate) fn on_read(&self, bookie: BookieId, sizes: impl Iterator<Item = usize>) {
        let ReadMetrics { local_bytes, remote_bytes } = &self.0.read_metrics;
        if let Some(is_near) = self.0.registry.is_near(bookie) {
            let bytes = sizes.sum::<usize>() as u64;
            let counter = if is_near { local_bytes } else { remote_bytes };
            counter.increment(bytes);
        }
    }

    pub(super) fn read_load(&self) -> &ReadLoad {
        &self.0.read_load
    }

    pub(super) fn short_queues(&self) -> &ShortQueues<(BookieId, Lane)> {
        &self.0.short_queues
    }

    pub(super) fn downgrade(&self) -> WeakConnections {
        WeakConnections(Arc::downgrade(&self.0))
    }

    /// Returns which of some bookies every kind of read prefers and avoids.
    pub(crate) fn ranking(&self, bookies: &[BookieId]) -> Ranking {
        let down = self.registry().down(bookies);
        let mut unresponsive = self.read_load().slow(bookies);
        unresponsive.retain(|bookie| !down.contains(bookie));
        unresponsive.extend(down);
        Ranking { unresponsive, near: self.registry().near(bookies) }
    }

    /// Notes how long a short request has waited for a bookie.
    pub(super) fn note_read_latency(&self, bookie: BookieId, waited: Duration) {
        if waited >= Latencies::NOTABLE {
            let latency = waited.saturating_sub(self.read_transit_time(bookie));
            self.read_load().note_latency(bookie, latency);
        }
    }

    pub(crate) fn read_budget(&self) -> &ReadBudget {
        &self.0.read_budget
    }

    pub(crate) fn warnings(&self) -> &Warnings {
        &self.0.warnings
    }

    pub(crate) fn metastore_outage(&self) -> &MetastoreOutage {
        &self.0.metastore_outage
    }

    pub(crate) fn runtime(&self) -> &ClientRuntime {
        &self.0.runtime
    }

    /// Returns what the client knows about the running bookies.
    pub fn registry(&self) -> &Registry {
        &self.0.registry
    }

    pub(crate) fn catalog(&self) -> &Catalog {
        &self.0.catalog
    }

    /// Returns the name in the client's certificate.
    pub(super) fn name(&self) -> &str {
        &self.0.endpoint.name().name
    }

    /// Returns the connection that a ledger uses.
    pub(super) fn lane(&self, ledger: u64) -> Lane {
        // Ledger ids may advance in equal steps, so they are hashed first.
        let hash = ledger.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        Lane((hash * u64::from(self.0.lanes.get())) >> 32)
    }

    /// Opens a stream that reads a ledger from a bookie.
    pub(super) async fn open_reads(
        &self,
        bookie: BookieId,
        ledger: u64,
    ) -> Result<Stream, Refusal> {
        let traffic = Traffic::Reads(self.lane(ledger));
        self.connection(bookie, traffic).await?.open_stream().await.map_err(unreachable)
    }

    /// Returns where a bookie's replica of a ledger ends, without fencing the ledger. The bookie has as long to respond
    /// as for an add.
    pub(crate) async fn end_on(
        &self,
        bookie: BookieId,
        ledger: LedgerIdentity,
    ) -> Result<ReplicaEnd, Refusal> {
        let fence = false;
        let status = self.status(bookie, ledger, fence, self.0.deadlines.add).await?;
        Ok(ReplicaEnd {
            confirmed: last_add_confirmed(status)?,
            written: status.last_entry.map(EntryId::new),
            is_in_limbo: status.is_in_limbo,
            has_writer: status.has_writer,
        })
    }

    /// Fences a ledger on a bookie, and returns the highest last add confirmed that the bookie
    /// knows.
    pub(crate) async fn fence(
        &self,
        bookie: BookieId,
        ledger: LedgerIdentity,
        deadline: Duration,
    ) -> Result<Option<EntryId>, Refusal> {
        let fence = true;
        let status = self.status(bookie, ledger, fence, deadline).await?;
        last_add_confirmed(status)
    }

    /// Returns the status of a ledger on a bookie, after fencing the ledger there if `fence` is set.
    pub async fn status(
        &self,
        bookie: BookieId,
        ledger: LedgerIdentity,
        fence: bool,
        deadline: Duration,
    ) -> Result<FenceStatus, Refusal> {
        // The same message serves both purposes: without `fence`, it only asks for the status.
        let request = Fence { ledger: ledger.id.get(), fence, creation: ledger.creation_bytes() };
        let request = Frame::message(kind::FENCE, &request);
        let status: FenceStatus =
            self.request(bookie, request, kind::FENCE_STATUS, deadline).await?;

        if fence && !status.fenced {
            return Err(Refusal::Unknown(
                "responded to a fence request without fencing".to_owned(),
            ));
        }
        Ok(status)
    }

    /// Sends a request, and decodes a response of the expected kind.
    pub async fn call<M: Message + Default>(
        &self,
        bookie: BookieId,
        request: Frame,
        expected: u8,
    ) -> Result<M, Refusal> {
        self.request(bookie, request, expected, self.0.deadlines.add).await
    }

    /// Sends a request on a stream of its own, and decodes the response. A response of another kind than
    /// `expected_kind` becomes a refusal, and so does a timeout.
    async fn request<M: Message + Default>(
        &self,
        bookie: BookieId,
        request: Frame,
        expected_kind: u8,
        deadline: Duration,
    ) -> Result<M, Refusal> {
        let exchange = self.within(deadline, async {
            // Requests use the first connection for adds, which a slow reader cannot hold up.
            let connection = self.connection(bookie, Traffic::Adds(Lane::default())).await?;
            // The request gets no timeout of its own. `within` enforces the deadline, with a clock that stops while the
            // process is suspended.
            connection.request(request, Duration::MAX).await.map_err(unreachable)
        });
        let response = exchange.await?;

        if response.kind != expected_kind {
            return Err(refusal(&response));
        }
        response.decode().map_err(unreachable)
    }

    /// Bounds the time that a bookie has to respond. A timeout proves nothing about a ledger.
    pub(super) async fn within<T>(
        &self,
        deadline: Duration,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        self.0.clock.timeout(deadline, work).await.unwrap_or_else(|| Err(no_response(deadline)))
    }

    /// Records that a bookie stopped accepting adds to a ledger. If the cause may concern all ledgers, no writer
    /// chooses the bookie until it responds to a probe. A bookie that failed although it was reachable is avoided for a
    /// while longer.
    pub(crate) fn on_failure(&self, bookie: BookieId, refusal: &Refusal, cause: FailureCause) {
        // A permanent refusal, such as a fence, says nothing about the bookie's health.
        if !refusal.is_temporary() {
            return;
        }

        let is_unreachable = match cause {
            FailureCause::RefusedOrLate => {
                self.remotes(bookie, Traffic::Adds).iter().all(Remote::is_silent)
            }
            FailureCause::Lost => true,
            FailureCause::Repeated => false,
        };

        // The result is false if the bookie is already being probed.
        let needs_probe = self.registry().on_failure(bookie, is_unreachable);
        if needs_probe {
            // Delay the probe of a reachable bookie. It would respond at once, be chosen again, and refuse again.
            let delay = if is_unreachable { Duration::ZERO } else { FIRST_PROBE_DELAY };
            let connections = Arc::downgrade(&self.0);
            tokio::spawn(async move {
                sleep(delay).await;
                probe(connections, bookie).await;
            });
        }
    }

    /// Notes that a bookie has not responded to a read in time. If it cannot be reached at all, reads and writers
    /// avoid it until it responds to a probe.
    pub(super) fn on_late_read(&self, bookie: BookieId, refusal: &Refusal) {
        let remotes = self.remotes(bookie, Traffic::Reads);
        let is_lost = remotes.iter().all(|remote| !remote.is_connected() || remote.is_silent());
        if is_lost {
            self.on_failure(bookie, refusal, FailureCause::Lost);
        }
    }

    /// Returns how long the network may delay a bookie's response to a read. Behind a long queue, that is seconds.
    pub(crate) fn read_transit_time(&self, bookie: BookieId) -> Duration {
        let remotes = self.remotes(bookie, Traffic::Reads);
        let round_trip = remotes.iter().filter_map(Remote::round_trip).max();
        round_trip.unwrap_or_default() * READ_ROUND_TRIPS
    }

    /// Returns the longest round trip of the connections for adds to a bookie.
    fn add_round_trip(&self, bookie: BookieId) -> Duration {
        let remotes = self.remotes(bookie, Traffic::Adds);
        remotes.iter().filter_map(Remote::round_trip).max().unwrap_or_default()
    }

    /// Returns whether a bookie serves requests. The request names no ledger, so the bookie needs neither a permission
    /// nor the metastore to respond.
    async fn is_serving(&self, bookie: BookieId) -> bool {
        let request = Frame::message(kind::GET_ENDS, &GetEnds::default());
        match self.call::<Ends>(bookie, request, kind::ENDS).await {
            // The bookie is unreachable, or says that it is still starting.
            Err(Refusal::Unknown(_)) => false,
            // A refusal is a response too. For example, an early release does not know this request.
            Ok(_) | Err(_) => true,
        }
    }

    /// Returns whether the first connection for adds to a bookie is open, and the bookie acknowledges its packets.
    pub(crate) fn is_connected(&self, bookie: BookieId) -> bool {
        let remotes = self.0.remotes.lock();
        let known = remotes.get(&(bookie, Traffic::Adds(Lane::default())));
        known.is_some_and(|known| known.remote.is_connected() && !known.remote.is_silent())
    }

    /// Returns whether a connection for adds gets no packet acknowledged. The client's own link may be the cause.
    pub(super) fn is_lane_silent(&self, bookie: BookieId, lane: Lane) -> bool {
        let remotes = self.0.remotes.lock();
        remotes.get(&(bookie, Traffic::Adds(lane))).is_some_and(|known| known.remote.is_silent())
    }

    /// Connects to a bookie if necessary. Fails unless it [is connected](Self::is_connected) then.
    pub(crate) async fn reach(&self, bookie: BookieId) -> Result<(), Refusal> {
        let connecting = self.connection(bookie, Traffic::Adds(Lane::default()));
        self.within(self.0.deadlines.add, connecting).await?;
        if !self.is_connected(bookie) {
            return Err(Refusal::Unknown("the connection is unresponsive".to_owned()));
        }
        Ok(())
    }

    /// Returns the connections to a bookie that a kind of traffic has used.
    fn remotes(&self, bookie: BookieId, traffic: fn(Lane) -> Traffic) -> Vec<Remote> {
        let lanes = (bookie, traffic(Lane(0)))..=(bookie, traffic(Lane(u64::MAX)));
        self.0.remotes.lock().range(lanes).map(|(_, known)| known.remote.clone()).collect()
    }

    /// Returns the connection to a bookie, and connects if there is none. If the bookie registers a new address while
    /// the old address does not respond, the new address is used.
    pub(super) async fn connection(
        &self,
        bookie: BookieId,
        traffic: Traffic,
    ) -> Result<Connection, Refusal> {
        let looked_up = match self.note_use(bookie, traffic) {
            Some(cached) => tokio::select! {
                biased;
                connection = cached.connection() => return connection,
                moved = self.until_moved(bookie, &cached) => moved,
            },
            // The lookup is rare, and would make the future of every request large.
            None => self.remote(bookie, Box::pin(self.registration(bookie)).await?),
        };

        // `share` caches the result, so that concurrent callers use one connection.
        self.share(bookie, traffic, looked_up).connection().await
    }

    /// Keeps a connection from being closed as idle. Returns its bookie, if that is cached.
    fn note_use(&self, bookie: BookieId, traffic: Traffic) -> Option<RegisteredBookie> {
        let mut remotes = self.0.remotes.lock();
        let cached = remotes.get_mut(&(bookie, traffic))?;
        cached.idle_checks = 0;
        Some(cached.clone())
    }

    /// Caches a bookie that was looked up, and returns the cached value. If the cache already has the same addresses
    /// and certificate, it keeps its value, so that concurrent callers share one connection.
    fn share(
        &self,
        bookie: BookieId,
        traffic: Traffic,
        looked_up: RegisteredBookie,
    ) -> RegisteredBookie {
        let mut remotes = self.0.remotes.lock();
        let addresses = &looked_up.remote.target().addresses;
        if let Some(cached) = remotes.get(&(bookie, traffic))
            && cached.is_at(addresses, looked_up.certificate.as_ref())
        {
            return cached.clone();
        }

        if matches!(traffic, Traffic::Adds(_)) {
            let target = looked_up.remote.target().clone();
            let silence = looked_up.remote.silence();
            tokio::spawn(silence::report(Arc::downgrade(&self.0), bookie, target, silence));
        }
        remotes.insert((bookie, traffic), looked_up.clone());
        looked_up
    }

    /// Waits until a bookie is registered at other addresses, or with another certificate.
    async fn until_moved(&self, bookie: BookieId, cached: &RegisteredBookie) -> RegisteredBookie {
        let mut changes = self.registry().changes();
        loop {
            if let Some(registration) = self.registry().registration(bookie)
                && !cached.matches(&registration)
            {
                return self.remote(bookie, registration);
            }
            if changes.changed().await.is_err() {
                // The registry is gone, so no move will be seen, and this future never completes.
                pending().await
            }
        }
    }

    /// Returns the registration of a bookie.
    pub async fn registration(&self, bookie: BookieId) -> Result<Registration, Refusal> {
        if let Some(registration) = self.registry().registration(bookie) {
            return Ok(registration);
        }

        // A bookie that has just started may not be in the registry yet.
        match self.0.catalog.registration(bookie).await {
            Ok(Some(registration)) => Ok(registration),
            Ok(None) => Err(Refusal::Unknown("the bookie is down (not registered)".to_owned())),
            // Refusals have no variant for a denial. `denied` marks the text, so that callers can recognize one.
            Err(CatalogError::PermissionDenied(why)) => Err(Refusal::BadRequest(denied(&why))),
            Err(error) => {
                Err(Refusal::Unknown(format!("cannot look up the bookie's address: {error}")))
            }
        }
    }

    /// Makes a connection that no other request shares. Gives up early if the bookie is silent while others respond.
    pub async fn connect_anew(
        &self,
        bookie: BookieId,
        registration: &Registration,
    ) -> Result<Connection, Refusal> {
        let remote = self.remote(bookie, registration.clone());
        remote.remote.await_lookups().await;
        tokio::select! {
            biased;
            connection = remote.connection() => connection,
            () = self.until_silent(bookie, &remote.remote) => Err(silent()),
        }
    }

    fn remote(&self, bookie: BookieId, found: Registration) -> RegisteredBookie {
        let Registration { addresses, certificate, .. } = found;
        let target = Target { role: Role::Bookie, instance: Some(bookie.0), addresses };
        RegisteredBookie {
            remote: Remote::new(&self.0.endpoint, target),
            certificate,
            idle_checks: 0,
        }
    }

    /// Closes the connections to bookies that are registered at other addresses now.
    fn close_moved(&self) {
        let moved = |(bookie, _): &(BookieId, Traffic), known: &mut RegisteredBookie| {
            self.registry().registration(*bookie).is_some_and(|found| !known.matches(&found))
        };
        let closed: Vec<_> = self.0.remotes.lock().extract_if(.., moved).collect();
        for (_, known) in closed {
            known.remote.close("the bookie is registered at another address");
        }
    }

    /// Checks each connection for use, and closes those that have been unused for too long. An open stream counts as use
    /// even if it carries nothing, like that of an idle writer or of a waiting tail.
    async fn close_idle(&self) {
        let remotes = self.0.remotes.lock().clone();
        for ((bookie, traffic), known) in remotes {
            if known.remote.is_connected()
                && let Ok(connection) = known.remote.connection().await
                && connection.has_streams()
            {
                self.note_use(bookie, traffic);
            }
        }

        let mut remotes = self.0.remotes.lock();
        for known in remotes.values_mut() {
            known.idle_checks += 1;
        }
        for (_, known) in remotes.extract_if(.., |_, known| known.idle_checks >= IDLE_CHECKS_MAX) {
            known.remote.close("the connection is idle");
        }
    }
}

impl WeakConnections {
    pub(super) fn upgrade(&self) -> Option<Connections> {
        self.0.upgrade().map(Connections)
    }
}

impl RegisteredBookie {
    /// Connects to the bookie. Any process with a bookie's certificate can answer with the id of another one, so
    /// the name of the certificate must be the registered one.
    async fn connection(&self) -> Result<Connection, Refusal> {
        let connection = self.remote.connection().await.map_err(unreachable)?;
        let name = &connection.peer().name.name;
        match &self.certificate {
            Some(registered_name) if registered_name != name => Err(Refusal::Unknown(format!(
                "the process at {} has the certificate '{name}', but the bookie registered with \
                 '{registered_name}'",
                self.remote.target().addresses.join(", ")
            ))),
            // The names match, or the bookie has registered no name to compare.
            _ => Ok(connection),
        }
    }

    /// Returns whether this is what a bookie has registered.
    fn matches(&self, found: &Registration) -> bool {
        self.is_at(&found.addresses, found.certificate.as_ref())
    }

    fn is_at(&self, addresses: &[String], certificate: Option<&String>) -> bool {
        self.remote.target().addresses == addresses && self.certificate.as_ref() == certificate
    }
}

/// Closes the connections to bookie processes that were replaced. If a bookie was restarted from copies of its
/// directories, the original process may still respond for a while, but whatever it stores then is lost.
async fn leave_replaced(connections: Weak<Shared>, mut changes: watch::Receiver<()>) {
    while changes.changed().await.is_ok() {
        let Some(connections) = connections.upgrade() else { return };
        Connections(connections).close_moved();
    }
}

/// Closes idle connections until the client is dropped. Each new ledger has other bookies, so a client would otherwise
/// end up with a connection slot on every bookie.
async fn leave_idle(connections: Weak<Shared>, mut changes: watch::Receiver<()>) {
    loop {
        tokio::select! {
            () = sleep(IDLE_CHECK_INTERVAL) => {}
            () = dropped(&mut changes) => return,
        }
        let Some(connections) = connections.upgrade() else { return };
        Connections(connections).close_idle().await;
    }
}

/// Probes a failed bookie until it serves requests. The probe also ends if the bookie is not registered, because its
/// next registration shows that it is back.
async fn probe(connections: Weak<Shared>, bookie: BookieId) {
    let mut backoff = PROBE_BACKOFF;
    loop {
        let Some(connections) = connections.upgrade().map(Connections) else { return };
        let registry = connections.registry().clone();
        let is_probe_over =
            registry.registration(bookie).is_none() || connections.is_serving(bookie).await;
        // Drop the strong reference before the backoff, so that dropping the client stops the probe.
        drop(connections);

        if is_probe_over {
            // A bookie that was too slow rests: writers avoid it for a while, although it responds. `on_response`
            // notifies them now, and they are notified again when the rest ends.
            let rests_until = registry.on_response(bookie);
            sleep_until(rests_until).await;
            registry.notify();
            return;
        }
        backoff.wait().await;
    }
}

fn last_add_confirmed(status: FenceStatus) -> Result<Option<EntryId>, Refusal> {
    let confirmed = status.last_add_confirmed.map(EntryId::new);
    if confirmed.is_some_and(|entry| entry > EntryId::MAX) {
        return Err(Refusal::Corrupt("the last add confirmed is out of range".to_owned()));
    }
    Ok(confirmed)
}

/// Returns the refusal in a frame that is not the expected response.
pub fn refusal(frame: &Frame) -> Refusal {
    if frame.kind != kind::REFUSED {
        return Refusal::Unknown(format!("unexpected response frame of kind {}", frame.kind));
    }
    match frame.decode::<Refused>() {
        Ok(refused) => Refusal::from_message(refused),
        Err(error) => unreachable(error),
    }
}

/// Makes a refusal of a timeout. It decides nothing about a ledger.
pub(super) fn no_response(limit: Duration) -> Refusal {
    Refusal::Unknown(format!("no response within {limit:?}"))
}

/// Makes a refusal of a bookie that is silent while others respond. It decides nothing about a ledger.
pub fn silent() -> Refusal {
    Refusal::Unknown("no response to any packet, although other bookies respond".to_owned())
}

/// Makes a refusal of a failure to reach a bookie. It decides nothing about a ledger.
pub fn unreachable(error: inkfast_wire::Error) -> Refusal {
    match error.denial() {
        Some(why) => Refusal::BadRequest(denied(why)),
        None => Refusal::Unknown(error.to_string()),
    }
}
