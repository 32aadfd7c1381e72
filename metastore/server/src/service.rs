//! Serves requests: reads from the state, changes through Raft, and lease keep-alives from memory.

use std::sync::Arc;
use std::time::Duration;

use inkfast_metastore::guard::Guard;
use inkfast_metastore::messages::{Request, encode_command};
use inkfast_metastore::state::{
    self, Answer, ChangeFeed, Command, LeaseDeadlines, OPERATIONS_VERSION, Operation, StateError,
};
use inkfast_metastore::validation::{check_address, check_key, check_operation, check_scan};
use inkfast_metastore::{Error, MemberReport, MemberStatus};
use inkfast_wire::{Identity, SendTurns};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

pub(crate) mod authorization;
mod disk_probe;
mod disk_space;
mod eras;
mod leases;
mod queue;
mod senders;
mod streams;

use authorization::Caller;
use queue::FairQueue;
use senders::UnknownSenders;

use crate::backup::BackupState;
use crate::consensus::Consensus;
use crate::consensus::state_machine::StateMachine;
use crate::consensus::transport::PeerTransport;
use crate::metrics::MemberMetrics;
use crate::raft::types::Outcome;
use crate::storage::Storage;
use crate::storage::identity::LocalMember;
use crate::storage::state_store::StateStore;

/// The most reads and the most changes in progress. Further ones wait in a [`FairQueue`].
const READS_MAX: usize = 64;
const CHANGES_MAX: usize = 1024;
/// How often the gauges are refreshed.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Answers the requests of clients and members. Clones share the state.
#[derive(Clone)]
pub(crate) struct MetastoreService {
    local: LocalMember,
    transport: Arc<dyn PeerTransport>,
    store: StateStore,
    consensus: Consensus,
    leases: Arc<Mutex<LeaseDeadlines>>,
    feed: ChangeFeed,
    reads: FairQueue,
    changes: FairQueue,
    send_turns: Arc<SendTurns>,
    clock: Arc<Mutex<CommandClock>>,
    eras: eras::Eras,
    unknown_senders: UnknownSenders,
    space_promises: Arc<disk_space::Promises>,
    pub(crate) backups: Arc<Mutex<BackupState>>,
    /// The outcome of the last test write, if it has failed or is overdue.
    disk_fault: Arc<Mutex<Option<String>>>,
    /// Decides who may change which keys. Without it, every process may change all of them.
    pub(crate) guard: Option<&'static dyn Guard>,
    pub(crate) rack: Option<&'static str>,
    metrics: MemberMetrics,
}

/// The time of commands: for how many milliseconds the cluster has had a leader. Each leader begins
/// with the last time in the state, so that no two machines' clocks are compared.
struct CommandClock {
    term: u64,
    /// When this member first needed the time in this term.
    started_at: Instant,
    /// The time of the last command at that moment.
    started_ms: u64,
}

impl MetastoreService {
    /// Starts to take part in the consensus, and returns a service for the state of this member.
    pub(crate) async fn start(
        local: LocalMember,
        storage: &Storage,
        transport: Arc<dyn PeerTransport>,
    ) -> Result<(Self, Consensus), StateError> {
        let store = storage.store.clone();
        let leases = store.read(|rows| LeaseDeadlines::load(rows, Instant::now())).await?;
        let leases = Arc::new(Mutex::new(leases));
        let feed = ChangeFeed::new(store.read(state::revision).await?);
        let state_machine = StateMachine::new(store.clone(), leases.clone(), feed.clone());
        let consensus =
            Consensus::start(storage, state_machine, transport.clone(), &local.address).await?;

        // The clock that timestamps commands restarts in each term. No leader has term 0, so the first command sets it.
        let clock = CommandClock { term: 0, started_at: Instant::now(), started_ms: 0 };
        let metrics = MemberMetrics::new(local.identity.id);
        let service = Self {
            local,
            transport,
            store,
            consensus: consensus.clone(),
            leases,
            feed,
            reads: FairQueue::new(READS_MAX, metrics.queue.clone()),
            changes: FairQueue::new(CHANGES_MAX, metrics.queue.clone()),
            send_turns: Arc::default(),
            metrics,
            clock: Arc::new(Mutex::new(clock)),
            unknown_senders: UnknownSenders::default(),
            disk_fault: Arc::default(),
            eras: eras::Eras::default(),
            space_promises: Arc::default(),
            backups: Arc::default(),
            // The caller sets these two from its options.
            guard: None,
            rack: None,
        };
        Ok((service, consensus))
    }

    /// Publishes the state of the consensus as metrics, until it is dropped. It never waits for the disk.
    pub(crate) async fn publish_metrics(self) {
        loop {
            self.metrics.publish(&self.consensus.status(), self.consensus.slowdown());
            sleep(PUBLISH_INTERVAL).await;
        }
    }

    /// Answers a request that needs no stream of its own.
    pub(crate) async fn answer(&self, caller: &Caller, request: Result<Request, Error>) -> Outcome {
        let request = request?;
        let audit = caller.audit(caller.check(&request)?);
        let outcome = self.answer_allowed(caller, request).await;
        audit.finish(&outcome);
        outcome
    }

    /// Responds to a request that the caller's role may send. Access to single keys and leases is checked later, by the
    /// methods that take `caller`. A read first confirms the leadership with a majority, unless it accepts stale data.
    async fn answer_allowed(&self, caller: &Caller, request: Request) -> Outcome {
        let done = |()| Answer::Done;
        match request {
            Request::Get { key, stale } => {
                check_key(&key)?;
                self.confirm_unless(stale).await?;
                self.get_for(caller, key).await
            }
            Request::Scan { scan, stale } => {
                check_scan(&scan)?;
                self.confirm_unless(stale).await?;
                self.scan_for(caller, scan).await
            }
            Request::KeepAlive(lease) => self.keep_alive(caller, lease).await,
            Request::Watch { .. } | Request::More | Request::Backup => {
                let why = "a watch or backup must be the first request on a stream of its own";
                Err(Error::bad_request(why))
            }
            Request::Change { request, operation } => {
                check_operation(&operation)?;
                self.change_for(caller, request, operation).await
            }
            Request::Status => Ok(Answer::Status(self.status().await?)),
            Request::AddMember { address, id } => self.add_member(&address, id).await.map(done),
            Request::MoveMember { address, id } => self.move_member(&address, id).await.map(done),
            Request::RemoveMember(id) => {
                self.check_leading()?;
                self.consensus.remove_member(id).await.map(done)
            }
            Request::TransferLeader(id) => self.consensus.transfer_leader(id).await.map(done),
        }
    }

    async fn confirm_unless(&self, stale: bool) -> Result<(), Error> {
        if stale { Ok(()) } else { self.consensus.confirm().await }
    }

    /// Proposes a command. `request` identifies it, so that a retry gets the first answer.
    async fn change(&self, request: Uuid, operation: Operation) -> Outcome {
        let term = self.check_leading()?;
        self.check_space(&operation).await?;
        self.begin_era(term).await?;
        self.propose(term, request, operation).await
    }

    async fn propose(&self, term: u64, request: Uuid, operation: Operation) -> Outcome {
        let time_ms = self.now_ms(term).await?;
        let command = Command { request, time_ms, operation };
        let since = Instant::now();
        let outcome = self.consensus.propose(encode_command(command)).await;
        self.metrics.change_seconds.record(since.elapsed());
        outcome
    }

    /// Returns the term in which this member leads. Fails with the address of the leader if it does
    /// not lead.
    fn check_leading(&self) -> Result<u64, Error> {
        self.consensus.leading_term().ok_or_else(|| self.consensus.not_leader())
    }

    /// Returns the time for a command. The first call in a term restarts the clock from the time in the state.
    async fn now_ms(&self, term: u64) -> Result<u64, Error> {
        if self.clock.lock().term != term {
            let started_ms = self.store.read(state::time_ms).await?;
            *self.clock.lock() = CommandClock { term, started_at: Instant::now(), started_ms };
        }
        let clock = self.clock.lock();
        let elapsed_ms = u64::try_from(clock.started_at.elapsed().as_millis()).unwrap_or(u64::MAX);
        Ok(clock.started_ms.saturating_add(elapsed_ms))
    }

    /// Returns this member's own view of itself and the cluster. It needs no leader.
    async fn status(&self) -> Result<MemberStatus, Error> {
        let revision = self.store.read(state::revision).await?;
        let consensus = self.consensus.status();
        Ok(MemberStatus {
            id: self.local.identity.id,
            address: self.local.address.clone(),
            term: consensus.term,
            leader: consensus.leader,
            log: consensus.log,
            applied: consensus.applied,
            revision,
            version: OPERATIONS_VERSION,
            members: consensus.members,
            warnings: self.consensus.warnings(),
            certificate_ends_at_ms: self.local.certificate.as_ref().map(Identity::ends_at_ms),
        })
    }

    /// Extends a status by this member's readiness, certificate, rack, disk space and backups.
    fn report(&self, status: MemberStatus) -> MemberReport {
        let certificate =
            self.local.certificate.as_ref().map(|identity| identity.certificate_state());
        let not_ready = self.disk_fault.lock().clone().or_else(|| self.consensus.not_ready());
        // This is the latest measurement, or `None` before the first.
        let space = self.store.space().last();
        let backups = self.backups.lock().clone();
        MemberReport {
            status,
            // The client fills this in from the handshake of its connection.
            release: None,
            not_ready,
            certificate,
            rack: self.rack.map(str::to_owned),
            capacity_bytes: space.map(|space| space.capacity_bytes),
            free_bytes: space.map(|space| space.free_bytes),
            backup_failure: backups.failure,
            backup_at_ms: backups.newest_at_ms,
            process: Some(self.local.process),
        }
    }

    /// Adds the member at an address. `expected_id` is its id if the member itself sends the request.
    async fn add_member(&self, address: &str, expected_id: Option<Uuid>) -> Result<(), Error> {
        check_address(address)?;
        self.check_leading()?;

        let actual_id = self.member_at(address).await.map_err(|why| match expected_id {
            // A member that adds itself has just started, and its address may become reachable soon. `Unavailable`
            // makes it retry.
            Some(_) => Error::unavailable(why),
            None => Error::bad_request(why),
        })?;
        check_id(address, actual_id, expected_id).map_err(Error::bad_request)?;

        // The member is refused if its network round trip to another member is too long.
        self.consensus.check_distance(actual_id, address).await?;
        self.consensus.add_member(actual_id, address).await
    }

    async fn move_member(&self, address: &str, expected: Option<Uuid>) -> Result<(), Error> {
        check_address(address)?;
        self.check_leading()?;
        // The caller retries until the member has arrived at its new address.
        let found = self.member_at(address).await.map_err(Error::unavailable)?;
        check_id(address, found, expected).map_err(Error::unavailable)?;
        self.consensus.move_member(found, address).await
    }

    /// Returns the id of the member at an address.
    async fn member_at(&self, address: &str) -> Result<Uuid, String> {
        let found = self.transport.identify(address).await;
        found.map_err(|why| format!("no metastore of this cluster responds at {address}: {why}"))
    }
}

/// Fails if the member that was found at an address is not the expected one.
fn check_id(address: &str, found: Uuid, expected: Option<Uuid>) -> Result<(), String> {
    match expected {
        Some(expected) if expected != found => Err(format!(
            "the member at {address} is {found}, not {expected}: give each member its own \
             address with --advertise"
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
